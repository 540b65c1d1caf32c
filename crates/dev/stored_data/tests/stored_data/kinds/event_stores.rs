//! An event store with accounts: events, the ids of commands, snapshots, a register, and the progress of a
//! reactor that has parked a stream. On disk, there is also a read model in tables.

use std::{
    assert_matches,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use backends::HandlerError;
use cqrs::{
    Aggregate, Aggregates, Checkpoint, CommandError, CommandId, CommandIds, DiskStore, EventError,
    EventHandler, EventStore, HandlerResult, Memory, NewEvents, Position, PostgresStore, Projection, Reactor,
    Recorded, RedisStore, Snapshot, StreamId, Upcast, View, backend::CheckpointStore, json,
};
use serde::{Deserialize, Serialize};

use crate::{
    Result,
    kind::{Kind, Medium},
    site::Location,
    time::{DEADLINE, until},
};

mod tables;

/// The amount of a deposit that the writer's reactor and read model cannot handle.
const POISON: i64 = 13;

pub(super) type Store = cqrs::SharedStore;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Booking {
    Deposited { cents: i64 },
    Withdrawn { cents: i64 },
}

cqrs::json_event!(Booking { Deposited = "deposited" 1, Withdrawn = "withdrawn" 1 });

/// A later version of the event, which has a currency.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum BookingV2 {
    Deposited { cents: i64, currency: String },
}

