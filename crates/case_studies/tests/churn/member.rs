//! A member: a process that sends numbered items to each workload, and handles those of all members.
//!
//! Each member has a *seat*. It inherits the keys and the hints of the previous member in that seat.

use std::{error::Error, net::TcpListener, panic, path::Path, str, sync::OnceLock, time::Duration};

use backends::{Backend, ErrorKind, HandlerError, HandlerResult, Retry};
use futures_util::future::join_all;
use pubsub::{Acks, Bus, Event, Message, Start};
use saga::{Backoff, Call, Engine, ListFilter, Phase, Saga, SagaLog, Step};
use streams::{Consumer, Delivery, Handoff, Record, Stream, handoff::Target};
use testkit::SplitMix64;
use tokio::{select, sync::watch, time::sleep};

use crate::journal::Journal;

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Pattern {
    Stream,
    Group,
    Handoff,
    Saga,
}

/// The name and the pattern of each workload, and the index of its server's URL.
pub(crate) const WORKLOADS: [(&str, Pattern, usize); 8] = [
    ("kafka-stream", Pattern::Stream, 0),
    ("kafka-group", Pattern::Group, 0),
    ("kafka-handoff", Pattern::Handoff, 0),
    ("kafka-saga", Pattern::Saga, 0),
    ("redis-stream", Pattern::Stream, 1),
    ("redis-handoff", Pattern::Handoff, 1),
    ("redis-saga", Pattern::Saga, 1),
    ("postgres-stream", Pattern::Stream, 2),
];

pub(crate) const SEATS: u64 = 3;
const ITEMS_PER_SEAT: u64 = 1_000_000;
const ITEMS_PER_MEMBER: u64 = 10_000;
const KEYS_PER_SEAT: u64 = 20;
const GROUP: &str = "workers";
const TICK: Duration = Duration::from_millis(250);
const SECOND: Duration = Duration::from_secs(1);

type Outcome = Result<(), Box<dyn Error>>;

struct Member {
    journal: Journal,
    seat: u64,
    first_item: u64,
    is_leaving: watch::Sender<bool>,
}

static MEMBER: OnceLock<Member> = OnceLock::new();

pub(crate) fn main(arguments: &[String]) {
    let [directory, port, seat, number, urls @ ..] = arguments else {
        panic!("too few arguments");
    };
    let [seat, number] = [seat, number].map(|text| text.parse::<u64>().expect("a number"));
    let Member {
        journal, is_leaving, ..
    } = MEMBER.get_or_init(|| Member {
        journal: Journal::open(Path::new(directory), &format!("seat-{seat}")),
        seat,
        first_item: seat * ITEMS_PER_SEAT + number * ITEMS_PER_MEMBER,
        is_leaving: watch::Sender::new(false),
    });
    panic::set_hook(Box::new(|panic| journal.write("violation", "-", panic)));
    tracing_subscriber::fmt()
        .with_ansi(false)
        .with_writer(|| &journal.file)
        .init();

    testkit::block_on(async {
        let signal = streams::shutdown_signal();
        // The open port tells the test that it may send signals.
        let _ready = TcpListener::bind(format!("127.0.0.1:{port}")).expect("a free port");
        tokio::spawn(async move {
            signal.await;
            is_leaving.send_replace(true);
        });

        join_all(
            WORKLOADS.map(|(name, pattern, server)| Box::pin(Workload(name).run(pattern, &urls[server]))),
        )
        .await;
    });
}

/// Two items in a row share a key, so that the second has a chance to overtake.
pub(crate) fn key(item: u64) -> String {
    format!("{}-{}", item / ITEMS_PER_SEAT, item / 2 % KEYS_PER_SEAT)
}

pub(crate) fn expected_effects(pattern: Pattern, item: u64) -> &'static [&'static str] {
    match pattern {
        Pattern::Saga if is_declined(item) => &["reserve", "charge", "undo-charge", "undo-reserve"],
        Pattern::Saga => &["reserve", "charge", "ship"],
        _ => &["handle"],
    }
}

