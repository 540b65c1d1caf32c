//! A refusal after a lost response: the earlier call may have had the effect that causes the refusal.

use std::{assert_matches, sync::Arc, time::Duration};

use parking_lot::Mutex;
use saga::{
    Backoff, Call, Cause, Engine, ErrorKind, Forward, HandlerError, HandlerResult, Memory, Operator, Saga,
    SagaOutcome, Step,
};

use crate::left::Leaves;

/// A seat with a unique key: only one saga can book it, and a second booking is refused.
#[derive(Default)]
struct Seat {
    holder: Mutex<Option<String>>,
    loses_first_answer: bool,
}

async fn book(_: &mut u64, seat: &Call<Arc<Seat>>) -> HandlerResult {
    {
        let mut holder = seat.holder.lock();
        if holder.is_some() {
            return Err(HandlerError::permanent("the seat is taken"));
        }
        *holder = Some(seat.saga().to_string());
    }

    if seat.loses_first_answer && seat.attempt() == 1 {
        std::future::pending::<()>().await;
    }
    Ok(())
}

async fn free(_: &mut u64, seat: &Call<Arc<Seat>>) -> HandlerResult {
    seat.holder
        .lock()
        .take_if(|holder| holder == seat.saga().as_str());
    Ok(())
}

fn trip() -> Saga<u64, Arc<Seat>> {
    let book = Step::new("book", book)
        .undo(free)
        .timeout(Duration::from_secs(1))
        .retry(Backoff::times(3));
    Saga::new([book, Step::new("pay", free)])
}

#[tokio::test(start_paused = true)]
async fn a_step_that_is_refused_after_a_lost_answer_is_undone() {
    let seat = Arc::new(Seat {
        loses_first_answer: true,
        ..Seat::default()
    });
    let engine = Engine::new(trip(), Arc::clone(&seat), Memory::new()).unwrap();

    let ended = engine.execute("a", 0).await.unwrap();
    let SagaOutcome::Undone { cause, .. } = ended else {
        panic!("{ended:?}")
    };

    assert_matches!(&cause, Cause::Unknown { step, .. } if step == "book");
    assert!(cause.to_string().ends_with("the seat is taken"), "{cause}");
    assert_eq!(*seat.holder.lock(), None);
}

#[tokio::test]
async fn a_step_that_is_refused_after_a_crash_is_undone() {
    let seat = Arc::<Seat>::default();
    let log = Memory::new();

    // The seat is booked, and the process ends before it can record that.
    let dying = Engine::new(trip(), Arc::clone(&seat), Leaves::new(log.clone(), 1)).unwrap();
    dying.execute("a", 0).await.unwrap_err();
    assert_eq!(seat.holder.lock().as_deref(), Some("a"));

    let next = Engine::new(trip(), Arc::clone(&seat), log).unwrap();
    assert_eq!(next.take_over().await.unwrap().undone, 1);
    assert_eq!(*seat.holder.lock(), None);
}

#[tokio::test(start_paused = true)]
async fn a_pivot_that_is_refused_after_a_lost_answer_waits_for_an_operator() {
    for had_effect in [true, false] {
        let seat = Arc::new(Seat {
            loses_first_answer: true,
            ..Seat::default()
        });
        let pivot = Forward::new("book", book)
            .timeout(Duration::from_secs(1))
            .retry(Backoff::times(3));
        let saga =
            Saga::new([Step::new("reserve", free).undo(free)]).pivot([pivot, Forward::new("tell", free)]);

        let log = Memory::new();
        let engine = Engine::new(saga, Arc::clone(&seat), log.clone()).unwrap();
        let ended = engine.execute("a", 0).await.unwrap();
        assert_matches!(&ended, SagaOutcome::Parked { step, .. } if step == "book");

        let operator = Operator::new(log);
        let id = "a".into();
        let error = operator.refuse(&id, "reserve", "").await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Invalid, "{error}");

        if had_effect {
            operator.resolve(&id, "book", "the seat is booked").await.unwrap();
            assert_eq!(engine.recover().await.unwrap().completed, 1);
        } else {
            operator.refuse(&id, "book", "there is no seat").await.unwrap();
            assert_eq!(engine.recover().await.unwrap().undone, 1);

            let cause = Cause::Refused {
                step: "book".into(),
                why: "there is no seat".into(),
            };
            let ended = engine.execute("a", 0).await.unwrap();
            assert_eq!(ended, SagaOutcome::Undone { value: 0, cause });
        }
    }
}
