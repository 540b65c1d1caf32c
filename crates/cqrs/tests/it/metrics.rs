//! The metrics of commands and readers.

use std::sync::atomic::Ordering;

use cqrs::{
    Aggregates, CommandId, CommandIds, EventHandler, HandlerError, HandlerResult, Memory, Reactor, Recorded,
    View,
};
use testkit::{Recorder, Snapshot};
use tokio::time::{sleep, timeout};

use crate::{
    bank::{Account, Balances, BankCommand, SOON},
    link::{Link, MINUTE, SECOND},
};

/// The metrics at the end of a scenario.
struct Metrics(Snapshot);

impl Metrics {
    /// Runs `scenario` on a paused clock. What it returns is still alive when the metrics are read.
    fn after<T>(scenario: impl Future<Output = T>) -> Self {
        let recorder = Recorder::start();
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_time().start_paused(true).build().unwrap();
        let _alive = runtime.block_on(scenario);
        Self(recorder.take())
    }

    /// The value of `patterns.cqrs.NAME` that has labels with these values.
    fn get(&self, name: &str, labels: &[&str]) -> Option<u64> {
        let series = self.0.find(&format!("patterns.cqrs.{name}"), labels)?;
        Some(series.number() as u64)
    }
}

/// The name of an account says how its events fail.
struct Mailer;

impl EventHandler for Mailer {
    async fn handle(&self, event: &Recorded<'_>, _: CommandIds<'_>) -> HandlerResult {
        match event.key() {
            "gone" => Err(HandlerError::permanent("no such customer")),
            "down" => Err(HandlerError::transient("connection refused")),
            _ => Ok(()),
        }
    }
}

async fn start_mailer(link: &Link) -> Reactor {
    Reactor::builder("mails")
        .start_at_beginning()
        .start(link, link, Mailer)
        .await
        .unwrap()
}

#[test]
fn commands_are_counted_by_how_they_ended() {
    async fn send<S: cqrs::EventStore + Clone + 'static>(store: S) {
        let accounts = Aggregates::<Account, _>::new(&store);
        for _ in 0..3 {
            let deposit = accounts.execute_once(CommandId(1), "a", BankCommand::Deposit(1));
            deposit.await.unwrap();
        }
        accounts.execute("a", BankCommand::Withdraw(2)).await.unwrap_err();
    }

    let metrics = Metrics::after(async {
        send(Memory::new()).await;
        send(Link::default()).await;
    });

    for backend in ["memory", "link"] {
        let counts =
            ["ok", "repeated", "refused"].map(|outcome| metrics.get("commands", &[backend, outcome]));
        assert_eq!(counts, [1, 2, 1].map(Some), "{backend}");
    }
}

#[test]
fn a_command_is_counted_although_its_caller_has_left() {
    let metrics = Metrics::after(async {
        let link = Link::default();
        link.is_slow.store(true, Ordering::Relaxed);
        timeout(SECOND / 100, link.deposit_stamped("ann"))
            .await
            .unwrap_err();
        sleep(SECOND).await;
    });

    assert_eq!(metrics.get("commands", &["link", "ok"]), Some(1));
}

#[test]
fn failures_are_visible_before_the_first_one_and_every_metric_has_a_help_text() {
    let metrics = Metrics::after(async {
        let link = Link::default();
        (Aggregates::<Account, _>::new(&link), start_mailer(&link).await)
    });

    for name in ["parked", "held_up", "skipped", "lost", "parked_now", "lag"] {
        assert_eq!(metrics.get(name, &["mails"]), Some(0), "{name}");
    }
    assert_eq!(metrics.get("commands", &["link", "unavailable"]), Some(0));
    assert_eq!(metrics.get("discarded", &["link"]), Some(0));
    assert_eq!(metrics.get("upkeep_failed", &["lease"]), Some(0));
    assert!(metrics.0.is_described());
}

#[test]
fn a_loss_is_counted_once_by_each_reader() {
    let metrics = Metrics::after(async {
        let link = Link::default();
        let view = View::follow(&link, Balances::default());
        let reactor = start_mailer(&link).await;
        let lost = link.deposit_stamped("ann").await;
        view.wait(lost, SOON).await.unwrap();
        reactor.wait(lost, SOON).await.unwrap();

        *link.store.lock() = Memory::with_shards(16);
        sleep(MINUTE).await;
    });

    assert_eq!(metrics.get("lost", &["Balances"]), Some(1));
    assert_eq!(metrics.get("lost", &["mails"]), Some(1));
}

/// The streams that are parked and the lag, after events for these accounts have come one a minute.
fn gauges_after(keys: &[&str], is_cut: bool) -> [Option<u64>; 2] {
    let metrics = Metrics::after(async {
        let link = Link::default();
        let reactor = start_mailer(&link).await;
        link.is_cut.store(is_cut, Ordering::Relaxed);

        for key in keys {
            link.deposit(key).await;
            sleep(MINUTE).await;
        }
        reactor
    });

    ["parked_now", "lag"].map(|name| metrics.get(name, &["mails"]))
}

#[test]
fn the_lag_rises_while_a_reader_is_stuck() {
    assert_eq!(gauges_after(&["ann", "bob", "ann"], false), [0, 0].map(Some));
    assert_eq!(gauges_after(&["ann", "bob", "ann"], true), [0, 3].map(Some));
    assert_eq!(gauges_after(&["ann", "down", "down"], false), [0, 2].map(Some));
    assert_eq!(gauges_after(&["ann", "gone", "gone"], false), [1, 0].map(Some));
}

#[test]
fn the_age_of_a_waiting_stream_rises_while_other_events_succeed() {
    let age_after = |is_skipped| {
        let metrics = Metrics::after(async {
            let link = Link::default();
            let reactor = start_mailer(&link).await;
            let position = link.deposit("down").await;
            for _ in 0..10 {
                link.deposit("ann").await;
                sleep(MINUTE).await;
            }

            reactor.health().await.unwrap();
            if is_skipped {
                reactor.skip("account-down", position).await.unwrap();
                sleep(MINUTE).await;
            }
            reactor
        });
        metrics.get("oldest_waiting_seconds", &["mails"]).unwrap()
    };

    assert!((590..=600).contains(&age_after(false)));
    assert_eq!(age_after(true), 0);
}

#[test]
fn a_reader_that_has_stopped_reports_nothing_as_parked() {
    let metrics = Metrics::after(async {
        let link = Link::default();
        let reactor = start_mailer(&link).await;
        link.deposit("gone").await;
        sleep(MINUTE).await;
        reactor.close().await.unwrap();
    });

    assert_eq!(metrics.get("parked_now", &["mails"]), Some(0));
}
