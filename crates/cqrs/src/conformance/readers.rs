//! Read models and reactions on a store.
//!
//! These are conformance cases. `fixture.store` and `fixture.other` are two handles on one store, as two
//! processes would have them.

use std::{collections::HashMap, sync::Arc};

use parking_lot::Mutex;

use super::{
    Case, Fixture, TIMEOUT, expect_ok, with_timeout,
    writers::{Count, Counted, Counter, LimitReached},
};
use crate::{
    Aggregates, Checkpoint, CommandError, CommandIds, EventError, EventHandler, HandlerError, HandlerResult,
    Projection, Reactor, Recorded, Result, View,
    backend::{CheckpointStore, DynCheckpointStore, Register},
};

pub(super) fn cases() -> Vec<Case> {
    backends::cases![
        every_view_shows_a_write_to_callers_that_wait_for_it,
        a_token_of_several_writes_is_waited_for,
        a_stream_whose_reaction_fails_holds_up_no_other,
    ]
}

/// The last count of each counter.
#[derive(Debug, Default)]
struct Counts(HashMap<String, u64>);

impl Projection for Counts {
    fn apply(&mut self, event: &Recorded<'_>) -> Result<(), EventError> {
        let Counted(count) = event.decode()?;
        let last = self.0.insert(event.key().to_owned(), count).unwrap_or(0);

        // Each event arrives exactly once.
        if last + 1 == count {
            Ok(())
        } else {
            Err(EventError::new(format_args!("{count} after {last}")))
        }
    }
}

async fn every_view_shows_a_write_to_callers_that_wait_for_it(fixture: Fixture) {
    let views = [
        View::follow(&fixture.store, Counts::default()),
        View::follow(&fixture.other, Counts::default()),
    ];
    let counters = Aggregates::<Counter, _>::new(&fixture.store);

    for round in 1..=30_u64 {
        // Seven counters take turns, so each is written several times.
        let key = (round % 7).to_string();
        let written = counters.execute(&key, Count::Up).await;
        let written = written.unwrap_or_else(|error: CommandError<LimitReached>| panic!("{error:?}"));

        for view in &views {
            // Each event counts up by one, so the count equals the version of the stream.
            let read = view.read_after(written.position, TIMEOUT, |counts| counts.0.get(&key).copied());
            assert_eq!(
                expect_ok(with_timeout("a read", read).await),
                Some(written.version)
            );
        }
    }

    // A view parks a stream for which `apply` has failed. So no event was skipped or repeated.
    assert!(views.iter().all(|view| view.parked().is_empty()));
}

/// A checkpoint serves as a client's token for several writes. A read that waits for it sees all of them.
async fn a_token_of_several_writes_is_waited_for(fixture: Fixture) {
    let view = View::follow(&fixture.other, Counts::default());
    let counters = Aggregates::<Counter, _>::new(&fixture.store);

    let mut checkpoint = Checkpoint::default();
    for key in 0..30 {
        let written = counters.execute(&key.to_string(), Count::Up).await;
        checkpoint.advance(written.unwrap_or_else(|error| panic!("{error:?}")).position);
    }

    // As text, as a client sends it.
    let checkpoint: Checkpoint = expect_ok(checkpoint.to_string().parse());
    assert_eq!(
        expect_ok(
            view.read_after(checkpoint, TIMEOUT, |counts| counts.0.len())
                .await
        ),
        30
    );
}

/// Lets a reactor take the fixture's checkpoint store, which is a trait object.
#[derive(Clone, Debug)]
pub(super) struct BoxedRegisters(pub(super) Arc<dyn DynCheckpointStore>);

impl CheckpointStore for BoxedRegisters {
    async fn load(&self, name: &str) -> Result<Option<Register>> {
        self.0.load(name).await
    }

    async fn save(&self, name: &str, revision: u64, value: Vec<u8>) -> Result<u64> {
        self.0.save(name, revision, value).await
    }
}

/// The letters that were sent to each customer. One customer may be unreachable.
#[derive(Clone, Default)]
struct Letters {
    sent: Arc<Mutex<HashMap<String, Vec<u64>>>>,
    unreachable: Option<&'static str>,
}

impl EventHandler for Letters {
    async fn handle(&self, event: &Recorded<'_>, _: CommandIds<'_>) -> HandlerResult {
        if self.unreachable == Some(event.key()) {
            return Err(HandlerError::transient("no answer"));
        }

        self.sent
            .lock()
            .entry(event.key().to_owned())
            .or_default()
            .push(event.version());

        Ok(())
    }
}

async fn a_stream_whose_reaction_fails_holds_up_no_other(fixture: Fixture) {
    let counters = Aggregates::<Counter, _>::new(&fixture.store);
    let count = async |key: &str| {
        let written = counters.execute(key, Count::Up).await;
        written.unwrap_or_else(|error| panic!("{error:?}")).position
    };

    let registers = BoxedRegisters(fixture.registers);
    let sent = Arc::default();

    for round in 1..=3 {
        // Each round starts a new reactor, which continues from the stored progress. The customer `away` is
        // unreachable in the first two rounds, and gets all its letters in the third.
        let letters = Letters {
            sent: Arc::clone(&sent),
            unreachable: (round < 3).then_some("away"),
        };
        let reactor = expect_ok(
            Reactor::builder("letters")
                .start_at_beginning()
                .start(&fixture.other, &registers, letters)
                .await,
        );
        let unreachable = count("away").await;

        // The other streams are handled although `away` fails.
        for key in 0..20 {
            let position = count(&key.to_string()).await;
            expect_ok(with_timeout("another stream", reactor.wait(position, TIMEOUT)).await);
        }

        // `replay` retries the failed stream, and returns how many streams still wait.
        if round < 3 {
            assert_eq!(
                expect_ok(with_timeout("another attempt", reactor.replay()).await),
                1
            );
            assert_eq!(reactor.status().waiting, 1);

            assert!(
                reactor
                    .status()
                    .last_error
                    .is_some_and(|last_error| last_error.contains("counter-away"))
            );
            expect_ok(with_timeout("closing", reactor.close()).await);
        } else {
            expect_ok(with_timeout("the stream that failed", reactor.wait(unreachable, TIMEOUT)).await);
        }
    }

    // There are 21 streams of 3 events: `away` and 20 others.
    let sent = sent.lock();
    assert!(
        sent.len() == 21 && sent.values().all(|versions| *versions == [1, 2, 3]),
        "{sent:?}"
    );
}
