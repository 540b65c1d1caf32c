//! A store that has lost events, and has got others in their places.
//!
//! A case cannot restore a backup of the store under test. So its services first use a store in memory, which
//! stands for the events that are lost, and are then switched to the store under test.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use parking_lot::Mutex;

use super::{
    Case, Fixture, TIMEOUT, error_kind, expect_conflict, expect_ok, new_events,
    readers::BoxedRegisters,
    stream_id, with_timeout,
    writers::{Counted, LimitReached},
};
use crate::{
    Aggregate, Aggregates, AppendError, Appended, Checkpoint, CommandError, CommandId, CommandIds, ErrorKind,
    EventError, EventHandler, EventStore, Feed, HandlerResult, Memory, NewEvents, Polling, Position,
    Projection, Reactor, Recorded, Result, Snapshot, StreamId, View,
    backend::{Batch, Capability, CheckpointStore, DynCheckpointStore},
    stamp::Base,
};

pub(super) fn cases() -> Vec<Case> {
    backends::cases![
        an_append_that_builds_on_another_event_is_a_conflict.needs(stamps),
        no_command_is_decided_on_lost_events.needs(stamps),
        a_view_reports_lost_events_until_it_is_rebuilt.needs(stamps),
        commands_do_not_get_the_ids_of_lost_events.needs(stamps),
        a_reactor_reports_lost_events_after_a_restart.needs(stamps),
    ]
}

/// The requirement of these cases. The error names what a store lacks.
fn stamps(capability: &Capability) -> Result<(), &'static str> {
    if capability.stamps {
        Ok(())
    } else {
        Err("stamps of events")
    }
}

/// The deposits that are lost, and those that replace them. Both end with the same event.
const LOST: [u64; 3] = [10, 3_000, 1];
const REMAINING: [u64; 3] = [10, 2, 1];

async fn an_append_that_builds_on_another_event_is_a_conflict(fixture: Fixture) {
    let stream = stream_id("a");
    fixture.append("a", 0, &["one", "two"]).await;
    let batch = expect_ok(fixture.other.read(&stream, 0, 10).await);

    let mut events = new_events(&["three"], None);
    batch.iter().for_each(|event| events.build_on(&event));
    let Some(base) = events.base() else {
        panic!("the events have no stamps")
    };

    let other_stamp = Base {
        stamp: base.stamp ^ 1,
        ..base
    };
    let other_number = Base {
        number: base.number - 1,
        ..base
    };
    for other in [other_stamp, other_number] {
        events.base = Some(other);
        assert_eq!(
            expect_conflict(fixture.store.append(&stream, 2, &events).await),
            2
        );
    }

    events.base = Some(base);
    let appended = expect_ok(fixture.store.append(&stream, 2, &events).await);
    assert_eq!(fixture.texts("a").await, ["one", "two", "three"]);

    // The log has the same stamps as the stream.
    let log = expect_ok(fixture.other.read_shard(appended.position.shard, 1, 1).await);
    assert_eq!(log.get(0).and_then(|event| event.stamp()), Some(base.stamp));
}

async fn no_command_is_decided_on_lost_events(fixture: Fixture) {
    let (store, _) = Restorable::new(&fixture).await;
    let registers = BoxedRegisters(Arc::clone(&fixture.registers));
    let with_snapshots = || Wallets::builder(&store).snapshots(&registers, 3).build();

    // Each of these services has the lost balance in its cache. The first has also stored a snapshot of it.
    let [writer, refuser, reader] = [with_snapshots(), Wallets::new(&store), Wallets::new(&store)];
    deposit(&writer, &LOST).await;
    for wallets in [&refuser, &reader] {
        assert!(is_refused(wallets, Change::RequireAtMost(0)).await);
    }
    store.restore();

    assert_eq!(expect_ok(reader.current("a").await).state.0, 13);
    assert_eq!(expect_ok(with_snapshots().current("a").await).state.0, 13);
    assert!(!is_refused(&refuser, Change::RequireAtMost(13)).await);
    assert!(is_refused(&writer, Change::DepositIfAtLeast(3_000)).await);

    assert_eq!(deposit(&writer, &[1]).await.number, 4);
}

