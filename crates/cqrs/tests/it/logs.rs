//! The log messages that explain why a message was not sent.

#![expect(deprecated, reason = "these tests also cover `Reaction`")]

use std::{
    fmt,
    sync::{Arc, atomic::Ordering},
};

use cqrs::{Aggregates, CommandIds, Error, ErrorKind, Memory, Reaction, Reactor, Recorded, Result, View};
use parking_lot::Mutex;
use tracing::{
    Event, Metadata, Subscriber,
    field::{Field, Visit},
    span,
};

use crate::{
    bank::{Account, Balances, BankCommand, SOON},
    link::{Link, MINUTE, SECOND},
};

/// Writes each event as a line: its level and its fields. A span is a line with its name and its fields.
#[derive(Clone, Default)]
struct Lines {
    events: Arc<Mutex<Vec<String>>>,
    spans: Arc<Mutex<Vec<String>>>,
}

struct Line(String);

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.0 += &format!(" {field}={value:?}");
    }
}

impl Subscriber for Lines {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target().starts_with("cqrs")
    }

    fn new_span(&self, span: &span::Attributes<'_>) -> span::Id {
        let mut line = Line(span.metadata().name().to_owned());
        span.record(&mut line);
        self.spans.lock().push(line.0);
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn event(&self, event: &Event<'_>) {
        let mut line = Line(event.metadata().level().to_string());
        event.record(&mut line);
        self.events.lock().push(line.0);
    }

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}

/// Fails temporarily twice, and then for good.
#[derive(Default)]
struct Mails(Mutex<u32>);

impl Reaction for Mails {
    async fn react(&self, _: &Recorded<'_>, _: CommandIds<'_>) -> Result<()> {
        *self.0.lock() += 1;

        let kind = if *self.0.lock() <= 2 {
            ErrorKind::Unavailable
        } else {
            ErrorKind::Invalid
        };

        Err(Error::new(kind, "mail", "send", "no such mailbox"))
    }
}

#[tokio::test(start_paused = true)]
async fn failures_are_logged_with_the_stream_the_position_and_the_reason() {
    // With a single subscriber, threads without one would decide for all whether an event is created.
    let _second = tracing::Dispatch::new(Lines::default());
    let lines = Lines::default();

    // All tasks run on this thread.
    let _guard = tracing::subscriber::set_default(lines.clone());
    let store = Memory::new();
    let reactor = Reactor::start("mails", &store, &store, Mails::default())
        .await
        .unwrap();
    let accounts = Aggregates::<Account, _>::new(&store);
    let position = accounts
        .execute("alice", BankCommand::Deposit(1))
        .await
        .unwrap()
        .position;

    reactor.wait(position, SOON).await.unwrap_err();
    let lines = lines.events.lock();
    let levels: Vec<_> = lines.iter().filter_map(|line| line.split(' ').next()).collect();
    assert_eq!(levels, ["WARN", "WARN", "ERROR"], "{lines:#?}");

    let position = position.to_string();
    for part in ["mails", "account-alice", &position, "no such mailbox"] {
        assert!(lines.iter().all(|line| line.contains(part)), "{part}: {lines:#?}");
    }
    assert!(lines[2].contains("attempt=3"), "{lines:#?}");
}

#[tokio::test(start_paused = true)]
async fn each_attempt_runs_in_a_span_with_the_traceparent_of_its_event() {
    let _second = tracing::Dispatch::new(Lines::default());
    let lines = Lines::default();
    let _guard = tracing::subscriber::set_default(lines.clone());

    let store = Memory::new();
    let traceparent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    let metadata = cqrs::Metadata::new().with("traceparent", traceparent);
    let accounts = Aggregates::<Account, _>::new(&store).with_metadata(&metadata);
    let done = accounts.execute("alice", BankCommand::Deposit(1)).await.unwrap();

    let reactor = Reactor::start("mails", &store, &store, Mails::default()).await;
    reactor.unwrap().wait(done.position, SOON).await.unwrap_err();

    let spans = lines.spans.lock();
    let is_traced = |span: &String| span.starts_with("patterns.cqrs.react") && span.contains(traceparent);
    assert!(spans.len() == 3 && spans.iter().all(is_traced), "{spans:#?}");
}

#[tokio::test(start_paused = true)]
async fn lost_events_are_an_error() {
    let _second = tracing::Dispatch::new(Lines::default());
    let lines = Lines::default();
    let _guard = tracing::subscriber::set_default(lines.clone());

    let link = Link::default();
    let accounts = Aggregates::<Account, _>::new(&link);
    let view = View::follow(&link, Balances::default());
    let done = accounts.execute("alice", BankCommand::Deposit(1)).await.unwrap();
    view.wait(done.position, SOON).await.unwrap();

    *link.store.lock() = Memory::new();
    accounts.current("alice").await.unwrap();
    tokio::time::sleep(MINUTE).await;

    let lines = lines.events.lock();
    let errors: Vec<_> = lines.iter().filter(|line| line.starts_with("ERROR")).collect();
    assert_eq!(errors.len(), 2, "{lines:#?}");
    assert!(errors[0].contains("account-alice") && errors[1].contains("Balances"));
}

#[tokio::test(start_paused = true)]
async fn an_outage_is_logged_at_its_start_once_a_minute_and_at_its_end() {
    let _second = tracing::Dispatch::new(Lines::default());
    let lines = Lines::default();
    let _guard = tracing::subscriber::set_default(lines.clone());
    let levels = |part: &str| {
        let events = lines.events.lock();
        let matching = events.iter().filter(|line| line.contains(part));
        matching.map(|line| line[..4].to_owned()).collect::<Vec<_>>()
    };

    let link = Link::default();
    let view = View::follow(&link, Balances::default());
    let reactor = Reactor::start("mails", &link, &link, Mails::default()).await;
    tokio::time::sleep(MINUTE).await;
    assert!(lines.events.lock().is_empty());

    link.is_down.store(true, Ordering::Relaxed);
    let position = link.deposit("alice").await;
    tokio::time::sleep(150 * SECOND).await;
    link.is_down.store(false, Ordering::Relaxed);
    view.wait(position, MINUTE).await.unwrap();
    tokio::time::sleep(MINUTE).await;

    for part in ["Balances", "reactor-lease/mails"] {
        assert_eq!(levels(part), ["WARN", "WARN", "WARN", "INFO"], "{part}");
    }
    drop(reactor);
}
