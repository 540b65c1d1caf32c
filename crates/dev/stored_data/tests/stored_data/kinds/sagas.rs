//! Sagas in every state: ended, parked for an operator, and left unfinished by their process.
//!
//! The id of a saga says what happens to it, and the steps fail or hang by that id.

use std::{assert_matches, future::pending, io, sync::Arc, time::Duration};

use saga::{
    Backoff, Call, Cause, DiskLog, Engine, Forward, HandlerError, HandlerResult, ListFilter, Operator,
    PostgresLog, RedisLog, Saga, SagaLog, SagaOutcome, Step, branch, parallel, sub,
};
use serde::{Deserialize, Serialize};

use crate::{
    Result,
    kind::{Kind, Medium},
    site::Location,
    time::{CENTURY, SECOND, until},
};

/// A time in microseconds that is after every lease and deadline.
const FAR_FUTURE: u64 = 1 << 52;

pub(super) type Log = Arc<dyn saga::DynSagaLog>;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Trip {
    nights: u32,
    room: Option<String>,
    car: Option<String>,
    policy: Option<u32>,
    paid: u32,
}

/// The services of the steps. They have an outage while the data are written.
struct Agency {
    has_outage: bool,
}

pub(super) fn kinds() -> Vec<Kind> {
    vec![Kind::new("sagas", "fb60be5", Medium::BACKENDS, check).written_by(write)]
}

async fn open(location: &Location) -> Result<Log> {
    Ok(match location.medium {
        Medium::Redis => Arc::new(RedisLog::open(location.redis(), "trips").await?),
        Medium::Postgres => Arc::new(PostgresLog::open(location.postgres(), "trips")?),
        _ => Arc::new(DiskLog::open(location.disk(), "trips").await?),
    })
}

async fn write(location: &Location) -> Result {
    let log = open(location).await?;
    let engine_for = |saga| {
        let builder = Engine::builder(saga, Agency { has_outage: true }, Arc::clone(&log));
        builder.owner("of before").lease(SECOND).manual_recovery().build()
    };

    let engine = engine_for(trip_saga(CENTURY, None))?;
    for id in [
        "done",
        "refused",
        "unknown",
        "parked",
        "parked-undoing",
        "retried",
        "resolved",
    ] {
        let _ = engine.execute(id, new_trip()).await?;
    }
    let hurried = engine_for(trip_saga(Duration::from_micros(1), None))?;
    let _ = hurried.execute("overdue", new_trip()).await?;

    let operator = Operator::new(Arc::clone(&log));
    operator.retry(&"retried".into()).await?;
    operator.resolve(&"resolved".into(), "tell", "by phone").await?;

    // These hang after so many records. The engine of the check lacks the step of the last one.
    let foreign = engine_for(Saga::new([Step::new("fax", hang)]))?;
    for (engine, id, records) in [
        (&engine, "half", 3),
        (&engine, "cancelled", 3),
        (&engine, "undoing", 6),
        (&foreign, "foreign", 1),
    ] {
        let running = engine.clone();
        tokio::spawn(async move { running.execute(id, new_trip()).await });
        until(&format!("the saga {id} hangs"), async || {
            let history = engine.status(id).await.unwrap();
            history.is_some_and(|history| history.entries.len() == records)
        })
        .await?;
    }
    assert!(engine.cancel("cancelled").await?);
    Ok(())
}

async fn check(location: &Location) -> Result {
    let log = open(location).await?;
    location.assert_recorded("sagas", &describe(&log).await?)?;

    let saga = trip_saga(CENTURY, Some(Step::new("points", succeed)));
    let engine = Engine::builder(saga, Agency { has_outage: false }, Arc::clone(&log))
        .manual_recovery()
        .build()?;
    check_ended(&engine).await?;
    check_recovery(&engine, &log).await?;

    let outcome = engine.execute("new", new_trip()).await?;
    assert_eq!(outcome, SagaOutcome::Completed(booked_trip()));
    assert_eq!(
        log.forget(FAR_FUTURE, 100).await?,
        12,
        "all sagas that have ended"
    );
    assert_eq!(log.list(ListFilter::All, None, 100).await?.len(), 1);
    Ok(())
}

/// A saga that has ended returns its stored outcome, and does not run again.
async fn check_ended(engine: &Engine<Trip, Agency, Log>) -> Result {
    let execute = async |id| engine.execute(id, new_trip()).await.unwrap();
    let cause_of = async |id| match execute(id).await {
        SagaOutcome::Undone { cause, .. } => cause,
        other => panic!("{id} was not undone: {other:?}"),
    };

    assert_eq!(execute("done").await, SagaOutcome::Completed(booked_trip()));
    assert_matches!(cause_of("refused").await, Cause::Refused { .. });
    assert_matches!(cause_of("unknown").await, Cause::Unknown { .. });
    assert_matches!(cause_of("overdue").await, Cause::Overdue);
    assert_matches!(execute("parked").await, SagaOutcome::Parked { .. });

    let other_trip = engine.execute("done", Trip::default()).await;
    assert_eq!(other_trip.unwrap_err().kind(), saga::ErrorKind::Invalid);
    Ok(())
}