async fn a_view_reports_lost_events_until_it_is_rebuilt(fixture: Fixture) {
    let (store, last) = Restorable::new(&fixture).await;
    let view = View::follow(&store, Wallet::default());
    deposit(&Wallets::new(&store), &LOST).await;
    assert_eq!(
        expect_ok(view.read_after(last, TIMEOUT, |wallet| wallet.0).await),
        3_011
    );

    store.restore();
    let wallets = Wallets::new(&store);
    let mut later = last;
    for _ in 0..2 {
        later = deposit(&wallets, &[1]).await;
        for goal in [later, last] {
            let read = with_timeout("a read", view.wait(goal, TIMEOUT)).await;
            assert_eq!(read.map_err(|error| error.kind()), Err(ErrorKind::Corrupt));
        }
    }

    expect_ok(view.rebuild(Wallet::default()).await);
    assert_eq!(
        expect_ok(view.read_after(later, TIMEOUT, |wallet| wallet.0).await),
        15
    );
}

async fn commands_do_not_get_the_ids_of_lost_events(fixture: Fixture) {
    let (store, _) = Restorable::new(&fixture).await;
    // Each reactor begins with the first event, as if its progress had gone back with the events.
    let ids_up_to = async |last: Position| {
        let sent = SentIds::default();
        let reactor = sent.start(&store, &Memory::new()).await;
        expect_ok(reactor.wait(last, TIMEOUT).await);
        sent.all()
    };

    let lost = deposit(&Wallets::new(&store), &[1; 5]).await;
    let lost_ids = ids_up_to(Position {
        shard: store.shard,
        ..lost
    })
    .await;

    store.restore();
    let last = deposit(&Wallets::new(&store), &[1; 2]).await;
    let ids = ids_up_to(last).await;

    assert_eq!((lost_ids.len(), ids.len()), (5, 5));
    assert!(ids.iter().all(|id| !lost_ids.contains(id)));
    assert_eq!(ids_up_to(last).await, ids);
    // The store has kept the stamp, so this event can be told from its own successor, too.
    assert_ne!(ids[4], CommandId::following("credits", last, 0));
}

async fn a_reactor_reports_lost_events_after_a_restart(fixture: Fixture) {
    let (store, last) = Restorable::new(&fixture).await;
    let registers = BoxedRegisters(Arc::clone(&fixture.registers));
    let sent = SentIds::default();
    deposit(&Wallets::new(&store), &LOST).await;

    // A restart alone is no loss.
    for _ in 0..2 {
        let reactor = sent.start(&store, &registers).await;
        expect_ok(reactor.ready(TIMEOUT).await);
        expect_ok(reactor.wait(last, TIMEOUT).await);
        expect_ok(reactor.health().await);
        expect_ok(with_timeout("closing", reactor.close()).await);
    }

    store.restore();
    let later = deposit(&Wallets::new(&store), &[1]).await;

    for _ in 0..2 {
        let reactor = sent.start(&store, &registers).await;
        assert_eq!(error_kind(reactor.wait(later, TIMEOUT).await), ErrorKind::Corrupt);
        assert_eq!(error_kind(reactor.health().await), ErrorKind::Corrupt);
        expect_ok(with_timeout("closing", reactor.close()).await);
    }
    assert_eq!(sent.all().len(), LOST.len());
}

/// Records the id of a command for each event.
#[derive(Clone, Default)]
struct SentIds(Arc<Mutex<Vec<CommandId>>>);

impl EventHandler for SentIds {
    async fn handle(&self, _: &Recorded<'_>, ids: CommandIds<'_>) -> HandlerResult {
        self.0.lock().push(ids.command(0));
        Ok(())
    }
}

impl SentIds {
    async fn start(
        &self,
        store: &Restorable,
        registers: &(impl CheckpointStore + Clone + 'static),
    ) -> Reactor {
        let builder = Reactor::builder("credits").start_at_beginning().lease(TIMEOUT);
        expect_ok(builder.start(store, registers, self.clone()).await)
    }

    fn all(&self) -> Vec<CommandId> {
        self.0.lock().clone()
    }
}

/// The sum of its deposits.
#[derive(Clone, Debug, Default)]
struct Wallet(u64);

type Wallets = Aggregates<Wallet, Restorable>;

enum Change {
    Deposit(u64),
    DepositIfAtLeast(u64),
    /// Leads to no event.
    RequireAtMost(u64),
}

impl Aggregate for Wallet {
    const CATEGORY: &'static str = "wallet";
    type Command = Change;
    type Event = Counted;
    type Error = LimitReached;

    fn handle(&self, change: &Change) -> Result<Vec<Counted>, LimitReached> {
        match *change {
            Change::Deposit(amount) => Ok(vec![Counted(amount)]),
            Change::DepositIfAtLeast(balance) if self.0 >= balance => Ok(vec![Counted(1)]),
            Change::RequireAtMost(balance) if self.0 <= balance => Ok(Vec::new()),
            _ => Err(LimitReached),
        }
    }

