//! Reactors whose progress and lease are in the registers of the store.
//!
//! These are conformance cases. `fixture.store` and `fixture.other` are two handles on one store, as two
//! processes would have them.

use std::{sync::Arc, time::Duration};

use futures_util::future::join;
use parking_lot::Mutex;

use super::{Case, Fixture, TIMEOUT, error_kind, expect_ok, readers::BoxedRegisters, with_timeout};
use crate::{
    Checkpoint, CommandIds, ErrorKind, EventHandler, HandlerError, HandlerResult, Reactor, ReactorBuilder,
    Recorded, Result,
};

/// Longer than any case, so that a slow machine changes no owner and ends no delay.
const HOUR: Duration = Duration::from_hours(1);

pub(super) fn cases() -> Vec<Case> {
    backends::cases![
        of_two_instances_of_a_reactor_one_handles_each_event,
        a_new_reactor_can_start_at_the_end,
        a_new_reactor_handles_old_events_only_on_request,
        a_reactor_that_has_run_before_the_first_event_is_not_new,
        a_parked_event_can_be_skipped_for_good,
        the_delay_of_a_handler_outlasts_a_restart,
    ]
}

/// Records the text of each event that it is called for. It refuses `gone`, and postpones `busy`.
#[derive(Clone, Default)]
struct Mailer(Arc<Mutex<Vec<String>>>);

impl EventHandler for Mailer {
    async fn handle(&self, event: &Recorded<'_>, _: CommandIds<'_>) -> HandlerResult {
        let text = str::from_utf8(event.payload())?;
        self.0.lock().push(text.to_owned());

        match text {
            "gone" => Err(HandlerError::permanent("no such customer")),
            "busy" => Err(HandlerError::transient("too many requests").with_retry_after(HOUR)),
            _ => Ok(()),
        }
    }
}

impl Mailer {
    async fn start(&self, builder: ReactorBuilder, fixture: &Fixture) -> Reactor {
        expect_ok(self.try_start(builder, fixture).await)
    }

    async fn try_start(&self, builder: ReactorBuilder, fixture: &Fixture) -> Result<Reactor> {
        let registers = BoxedRegisters(Arc::clone(&fixture.registers));
        builder.start(&fixture.other, &registers, self.clone()).await
    }

    fn calls(&self) -> Vec<String> {
        self.0.lock().clone()
    }
}

fn mails() -> ReactorBuilder {
    Reactor::builder("mails").lease(HOUR)
}

async fn close(reactor: &Reactor) {
    expect_ok(with_timeout("closing", reactor.close()).await);
}

async fn of_two_instances_of_a_reactor_one_handles_each_event(fixture: Fixture) {
    let mailers = [Mailer::default(), Mailer::default()];
    let first = mailers[0].start(mails(), &fixture).await;
    let second = mailers[1].start(mails(), &fixture).await;

    // The instance that stands by sees the progress of the owner.
    let before = fixture.append("a", 0, &["one", "two"]).await;
    expect_ok(second.wait(before.position, TIMEOUT).await);
    assert!(first.is_owner() && !second.is_owner());
    expect_ok(second.health().await);

    close(&first).await;
    let after = fixture.append("a", 2, &["three"]).await;
    expect_ok(second.wait(after.position, TIMEOUT).await);

    assert_eq!(mailers[0].calls(), ["one", "two"]);
    assert_eq!(mailers[1].calls(), ["three"]);
}

async fn a_new_reactor_can_start_at_the_end(fixture: Fixture) {
    for (stream, count) in [("a", 1), ("b", 4), ("c", 11)] {
        fixture.append(stream, 0, &vec!["old"; count]).await;
    }

    let mailer = Mailer::default();
    close(&mailer.start(mails().start_at_end(), &fixture).await).await;

    // The name is no longer new, so the next start misses nothing.
    let mut written = Checkpoint::default();
    for (stream, version) in [("a", 1), ("b", 4), ("c", 11), ("d", 0)] {
        written.advance(fixture.append(stream, version, &["new"]).await.position);
    }
    let reactor = mailer.start(mails().start_at_end(), &fixture).await;

    expect_ok(reactor.wait(written, TIMEOUT).await);
    assert_eq!(mailer.calls(), ["new"; 4]);
}

