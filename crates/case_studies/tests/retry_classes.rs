//! Checks that the errors of all patterns keep their retry class inside the wrappers that programs use, and that
//! consumers and sagas act on it.

#![expect(clippy::unwrap_used, reason = "a test fails by a panic")]

use std::{
    assert_matches,
    error::Error as StdError,
    io,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use backends::{Backend, Error, ErrorKind, HandlerError, HandlerResult, RetryClass};
use circuit_breaker::{CallError, CircuitBreaker, ManualClock};
use cqrs::{CommandError, EventError};
use rate_limiter::{RateLimiter, Refusal};
use saga::{Call, Cause, Engine, Saga, SagaOutcome, Step};
use streams::{Consumer, Options, Origin, Record, Stream};
use tokio::time::sleep;

type BoxError = Box<dyn StdError + Send + Sync>;

const MINUTE: Duration = Duration::from_mins(1);
const HELD_BACK: RetryClass = RetryClass::NotSent {
    delay: MINUTE,
    after_effect: true,
};

/// The error type of an application.
#[derive(Debug, thiserror::Error)]
enum AppError<E: StdError + 'static> {
    #[error(transparent)]
    Transparent(E),
    #[error("billing failed")]
    Source(#[source] E),
}

#[derive(Debug, thiserror::Error)]
enum AnyError {
    #[error(transparent)]
    Anyhow(#[from] anyhow::Error),
    #[error(transparent)]
    Boxed(#[from] BoxError),
}

#[test]
fn an_error_keeps_its_class_in_every_wrapper() {
    check(RetryClass::Refused, || Error::permanent("no such seat"));
    check(RetryClass::Postponed(MINUTE), busy);
    check(RetryClass::Transient, || Error::transient("down"));
    check(RetryClass::Transient, || {
        Error::new(ErrorKind::Config, "redis", "get", "forbidden")
    });
    check(RetryClass::Transient, || io::Error::other("reset"));
}

#[test]
fn the_outer_of_two_classes_holds_in_every_wrapper() {
    check(RetryClass::Transient, || {
        Error::transient("busy").with_source(Error::permanent("410"))
    });
    check(RetryClass::Refused, || {
        Error::permanent("410").with_source(busy())
    });
}

#[test]
fn a_handler_error_keeps_its_class_as_an_error() {
    check(RetryClass::Permanent, || {
        Error::from(HandlerError::permanent("no receipt").after_effect())
    });
    check(HELD_BACK, || {
        Error::from(HandlerError::not_sent("over quota", MINUTE).after_effect())
    });
}

#[test]
fn an_open_circuit_and_a_denial_keep_their_delay_in_every_wrapper() {
    check(HELD_BACK, open_circuit);
    check(RetryClass::Limited(MINUTE), || Refusal::denied(MINUTE));
    check(RetryClass::Refused, || {
        Refusal::Failed(Error::permanent("the key is too long"))
    });
}

#[test]
fn errors_of_commands_and_events_keep_their_class_in_every_wrapper() {
    check(RetryClass::Refused, || CommandError::Refused("sold out"));
    check(RetryClass::Postponed(MINUTE), || {
        CommandError::<&str>::Failed(busy())
    });
    check(RetryClass::Transient, || {
        CommandError::<&str>::Failed(Error::transient("down"))
    });
    check(RetryClass::Permanent, || EventError::new("unknown event"));
}

#[tokio::test(start_paused = true)]
async fn a_job_waits_for_the_delay_of_a_wrapped_error() {
    let behind_source = run_job(|| async { Err(AppError::Source(busy()))? }).await;
    assert_eq!(behind_source, (1, vec![]));

    let behind_transparent = run_job(|| async { Err(AppError::Transparent(busy()))? }).await;
    assert_eq!(behind_transparent, (1, vec![]));
}

#[tokio::test(start_paused = true)]
async fn a_job_waits_for_a_rate_limit() {
    let backend = Backend::open("memory:").await.unwrap();
    let limiter = RateLimiter::open(&backend, "api", "1/min").await.unwrap();
    assert!(limiter.allow::<bool>("provider").await.unwrap());

    let denied = run_job(|| async {
        limiter.reserve("provider", 1).await?.commit();
        Ok(())
    });
    // A refund may free the token early, so the job asks again after 1, 3 and 7 seconds.
    assert_eq!(denied.await, (4, vec![]));
}

#[tokio::test(start_paused = true)]
async fn a_wrapped_refusal_becomes_a_dead_letter_with_only_its_text() {
    let refused = run_job(|| async {
        let error = AppError::Transparent(Error::permanent("no such seat"));
        Err(anyhow::Error::from(error).context("booking"))?
    });
    assert_eq!(refused.await, (1, vec!["booking: no such seat".to_owned()]));
}

#[tokio::test(start_paused = true)]
async fn a_step_is_refunded_unless_its_wrapped_error_is_a_refusal() {
    // The step's first request has had an effect, so the program marks the refusal of the second one as transient.
    let after_effect = Error::transient("no receipt").with_source(Error::permanent("410"));
    assert_eq!(run_step(after_effect).await, (1, "no receipt: 410".to_owned()));

    let declined = Error::permanent("the card was declined");
    assert_eq!(run_step(declined).await, (0, "the card was declined".to_owned()));
}

/// Checks that the error that `make` returns has the class `expected` in each wrapper, and that no text shows it.
#[track_caller]
fn check<E: StdError + Send + Sync + 'static>(expected: RetryClass, make: fn() -> E) {
    let anyhow = || anyhow::Error::from(make());
    let transparent = || AppError::Transparent(make());

    let wrapped: [(&str, HandlerError); 18] = [
        ("no wrapper", make().into()),
        ("Box<E>", Box::new(make()).into()),
        ("Arc<E>", Arc::new(make()).into()),
        ("Box<dyn Error + Send + Sync>", BoxError::from(make()).into()),
        ("Box<dyn Error>", HandlerError::from_box(make().into())),
        ("io::Error", io::Error::other(make()).into()),
        ("anyhow", anyhow().into()),
        ("anyhow with a context", anyhow().context("billing").into()),
        ("anyhow in a box", BoxError::from(anyhow()).into()),
        ("#[source]", AppError::Source(make()).into()),
        ("transparent", transparent().into()),
        ("transparent twice", AppError::Transparent(transparent()).into()),
        ("transparent anyhow", AnyError::from(anyhow()).into()),
        ("transparent box", AnyError::from(BoxError::from(make())).into()),
        ("CallError", CallError::Failed(make()).into()),
        (
            "CallError of transparent",
            CallError::Failed(transparent()).into(),
        ),
        (
            "CallError of anyhow",
            CallError::Failed(anyhow()).into_handler_error(),
        ),
        (
            "HandlerError and back",
            Error::from(HandlerError::from(make())).into(),
        ),
    ];

    for (wrapper, error) in wrapped {
        assert_eq!(error.class(), expected, "{wrapper}");
        assert!(!error.to_string().contains("a retry"), "{wrapper}: {error}");
    }
}

fn busy() -> Error {
    Error::transient("429").with_retry_after(MINUTE)
}

fn open_circuit() -> CallError<io::Error> {
    let builder = CircuitBreaker::builder()
        .consecutive_failures(1)
        .open_for(MINUTE)
        .jitter_percent(0);
    let breaker = builder.clock(ManualClock::new()).build().unwrap();

    let fail = || Err::<(), _>(io::Error::other("down"));
    assert_matches!(breaker.call(fail), Err(CallError::Failed(_)));
    breaker.call(fail).unwrap_err()
}

/// Handles one job for ten seconds. Returns the number of calls, and the reasons of the dead letters.
async fn run_job<F: Future<Output = HandlerResult>>(handle: impl Fn() -> F) -> (u32, Vec<String>) {
    let (jobs, dead) = (streams::Memory::new("jobs"), streams::Memory::new("dead"));
    jobs.append_one(Record::new("job")).await.unwrap();
    let options = Options::new().dead_letters(dead.clone());
    let consumer = Consumer::join(&jobs, "workers", options).await.unwrap();

    let calls = AtomicU32::new(0);
    let counted = |_| {
        calls.fetch_add(1, Ordering::Relaxed);
        handle()
    };
    let stop = sleep(Duration::from_secs(10));
    consumer.process_until(stop, counted).await.unwrap();

    let letters = dead.oldest_records(10).await.unwrap().records;
    let reasons = letters
        .iter()
        .map(|letter| Origin::of(&letter.record).unwrap().reason);
    (calls.into_inner(), reasons.collect())
}

/// Runs a saga whose only step fails with `error` behind a transparent wrapper. Returns the number of refunds, and the
/// saga's reason.
async fn run_step(error: Error) -> (u32, String) {
    struct Bank {
        error: Error,
        refunds: Arc<AtomicU32>,
    }

    async fn charge(_: &mut u32, bank: &Call<Bank>) -> HandlerResult {
        Err(AppError::Transparent(bank.error.clone()))?
    }

    async fn refund(_: &mut u32, bank: &Call<Bank>) -> HandlerResult {
        bank.refunds.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    let refunds = Arc::new(AtomicU32::new(0));
    let bank = Bank {
        error,
        refunds: Arc::clone(&refunds),
    };
    let saga = Saga::new([Step::new("charge", charge).undo(refund)]);
    let engine = Engine::new(saga, bank, saga::Memory::new()).unwrap();

    match engine.execute("order", 0).await.unwrap() {
        SagaOutcome::Undone {
            cause: Cause::Refused { why, .. } | Cause::Unknown { why, .. },
            ..
        } => (refunds.load(Ordering::Relaxed), why),
        outcome => panic!("{outcome:?}"),
    }
}

/// A denied job comes back only after a second, so the manual has jobs wait for their permits instead.
#[tokio::test(start_paused = true)]
async fn fair_jobs_that_wait_for_permits_use_them_all_and_hold_up_no_other_tenant() -> Result<(), BoxError> {
    use streams::jobs::{Job, Jobs};

    #[derive(serde::Serialize, serde::Deserialize)]
    struct Convert(String);

    impl Job for Convert {
        const KIND: &str = "convert";
    }

    let backend = Backend::open("memory:").await?;
    let jobs = Jobs::open(&backend, "documents").await?;
    for tenant in ["big"; 200].into_iter().chain(["small"]) {
        jobs.push(&Convert(tenant.into())).fair_by(tenant).await?;
    }

    let calls = rate_limiter::Semaphore::open(&backend, "conversions", 3).await?;
    let (ends, ended) = std::sync::mpsc::sync_channel(201);
    let worker = jobs.worker().on(move |Convert(tenant), _| {
        let (calls, ends) = (calls.clone(), ends.clone());
        async move {
            let _permit = calls.acquire(&tenant, MINUTE).await?;
            sleep(Duration::from_millis(200)).await;
            Ok(ends.send(tenant)?)
        }
    });

    let mut done = Vec::new();
    let two_seconds = async {
        sleep(Duration::from_millis(2_100)).await;
        done.extend(ended.try_iter());
    };
    worker.run_until(two_seconds).await?;

    let count = |tenant: &str| done.iter().filter(|done| *done == tenant).count();
    assert_eq!((count("big"), count("small")), (30, 1));
    Ok(())
}
