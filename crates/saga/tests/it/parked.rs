//! A step or compensation that keeps failing waits for an operator.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use saga::{
    Backoff, Call, Engine, EntryKind, ErrorKind, HandlerError, HandlerResult, ListFilter, Memory, Operator,
    Phase, Saga, SagaId, SagaOutcome, Step, StepState,
};

type Bank = Arc<AtomicBool>;

async fn charge(_: &mut u32, _: &Call<Bank>) -> HandlerResult {
    Ok(())
}

async fn refund(cents: &mut u32, open: &Call<Bank>) -> HandlerResult {
    if !open.load(Ordering::SeqCst) {
        return Err(HandlerError::permanent("the bank is closed"));
    }
    *cents = 0;
    Ok(())
}

async fn refuses(_: &mut u32, _: &Call<Bank>) -> HandlerResult {
    Err(HandlerError::permanent("no"))
}

async fn undo(_: &mut u32, _: &Call<Bank>) -> HandlerResult {
    Ok(())
}

async fn parked(bank: &Bank) -> (Engine<u32, Bank>, Operator<Memory>, SagaId) {
    let log = Memory::new();
    let few = Backoff::times(3).first(Duration::from_millis(1));

    let steps = [
        Step::new("seat", charge).undo(undo),
        Step::new("charge", charge).undo(refund).retry_undo(few),
        Step::new("end", refuses).undo(undo),
    ];

    let engine = Engine::new(Saga::new(steps), Arc::clone(bank), log.clone()).unwrap();
    let id = SagaId::from("order-1");
    let ended = engine.execute(&id, 500).await.unwrap();
    let why = "the bank is closed".to_owned();

    assert_eq!(
        ended,
        SagaOutcome::Parked {
            value: 500,
            step: "charge".into(),
            why
        }
    );

    (engine, Operator::new(log), id)
}

#[tokio::test(start_paused = true)]
async fn a_compensation_that_keeps_failing_parks_the_saga_until_it_is_retried() {
    let bank = Bank::default();
    let (engine, operator, id) = parked(&bank).await;
    assert_eq!(
        operator.list(ListFilter::Parked, None, 10).await.unwrap()[0].saga,
        id
    );

    let history = operator.show(&id).await.unwrap().unwrap();
    assert_eq!((history.outcome(), history.value.as_str()), ("parked", "500"));

    let states: Vec<_> = history.steps.iter().map(|(_, state)| *state).collect();
    assert_eq!(states, [StepState::Done, StepState::Parked, StepState::Refused]);

    // The retry fails, since the service still does.
    operator.retry(&id).await.unwrap();
    assert_eq!(engine.recover().await.unwrap().parked, 1);
    bank.store(true, Ordering::SeqCst);
    operator.retry(&id).await.unwrap();
    assert_eq!(engine.recover().await.unwrap().undone, 1);

    let history = operator.show(&id).await.unwrap().unwrap();
    assert_eq!((history.outcome(), history.value.as_str()), ("undone", "0"));

    let kinds: Vec<_> = history.entries.iter().map(|entry| entry.kind).collect();
    let end = [
        EntryKind::Parked,
        EntryKind::Retried,
        EntryKind::Parked,
        EntryKind::Retried,
        EntryKind::Undone,
        EntryKind::Undone,
    ];

    assert!(kinds.ends_with(&end), "{kinds:?}");
    assert_eq!(operator.retry(&id).await.unwrap_err().kind(), ErrorKind::Invalid);
}

#[tokio::test(start_paused = true)]
async fn what_was_done_by_hand_is_not_done_again() {
    let (engine, operator, id) = parked(&Bank::default()).await;
    let error = operator.resolve(&id, "seat", "").await.unwrap_err();
    assert!(
        error.to_string().contains("parked at charge, not at seat"),
        "{error}"
    );
    operator.resolve(&id, "charge", "sent a cheque").await.unwrap();
    assert_eq!(engine.recover().await.unwrap().undone, 1);

    let history = operator.show(&id).await.unwrap().unwrap();
    assert_eq!((history.head.phase, history.outcome()), (Phase::Ended, "undone"));
    assert!(
        history
            .entries
            .iter()
            .any(|entry| entry.reason == "sent a cheque")
    );

    let error = operator
        .resolve(&"nobody".into(), "charge", "")
        .await
        .unwrap_err();
    assert!(error.to_string().contains("there is no saga nobody"), "{error}");
}