    fn apply(&mut self, Counted(amount): &Counted) {
        self.0 += amount;
    }
}

impl Snapshot for Wallet {
    const SCHEMA: u32 = 1;

    fn encode_state(&self, bytes: &mut Vec<u8>) -> Result<(), EventError> {
        bytes.extend(self.0.to_le_bytes());
        Ok(())
    }

    fn decode_state(bytes: &[u8]) -> Result<Self, EventError> {
        Ok(Self(u64::from_le_bytes(
            bytes.try_into().map_err(EventError::new)?,
        )))
    }
}

impl Projection for Wallet {
    fn apply(&mut self, event: &Recorded<'_>) -> Result<(), EventError> {
        Aggregate::apply(self, &event.decode()?);
        Ok(())
    }
}

/// Returns the position of the last deposit, once the snapshot that it may cause is stored.
async fn deposit(wallets: &Wallets, amounts: &[u64]) -> Position {
    let mut last = Position::default();
    for amount in amounts {
        let done = wallets.execute("a", Change::Deposit(*amount)).await;
        last = done.unwrap_or_else(|error| panic!("{error:?}")).position;
    }

    // The next command of an aggregate waits for its snapshot.
    assert!(is_refused(wallets, Change::RequireAtMost(0)).await);
    last
}

async fn is_refused(wallets: &Wallets, change: Change) -> bool {
    match wallets.execute("a", change).await {
        Ok(_) => false,
        Err(CommandError::Refused(LimitReached)) => true,
        Err(CommandError::Failed(error)) => panic!("{error:?}"),
    }
}

/// A store in memory before [`restore`](Self::restore), and the store under test after it.
#[derive(Clone, Debug)]
struct Restorable {
    before: Arc<dyn crate::DynStore>,
    after: Arc<dyn crate::DynStore>,
    /// The shard of the wallet in the store under test.
    shard: u32,
    is_restored: Arc<AtomicBool>,
}

impl Restorable {
    /// Stores the remaining deposits in the store under test, and also returns the position of the last one.
    async fn new(fixture: &Fixture) -> (Self, Position) {
        let mut events = NewEvents::new();
        expect_ok(events.add(&REMAINING.map(Counted), None));
        let stream = expect_ok(StreamId::new(Wallet::CATEGORY, "a"));
        let last = expect_ok(fixture.other.append(&stream, 0, &events).await).position;

        let store = Self {
            before: Arc::new(Memory::with_shards(1)),
            after: Arc::clone(&fixture.store),
            shard: last.shard,
            is_restored: Arc::default(),
        };
        (store, last)
    }

    fn restore(&self) {
        self.is_restored.store(true, Ordering::SeqCst);
    }

    fn is_restored(&self) -> bool {
        self.is_restored.load(Ordering::SeqCst)
    }

    fn current(&self) -> &Arc<dyn crate::DynStore> {
        if self.is_restored() {
            &self.after
        } else {
            &self.before
        }
    }
}

impl Feed for Restorable {
    fn capability(&self) -> Capability {
        Capability::new("restorable", self.after.capability().shards).stamps()
    }

    async fn read_shard(&self, shard: u32, after: u64, limit: usize) -> Result<Batch> {
        if self.is_restored() {
            return self.after.read_shard(shard, after, limit).await;
        }

        // The only log in memory appears as that of the wallet.
        let mut batch = Batch::builder(shard);
        if shard == self.shard {
            for event in self.before.read_shard(0, after, limit).await?.iter() {
                assert!(batch.push_copy(&event));
            }
        }
        Ok(batch.build(true))
    }

    async fn wait_for_events(&self, _: &Checkpoint, _: Polling) -> Result<()> {
        // A wait on one of the stores would miss the switch.
        tokio::time::sleep(TIMEOUT / 1_000).await;
        Ok(())
    }

    fn known_end(&self, _: u32) -> Option<u64> {
        None
    }

    async fn health(&self) -> Result<()> {
        self.current().health().await
    }

    async fn close(&self) -> Result<()> {
        self.current().close().await
    }
}

impl EventStore for Restorable {
    async fn append(
        &self,
        stream: &StreamId,
        expected: u64,
        events: &NewEvents,
    ) -> Result<Appended, AppendError> {
        self.current().append(stream, expected, events).await
    }

    async fn read(&self, stream: &StreamId, after: u64, limit: usize) -> Result<Batch> {
        self.current().read(stream, after, limit).await
    }

    async fn find(&self, stream: &StreamId, command: CommandId) -> Result<Option<Appended>> {
        self.current().find(stream, command).await
    }

    fn registers(&self) -> Arc<dyn DynCheckpointStore> {
        self.current().registers()
    }
}
