//! The textbook form in `examples/` has the same events, balances, conflicts and read model as aggregates,
//! a store and a view.

use std::time::Duration;

use cqrs::{
    Aggregate, Aggregates, AppendError, CommandError, EventError, EventStore, Kind, Memory, NewEvents,
    Projection, Recorded, StreamId, View,
};
use testkit::SplitMix64;
use textbook_account::{Command, Event, Log, append, decide, load};

#[path = "../../examples/textbook_account.rs"]
#[expect(dead_code, reason = "its `main`")]
mod textbook_account;

const NAMES: [&str; 3] = ["ann", "bob", "cid"];
const MINUTE: Duration = Duration::from_mins(1);

impl cqrs::Event for Event {
    fn kind(&self) -> Kind {
        match self {
            Self::Deposited(_) => Kind::new("deposited", 1),
            Self::Withdrawn(_) => Kind::new("withdrawn", 1),
        }
    }

    fn encode(&self, payload: &mut Vec<u8>) -> Result<(), EventError> {
        let (Self::Deposited(cents) | Self::Withdrawn(cents)) = self;
        payload.extend(cents.to_le_bytes());
        Ok(())
    }

    fn decode(name: &str, version: u32, payload: &[u8]) -> Result<Self, EventError> {
        let cents = u64::from_le_bytes(payload.try_into().map_err(EventError::new)?);
        match name {
            "deposited" => Ok(Self::Deposited(cents)),
            "withdrawn" => Ok(Self::Withdrawn(cents)),
            _ => Err(EventError::unknown(name, version)),
        }
    }
}

#[derive(Clone, Default)]
struct Account(u64);

impl Aggregate for Account {
    const CATEGORY: &'static str = "account";
    type Command = Command;
    type Event = Event;
    type Error = &'static str;

    fn handle(&self, command: &Command) -> Result<Vec<Event>, &'static str> {
        match *command {
            Command::Deposit(cents) => Ok(vec![Event::Deposited(cents)]),
            Command::Withdraw(cents) if cents > self.0 => Err("not enough money"),
            Command::Withdraw(cents) => Ok(vec![Event::Withdrawn(cents)]),
        }
    }

    fn apply(&mut self, event: &Event) {
        match event {
            Event::Deposited(cents) => self.0 += cents,
            Event::Withdrawn(cents) => self.0 -= cents,
        }
    }
}

struct Turnover(u64);

impl Projection for Turnover {
    fn apply(&mut self, event: &Recorded<'_>) -> Result<(), EventError> {
        let (Event::Deposited(cents) | Event::Withdrawn(cents)) = event.decode()?;
        self.0 += cents;
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn accounts_behave_as_their_textbook_form() {
    for seed in 0..5 {
        let mut random = SplitMix64(seed);
        let mut log = Log::new();
        let store = Memory::new();
        let accounts = Aggregates::<Account>::new(&store);

        for _ in 0..200 {
            let name = random.of(&NAMES);
            let cents = random.below(10);
            let command = random.of(&[Command::Deposit(cents), Command::Withdraw(2 * cents)]);

            let account = load(&log, name);
            match (accounts.execute(name, command).await, decide(account, command)) {
                (Ok(done), Ok(event)) => {
                    assert_eq!(done.events, [event]);
                    append(&mut log, name, account.version, event).unwrap();
                }
                (Err(CommandError::Refused(real)), Err(reason)) => assert_eq!(real, reason),
                different => panic!("seed {seed}: {different:?}"),
            }
        }
        assert!(log.len() < 200, "seed {seed}: no command was refused");

        // New readers have nothing but the stored events.
        let reloaded = Aggregates::<Account>::new(&store);
        for name in NAMES {
            let current = reloaded.current(name).await.unwrap();
            let account = load(&log, name);
            assert_eq!(
                (current.state.0, current.version),
                (account.balance, account.version)
            );
        }

        let mut turnover = textbook_account::Turnover::default();
        turnover.catch_up(&log);
        let view = View::follow(&store, Turnover(0));
        view.ready(MINUTE).await.unwrap();
        assert_eq!(view.read(|real| real.0), turnover.cents);
    }
}

#[tokio::test(start_paused = true)]
async fn appends_conflict_and_a_view_follows_as_in_the_textbook_form() {
    for seed in 0..5 {
        let mut random = SplitMix64(seed);
        let mut log = Log::new();
        let mut turnover = textbook_account::Turnover::default();
        let store = Memory::new();
        let view = View::follow(&store, Turnover(0));

        for step in 0..200 {
            let name = random.of(&NAMES);
            let version = load(&log, name).version;
            let expected = random.of(&[version, version, version.saturating_sub(1), version + 1]);
            let event = Event::Deposited(1 + random.below(10));

            let textbook = append(&mut log, name, expected, event);
            assert_eq!(textbook.is_ok(), expected == version, "seed {seed}, step {step}");

            let stream = StreamId::new(Account::CATEGORY, name).unwrap();
            let mut events = NewEvents::new();
            events.add(&[event], None).unwrap();
            let appended = match (store.append(&stream, expected, &events).await, textbook) {
                (Ok(appended), Ok(())) => appended,
                (Err(AppendError::Conflict { .. }), Err(_)) => continue,
                different => panic!("seed {seed}, step {step}: {different:?}"),
            };
            assert_eq!(appended.version, load(&log, name).version);

            // The textbook model catches up only now and then, so it reads several events at once.
            let real = view
                .read_after(appended.position, MINUTE, |real| real.0)
                .await
                .unwrap();
            if random.below(3) == 0 {
                turnover.catch_up(&log);
                assert_eq!(turnover.cents, real, "seed {seed}, step {step}");
            }
        }

        assert!(
            (50..150).contains(&log.len()),
            "seed {seed}: {} of 200 appends succeeded",
            log.len()
        );
    }
}
