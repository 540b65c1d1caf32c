//! Read models and reactions on a store.

use std::{collections::HashMap, sync::Arc};

use parking_lot::Mutex;

use super::{
    Case, Fixture, SOON, done, soon,
    writers::{Count, Counted, Counter, LimitReached},
};
use crate::{
    Aggregates, CommandError, CommandIds, DynRegisters, Error, ErrorKind, EventError, Projection, Reaction,
    Reactor, Recorded, Register, Registers, Result, Token, View,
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

async fn every_view_shows_a_write_to_callers_that_wait_for_it(f: Fixture) {
    let views = [
        View::follow(&f.store, Counts::default()),
        View::follow(&f.other, Counts::default()),
    ];
    let counters = Aggregates::<Counter, _>::new(&f.store);

    for round in 1..=30_u64 {
        let key = (round % 7).to_string();
        let written = counters.execute(&key, Count::Up).await;
        let written = written.unwrap_or_else(|error: CommandError<LimitReached>| panic!("{error:?}"));

        for view in &views {
            let read = view.read_after(written.position, SOON, |counts| counts.0.get(&key).copied());
            assert_eq!(done(soon("a read", read).await), Some(written.version));
        }
    }

    assert!(views.iter().all(|view| view.parked().is_empty()));
}

async fn a_token_of_several_writes_is_waited_for(f: Fixture) {
    let view = View::follow(&f.other, Counts::default());
    let counters = Aggregates::<Counter, _>::new(&f.store);

    let mut token = Token::default();
    for key in 0..30 {
        let written = counters.execute(&key.to_string(), Count::Up).await;
        token.see(written.unwrap_or_else(|error| panic!("{error:?}")).position);
    }

    // As text, as a client sends it.
    let token: Token = done(token.to_string().parse());
    assert_eq!(
        done(view.read_after(token, SOON, |counts| counts.0.len()).await),
        30
    );
}

/// Registers that are chosen at run time.
#[derive(Clone, Debug)]
struct BoxedRegisters(Arc<dyn DynRegisters>);

impl Registers for BoxedRegisters {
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
    away: Option<&'static str>,
}

impl Reaction for Letters {
    async fn react(&self, event: &Recorded<'_>, _: CommandIds<'_>) -> Result<()> {
        if self.away == Some(event.key()) {
            return Err(Error::new(ErrorKind::Unavailable, "letters", "send", "no answer"));
        }

        self.sent
            .lock()
            .entry(event.key().to_owned())
            .or_default()
            .push(event.version());

        Ok(())
    }
}

async fn a_stream_whose_reaction_fails_holds_up_no_other(f: Fixture) {
    let counters = Aggregates::<Counter, _>::new(&f.store);
    let count = async |key: &str| {
        let written = counters.execute(key, Count::Up).await;
        written.unwrap_or_else(|error| panic!("{error:?}")).position
    };

    let registers = BoxedRegisters(f.registers);
    let sent = Arc::default();

    for round in 1..=3 {
        // The last round continues where the others stopped.
        let letters = Letters {
            sent: Arc::clone(&sent),
            away: (round < 3).then_some("away"),
        };
        let reactor = done(Reactor::start("letters", &f.other, &registers, letters).await);
        let away = count("away").await;

        for key in 0..20 {
            let position = count(&key.to_string()).await;
            done(soon("another stream", reactor.wait(position, SOON)).await);
        }

        if round < 3 {
            assert_eq!(done(soon("another attempt", reactor.replay()).await), 1);
            assert_eq!(reactor.status().waiting, 1);

            assert!(
                reactor
                    .status()
                    .trouble
                    .is_some_and(|trouble| trouble.contains("counter-away"))
            );
        } else {
            done(soon("the stream that failed", reactor.wait(away, SOON)).await);
        }
    }

    let mut sent = sent.lock();
    let count: usize = sent.values().map(Vec::len).sum();
    sent.values_mut().for_each(Vec::dedup);
    assert!(
        sent.len() == 21 && sent.values().all(|versions| *versions == [1, 2, 3]),
        "{sent:?}"
    );

    // A dropped reactor may still be saving its progress when the next one starts, which then repeats the
    // event that it handles.
    assert!(count <= 21 * 3 + 2, "{count} letters were sent");
}
