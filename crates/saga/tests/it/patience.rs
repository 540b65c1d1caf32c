//! How long an engine waits for a call, and how long it retries one, if the program does not say.

use std::{collections::BTreeSet, future::pending, time::Duration};

use parking_lot::Mutex;
use saga::{
    Backoff, Call, Engine, Error, ErrorKind, Forward, HandlerError, HandlerResult, Memory, Saga, SagaOutcome,
    Step, TokioClock, sub,
};
use tokio::{
    task::JoinSet,
    time::{Instant, timeout},
};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_mins(1);
const HOUR: Duration = Duration::from_hours(1);

/// Has each of its `disruptions` until that much time has passed, and then works.
struct Bank {
    start: Instant,
    disruptions: Vec<(Disruption, Duration)>,
    /// The time of each call since `start`.
    calls: Mutex<Vec<Duration>>,
}

#[derive(Clone, Copy)]
enum Disruption {
    Fails,
    Hangs,
    Refuses,
    Postpones,
}

/// What became of a saga.
struct Run {
    outcome: &'static str,
    minutes: u64,
    calls: usize,
}

#[tokio::test(start_paused = true)]
async fn a_call_that_cannot_be_given_up_outlasts_an_outage_of_hours() {
    for disruption in [Disruption::Fails, Disruption::Hangs] {
        let outage = [(disruption, 230 * MINUTE)];
        assert_eq!(run(refund(), &outage).await.outcome, "undone");
        assert_eq!(run(shipment(), &outage).await.outcome, "completed");
    }
}

