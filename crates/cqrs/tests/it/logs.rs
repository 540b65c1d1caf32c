//! The log messages that explain why a message was not sent.

use std::{fmt, sync::Arc};

use cqrs::{Aggregates, CommandIds, Error, ErrorKind, Memory, Reaction, Reactor, Recorded, Result};
use parking_lot::Mutex;
use tracing::{
    Event, Metadata, Subscriber,
    field::{Field, Visit},
    span,
};

use crate::bank::{Account, BankCommand, SOON};

/// Writes each event as a line: its level and its fields.
#[derive(Clone, Default)]
struct Lines(Arc<Mutex<Vec<String>>>);

struct Line(String);

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.0 += &format!(" {field}={value:?}");
    }
}

impl Subscriber for Lines {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target().starts_with("cqrs") && metadata.is_event()
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn event(&self, event: &Event<'_>) {
        let mut line = Line(event.metadata().level().to_string());
        event.record(&mut line);
        self.0.lock().push(line.0);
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
    let lines = lines.0.lock();
    let levels: Vec<_> = lines.iter().filter_map(|line| line.split(' ').next()).collect();
    assert_eq!(levels, ["WARN", "WARN", "ERROR"], "{lines:#?}");

    let position = position.to_string();
    for part in ["mails", "account-alice", &position, "no such mailbox"] {
        assert!(lines.iter().all(|line| line.contains(part)), "{part}: {lines:#?}");
    }
    assert!(lines[2].contains("attempt=3"), "{lines:#?}");
}