async fn a_new_reactor_handles_old_events_only_on_request(fixture: Fixture) {
    let old = fixture.append("a", 0, &["old"]).await.position;
    let mailer = Mailer::default();

    // A refused start leaves nothing behind that would let the next one pass.
    for _ in 0..2 {
        assert_eq!(
            error_kind(mailer.try_start(mails(), &fixture).await),
            ErrorKind::Config
        );
    }

    let reactor = mailer.start(mails().start_at_beginning(), &fixture).await;
    expect_ok(reactor.wait(old, TIMEOUT).await);
    close(&reactor).await;

    for builder in [mails(), mails().start_at_beginning()] {
        let reactor = mailer.start(builder, &fixture).await;
        expect_ok(reactor.ready(TIMEOUT).await);
        close(&reactor).await;
    }
    assert_eq!(mailer.calls(), ["old"]);
}

async fn a_reactor_that_has_run_before_the_first_event_is_not_new(fixture: Fixture) {
    let mailer = Mailer::default();
    let (first, second) = join(mailer.start(mails(), &fixture), mailer.start(mails(), &fixture)).await;
    join(close(&first), close(&second)).await;

    // All that 0.2.0 leaves of such a reactor is its released lease.
    expect_ok(
        fixture
            .registers
            .save("reactor-lease/upgraded", 0, Vec::new())
            .await,
    );

    let position = fixture.append("a", 0, &["first"]).await.position;
    for builder in [mails(), Reactor::builder("upgraded")] {
        let reactor = mailer.start(builder, &fixture).await;
        expect_ok(reactor.wait(position, TIMEOUT).await);
    }
    assert_eq!(mailer.calls(), ["first"; 2]);
}

async fn a_parked_event_can_be_skipped_for_good(fixture: Fixture) {
    let gone = fixture.append("a", 0, &["gone"]).await.position;
    let next = fixture.append("a", 1, &["next"]).await.position;
    let mailer = Mailer::default();
    let reactor = mailer.start(mails().start_at_beginning(), &fixture).await;

    assert_eq!(error_kind(reactor.wait(next, TIMEOUT).await), ErrorKind::Corrupt);
    let cause = reactor.health().await.err().map(|error| error.to_string());
    assert!(
        cause
            .as_ref()
            .is_some_and(|cause| cause.contains("case-a") && cause.contains("no such customer")),
        "{cause:?}"
    );

    assert!(!expect_ok(reactor.skip("case-a", next).await));
    assert!(expect_ok(reactor.skip("case-a", gone).await));
    assert!(!expect_ok(reactor.skip("case-a", gone).await));
    close(&reactor).await;

    let reactor = mailer.start(mails(), &fixture).await;
    expect_ok(reactor.wait(next, TIMEOUT).await);
    assert_eq!(mailer.calls(), ["gone", "next"]);
    expect_ok(reactor.health().await);
}

async fn the_delay_of_a_handler_outlasts_a_restart(fixture: Fixture) {
    fixture.append("a", 0, &["busy"]).await;
    let mailer = Mailer::default();

    for _ in 0..2 {
        let reactor = mailer.start(mails().start_at_beginning(), &fixture).await;
        expect_ok(reactor.ready(TIMEOUT).await);
        assert_eq!(expect_ok(with_timeout("a replay", reactor.replay()).await), 1);

        assert_eq!((reactor.waiting().len(), reactor.parked().len()), (1, 0));
        close(&reactor).await;
    }

    assert_eq!(mailer.calls(), ["busy"]);
}