/// A workload, by its name.
#[derive(Clone, Copy, Debug)]
struct Workload(&'static str);

impl Workload {
    /// A member may start during an outage, so it repeats the setup. It never does so once the workload runs.
    async fn run(self, pattern: Pattern, url: &str) {
        let attempt = async || {
            // A Redis master that has just restarted has neither a file nor a replica.
            let backend = Backend::open(url).await?.unchecked();
            match pattern {
                Pattern::Stream => self.consume(&backend).await,
                Pattern::Group => self.subscribe(&backend).await,
                Pattern::Handoff => self.hand_off(&backend).await,
                Pattern::Saga => self.run_sagas(&backend).await,
            }
        };
        self.repeat(async || {
            if *me().is_leaving.borrow() {
                Ok(())
            } else {
                attempt().await
            }
        })
        .await;
    }

    async fn consume(self, backend: &Backend) -> Outcome {
        let stream = streams::open(backend, self.0).await?;
        // The buffer is so small that the consumer evicts records, and has to read them again.
        let options = streams::Options::new()
            // Every record has to be handled, however often its consumers are killed.
            .retry(Backoff::forever())
            .parallel(8)
            .prefetch(32)
            .max_buffered_bytes(100_000);
        let consumer = Consumer::join(&stream, GROUP, options).await?;

        let handle = |delivery: Delivery| async move {
            let item = parse(delivery.payload());
            fail_some(item, delivery.attempt(), delivery.postponements() > 0)?;
            self.work(item, "handle").await;
            Ok(())
        };
        let traffic = async {
            self.send_all(1, async |item| stream.append_one(record(item)).await.map(drop))
                .await;
            self.report(async || {
                consumer.health().await.and(stream.health().await)?;
                expect_none(consumer.stats().lost, "lost")?;
                expect_none(stream.waiting(GROUP).await?, "waiting")
            })
            .await;
        };

        let closed = select! {
            closed = consumer.process_until(leaving(), handle) => closed,
            () = traffic => Ok(()),
        };
        assert!(*me().is_leaving.borrow(), "{} has ended: {closed:?}", self.0);
        Ok(closed?)
    }

    async fn subscribe(self, backend: &Backend) -> Outcome {
        let bus = pubsub::open(backend, self.0).await?;
        let topic = "items".parse()?;
        let options = pubsub::Options::new()
            .group(GROUP)
            .capacity(2)
            .start(Start::Beginning)
            .acks(Acks::Manual);
        let mut subscription = bus.subscribe(&"items".parse()?, options).await?;

        tokio::spawn(async move {
            while let Some(event) = subscription.next().await {
                match event {
                    Event::Message(message) => {
                        self.work(parse(message.payload()), "handle").await;
                        message.ack();
                    }
                    Event::Closed if *me().is_leaving.borrow() => {}
                    other => me().journal.write("violation", self.0, format_args!("{other:?}")),
                }
            }
        });

        until_leaving(async {
            let message = |item| Message::new(&topic, payload(item)).with_key(key(item));
            self.send_all(1, async |item| bus.publish(message(item)).await)
                .await;
            self.report(async || Ok(bus.health().await?)).await;
        })
        .await;
        Ok(bus.close().await?)
    }

    async fn hand_off(self, backend: &Backend) -> Outcome {
        let open = async |seat| {
            let hints = streams::open(backend, &format!("{}-{seat}", self.0)).await?;
            Handoff::builder().build(self, hints).await
        };
        let mut handoffs = vec![open(me().seat).await?];

        until_leaving(async {
            self.send_all(1, async |item| handoffs[0].send(record(item)).await.map(drop))
                .await;
            // Only one process may use a stream of hints at a time, and the others are gone now.
            for seat in 1..SEATS {
                handoffs.push(self.repeat(async || Ok(open(seat).await?)).await);
            }

            let check = async || {
                for handoff in &handoffs {
                    handoff.health().await?;
                    expect_none(handoff.stats().lost, "lost")?;
                    expect_none(handoff.waiting(), "waiting")?;
                }
                Ok(())
            };
            self.report(check).await;
        })
        .await;
        Ok(())
    }

    async fn run_sagas(self, backend: &Backend) -> Outcome {
        let step = |name| Step::new(name, call_step).retry(Backoff::forever());
        let saga = Saga::new([
            step("reserve").undo(call_step),
            step("charge").undo(call_step),
            step("ship"),
        ]);
        let log = saga::open(backend, self.0).await?;
        let engine = Engine::builder(saga, self, log.clone())
            .retention(Duration::MAX)
            .drain(3 * SECOND)
            .build()?;

        let traffic = async {
            self.send_all(4, async |item| engine.start(item, item).await.map(drop))
                .await;
            self.report(async || {
                engine.health().await?;
                let mut heads = log.list(ListFilter::All, None, 10_000).await?;
                heads.retain(|head| head.phase != Phase::Ended);
                expect_none(heads.len() as u64, "running or parked")
            })
            .await;
        };
        until_leaving(async { tokio::join!(traffic, engine.watch(2 * SECOND)) }).await;
        Ok(engine.close().await?)
    }

    /// Sends an item every `ticks`. Once the member is alone, a last round over its keys shows whether it reads the
    /// partitions that the others had.
    async fn send_all(self, ticks: u32, send: impl AsyncFn(u64) -> backends::Result<()>) {
        let mut item = me().first_item;
        let mut remaining = 2 * KEYS_PER_SEAT / u64::from(ticks);
        while remaining > 0 {
            self.repeat(async || Ok(send(item).await?)).await;
            me().journal.write("accepted", self.0, item);

            item += 1;
            remaining -= u64::from(me().journal.finish_flag().exists());
            sleep(ticks * TICK).await;
        }
    }

    /// Keeps the journal informed of whether `check` passes.
    async fn report(self, check: impl AsyncFn() -> Outcome) {
        loop {
            self.repeat(&check).await;
            me().journal.write("settled", self.0, "");
            sleep(2 * SECOND).await;
        }
    }

    async fn repeat<T>(self, call: impl AsyncFn() -> Result<T, Box<dyn Error>>) -> T {
        loop {
            match Box::pin(call()).await {
                Ok(value) => return value,
                Err(error) => me().journal.write("error", self.0, error),
            }
            sleep(SECOND).await;
        }
    }

    async fn work(self, item: u64, effect: &str) {
        while is_stalled() {
            sleep(TICK).await;
        }
        me().journal
            .write("done", self.0, format_args!("{item} {effect}"));
    }
}

impl Target for Workload {
    async fn deliver(&self, record: &Record) -> backends::Result<()> {
        // The target is also down for 4 s of every 10, so that members often leave hints behind.
        let time = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
        if is_stalled() || (time.as_secs() % 10 < 4 && !me().journal.finish_flag().exists()) {
            let error = backends::Error::new(ErrorKind::Unavailable, "target", "deliver", "it is down");
            return Err(error.with_retry(Retry::Safe));
        }
        self.work(parse(record.payload()), "handle").await;
        Ok(())
    }
}

async fn call_step(item: &mut u64, call: &Call<Workload>) -> HandlerResult {
    let key = call.key();
    if key.step == "ship" && is_declined(*item) {
        return Err(HandlerError::permanent("declined"));
    }

    // Only the first call of a saga, in any process, can create this file.
    let marker = me()
        .journal
        .directory
        .join(format!("{}-{item}", call.services().0));
    fail_some(*item, call.attempt(), std::fs::File::create_new(marker).is_err())?;

    sleep(TICK).await;
    let prefix = if key.is_undo { "undo-" } else { "" };
    call.services()
        .work(*item, &format!("{prefix}{}", key.step))
        .await;
    Ok(())
}

/// Fails some items twice, and postpones some once. A stalled member postpones more, and for longer, so that retries
/// become due during a handover.
fn fail_some(item: u64, attempt: u32, was_postponed: bool) -> HandlerResult {
    let mut random = SplitMix64(item);
    let seconds = match random.below(20) {
        0 if attempt < 3 => return Err(HandlerError::transient("failed")),
        1 if !was_postponed => 1 + random.below(4),
        2..10 if !was_postponed && is_stalled() => 8 + random.below(16),
        _ => return Ok(()),
    };
    Err(HandlerError::transient("postponed").with_retry_after(Duration::from_secs(seconds)))
}

fn me() -> &'static Member {
    MEMBER.get().expect("this process is a member")
}

async fn leaving() {
    let _ = me()
        .is_leaving
        .subscribe()
        .wait_for(|is_leaving| *is_leaving)
        .await;
}

async fn until_leaving(work: impl Future) {
    select! {
        () = leaving() => {}
        _ = work => {}
    }
}

fn is_stalled() -> bool {
    me().journal.stall_flag(me().seat).exists()
}

fn is_declined(item: u64) -> bool {
    item.is_multiple_of(3)
}

fn expect_none(count: u64, what: &str) -> Outcome {
    match count {
        0 => Ok(()),
        _ => Err(format!("{count} are {what}").into()),
    }
}

fn payload(item: u64) -> String {
    format!("{item:1000}")
}

fn record(item: u64) -> Record {
    Record::new(payload(item)).with_key(key(item))
}

fn parse(payload: &[u8]) -> u64 {
    str::from_utf8(payload)
        .expect("text")
        .trim()
        .parse()
        .expect("an item")
}
