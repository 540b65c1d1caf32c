//! `Engine::start` with steps that never wait, and with a log that stays down. The conformance suite has the rest.

use std::{
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

use saga::{Call, Engine, ErrorKind, HandlerResult, Saga, SagaOutcome, Step};

use crate::server::Server;

#[tokio::test(start_paused = true)]
async fn no_step_runs_before_start_returns_and_a_retry_runs_nothing() {
    let engine = engine(2);
    assert!(engine.start("a", 1.0).await.unwrap());
    assert_eq!(engine.services().load(Ordering::SeqCst), 0);
    assert!(!engine.start("a", 1.0).await.unwrap());

    let outcome = engine.outcome("a", Duration::from_secs(1)).await.unwrap();
    assert_eq!(outcome, Some(SagaOutcome::Completed(1.0)));
    assert_eq!(engine.services().load(Ordering::SeqCst), 1);
}

#[tokio::test(start_paused = true)]
async fn a_saga_that_cannot_be_stored_is_an_error() {
    for (max_running, value, is_down, kind) in [
        (1, 1.0, true, ErrorKind::Unavailable),
        (1, f64::NAN, false, ErrorKind::Invalid),
        (0, 1.0, false, ErrorKind::Overloaded),
    ] {
        let engine = engine(max_running);
        engine.log().refuses_sagas.store(is_down, Ordering::SeqCst);

        assert_eq!(engine.start("a", value).await.unwrap_err().kind(), kind);
        assert_eq!((engine.status("a").await.unwrap(), engine.running()), (None, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn an_error_names_the_call_that_was_refused() {
    for (max_running, id, value) in [(1, "", 1.0), (1, "a", f64::NAN), (0, "a", 1.0)] {
        let engine = engine(max_running);
        assert_eq!(engine.start(id, value).await.unwrap_err().op(), "start");
        assert_eq!(engine.execute(id, value).await.unwrap_err().op(), "execute");
    }
}

fn engine(max_running: u64) -> Engine<f64, AtomicU32, Server> {
    let saga = Saga::new([Step::new("count", count)]);
    let builder = Engine::builder(saga, AtomicU32::new(0), Server::default());
    builder.max_running(max_running).build().unwrap()
}

async fn count(_: &mut f64, calls: &Call<AtomicU32>) -> HandlerResult {
    calls.fetch_add(1, Ordering::SeqCst);
    Ok(())
}
