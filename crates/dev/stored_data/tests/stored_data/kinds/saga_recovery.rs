//! What recovery stores about a saga: that it is parked before its pivot, that an engine could not run it, and
//! how often its process has crashed.

use std::{
    assert_matches,
    future::pending,
    sync::{Arc, Mutex},
    time::Duration,
};

use saga::{Call, Engine, EngineBuilder, HandlerResult, Operator, Saga, SagaOutcome, Step, StepState, Value};
use serde::{Deserialize, Serialize};

use super::sagas::Log;
use crate::{
    Result,
    kind::{Kind, Medium},
    site::Location,
    time::{DAY, HOUR, SECOND, manual_clock, until},
};

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Parcel {
    weight: f64,
}

/// The services of the steps, which record the key of each call.
#[derive(Default)]
struct Services {
    has_outage: bool,
    calls: Mutex<Vec<String>>,
}

impl Services {
    fn new(has_outage: bool) -> Self {
        Self {
            has_outage,
            ..Self::default()
        }
    }

    fn calls(&self) -> Vec<String> {
        self.calls.lock().unwrap().clone()
    }
}

pub(super) fn kinds() -> Vec<Kind> {
    let media = Medium::BACKENDS;
    vec![
        Kind::new("sagas_parked_before_the_pivot", "fb6b33f9", media, check_parked).written_by(write_parked),
        Kind::new("sagas_of_another_program", "fd2aaba8", media, check_foreign).written_by(write_foreign),
        Kind::new("saga_crashes", "fd2aaba8", media, check_crashes).written_by(write_crashes),
    ]
}

async fn outcome(log: &Log, id: &str) -> Result<String> {
    let history = Operator::new(Arc::clone(log)).show(&id.into()).await?;
    let history = history.ok_or_else(|| format!("the saga {id} is missing"))?;
    Ok(history.outcome().to_owned())
}

async fn record<T>(_: &mut T, call: &Call<Services>) -> HandlerResult {
    call.calls.lock().unwrap().push(call.key().to_string());
    Ok(())
}

/// During the outage, this leaves a value that JSON cannot hold, which parks the saga.
async fn weigh(parcel: &mut Parcel, call: &Call<Services>) -> HandlerResult {
    if call.has_outage && call.saga().as_str() == "abandoned" {
        return pending().await;
    }
    parcel.weight = if call.has_outage { f64::NAN } else { 1.5 };
    record(parcel, call).await
}

fn parcel_saga(second_step: &str) -> Saga<Parcel, Services> {
    Saga::new([
        Step::new("label", record::<Parcel>).undo(record::<Parcel>),
        Step::new(second_step, weigh).undo(record::<Parcel>),
    ])
}

async fn write_parked(location: &Location) -> Result {
    let log = saga::open(&location.backend, "parcels").await?;
    // This clock is in the past, so the operator sees leases that have ended.
    let engine = Engine::builder(parcel_saga("weigh"), Services::new(true), Arc::clone(&log))
        .clock(manual_clock())
        .lease(HOUR)
        .manual_recovery()
        .build()?;
    for id in ["retried", "undone"] {
        let outcome = engine.execute(id, Parcel::default()).await?;
        assert_matches!(outcome, SagaOutcome::Parked { .. });
    }

    let running = engine.clone();
    tokio::spawn(async move { running.execute("abandoned", Parcel::default()).await });
    until("the first step has ended", async || {
        let history = engine.status("abandoned").await.unwrap();
        history.is_some_and(|history| history.entries.len() == 2)
    })
    .await?;
    Ok(Operator::new(log)
        .park(&"abandoned".into(), "nobody runs it")
        .await?)
}

async fn check_parked(location: &Location) -> Result {
    let log = saga::open(&location.backend, "parcels").await?;
    let operator = Operator::new(Arc::clone(&log));
    for id in ["retried", "undone", "abandoned"] {
        assert_eq!(outcome(&log, id).await?, "parked", "{id}");
        let steps = operator.show(&id.into()).await?.unwrap().steps;
        assert!(
            steps.contains(&("weigh".to_owned(), StepState::Parked)),
            "{id}: {steps:?}"
        );
    }

    operator.retry(&"retried".into()).await?;
    operator.undo(&"undone".into(), "too heavy").await?;
    operator.resolve(&"abandoned".into(), "weigh", "by hand").await?;

    let saga = parcel_saga("measure").renamed("weigh", "measure");
    let engine = Engine::builder(saga, Services::new(false), Arc::clone(&log))
        .manual_recovery()
        .build()?;
    let _ = engine.recover().await?;
    for (id, expected) in [
        ("retried", "completed"),
        ("undone", "undone"),
        ("abandoned", "completed"),
    ] {
        assert_eq!(outcome(&log, id).await?, expected, "{id}");
    }

    // The keys of the calls keep the name that the step had when the saga began.
    let mut calls = engine.services().calls();
    calls.sort();
    assert_eq!(
        calls,
        ["retried/weigh/do", "undone/label/undo", "undone/weigh/undo"]
    );
    Ok(())
}