cqrs::json_event!(BookingV2 { Deposited = "deposited" 2 } upcasts &[Upcast {
    from: ("deposited", 1),
    to: ("deposited", 2),
    change: |payload| Ok(String::from_utf8_lossy(payload).replace("}}", r#","currency":"EUR"}}"#).into_bytes()),
}]);

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Note {
    Large { text: String },
}

cqrs::json_event!(Note { Large = "large" 3 });

#[derive(Clone, Copy)]
enum Command {
    Deposit(i64),
    Withdraw(i64),
}

#[derive(Debug, PartialEq)]
struct Overdrawn;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Account {
    cents: i64,
    #[serde(skip)]
    events_since_snapshot: u64,
}

/// Pays the bank a cent for each event of a customer, and counts its commands.
#[derive(Clone)]
struct Fees {
    accounts: Arc<Aggregates<Account, Store>>,
    accepts_poison: bool,
    executed: Arc<AtomicU64>,
    repeated: Arc<AtomicU64>,
}

/// The sum of all amounts that customers have moved.
#[derive(Default)]
struct Turnover(i64);

pub(super) fn kinds() -> Vec<Kind> {
    vec![
        Kind::new("events", "fb60be5", Medium::BACKENDS, check).written_by(write),
        Kind::new("command_ids", "fb60be5", &[Medium::Files], check_command_ids),
    ]
}

async fn open(location: &Location) -> Result<Store> {
    Ok(match location.medium {
        Medium::Redis => Arc::new(RedisStore::open(location.redis(), "bank").await?),
        Medium::Postgres => Arc::new(PostgresStore::open(location.postgres(), "bank").await?),
        _ => Arc::new(DiskStore::open(&location.disk(), "bank").await?),
    })
}

fn accounts(store: &Store) -> Aggregates<Account, Store> {
    Aggregates::builder(store).snapshots(store, 4).build()
}

fn payment(number: u32) -> CommandId {
    CommandId::from_text(&format!("payment-{number}"))
}

/// Returns the position of the last event in each shard.
async fn end_of(store: &Store) -> Result<Checkpoint> {
    let mut end = Checkpoint::default();
    for shard in 0..store.capability().shards {
        if let Some(last) = store.read_shard(shard, 0, 1_000).await?.last() {
            end.advance(last.position());
        }
    }
    Ok(end)
}

async fn write(location: &Location) -> Result {
    let store = open(location).await?;
    let accounts = accounts(&store);
    for number in 1..=6 {
        let deposit = Command::Deposit(i64::from(number) * 100);
        accounts
            .execute_once(payment(number), "alice", deposit)
            .await
            .unwrap();
    }
    for command in [Command::Deposit(50), Command::Withdraw(20)] {
        accounts.execute("bob", command).await.unwrap();
    }
    for cents in [1, POISON, 2] {
        accounts.execute("carol", Command::Deposit(cents)).await.unwrap();
    }

    // Streams without an aggregate.
    let mut pair = NewEvents::new();
    let bookings = [Booking::Deposited { cents: 1 }, Booking::Withdrawn { cents: 1 }];
    pair.add(&bookings, Some(payment(1)))?;
    store.append(&StreamId::new("note", "a-b")?, 0, &pair).await?;

    let mut large = NewEvents::new();
    let text = "x".repeat(10_000);
    large.add(&[Note::Large { text }], None)?;
    store.append(&StreamId::new("note", "large")?, 0, &large).await?;

    store.save("mine", 0, b"first".to_vec()).await?;
    store.save("mine", 1, vec![0, 255]).await?;

    let reactor = Reactor::builder("fees")
        .start_at_beginning()
        .start(&store, &store, Fees::new(&store, false))
        .await?;
    let end = end_of(&store).await?;
    until("the reactor has handled all events", async || {
        let status = reactor.status();
        status.seen.covers(&end) && status.waiting == 0
    })
    .await?;
    assert_eq!(reactor.status().parked, 1);
    reactor.close().await?;

    if location.medium == Medium::Disk {
        tables::write(&location.disk(), &end_of(&store).await?).await?;
    }
    Ok(())
}

async fn check(location: &Location) -> Result {
    let store = open(location).await?;
    location.assert_recorded("events", &describe(&store).await?)?;

    // A client passes its checkpoint as text.
    let end: Checkpoint = end_of(&store).await?.to_string().parse()?;
    let view = View::follow(&store, Turnover::default());
    let turnover = view
        .read_after(end.clone(), DEADLINE, |turnover| turnover.0)
        .await?;
    assert_eq!(turnover, 2_100 + 70 + 16);

    let appended = check_aggregate(&store).await?;
    assert!(appended.number > end.at(appended.shard));
    assert_eq!(store.save("mine", 2, Vec::new()).await?, 3);
    check_reactor(&store, appended).await?;

    if location.medium == Medium::Disk {
        tables::check(&location.disk()).await?;
    }
    Ok(())
}

/// Returns the position of the one event that it appends.
async fn check_aggregate(store: &Store) -> Result<Position> {
    let accounts = accounts(store);
    let alice = accounts.current("alice").await?;
    assert_eq!((alice.state.cents, alice.version), (2_100, 6));
    assert_eq!(alice.state.events_since_snapshot, 2, "the snapshot was not used");

    let again = accounts.execute_once(payment(3), "alice", Command::Deposit(300));
    let again = again.await.unwrap();
    assert_eq!((again.repeated, again.version), (true, 3));

    let too_much = accounts.execute("alice", Command::Withdraw(2_101)).await;
    assert_matches!(too_much, Err(CommandError::Refused(Overdrawn)));
    let next = accounts.execute("alice", Command::Withdraw(2_100)).await.unwrap();
    assert_eq!((next.repeated, next.version), (false, 7));
    assert_eq!(next.events, [Booking::Withdrawn { cents: 2_100 }]);

    let events = store.read(&StreamId::new("account", "alice")?, 0, 1).await?;
    let upcast = BookingV2::Deposited {
        cents: 100,
        currency: "EUR".to_owned(),
    };
    assert_eq!(events.get(0).unwrap().decode::<BookingV2>()?, upcast);
    Ok(next.position)
}

/// The reactor continues where it stopped: with the event at `appended`, and with its parked stream.
async fn check_reactor(store: &Store, appended: Position) -> Result {
    let accounts = accounts(store);
    let collected = async || accounts.current("bank").await.unwrap().state.cents;
    assert_eq!(collected().await, 9, "two events wait in the parked stream");

    let fees = Fees::new(store, true);
    let reactor = Reactor::builder("fees").start(store, store, fees.clone()).await?;
    reactor.wait(appended, DEADLINE).await?;
    assert_eq!((fees.executed_and_repeated(), collected().await), ((1, 0), 10));

    let [(stream, parked)] = &reactor.parked()[..] else {
        panic!("expected one parked stream: {:?}", reactor.parked());
    };
    assert_eq!(stream.as_str(), "account-carol");
    assert!(parked.reason().contains("cursed"), "{parked:?}");
    assert_eq!(reactor.replay().await?, 0);
    assert_eq!((fees.executed_and_repeated(), collected().await), ((3, 0), 12));

    // A reactor of the same name that has lost its progress repeats the ids, so no command takes effect twice.
    let fees = Fees::new(store, true);
    let no_progress: Store = Arc::new(Memory::new());
    let restarted = Reactor::builder("fees")
        .start_at_beginning()
        .start(store, &no_progress, fees.clone())
        .await?;
    restarted.wait(end_of(store).await?, DEADLINE).await?;
    assert_eq!((fees.executed_and_repeated(), collected().await), ((0, 12), 12));
    Ok(())
}

/// Stores keep these ids. With other ones, a command would take effect a second time.
async fn check_command_ids(_: &Location) -> Result {
    assert_eq!(
        payment(7),
        CommandId(39_936_602_033_448_348_700_802_045_864_148_663_907)
    );

    let position = Position {
        shard: 3,
        number: 1 << 40,
    };
    assert_eq!(
        CommandId::following("fees", position, 2),
        CommandId(196_969_930_911_291_930_926_353_217_438_932_271_104)
    );
    Ok(())
}

async fn describe(store: &Store) -> Result<Vec<String>> {
    let shards = store.capability().shards;
    let mut lines = vec![format!("{shards} shards, {}", end_of(store).await?)];

    for shard in 0..shards {
        for event in store.read_shard(shard, 0, 1_000).await?.iter() {
            let payload = match event.payload() {
                large if large.len() > 1_000 => format!("{} bytes", large.len()),
                small => String::from_utf8_lossy(small).into_owned(),
            };
            let (position, stream, version, kind) =
                (event.position(), event.stream(), event.version(), event.kind());
            lines.push(format!(
                "{position} {stream} {version}: {} {} {payload}",
                kind.name(),
                kind.version()
            ));
        }
    }

    for (category, key) in [("account", "alice"), ("note", "a-b"), ("note", "nobody")] {
        for number in [1, 6, 7] {
            let found = store
                .find(&StreamId::new(category, key)?, payment(number))
                .await?;
            let found = found.map(|found| format!("{} {}", found.version, found.position));
            lines.push(format!("payment {number} of {category}-{key}: {found:?}"));
        }
    }

    let register = store.load("mine").await?.ok_or("the register is missing")?;
    lines.push(format!(
        "register: {} {:?}",
        register.revision,
        &register.value[..]
    ));
    Ok(lines)
}

/// Returns the amount of an event of a customer's account, and `None` for any other event.
fn customer_amount(event: &Recorded<'_>) -> Option<i64> {
    if event.category() != "account" || event.key() == "bank" {
        return None;
    }
    let (Booking::Deposited { cents } | Booking::Withdrawn { cents }) = event.decode().unwrap();
    Some(cents)
}

impl Aggregate for Account {
    const CATEGORY: &'static str = "account";
    type Command = Command;
    type Event = Booking;
    type Error = Overdrawn;

    fn handle(&self, command: &Command) -> std::result::Result<Vec<Booking>, Overdrawn> {
        match *command {
            Command::Deposit(cents) => Ok(vec![Booking::Deposited { cents }]),
            Command::Withdraw(cents) if cents > self.cents => Err(Overdrawn),
            Command::Withdraw(cents) => Ok(vec![Booking::Withdrawn { cents }]),
        }
    }

    fn apply(&mut self, event: &Booking) {
        self.events_since_snapshot += 1;
        match event {
            Booking::Deposited { cents } => self.cents += cents,
            Booking::Withdrawn { cents } => self.cents -= cents,
        }
    }
}

impl Snapshot for Account {
    const SCHEMA: u32 = 1;

    fn encode_state(&self, bytes: &mut Vec<u8>) -> std::result::Result<(), EventError> {
        json::encode(self, bytes)
    }

    fn decode_state(bytes: &[u8]) -> std::result::Result<Self, EventError> {
        json::decode(bytes)
    }
}

impl Fees {
    fn new(store: &Store, accepts_poison: bool) -> Self {
        Self {
            accounts: Arc::new(Aggregates::new(store)),
            accepts_poison,
            executed: Arc::default(),
            repeated: Arc::default(),
        }
    }

    fn executed_and_repeated(&self) -> (u64, u64) {
        (self.executed.load(Relaxed), self.repeated.load(Relaxed))
    }
}

impl EventHandler for Fees {
    async fn handle(&self, event: &Recorded<'_>, ids: CommandIds<'_>) -> HandlerResult {
        match customer_amount(event) {
            None => return Ok(()),
            Some(POISON) if !self.accepts_poison => return Err(HandlerError::permanent("cursed")),
            Some(_) => {}
        }

        let fee = self
            .accounts
            .execute_once(ids.command(0), "bank", Command::Deposit(1));
        let counter = match fee.await {
            Ok(done) if done.repeated => &self.repeated,
            Ok(_) => &self.executed,
            Err(CommandError::Failed(error)) => return Err(error.into()),
            Err(other) => panic!("a deposit was refused: {other:?}"),
        };
        counter.fetch_add(1, Relaxed);
        Ok(())
    }
}

impl Projection for Turnover {
    fn apply(&mut self, event: &Recorded<'_>) -> std::result::Result<(), EventError> {
        self.0 += customer_amount(event).unwrap_or(0);
        Ok(())
    }
}
