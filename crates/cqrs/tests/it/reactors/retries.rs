//! A call has a time limit, and retries neither overload a service nor starve each other.

use std::{
    collections::HashMap,
    future::pending,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use backends::RetryClass;
use cqrs::{
    Backoff, Checkpoint, CommandIds, ErrorKind, EventHandler, HandlerError, HandlerResult, Reactor,
    ReactorBuilder, Recorded,
};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::slots::append;
use crate::link::{Link, MINUTE, SECOND};

const HOUR: Duration = Duration::from_hours(1);

/// Calls a function with the key of the event, and the number of earlier calls for that key.
struct Service<F> {
    respond: F,
    calls: Arc<Mutex<Calls>>,
}

#[derive(Default)]
struct Calls {
    /// The message id of each call, by key.
    ids: HashMap<String, Vec<String>>,
    running: usize,
    max_running: usize,
}

impl<F, R> EventHandler for Service<F>
where
    F: Fn(String, usize) -> R + Send + Sync + 'static,
    R: Future<Output = HandlerResult> + Send,
{
    async fn handle(&self, event: &Recorded<'_>, ids: CommandIds<'_>) -> HandlerResult {
        let earlier_calls = {
            let calls = &mut *self.calls.lock();
            calls.running += 1;
            calls.max_running = calls.max_running.max(calls.running);
            let of_key = calls.ids.entry(event.key().to_owned()).or_default();
            of_key.push(ids.message());
            of_key.len() - 1
        };

        let result = (self.respond)(event.key().to_owned(), earlier_calls).await;
        self.calls.lock().running -= 1;
        result
    }
}

async fn start<R: Future<Output = HandlerResult> + Send>(
    builder: ReactorBuilder,
    link: &Link,
    respond: impl Fn(String, usize) -> R + Send + Sync + 'static,
) -> (Reactor, Arc<Mutex<Calls>>) {
    let calls = Arc::default();
    let service = Service {
        respond,
        calls: Arc::clone(&calls),
    };
    (builder.start(link, link, service).await.unwrap(), calls)
}

fn mails() -> ReactorBuilder {
    Reactor::builder("mails").start_at_beginning()
}

#[tokio::test(start_paused = true)]
async fn a_call_that_hangs_is_retried_with_the_same_id_after_its_timeout() {
    for (builder, limit) in [
        (mails(), 5 * MINUTE),
        (mails().timeout(SECOND), SECOND),
        (mails().max_calls(1), 5 * MINUTE),
    ] {
        let (link, began_at) = (Link::default(), Instant::now());
        let last = append(&link, "ann", 2, 0).await;
        let (reactor, calls) = start(builder, &link, async |_, earlier_calls| match earlier_calls {
            0 | 1 => pending().await,
            _ => Ok(()),
        })
        .await;

        reactor.wait(last, HOUR).await.unwrap();
        assert!(
            (2 * limit..2 * limit + SECOND).contains(&began_at.elapsed()),
            "{limit:?}"
        );
        let ids = &calls.lock().ids["ann"];
        assert!(ids.len() == 4 && ids[0] == ids[2] && ids[2] != ids[3], "{ids:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_within_its_timeout_is_not_repeated() {
    for (builder, duration) in [(mails(), 4 * MINUTE), (mails().timeout(Duration::MAX), HOUR)] {
        let link = Link::default();
        let last = append(&link, "ann", 2, 0).await;
        let (reactor, calls) = start(builder, &link, move |_, _| async move {
            sleep(duration).await;
            Ok(())
        })
        .await;

        reactor.wait(last, 3 * duration).await.unwrap();
        assert_eq!(calls.lock().ids["ann"].len(), 2);
    }
}

#[tokio::test(start_paused = true)]
async fn a_timeout_of_zero_is_refused() {
    let link = Link::default();
    let service = Service {
        respond: |_, _| async { Ok(()) },
        calls: Arc::default(),
    };

    let started = mails().timeout(Duration::ZERO).start(&link, &link, service).await;
    assert_eq!(started.unwrap_err().kind(), ErrorKind::Config);
}

#[tokio::test(start_paused = true)]
async fn the_backlog_of_an_outage_is_retried_within_the_concurrency() {
    // Later retries keep their slots although the service has become slow.
    for (failures, duration) in [(1, SECOND), (3, 30 * SECOND)] {
        let link = Link::default();
        let mut written = Checkpoint::default();
        for key in 0..100 {
            written.advance(append(&link, &key.to_string(), 1, 0).await);
        }

        let (reactor, calls) = start(
            mails().concurrency(4),
            &link,
            move |_, earlier_calls| async move {
                if earlier_calls < failures {
                    return Err(HandlerError::transient("down"));
                }
                sleep(duration).await;
                Ok(())
            },
        )
        .await;

        reactor.wait(written, HOUR).await.unwrap();
        assert_eq!(calls.lock().max_running, 4, "after {failures} failures");
    }
}

#[tokio::test(start_paused = true)]
async fn streams_that_keep_failing_delay_neither_a_first_retry_nor_an_operator() {
    let link = Link::default();
    for key in 0..20 {
        append(&link, &key.to_string(), 1, 0).await;
    }

    let (reactor, _) = start(
        mails().concurrency(2),
        &link,
        async |key: String, earlier_calls| match (key.as_str(), earlier_calls) {
            ("postponed", 0) => Err(HandlerError::transient("not due").with_retry_after(SECOND / 10)),
            ("once", 0) | ("twice", 0 | 1) => Err(HandlerError::transient("busy")),
            ("postponed" | "once" | "twice", _) => Ok(()),
            _ => {
                sleep(30 * SECOND).await;
                Err(HandlerError::transient("no answer"))
            }
        },
    )
    .await;
    sleep(10 * MINUTE).await;

    for key in ["once", "postponed"] {
        reactor
            .wait(append(&link, key, 1, 0).await, SECOND)
            .await
            .unwrap();
    }

    let twice = append(&link, "twice", 1, 0).await;
    assert_eq!(
        reactor.wait(twice, MINUTE).await.unwrap_err().kind(),
        ErrorKind::Timeout
    );
    assert!(reactor.retry("account-twice").await.unwrap());
    reactor.wait(twice, SECOND).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_stream_is_parked_when_its_attempts_run_out_and_others_go_on() {
    let (link, began_at) = (Link::default(), Instant::now());
    let ann = append(&link, "ann", 2, 0).await;
    let bob = append(&link, "bob", 1, 0).await;
    let builder = mails().retry(Backoff::times(3).first(MINUTE).max_delay(MINUTE));
    let (reactor, calls) = start(builder, &link, async |key, earlier_calls| {
        let failures = if key == "ann" { 4 } else { 2 };
        if earlier_calls < failures {
            return Err(HandlerError::transient("no answer"));
        }
        Ok(())
    })
    .await;

    // A success at the last attempt parks nothing.
    reactor.wait(bob, HOUR).await.unwrap();
    assert!(began_at.elapsed() >= MINUTE, "{:?}", began_at.elapsed());

    sleep(HOUR).await;
    assert_eq!(calls.lock().ids["ann"].len(), 3);
    let parked = reactor.parked();
    assert_eq!(parked.len(), 1, "{parked:?}");
    assert!(
        format!("{parked:?}").contains("given up after attempt 3: no answer"),
        "{parked:?}"
    );
    reactor.health().await.unwrap_err();

    // The stream has all its attempts again, and needs two of them.
    assert!(reactor.retry("account-ann").await.unwrap());
    sleep(HOUR).await;
    reactor.wait(ann, SECOND).await.unwrap();
    assert!(reactor.parked().is_empty());
}

#[tokio::test(start_paused = true)]
async fn postponements_use_no_attempt() {
    let link = Link::default();
    let last = append(&link, "ann", 1, 0).await;
    let builder = mails().retry(Backoff::ONCE);
    let (reactor, _) = start(builder, &link, async |_, earlier_calls| match earlier_calls {
        0..5 => Err(HandlerError::transient("429").with_retry_after(SECOND)),
        _ => Ok(()),
    })
    .await;

    reactor.wait(last, HOUR).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_outage_of_the_event_store_uses_no_attempt() {
    // The lease is in another store, so the reactor stays the owner.
    let (events, checkpoints) = (Link::default(), Link::default());
    let last = append(&events, "ann", 1, 0).await;
    let service = Service {
        respond: async |_, earlier_calls| match earlier_calls {
            0 | 1 => Err(HandlerError::transient("no answer")),
            _ => Ok(()),
        },
        calls: Arc::default(),
    };
    let calls = Arc::clone(&service.calls);
    let builder = mails().retry(Backoff::times(3).first(MINUTE).max_delay(MINUTE));
    let reactor = builder.start(&events, &checkpoints, service).await.unwrap();

    sleep(10 * SECOND).await;
    events.is_down.store(true, Relaxed);
    sleep(10 * MINUTE).await;
    assert_eq!(calls.lock().ids["ann"].len(), 1);

    events.is_down.store(false, Relaxed);
    sleep(10 * MINUTE).await;
    reactor.wait(last, SECOND).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn by_default_an_event_is_retried_for_ever_at_most_five_seconds_apart() {
    let link = Link::default();
    let last = append(&link, "ann", 1, 0).await;
    let (reactor, _) = start(mails(), &link, async |_, earlier_calls| match earlier_calls {
        0..500 => Err(HandlerError::transient("no answer")),
        _ => Ok(()),
    })
    .await;

    reactor.wait(last, 500 * 5 * SECOND).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_long_denial_is_checked_again_early_but_a_delay_of_the_handler_is_kept() {
    const DELAY: Duration = Duration::from_hours(2);

    for (class, refund_after, at_most) in [
        (RetryClass::Limited(DELAY), SECOND / 2, SECOND),
        (RetryClass::Limited(DELAY), HOUR, HOUR + 15 * MINUTE),
        (RetryClass::Postponed(DELAY), SECOND, DELAY),
    ] {
        let (link, began_at) = (Link::default(), Instant::now());
        let last = append(&link, "ann", 1, 0).await;
        let builder = mails()
            .max_postponements(1)
            .lease(24 * HOUR)
            .idle_poll_interval(HOUR);
        let (reactor, calls) = start(builder, &link, move |_, _| async move {
            if began_at.elapsed() < refund_after {
                return Err(class.into());
            }
            Ok(())
        })
        .await;

        reactor.wait(last, at_most + SECOND / 10).await.unwrap();
        assert_eq!(began_at.elapsed() >= DELAY, class == RetryClass::Postponed(DELAY));
        assert!(calls.lock().ids["ann"].len() <= 16, "{class:?}");
    }
}
