//! Concurrent writers.
//!
//! These are conformance cases. `f.store` and `f.other` are two handles on one store, as two processes
//! would have them. `done` unwraps a result.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use tokio::task::JoinSet;

use super::{Case, Fixture, done, id, new_events, with_timeout};
use crate::{
    Aggregate, Aggregates, AppendError, CommandError, CommandId, DynStore, Event, EventError, Kind, Result,
};

pub(super) fn cases() -> Vec<Case> {
    backends::cases![
        of_writers_at_one_version_one_wins,
        sixty_four_tasks_on_one_aggregate_lose_nothing,
        two_services_on_one_aggregate_lose_nothing,
        a_command_that_is_sent_twice_at_once_is_done_once,
        a_refusal_is_decided_on_the_present_state,
        a_repeated_command_returns_the_events_of_the_first,
    ]
}

/// Counts up to a limit.
#[derive(Clone, Debug, Default)]
pub(super) struct Counter(pub(super) u64);

#[derive(Debug)]
pub(super) enum Count {
    /// Adds one.
    Up,
    /// Adds one if the count is below this limit.
    UpTo(u64),
    /// Adds one, twice.
    Twice,
}

#[derive(Debug, PartialEq)]
pub(super) struct Counted(pub(super) u64);

#[derive(Debug, PartialEq)]
pub(super) struct LimitReached;

impl Event for Counted {
    fn kind(&self) -> Kind {
        Kind::new("counted", 1)
    }

    fn encode(&self, payload: &mut Vec<u8>) -> Result<(), EventError> {
        payload.extend(self.0.to_le_bytes());
        Ok(())
    }

    fn decode(name: &str, version: u32, payload: &[u8]) -> Result<Self, EventError> {
        match (name, version, payload.try_into()) {
            ("counted", 1, Ok(bytes)) => Ok(Self(u64::from_le_bytes(bytes))),
            _ => Err(EventError::unknown(name, version)),
        }
    }
}

impl Aggregate for Counter {
    const CATEGORY: &'static str = "counter";
    type Command = Count;
    type Event = Counted;
    type Error = LimitReached;

    fn handle(&self, command: &Count) -> Result<Vec<Counted>, LimitReached> {
        match command {
            Count::UpTo(max) if self.0 >= *max => Err(LimitReached),
            Count::Up | Count::UpTo(_) => Ok(vec![Counted(self.0 + 1)]),
            Count::Twice => Ok(vec![Counted(self.0 + 1), Counted(self.0 + 2)]),
        }
    }

    fn apply(&mut self, event: &Counted) {
        self.0 = event.0;
    }
}

type Counters = Aggregates<Counter, Arc<dyn DynStore>>;

async fn of_writers_at_one_version_one_wins(f: Fixture) {
    for round in 0..20 {
        let mut writers = JoinSet::new();
        for writer in 0..8 {
            let store = Arc::clone(if writer % 2 == 0 { &f.store } else { &f.other });
            writers.spawn(async move { store.append(&id("a"), round, &new_events(&["x"], None)).await });
        }

        let results = with_timeout("eight appends", writers.join_all()).await;
        let won = results.iter().filter(|result| result.is_ok()).count();
        assert_eq!(won, 1, "{results:?}");

        assert!(
            results
                .iter()
                .all(|result| matches!(result, Ok(_) | Err(AppendError::Conflict { .. })))
        );
    }

    assert_eq!(f.texts("a").await.len(), 20);
}

/// Lets concurrent tasks count, and compares the results that they got with the stored events.
/// Each of `tasks` tasks sends `each` commands, through one of `services`.
async fn count(f: &Fixture, services: Vec<Counters>, tasks: usize, each: u64) {
    let mut counting = JoinSet::new();
    for task in 0..tasks {
        let counters = services[task % services.len()].clone();
        counting.spawn(async move {
            let mut acknowledged = Vec::new();
            for _ in 0..each {
                let done = counters
                    .execute("a", Count::Up)
                    .await
                    .unwrap_or_else(|error| panic!("{error:?}"));
                assert_eq!(done.events, [Counted(done.version)]);
                acknowledged.push(done.version);
            }

            acknowledged
        });
    }

    let mut acknowledged = with_timeout("counting", counting.join_all()).await.concat();
    acknowledged.sort_unstable();
    let all: Vec<u64> = (1..=tasks as u64 * each).collect();
    assert!(
        acknowledged == all,
        "acknowledged {} events of {}",
        acknowledged.len(),
        all.len()
    );

    let stored = f.logs().await.concat();
    assert!(
        stored.iter().map(|event| event.2).eq(all),
        "stored {} events",
        stored.len()
    );
}