/// An unfinished saga ends with the steps that it began with.
async fn check_recovery(engine: &Engine<Trip, Agency, Log>, log: &Log) -> Result {
    let recovered = engine.recover().await?;
    assert_eq!(
        (recovered.completed, recovered.undone, recovered.parked),
        (3, 2, 0)
    );
    assert_eq!((recovered.taken, recovered.foreign, recovered.failed), (0, 1, 0));

    let operator = Operator::new(Arc::clone(log));
    operator.retry(&"parked".into()).await?;
    // This resolves the last compensation, so the saga needs no recovery.
    operator
        .resolve(&"parked-undoing".into(), "room", "by phone")
        .await?;
    let recovered = engine.recover().await?;
    assert_eq!((recovered.completed, recovered.undone), (1, 0));

    for (id, outcome) in [
        ("half", "completed"),
        ("retried", "completed"),
        ("resolved", "completed"),
        ("parked", "completed"),
        ("undoing", "undone"),
        ("cancelled", "undone"),
        ("parked-undoing", "undone"),
        ("foreign", "running"),
    ] {
        let history = engine.status(id).await?.unwrap();
        assert_eq!(history.outcome(), outcome, "{id}");
        assert!(history.steps.iter().all(|(name, _)| name != "points"), "{id}");
        if outcome == "completed" {
            assert_eq!(
                serde_json::from_str::<Trip>(&history.value)?,
                booked_trip(),
                "{id}"
            );
        }
    }
    Ok(())
}

async fn describe(log: &Log) -> Result<Vec<String>> {
    let operator = Operator::new(Arc::clone(log));
    let mut lines = Vec::new();
    for filter in [ListFilter::Parked, ListFilter::Due(FAR_FUTURE)] {
        let heads = operator.list(filter, None, 100).await?;
        let ids: Vec<&str> = heads.iter().map(|head| head.saga.as_str()).collect();
        lines.push(format!("{filter:?}: {}", ids.join(" ")));
    }

    for head in operator.list(ListFilter::All, None, 100).await? {
        let history = operator.show(&head.saga).await?.unwrap();
        assert_eq!(history.head, head);

        let (epoch, lease) = (head.epoch, &head.lease);
        let cause = history.cause.as_ref().map(ToString::to_string);
        let steps = history
            .steps
            .iter()
            .map(|(name, state)| format!("{name} {}", state.as_str()));
        lines.extend([
            format!("{}: {}, {}", head.saga, history.outcome(), history.value),
            format!(
                "  epoch {epoch}, {} until {}, {}",
                lease.owner, lease.until, head.is_cancelled
            ),
            format!("  until {:?}, for {cause:?}", history.deadline),
            format!("  {}", steps.collect::<Vec<_>>().join(", ")),
        ]);

        for entry in history.entries {
            let what = entry.kind.as_str();
            lines.push(format!("  {} {what} {:?} {}", entry.at, entry.step, entry.reason));
        }
    }
    Ok(lines)
}

fn new_trip() -> Trip {
    Trip {
        nights: 3,
        ..Trip::default()
    }
}

fn booked_trip() -> Trip {
    Trip {
        nights: 3,
        room: Some("3 nights".to_owned()),
        car: Some("red".to_owned()),
        policy: Some(7),
        paid: 300,
    }
}

/// `added` stands for a step that the user has added since the data were written.
fn trip_saga(deadline: Duration, added: Option<Step<Trip, Agency>>) -> Saga<Trip, Agency> {
    let backoff = Backoff::times(2).first(Duration::from_millis(1));
    let room = Step::new("room", book_room).undo(cancel_room).retry_undo(backoff);
    let car = Step::new("car", book_car).undo(cancel_car);
    let insurance = Saga::new([Step::new("sign", insure)]);

    let mut steps = vec![
        parallel([
            branch(|trip: &mut Trip| &mut trip.room, [room]),
            branch(|trip: &mut Trip| &mut trip.car, [car]),
        ]),
        sub("insurance", |trip: &mut Trip| &mut trip.policy, insurance),
    ];
    steps.extend(added);

    let from_pivot = [
        Forward::new("pay", pay),
        Forward::new("tell", notify).retry(backoff),
        Forward::new("thank", succeed),
    ];
    Saga::new(steps).pivot(from_pivot).deadline(deadline)
}

fn outage_hits(call: &Call<Agency>, ids: &[&str]) -> bool {
    call.has_outage && ids.contains(&call.saga().as_str())
}

async fn book_room(trip: &mut Trip, _: &Call<Agency>) -> HandlerResult {
    trip.room = Some(format!("{} nights", trip.nights));
    Ok(())
}

async fn cancel_room(trip: &mut Trip, call: &Call<Agency>) -> HandlerResult {
    if outage_hits(call, &["undoing"]) {
        return pending().await;
    }
    if outage_hits(call, &["parked-undoing"]) {
        return Err(HandlerError::permanent("nobody is at the desk"));
    }
    trip.room = None;
    Ok(())
}

async fn book_car(trip: &mut Trip, _: &Call<Agency>) -> HandlerResult {
    trip.car = Some("red".to_owned());
    Ok(())
}

async fn cancel_car(trip: &mut Trip, _: &Call<Agency>) -> HandlerResult {
    trip.car = None;
    Ok(())
}

async fn insure(policy: &mut Option<u32>, call: &Call<Agency>) -> HandlerResult {
    if call.saga().as_str() == "unknown" {
        return Err(io::Error::other("no answer").into());
    }
    if outage_hits(call, &["half", "cancelled"]) {
        return pending().await;
    }
    *policy = Some(7);
    Ok(())
}

async fn pay(trip: &mut Trip, call: &Call<Agency>) -> HandlerResult {
    if ["refused", "undoing", "parked-undoing"].contains(&call.saga().as_str()) {
        return Err(HandlerError::permanent("no money"));
    }
    trip.paid = 100 * trip.nights;
    Ok(())
}

async fn notify(_: &mut Trip, call: &Call<Agency>) -> HandlerResult {
    if outage_hits(call, &["parked", "retried", "resolved"]) {
        return Err(HandlerError::permanent("nobody answers"));
    }
    Ok(())
}

async fn succeed(_: &mut Trip, _: &Call<Agency>) -> HandlerResult {
    Ok(())
}

async fn hang(_: &mut Trip, _: &Call<Agency>) -> HandlerResult {
    pending().await
}
