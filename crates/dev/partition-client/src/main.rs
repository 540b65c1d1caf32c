//! The service that `scripts/checks/partition` runs on each side of a network partition. It only reports what it
//! sees; the script judges that.
//!
//! `partition-client URL NAME` appends records, executes commands and runs sagas, and consumes the records.
//! It prints a line `KIND ID MILLIS` for each of these, with the time since the Unix epoch:
//!
//! | kind | |
//! |---|---|
//! | `record`, `event`, `saga` | the write was acknowledged |
//! | `failed` | one of them has returned an error |
//! | `handled` | a handler has begun on the record |
//! | `reserved`, `settled` | the saga has run its first step; its last one, or the compensation |
//!
//! A line of input ends the writes, and lets the consumer work off its backlog. The end of the input ends the
//! process.
//!
//! `partition-client URL` reads lines `event ID` and `saga ID`, and prints those that the server lacks.

#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "the script reads the output"
)]

use std::{
    convert::Infallible,
    env, io,
    process::ExitCode,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use anyhow::{Result, bail, ensure};
use backends::{__private::one_line, Backend};
use clock::{Clock as _, WallClock};
use cqrs::{Aggregate, Aggregates, Event, EventError, Kind};
use saga::{Call, Engine, HandlerResult, Phase, Saga, SagaLog as _, Step};
use streams::{Backoff, Consumer, Delivery, Options, Record, Stream as _};
use tokio::{task::spawn_blocking, time::sleep};

/// The name of the stream, of its group, of the event store and of the saga log.
const NAME: &str = "orders";
/// The pause between two writes of a kind.
const PAUSE: Duration = Duration::from_millis(50);
/// Handlers are slower than the writes, so that a consumer has a backlog when it is cut off.
const HANDLER_TIME: Duration = Duration::from_millis(400);
const SAGA_LEASE: Duration = Duration::from_secs(3);

static IS_DRAINING: AtomicBool = AtomicBool::new(false);

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    if let Err(error) = run().await {
        eprintln!("error: {}", one_line(&*error));
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

async fn run() -> Result<()> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    match &arguments[..] {
        [url, client] => serve(&open(url).await?, client).await,
        [url] => audit(&open(url).await?).await,
        _ => bail!("usage: partition-client URL [NAME]; see scripts/checks/partition --help"),
    }
}

/// Opens exactly the server that the URL names, whatever it may lose: that is what the test measures.
async fn open(url: &str) -> backends::Result<Backend> {
    Ok(Backend::open_with_env(url, |_| None).await?.unchecked())
}

async fn serve(backend: &Backend, client: &str) -> Result<()> {
    let stream = streams::open(backend, NAME).await?;
    // The audit expects every record to be handled, however many leases the partitions of the network have ended.
    let consumer = Consumer::join(&stream, NAME, Options::new().retry(Backoff::forever())).await?;
    let orders = Aggregates::<Order, _>::new(&cqrs::open(backend, NAME).await?);

    let steps = [
        Step::new("reserve", reserve).undo(settle),
        Step::new("charge", settle),
    ];
    let sagas = Engine::builder(Saga::new(steps), (), saga::open(backend, NAME).await?)
        .lease(SAGA_LEASE)
        .retention(Duration::MAX)
        .build()?;

    let records = keep_writing("record", client, async |id| {
        stream
            .append_one(Record::new(id.to_owned()).with_key(id.to_owned()))
            .await?;
        Ok(())
    });
    let events = keep_writing("event", client, async |id| {
        orders.execute(id, ()).await?;
        Ok(())
    });
    let transactions = keep_writing("saga", client, async |id| {
        let outcome = sagas.execute(id, ()).await?;
        ensure!(outcome.is_completed(), "{outcome:?}");
        Ok(())
    });

    let work = async {
        let recovery = sagas.watch(SAGA_LEASE / 3);
        tokio::join!(records, events, transactions, recovery);
    };
    tokio::select! {
        () = work => bail!("the recovery of sagas has stopped"),
        result = consumer.process(handle) => bail!("the consumer has stopped: {result:?}"),
        result = spawn_blocking(follow_input) => Ok(result?),
    }
}

/// Calls `write` with one new id after the other, and reports each success.
async fn keep_writing(kind: &str, client: &str, write: impl AsyncFn(&str) -> Result<()>) {
    let mut number = 0_u64;
    while !IS_DRAINING.load(Ordering::Relaxed) {
        number += 1;
        let id = format!("{client}-{number}");

        match write(&id).await {
            Ok(()) => report(kind, &id),
            Err(error) => {
                report("failed", &id);
                eprintln!("{} {kind} {id}: {error}", now_millis());
            }
        }
        sleep(PAUSE).await;
    }
}

async fn handle(delivery: Delivery) -> HandlerResult {
    report("handled", str::from_utf8(delivery.payload())?);
    if !IS_DRAINING.load(Ordering::Relaxed) {
        sleep(HANDLER_TIME).await;
    }
    Ok(())
}

async fn reserve((): &mut (), call: &Call) -> HandlerResult {
    report("reserved", call.key().saga);
    sleep(PAUSE).await;
    Ok(())
}

async fn settle((): &mut (), call: &Call) -> HandlerResult {
    report("settled", call.key().saga);
    Ok(())
}

fn follow_input() {
    for _ in io::stdin().lines().map_while(Result::ok) {
        IS_DRAINING.store(true, Ordering::Relaxed);
    }
}

async fn audit(backend: &Backend) -> Result<()> {
    let orders = Aggregates::<Order, _>::new(&cqrs::open(backend, NAME).await?);
    let log = saga::open(backend, NAME).await?;

    for line in io::read_to_string(io::stdin())?.lines() {
        let is_stored = match line.split_once(' ') {
            Some(("event", id)) => orders.current(id).await?.version == 1,
            Some(("saga", id)) => {
                let stored = log.load(&id.into()).await?;
                stored.is_some_and(|stored| stored.head.phase == Phase::Ended)
            }
            _ => bail!("neither an event nor a saga: {line}"),
        };

        if !is_stored {
            println!("{line}");
        }
    }
    Ok(())
}

fn report(kind: &str, id: &str) {
    println!("{kind} {id} {}", now_millis());
}

fn now_millis() -> u64 {
    WallClock.now().as_nanos() / 1_000_000
}

/// An aggregate that gets one event.
#[derive(Clone, Default)]
struct Order;

struct Placed;

impl Aggregate for Order {
    const CATEGORY: &'static str = "order";
    type Command = ();
    type Event = Placed;
    type Error = Infallible;

    fn handle(&self, (): &()) -> Result<Vec<Placed>, Infallible> {
        Ok(vec![Placed])
    }

    fn apply(&mut self, _: &Placed) {}
}

impl Event for Placed {
    fn kind(&self) -> Kind {
        Kind::new("placed", 1)
    }

    fn encode(&self, _: &mut Vec<u8>) -> Result<(), EventError> {
        Ok(())
    }

    fn decode(_: &str, _: u32, _: &[u8]) -> Result<Self, EventError> {
        Ok(Self)
    }
}
