//! Concurrent writers.
//!
//! These are conformance cases. `fixture.store` and `fixture.other` are two handles on one store, as two
//! processes would have them.

use std::{
    assert_matches,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use tokio::task::JoinSet;

use super::{Case, Fixture, expect_ok, new_events, stream_id, with_timeout};
use crate::{
    Aggregate, Aggregates, AppendError, Appended, CommandError, CommandId, CommandResult, DynStore, Event,
    EventError, Kind, Result, Retry,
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

async fn of_writers_at_one_version_one_wins(fixture: Fixture) {
    // Each round adds one event, so the stream is at the version `round`.
    for round in 0..20 {
        let mut writers = JoinSet::new();
        for writer in 0..8 {
            let store = Arc::clone(if writer % 2 == 0 {
                &fixture.store
            } else {
                &fixture.other
            });
            writers.spawn(append_until_decided(store, round));
        }

        let results = with_timeout("eight appends", writers.join_all()).await;
        let successes = results.iter().filter(|result| result.is_ok()).count();
        assert_eq!(successes, 1, "{results:?}");

        assert!(
            results
                .iter()
                .all(|result| matches!(result, Ok(_) | Err(AppendError::Conflict { .. })))
        );
    }

    assert_eq!(fixture.texts("a").await.len(), 20);
}

/// Appends one event at `version`. Transactions that compete may end without a decision, as they do on
/// Cassandra. The contract allows that, and the id of the command then shows what has happened.
async fn append_until_decided(store: Arc<dyn DynStore>, version: u64) -> Result<Appended, AppendError> {
    let events = new_events(&["x"], Some(CommandId::unique()));
    loop {
        match store.append(&stream_id("a"), version, &events).await {
            Err(AppendError::Failed(error)) if error.retry() != Retry::Never => {}
            Err(AppendError::Repeated { first, .. }) => return Ok(first),
            decided => return decided,
        }
    }
}

/// Counts up the counter `a`. Sends the command again if the store has certainly not executed it.
async fn count_up(counters: &Counters, id: Option<CommandId>) -> CommandResult<Counted> {
    loop {
        let sent = match id {
            Some(id) => counters.execute_once(id, "a", Count::Up).await,
            None => counters.execute("a", Count::Up).await,
        };

        match sent {
            Err(CommandError::Failed(error)) if error.retry() == Retry::Safe => {}
            sent => return sent.unwrap_or_else(|error| panic!("{error:?}")),
        }
    }
}

/// Runs `tasks` concurrent tasks, each of which sends `commands_per_task` commands through one of `services`.
/// Checks that every version was acknowledged once, and is stored.
async fn count(fixture: &Fixture, services: Vec<Counters>, tasks: usize, commands_per_task: u64) {
    let mut counting = JoinSet::new();
    for task in 0..tasks {
        let counters = services[task % services.len()].clone();
        counting.spawn(async move {
            let mut acknowledged = Vec::new();
            for _ in 0..commands_per_task {
                let result = with_timeout("a command", count_up(&counters, None)).await;
                // Each event adds one, so the count equals the version unless an update was lost.
                assert_eq!(result.events, [Counted(result.version)]);
                acknowledged.push(result.version);
            }

            acknowledged
        });
    }

    let mut acknowledged = counting.join_all().await.concat();
    acknowledged.sort_unstable();
    let all: Vec<u64> = (1..=tasks as u64 * commands_per_task).collect();
    assert!(
        acknowledged == all,
        "acknowledged {} events of {}",
        acknowledged.len(),
        all.len()
    );

    let stored = fixture.logs().await.concat();
    assert!(
        stored.iter().map(|event| event.version).eq(all),
        "stored {} events",
        stored.len()
    );
}

async fn sixty_four_tasks_on_one_aggregate_lose_nothing(fixture: Fixture) {
    let counters = Counters::new(&fixture.store);
    count(&fixture, vec![counters.clone()], 64, 50).await;
    let current = expect_ok(counters.current("a").await);
    assert_eq!((current.state.0, current.version), (3_200, 3_200));
}

async fn two_services_on_one_aggregate_lose_nothing(fixture: Fixture) {
    // The two services conflict all the time. The high limit keeps a command from running out of retries.
    let service = |store| Counters::builder(store).retries(10_000).build();
    count(
        &fixture,
        vec![service(&fixture.store), service(&fixture.other)],
        8,
        25,
    )
    .await;
}

async fn a_command_that_is_sent_twice_at_once_is_done_once(fixture: Fixture) {
    let services = [Counters::new(&fixture.store), Counters::new(&fixture.other)];
    let first_executions = Arc::new(AtomicU64::new(0));

    // In each round, six senders send one command with the same id. One executes it, and all get its version.
    for round in 1..=20_u32 {
        let mut senders = JoinSet::new();
        for sender in 0..6 {
            let counters = services[sender % 2].clone();
            let first_executions = Arc::clone(&first_executions);

            senders.spawn(async move {
                let result = count_up(&counters, Some(CommandId(round.into()))).await;
                first_executions.fetch_add(u64::from(!result.repeated), Ordering::Relaxed);
                result.version
            });
        }

        let versions = with_timeout("six senders", senders.join_all()).await;
        assert!(
            versions.iter().all(|version| *version == u64::from(round)),
            "{versions:?}"
        );
        assert_eq!(first_executions.load(Ordering::Relaxed), u64::from(round));
    }

    assert_eq!(expect_ok(services[0].current("a").await).state.0, 20);
}

async fn a_refusal_is_decided_on_the_present_state(fixture: Fixture) {
    let one = Counters::new(&fixture.store);
    let two = Counters::new(&fixture.other);
    one.execute("a", Count::UpTo(1))
        .await
        .unwrap_or_else(|error| panic!("{error:?}"));

    // `two` has not seen that event, so a decision on its own state would allow the command. It has to
    // refuse.
    let refused = two.execute("a", Count::UpTo(1)).await;
    assert_matches!(refused, Err(CommandError::Refused(LimitReached)));
    two.execute("a", Count::Up)
        .await
        .unwrap_or_else(|error| panic!("{error:?}"));

    // A repeated command returns its first result, even if the rules would refuse it now.
    let first = one
        .execute_once(CommandId(1), "b", Count::UpTo(1))
        .await
        .map(|result| result.version);
    let again = two.execute_once(CommandId(1), "b", Count::UpTo(1)).await;
    let again = again.unwrap_or_else(|error| panic!("{error:?}"));
    assert!(again.repeated && first.is_ok_and(|first| first == again.version));
}

async fn a_repeated_command_returns_the_events_of_the_first(fixture: Fixture) {
    let one = Counters::new(&fixture.store);
    let two = Counters::new(&fixture.other);

    // Returns whether the command was a repetition, the version after it, and its events.
    let send = async |counters: &Counters, id, count| {
        let sent = counters.execute_once(CommandId(id), "a", count).await;
        let result = sent.unwrap_or_else(|error| panic!("{error:?}"));
        (result.repeated, result.version, result.events)
    };

    // These are sent together, and stored in one append where that saves time.
    let (_, _, third) = tokio::join!(
        send(&one, 1, Count::Up),
        send(&one, 2, Count::Twice),
        send(&one, 3, Count::Twice)
    );

    assert_eq!(third, (false, 5, vec![Counted(4), Counted(5)]));

    for counters in [&one, &two] {
        assert_eq!(send(counters, 1, Count::Up).await, (true, 1, vec![Counted(1)]));
        assert_eq!(
            send(counters, 2, Count::Twice).await,
            (true, 3, vec![Counted(2), Counted(3)])
        );
        assert_eq!(
            send(counters, 3, Count::Twice).await,
            (true, 5, vec![Counted(4), Counted(5)])
        );
    }
}
