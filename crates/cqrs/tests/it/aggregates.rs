//! Commands and states.

use std::{
    assert_matches,
    sync::atomic::{AtomicU64, Ordering},
};

use cqrs::{
    Aggregate, Aggregates, CommandError, CommandId, ErrorKind, EventError, EventStore as _, Memory,
    NewEvents, Scenario, Snapshot, StreamId, backend::CheckpointStore,
};

use crate::{
    bank::{Account, BankCommand, Happened, TooLittle},
    link::Link,
};

#[test]
fn rules_are_told_as_scenarios() {
    let given = || Scenario::<Account>::given([Happened::Deposited(100), Happened::Withdrawn(30)]);
    given()
        .when(BankCommand::Withdraw(70))
        .then([Happened::Withdrawn(70)]);
    given().when(BankCommand::Withdraw(71)).then_refused(TooLittle);
    given().when(BankCommand::Reach(70)).then([]);
    given()
        .when(BankCommand::Deposit(5))
        .then_state(|account| account.balance == 75);
}

#[test]
#[should_panic(expected = "the command was refused: TooLittle")]
fn a_scenario_that_does_not_hold_says_why() {
    Scenario::<Account>::given([])
        .when(BankCommand::Withdraw(1))
        .then([Happened::Withdrawn(1)]);
}

#[tokio::test]
async fn an_aggregate_that_is_not_in_memory_is_loaded_with_one_read() {
    let link = Link::default();
    link.deposit("ann").await;

    let current = Aggregates::<Account, _>::new(&link).current("ann").await.unwrap();
    assert_eq!(
        (current.version, link.stream_reads.load(Ordering::Relaxed)),
        (1, 1)
    );
}

#[tokio::test]
async fn no_command_is_decided_on_events_that_an_immediate_store_has_lost() {
    let link = Link::default();
    let immediate = Link {
        is_immediate: true,
        ..link.clone()
    };
    let accounts = Aggregates::<Account, _>::new(&immediate);
    accounts.execute("ann", BankCommand::Deposit(100)).await.unwrap();

    // After the restore, the stream grows to the same length with a deposit of 1.
    *link.store.lock() = Memory::with_shards(16);
    link.deposit_stamped("ann").await;

    let withdrawal = accounts.execute("ann", BankCommand::Withdraw(100)).await;
    assert_matches!(withdrawal, Err(CommandError::Refused(TooLittle)));
}

#[tokio::test]
async fn a_command_tells_what_happened_and_where() {
    let accounts = Aggregates::<Account, _>::new(&Memory::new());
    let first = accounts.execute("a", BankCommand::Deposit(10)).await.unwrap();
    assert_eq!(
        (first.events, first.version, first.repeated),
        (vec![Happened::Deposited(10)], 1, false)
    );
    assert_matches!(
        accounts.execute("a", BankCommand::Withdraw(11)).await,
        Err(CommandError::Refused(TooLittle))
    );

    // There is nothing to do. The position still covers the state on which this was decided.
    let nothing = accounts.execute("a", BankCommand::Reach(5)).await.unwrap();
    assert_eq!(
        (nothing.events, nothing.version, nothing.position),
        (vec![], 1, first.position)
    );

    let current = accounts.current("a").await.unwrap();
    assert_eq!(
        (current.state.balance, current.version, current.position),
        (10, 1, first.position)
    );
    assert_eq!(accounts.current("b").await.unwrap(), cqrs::Current::default());

    let error = accounts.execute("", BankCommand::Deposit(1)).await.unwrap_err();
    assert_matches!(error, CommandError::Failed(error) if error.kind() == ErrorKind::Invalid);
}

#[tokio::test]
async fn a_panic_of_a_rule_reaches_only_its_caller() {
    let accounts = Aggregates::<Account, _>::new(&Memory::new());
    accounts.execute("a", BankCommand::Deposit(1)).await.unwrap();
    let asking = accounts.clone();
    let panicked = tokio::spawn(async move { asking.execute("a", BankCommand::Panic).await }).await;
    assert!(panicked.unwrap_err().is_panic());
    assert_eq!(
        accounts
            .execute("a", BankCommand::Deposit(1))
            .await
            .unwrap()
            .version,
        2
    );
}

