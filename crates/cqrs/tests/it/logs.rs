//! The log messages that explain why a message was not sent.

use std::sync::atomic::Ordering;

use cqrs::{
    Aggregates, CommandIds, Error, ErrorKind, EventHandler, HandlerResult, Memory, Reactor, Recorded, View,
};
use parking_lot::Mutex;
use testkit::Log;

use crate::{
    bank::{Account, Balances, BankCommand, SOON},
    link::{Link, MINUTE, SECOND},
};

/// Fails temporarily twice, and then for good.
#[derive(Default)]
struct Mails(Mutex<u32>);

impl EventHandler for Mails {
    async fn handle(&self, _: &Recorded<'_>, _: CommandIds<'_>) -> HandlerResult {
        *self.0.lock() += 1;

        let kind = if *self.0.lock() <= 2 {
            ErrorKind::Unavailable
        } else {
            ErrorKind::Invalid
        };

        Err(Error::new(kind, "mail", "send", "no such mailbox").into())
    }
}

#[tokio::test(start_paused = true)]
async fn failures_are_logged_with_the_stream_the_position_and_the_reason() {
    let log = Log::of("cqrs");
    let store = Memory::new();
    let reactor = Reactor::builder("mails")
        .start_at_beginning()
        .start(&store, &store, Mails::default())
        .await
        .unwrap();
    let accounts = Aggregates::<Account, _>::new(&store);
    let position = accounts
        .execute("alice", BankCommand::Deposit(1))
        .await
        .unwrap()
        .position;

    reactor.wait(position, SOON).await.unwrap_err();
    let lines = log.events();
    assert_eq!(log.levels(""), ["WARN", "WARN", "ERROR"], "{lines:#?}");

    let position = position.to_string();
    for part in ["mails", "account-alice", &position, "no such mailbox"] {
        assert!(lines.iter().all(|line| line.contains(part)), "{part}: {lines:#?}");
    }
    assert!(lines[2].contains("attempt=3"), "{lines:#?}");
}

#[tokio::test(start_paused = true)]
async fn each_attempt_runs_in_a_span_with_the_traceparent_of_its_event() {
    let log = Log::of("cqrs");

    let store = Memory::new();
    let traceparent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    let metadata = cqrs::Metadata::new().with("traceparent", traceparent);
    let accounts = Aggregates::<Account, _>::new(&store).with_metadata(&metadata);
    let done = accounts.execute("alice", BankCommand::Deposit(1)).await.unwrap();

    let reactor = Reactor::builder("mails")
        .start_at_beginning()
        .start(&store, &store, Mails::default())
        .await;
    reactor.unwrap().wait(done.position, SOON).await.unwrap_err();

    let spans = log.spans();
    let is_traced = |span: &String| span.starts_with("patterns.cqrs.react") && span.contains(traceparent);
    assert!(spans.len() == 3 && spans.iter().all(is_traced), "{spans:#?}");
}

#[tokio::test(start_paused = true)]
async fn lost_events_are_an_error() {
    let log = Log::of("cqrs");

    let link = Link::default();
    let accounts = Aggregates::<Account, _>::new(&link);
    let view = View::follow(&link, Balances::default());
    let done = accounts.execute("alice", BankCommand::Deposit(1)).await.unwrap();
    view.wait(done.position, SOON).await.unwrap();

    *link.store.lock() = Memory::with_shards(16);
    accounts.current("alice").await.unwrap();
    tokio::time::sleep(MINUTE).await;

    let lines = log.events();
    let errors: Vec<_> = lines.iter().filter(|line| line.starts_with("ERROR")).collect();
    assert_eq!(errors.len(), 2, "{lines:#?}");
    assert!(errors[0].contains("account-alice") && errors[1].contains("Balances"));
}

#[tokio::test(start_paused = true)]
async fn an_outage_is_logged_at_its_start_once_a_minute_and_at_its_end() {
    let log = Log::of("cqrs");

    let link = Link::default();
    let view = View::follow(&link, Balances::default());
    let reactor = Reactor::builder("mails")
        .start_at_beginning()
        .start(&link, &link, Mails::default())
        .await;
    tokio::time::sleep(MINUTE).await;
    assert!(log.events().is_empty());

    link.is_down.store(true, Ordering::Relaxed);
    let position = link.deposit("alice").await;
    tokio::time::sleep(150 * SECOND).await;
    link.is_down.store(false, Ordering::Relaxed);
    view.wait(position, MINUTE).await.unwrap();
    tokio::time::sleep(MINUTE).await;

    for part in ["Balances", "reactor-lease/mails"] {
        assert_eq!(log.levels(part), ["WARN", "WARN", "WARN", "INFO"], "{part}");
    }
    drop(reactor);
}