async fn sixty_four_tasks_on_one_aggregate_lose_nothing(f: Fixture) {
    let counters = Counters::new(&f.store);
    count(&f, vec![counters.clone()], 64, 50).await;
    let current = done(counters.current("a").await);
    assert_eq!((current.state.0, current.version), (3_200, 3_200));
}

async fn two_services_on_one_aggregate_lose_nothing(f: Fixture) {
    let service = |store| Counters::builder(store).retries(10_000).build();
    count(&f, vec![service(&f.store), service(&f.other)], 8, 25).await;
}

async fn a_command_that_is_sent_twice_at_once_is_done_once(f: Fixture) {
    let services = [Counters::new(&f.store), Counters::new(&f.other)];
    let fresh = Arc::new(AtomicU64::new(0));

    for round in 1..=20_u32 {
        let mut senders = JoinSet::new();
        for sender in 0..6 {
            let counters = services[sender % 2].clone();
            let fresh = Arc::clone(&fresh);

            senders.spawn(async move {
                let sent = counters
                    .execute_once(CommandId(round.into()), "a", Count::Up)
                    .await;
                let done = sent.unwrap_or_else(|error| panic!("{error:?}"));
                fresh.fetch_add(u64::from(!done.repeated), Ordering::Relaxed);
                done.version
            });
        }

        let versions = with_timeout("six senders", senders.join_all()).await;
        assert!(
            versions.iter().all(|version| *version == u64::from(round)),
            "{versions:?}"
        );
        assert_eq!(fresh.load(Ordering::Relaxed), u64::from(round));
    }

    assert_eq!(done(services[0].current("a").await).state.0, 20);
}

async fn a_refusal_is_decided_on_the_present_state(f: Fixture) {
    let one = Counters::new(&f.store);
    let two = Counters::new(&f.other);
    one.execute("a", Count::UpTo(1))
        .await
        .unwrap_or_else(|error| panic!("{error:?}"));

    // This service has not seen the other event yet, and would allow another one.
    let refused = two.execute("a", Count::UpTo(1)).await;
    assert!(
        matches!(refused, Err(CommandError::Refused(LimitReached))),
        "{refused:?}"
    );
    two.execute("a", Count::Up)
        .await
        .unwrap_or_else(|error| panic!("{error:?}"));

    // A repeated command returns its first result, even if the rules would refuse it now.
    let first = one
        .execute_once(CommandId(1), "b", Count::UpTo(1))
        .await
        .map(|done| done.version);
    let again = two.execute_once(CommandId(1), "b", Count::UpTo(1)).await;
    let again = again.unwrap_or_else(|error| panic!("{error:?}"));
    assert!(again.repeated && first.is_ok_and(|first| first == again.version));
}

async fn a_repeated_command_returns_the_events_of_the_first(f: Fixture) {
    let one = Counters::new(&f.store);
    let two = Counters::new(&f.other);

    let send = async |counters: &Counters, id, count| {
        let sent = counters.execute_once(CommandId(id), "a", count).await;
        let done = sent.unwrap_or_else(|error| panic!("{error:?}"));
        (done.repeated, done.version, done.events)
    };

    // These are sent together, and stored in one append where that saves time.
    let sent = tokio::join!(
        send(&one, 1, Count::Up),
        send(&one, 2, Count::Twice),
        send(&one, 3, Count::Twice)
    );

    assert_eq!(sent.2, (false, 5, vec![Counted(4), Counted(5)]));

    for counters in [&one, &two] {
        assert_eq!(send(counters, 1, Count::Up).await, (true, 1, vec![Counted(1)]));
        assert_eq!(
            send(counters, 2, Count::Twice).await,
            (true, 3, vec![Counted(2), Counted(3)])
        );
        assert_eq!(
            send(counters, 3, Count::Twice).await,
            (true, 5, sent.2.2.iter().map(|event| Counted(event.0)).collect())
        );
    }
}