async fn record_and_hang_in_outage<T: Send>(value: &mut T, call: &Call<Services>) -> HandlerResult {
    record(value, call).await?;
    if call.has_outage { pending().await } else { Ok(()) }
}

/// An engine whose clock stands on the given day, and whose saga has the one step `step`.
fn engine_on_day<T: Value>(
    log: &Log,
    day: u32,
    step: &str,
    has_outage: bool,
) -> EngineBuilder<T, Services, Log> {
    let clock = manual_clock();
    clock.advance(day * DAY);

    let saga = Saga::new([Step::new(step, record_and_hang_in_outage::<T>)]);
    Engine::builder(saga, Services::new(has_outage), Arc::clone(log))
        .owner(format!("day-{day}"))
        .clock(clock)
        .lease(HOUR)
        .manual_recovery()
}

/// Begins the saga `id`, or else recovers one, and returns while its step hangs.
async fn run_until_it_hangs(engine: &Engine<u32, Services, Log>, id: Option<&'static str>) -> Result {
    let earlier_calls = engine.services().calls().len();
    let running = engine.clone();
    tokio::spawn(async move {
        match id {
            Some(id) => drop(running.execute(id, 7).await),
            None => drop(running.recover().await),
        }
    });

    until("the step is called", async || {
        engine.services().calls().len() > earlier_calls
    })
    .await
}

/// Another program has parked two sagas, one for lack of its step and one because it cannot read its value.
/// It lacks the step of a third one too, but waits for an engine that has it.
async fn write_foreign(location: &Location) -> Result {
    let log = saga::open(&location.backend, "letters").await?;
    let owner = engine_on_day(&log, 0, "stamp", true).build()?;

    run_until_it_hangs(&owner, Some("lacking")).await?;
    let other_step = engine_on_day::<u32>(&log, 1, "seal", false).park_after(Duration::ZERO);
    assert_eq!(other_step.build()?.recover().await?.parked, 1);

    run_until_it_hangs(&owner, Some("unreadable")).await?;
    let other_value = engine_on_day::<String>(&log, 1, "stamp", false).park_after(Duration::ZERO);
    assert_eq!(other_value.build()?.recover().await?.parked, 1);

    run_until_it_hangs(&owner, Some("waiting")).await?;
    let patient = engine_on_day::<u32>(&log, 1, "seal", false);
    assert_eq!(patient.build()?.recover().await?.foreign, 1);
    Ok(())
}

async fn check_foreign(location: &Location) -> Result {
    let log = saga::open(&location.backend, "letters").await?;
    let waiting = Operator::new(Arc::clone(&log)).show(&"waiting".into()).await?;
    assert_eq!(&*waiting.ok_or("the saga is missing")?.head.lease.owner, "day-0");

    let other_step = engine_on_day::<u32>(&log, 2, "seal", false).build()?;
    assert_eq!(
        other_step.recover().await?.parked,
        1,
        "the saga has waited for a day"
    );

    let original = engine_on_day::<u32>(&log, 3, "stamp", false).build()?;
    assert_eq!(original.recover().await?.completed, 3);
    for id in ["lacking", "unreadable", "waiting"] {
        assert_eq!(outcome(&log, id).await?, "completed", "{id}");
    }
    Ok(())
}

/// Each log has a saga whose call was cut off five times: the last time by a crash, or by an orderly stop.
async fn write_crashes(location: &Location) -> Result {
    for name in ["crashed", "stopped"] {
        let log = saga::open(&location.backend, name).await?;
        for day in 0..5 {
            let engine = engine_on_day(&log, day, "stamp", true)
                .drain(SECOND / 100)
                .build()?;
            run_until_it_hangs(&engine, (day == 0).then_some("letter")).await?;
            if (name, day) == ("stopped", 4) {
                assert!(engine.close().await.is_err());
            }
        }
    }
    Ok(())
}

async fn check_crashes(location: &Location) -> Result {
    for (name, expected, calls) in [("crashed", "parked", 0), ("stopped", "completed", 1)] {
        let log = saga::open(&location.backend, name).await?;
        let engine = engine_on_day::<u32>(&log, 5, "stamp", false).build()?;
        let _ = engine.recover().await?;

        assert_eq!(outcome(&log, "letter").await?, expected, "{name}");
        assert_eq!(engine.services().calls().len(), calls, "{name}");
    }
    Ok(())
}