#[tokio::test]
async fn states_that_were_forgotten_are_made_anew() {
    let store = Memory::with_shards(3);
    let accounts = Aggregates::<Account, _>::builder(&store).capacity(100).build();

    for round in 1..=3 {
        for account in 0..2_000_u64 {
            let done = accounts
                .execute(&account.to_string(), BankCommand::Deposit(account))
                .await
                .unwrap();
            assert_eq!(done.version, round);
        }
    }

    for account in [0, 7, 1_999] {
        assert_eq!(
            accounts
                .current(&account.to_string())
                .await
                .unwrap()
                .state
                .balance,
            3 * account
        );
    }
}

/// How many events were applied to [`Counting`] accounts.
static APPLIED: AtomicU64 = AtomicU64::new(0);

/// An account that counts applied events, with snapshots of the schema `S`.
#[derive(Clone, Debug, Default)]
struct Counting<const S: u32>(Account);

impl<const S: u32> Aggregate for Counting<S> {
    const CATEGORY: &'static str = "account";
    type Command = BankCommand;
    type Event = Happened;
    type Error = TooLittle;

    fn handle(&self, command: &BankCommand) -> Result<Vec<Happened>, TooLittle> {
        self.0.handle(command)
    }

    fn apply(&mut self, event: &Happened) {
        APPLIED.fetch_add(1, Ordering::Relaxed);
        self.0.apply(event);
    }
}

impl<const S: u32> Snapshot for Counting<S> {
    const SCHEMA: u32 = S;

    fn encode_state(&self, bytes: &mut Vec<u8>) -> Result<(), EventError> {
        self.0.encode_state(bytes)
    }

    fn decode_state(bytes: &[u8]) -> Result<Self, EventError> {
        Account::decode_state(bytes).map(Self)
    }
}

/// Returns how many events a new service applies to load `a`, whose balance must be 250.
async fn applied<const S: u32>(store: &Memory) -> u64 {
    let accounts = Aggregates::<Counting<S>, _>::builder(store)
        .snapshots(store, 100)
        .build();
    let before = APPLIED.load(Ordering::Relaxed);
    assert_eq!(accounts.current("a").await.unwrap().state.0.balance, 250);
    APPLIED.load(Ordering::Relaxed) - before
}

#[tokio::test]
async fn a_snapshot_is_a_cache() {
    let store = Memory::new();
    let accounts = Aggregates::<Counting<1>, _>::builder(&store)
        .snapshots(&store, 100)
        .build();

    for _ in 0..250 {
        accounts.execute("a", BankCommand::Deposit(1)).await.unwrap();
    }

    assert_eq!(applied::<1>(&store).await, 50);
    // A snapshot of another schema, or a damaged one, is ignored.
    assert_eq!(applied::<2>(&store).await, 250);

    let register = store.load("snapshot/account-a").await.unwrap().unwrap();
    store
        .save(
            "snapshot/account-a",
            register.revision,
            register.value[..9].to_vec(),
        )
        .await
        .unwrap();

    assert_eq!(applied::<1>(&store).await, 250);
}

#[tokio::test]
async fn direct_writes_to_the_store_are_seen() {
    let store = Memory::new();
    let accounts = Aggregates::<Account, _>::new(&store);
    accounts.execute("a", BankCommand::Deposit(1)).await.unwrap();

    let mut events = NewEvents::new();
    events
        .add(&[Happened::Deposited(10)], Some(CommandId::from_text("bonus")))
        .unwrap();
    store
        .append(&StreamId::new("account", "a").unwrap(), 1, &events)
        .await
        .unwrap();
    assert_eq!(
        accounts
            .execute("a", BankCommand::Withdraw(11))
            .await
            .unwrap()
            .version,
        3
    );
}

#[tokio::test]
async fn a_refusal_uses_a_retry_only_if_another_writer_came_first() {
    let store = Memory::new();
    let ours = Aggregates::<Account, _>::builder(&store).retries(0).build();

    ours.execute("a", BankCommand::Deposit(1)).await.unwrap();
    let refused = ours.execute("a", BankCommand::Withdraw(5)).await;
    assert_matches!(refused, Err(CommandError::Refused(TooLittle)));

    ours.execute("b", BankCommand::Deposit(1)).await.unwrap();
    let other = Aggregates::<Account, _>::new(&store);
    other.execute("b", BankCommand::Deposit(9)).await.unwrap();
    let outdated = ours.execute("b", BankCommand::Withdraw(5)).await;
    assert_matches!(outdated, Err(CommandError::Failed(error)) if error.kind() == ErrorKind::Conflict);
}