#[tokio::test(start_paused = true)]
async fn it_is_parked_after_four_hours_even_if_each_attempt_times_out() {
    for disruption in [Disruption::Fails, Disruption::Hangs] {
        for saga in [refund(), shipment()] {
            let Run { outcome, minutes, .. } = run(saga, &[(disruption, Duration::MAX)]).await;
            assert_eq!(outcome, "parked");
            assert!((235..=251).contains(&minutes), "{minutes}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn postponements_do_not_use_up_the_four_hours() {
    let disruptions = [
        (Disruption::Fails, HOUR),
        (Disruption::Postpones, 6 * HOUR),
        (Disruption::Fails, 7 * HOUR),
    ];
    assert_eq!(run(refund(), &disruptions).await.outcome, "undone");
}

#[tokio::test(start_paused = true)]
async fn ten_refusals_park_it_but_earlier_failures_do_not_count_as_such() {
    for saga in [refund(), shipment()] {
        let refused = run(saga.clone(), &[(Disruption::Refuses, Duration::MAX)]).await;
        assert_eq!((refused.outcome, refused.calls), ("parked", 10));

        let restart = [
            (Disruption::Fails, HOUR),
            (Disruption::Refuses, HOUR + 30 * SECOND),
        ];
        assert_ne!(run(saga, &restart).await.outcome, "parked");
    }
}

#[tokio::test(start_paused = true)]
async fn a_backoff_of_its_own_replaces_both_limits() {
    let refund = |backoff| Saga::new([charge().retry_undo(backoff), Step::new("seat", refuse)]);

    let few = run(refund(Backoff::times(3)), &[(Disruption::Fails, HOUR)]).await;
    assert_eq!((few.outcome, few.calls), ("parked", 3));

    let for_a_day = refund(Backoff::lasting(24 * HOUR));
    let patient = run(for_a_day, &[(Disruption::Refuses, 6 * HOUR)]).await;
    assert_eq!(patient.outcome, "undone");
}

#[tokio::test(start_paused = true)]
async fn a_step_has_five_minutes_unless_a_timeout_or_a_deadline_applies() {
    let step = || Step::new("render", call_bank);
    let hangs = [(Disruption::Hangs, Duration::MAX)];

    for (saga, expected) in [
        (Saga::new([step()]), 5),
        (Saga::new([step().timeout(HOUR)]), 60),
        (Saga::new([step()]).deadline(HOUR), 60),
    ] {
        let Run { outcome, minutes, .. } = run(saga, &hangs).await;
        assert_eq!((outcome, minutes), ("undone", expected));
    }

    let unlimited = run(Saga::new([step().timeout(Duration::MAX)]), &hangs);
    assert!(timeout(2 * HOUR, unlimited).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_deadline_does_not_lift_the_timeout_of_a_call_that_it_cannot_interrupt() {
    for saga in [refund(), shipment()] {
        let Run { minutes, calls, .. } = run(saga.deadline(HOUR), &[(Disruption::Hangs, MINUTE)]).await;
        assert_eq!((minutes, calls), (5, 2));
    }
}

#[tokio::test(start_paused = true)]
async fn sagas_that_fail_together_retry_at_different_times() {
    let saga = Saga::new([Step::new("charge", call_bank).retry(Backoff::times(2).first(SECOND))]);
    let engine = engine(saga, &[(Disruption::Fails, SECOND)]);

    let mut sagas = JoinSet::new();
    for id in 0..100 {
        let engine = engine.clone();
        sagas.spawn(async move { engine.execute(id, ()).await.unwrap() });
    }
    assert!(sagas.join_all().await.iter().all(SagaOutcome::is_completed));

    let retries: BTreeSet<_> = engine.services().calls.lock()[100..].iter().copied().collect();
    assert!(retries.len() > 30, "{retries:?}");
}

#[test]
fn a_deadline_of_an_inner_saga_is_refused_at_any_depth() {
    let outer = |name, inner| {
        Saga::new([
            sub(name, |value: &mut ()| value, inner),
            Step::new("mail", succeed),
        ])
    };
    let hurried = || Saga::new([Step::new("book", succeed)]).deadline(MINUTE);
    let build = |saga| Engine::new(saga, bank(&[]), Memory::new());

    for saga in [outer("room", hurried()), outer("trip", outer("room", hurried()))] {
        let error = build(saga.clone()).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Config);
        assert!(error.to_string().contains("room"), "{error}");
    }

    build(outer("room", Saga::new([Step::new("book", succeed)])).deadline(MINUTE)).unwrap();
}

/// A saga whose compensation calls the bank.
fn refund() -> Saga<(), Bank> {
    Saga::new([charge(), Step::new("seat", refuse)])
}

/// A saga whose step after the pivot calls the bank.
fn shipment() -> Saga<(), Bank> {
    Saga::new([]).pivot([Forward::new("pack", succeed), Forward::new("ship", call_bank)])
}

fn charge() -> Step<(), Bank> {
    Step::new("charge", succeed).undo(call_bank)
}

async fn run(saga: Saga<(), Bank>, disruptions: &[(Disruption, Duration)]) -> Run {
    let engine = engine(saga, disruptions);
    let outcome = timeout(24 * HOUR, engine.execute("x", ())).await;
    let bank = engine.services();

    Run {
        outcome: match outcome.unwrap().unwrap() {
            SagaOutcome::Completed(()) => "completed",
            SagaOutcome::Undone { .. } => "undone",
            SagaOutcome::Parked { .. } => "parked",
        },
        minutes: bank.start.elapsed().as_secs() / 60,
        calls: bank.calls.lock().len(),
    }
}

fn engine(saga: Saga<(), Bank>, disruptions: &[(Disruption, Duration)]) -> Engine<(), Bank> {
    let builder = Engine::builder(saga, bank(disruptions), Memory::new());
    builder.clock(TokioClock::new()).build().unwrap()
}

fn bank(disruptions: &[(Disruption, Duration)]) -> Bank {
    Bank {
        start: Instant::now(),
        disruptions: disruptions.to_vec(),
        calls: Mutex::default(),
    }
}

async fn call_bank((): &mut (), bank: &Call<Bank>) -> HandlerResult {
    let now = bank.start.elapsed();
    bank.calls.lock().push(now);

    match bank.disruptions.iter().find(|(_, until)| now < *until) {
        Some((Disruption::Fails, _)) => Err(HandlerError::transient("503")),
        Some((Disruption::Hangs, _)) => pending().await,
        Some((Disruption::Refuses, _)) => Err(HandlerError::permanent("404")),
        Some((Disruption::Postpones, _)) => Err(Error::transient("429").with_retry_after(MINUTE).into()),
        None => Ok(()),
    }
}

async fn succeed((): &mut (), _: &Call<Bank>) -> HandlerResult {
    Ok(())
}

async fn refuse((): &mut (), _: &Call<Bank>) -> HandlerResult {
    Err(HandlerError::permanent("sold out"))
}
