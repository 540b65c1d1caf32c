//! Parallel steps, and sagas inside sagas.

use std::sync::Arc;

use parking_lot::Mutex;
use saga::{
    Call, Engine, ErrorKind, HandlerError, HandlerResult, Memory, Saga, SagaOutcome, Step, branch, nothing,
    parallel, sub,
};
use serde::{Deserialize, Serialize};
use tokio::sync::Barrier;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Trip {
    nights: u32,
    room: Option<String>,
    car: Option<String>,
    paid: u32,
}

struct Agency {
    /// Passes only if the room and the car are booked at the same time.
    both: Barrier,
    calls: Mutex<Vec<String>>,
    has_cars: bool,
}

type Call1<'a> = &'a Call<Arc<Agency>>;

async fn room(trip: &mut Trip, agency: Call1<'_>) -> HandlerResult {
    agency.both.wait().await;
    trip.room = Some(format!("{} nights", trip.nights));
    // This field is not part of the branch, so the change is dropped.
    trip.nights = 0;
    Ok(())
}

async fn car(trip: &mut Trip, agency: Call1<'_>) -> HandlerResult {
    agency.both.wait().await;
    trip.car = Some("a red one".to_owned());

    if agency.has_cars {
        Ok(())
    } else {
        Err(HandlerError::permanent("no cars"))
    }
}

async fn undo(_: &mut Trip, agency: Call1<'_>) -> HandlerResult {
    agency.calls.lock().push(agency.key().to_string());
    Ok(())
}

async fn pay(trip: &mut Trip, _: Call1<'_>) -> HandlerResult {
    trip.paid = 100 * trip.nights;
    Ok(())
}

async fn book(has_cars: bool) -> (SagaOutcome<Trip>, Vec<String>) {
    let group = parallel([
        branch(
            |trip: &mut Trip| &mut trip.room,
            [Step::new("room", room).undo(undo)],
        ),
        branch(
            |trip: &mut Trip| &mut trip.car,
            [Step::new("car", car).undo(undo)],
        ),
        branch(nothing, [Step::new("weather", pay)]),
    ]);

    let agency = Arc::new(Agency {
        both: Barrier::new(2),
        calls: Mutex::default(),
        has_cars,
    });

    let saga = Saga::new([group, Step::new("pay", pay).undo(undo)]);
    let trips = Engine::new(saga, Arc::clone(&agency), Memory::new()).unwrap();
    let ended = trips
        .execute(
            "trip",
            Trip {
                nights: 3,
                ..Trip::default()
            },
        )
        .await
        .unwrap();

    let calls = agency.calls.lock().clone();
    (ended, calls)
}

#[tokio::test]
async fn branches_run_at_the_same_time_and_each_changes_its_part() {
    let (ended, calls) = book(true).await;
    let room = Some("3 nights".to_owned());
    let car = Some("a red one".to_owned());

    assert_eq!(
        ended,
        SagaOutcome::Completed(Trip {
            nights: 3,
            room,
            car,
            paid: 300
        })
    );

    assert!(calls.is_empty());
}

#[tokio::test]
async fn where_one_branch_fails_the_others_are_undone() {
    let (ended, calls) = book(false).await;
    let SagaOutcome::Undone { value, cause } = ended else {
        panic!("{ended:?}")
    };

    assert_eq!(cause.to_string(), "car refused: no cars");
    assert_eq!((value.car, value.paid), (None, 0));
    assert_eq!(calls, ["trip/room/undo"]);
}

#[tokio::test]
async fn branches_that_would_lose_each_others_changes_are_refused() {
    let group = parallel([
        branch(
            |trip: &mut Trip| &mut trip.room,
            [Step::new("room", pay).undo(undo)],
        ),
        branch(|trip: &mut Trip| trip, [Step::new("all", pay).undo(undo)]),
    ]);

    let agency = Arc::new(Agency {
        both: Barrier::new(2),
        calls: Mutex::default(),
        has_cars: true,
    });

    let trips = Engine::new(Saga::new([group]), agency, Memory::new()).unwrap();
    let error = trips.execute("trip", Trip::default()).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Invalid);
    assert!(
        error.to_string().contains("room and all run at the same time"),
        "{error}"
    );
}

#[tokio::test]
async fn a_saga_is_a_step_of_another() {
    async fn one_more(n: &mut u32, calls: &Call<Mutex<Vec<String>>>) -> HandlerResult {
        calls.lock().push(calls.key().to_string());
        *n += 1;
        Ok(())
    }

    async fn one_less(n: &mut u32, calls: &Call<Mutex<Vec<String>>>) -> HandlerResult {
        calls.lock().push(calls.key().to_string());
        *n -= 1;
        Ok(())
    }

    async fn no(trip: &mut Trip, _: &Call<Mutex<Vec<String>>>) -> HandlerResult {
        Err(HandlerError::permanent(trip.nights.to_string()))
    }

    let inner = Saga::new([
        Step::new("one", one_more).undo(one_less),
        Step::new("two", one_more).undo(one_less),
    ]);
    let outer = Saga::new([
        sub("nights", |trip: &mut Trip| &mut trip.nights, inner),
        Step::new("end", no),
    ]);

    let engine = Engine::new(outer, Mutex::default(), Memory::new()).unwrap();
    let SagaOutcome::Undone { value, cause } = engine.execute("t", Trip::default()).await.unwrap() else {
        panic!()
    };

    assert_eq!((value.nights, cause.to_string().as_str()), (0, "end refused: 2"));

    let calls = [
        "t/nights.one/do",
        "t/nights.two/do",
        "t/nights.two/undo",
        "t/nights.one/undo",
    ];
    assert_eq!(*engine.services().lock(), calls);
}
