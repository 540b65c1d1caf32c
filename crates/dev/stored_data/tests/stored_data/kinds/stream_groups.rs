//! Streams: a group whose consumer has died halfway, a dead letter, hints for a target that was away, and the
//! records of an outbox.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use backends::{Error, ErrorKind};
use clock::{ManualClock, Time};
use streams::{
    Backoff, Consumer, Delivery, DiskStream, Handoff, Options, Origin, PostgresStream, Record, RedisStream,
    SharedStream, Stream,
    handoff::{Sent, Target},
    redrive,
};
use tokio::time::timeout;

use crate::{
    Result,
    kind::{Kind, Medium},
    site::Location,
    time::{CENTURY, DEADLINE, HOUR, SECOND, until},
};

/// The orders that the consumer held when it died.
const HELD: [&str; 3] = ["order 5", "order 6", "order 7"];

struct Streams {
    orders: SharedStream,
    dead: SharedStream,
    hints: SharedStream,
}

/// The target of the hints.
#[derive(Clone, Debug, Default)]
pub(super) struct Mailer {
    is_up: bool,
    received: Arc<Mutex<Vec<Record>>>,
}

pub(super) fn kinds() -> Vec<Kind> {
    vec![
        Kind::new("streams", "fb60be5", Medium::BACKENDS, check).written_by(write),
        Kind::new("outbox", "f462ecbf", &[Medium::Postgres], check_outbox).written_by(write_outbox),
    ]
}

async fn open_stream(location: &Location, name: &str) -> Result<SharedStream> {
    Ok(match location.medium {
        Medium::Redis => Arc::new(RedisStream::open(location.redis(), name).await?),
        Medium::Postgres => Arc::new(PostgresStream::open(location.postgres(), name).await?),
        _ => Arc::new(DiskStream::open(location.disk(), name).await?),
    })
}

pub(super) fn text(record: &Record) -> String {
    String::from_utf8_lossy(record.payload()).into_owned()
}

pub(super) async fn take_one(consumer: &Consumer) -> Result<Delivery> {
    let taken = timeout(DEADLINE, consumer.take(1)).await;
    Ok(taken.map_err(|_| "no record has arrived")??.remove(0))
}

async fn write(location: &Location) -> Result {
    let streams = Streams::open(location).await?;
    let orders = (0..12).map(|number| {
        Record::new(format!("order {number}"))
            .with_key(format!("customer-{}", number % 3))
            .with_header("number", number.to_string())
            .with_header("bytes", vec![0, 255])
    });
    for appended in streams
        .orders
        .append(orders.chain([Record::new("no key")]).collect())
        .await
    {
        appended?;
    }

    // This group has handled nothing yet.
    streams.join(&streams.orders, "mails").await?.close().await?;

    let billing = streams.join(&streams.orders, "billing").await?;
    let mut held = Vec::new();
    until("three orders are held, and one is dead", async || {
        for order in billing.try_take(100) {
            match text(&order).as_str() {
                "order 4" => _ = billing.fail(&order, "no such article"),
                other if HELD.contains(&other) => held.push(order),
                _ => _ = billing.ack(&order),
            }
        }
        held.len() == 3 && billing.stats().dead == 1
    })
    .await?;
    billing.flush().await?;
    billing.abandon();

    write_hints(&streams.hints).await
}

/// Leaves three hints that last, and one that expired in 1970.
async fn write_hints(hints: &SharedStream) -> Result {
    let lasting = Handoff::builder().expiry(CENTURY).window(CENTURY);
    let long_ago = ManualClock::at(Time::ZERO + 1_000 * SECOND);
    let expired = lasting.clone().expiry(HOUR).clock(long_ago);

    for (builder, numbers) in [(lasting, 0..3), (expired, 3..4)] {
        let handoff = builder.build(Mailer::default(), Arc::clone(hints)).await?;
        for number in numbers {
            let mail = Record::new(format!("mail {number}"))
                .with_key("ann")
                .with_header("to", "ann@example.com");
            assert_eq!(handoff.send(mail).await?, Sent::Hinted);
        }
    }
    Ok(())
}

async fn check(location: &Location) -> Result {
    let streams = Streams::open(location).await?;
    location.assert_recorded("streams", &streams.describe().await?)?;

    check_groups(&streams).await?;
    check_dead_letter(&streams).await?;
    check_hints(&streams.hints).await
}

async fn check_groups(streams: &Streams) -> Result {
    let billing = streams.drain("billing").await?;
    let unfinished = [
        "customer-0: order 6, order 9",
        "customer-1: order 7, order 10",
        "customer-2: order 5, order 8, order 11",
    ];
    assert_eq!(by_key(&billing), unfinished);

    for order in &billing {
        let payload = text(order);
        assert_eq!(
            order.header("number"),
            payload.strip_prefix("order ").map(str::as_bytes)
        );
        assert_eq!(order.header("bytes"), Some(&[0, 255][..]));
        if HELD.contains(&payload.as_str()) {
            assert_eq!(order.attempt(), 2, "{payload}");
        }
    }

    let all = [
        ": no key",
        "customer-0: order 0, order 3, order 6, order 9",
        "customer-1: order 1, order 4, order 7, order 10",
        "customer-2: order 2, order 5, order 8, order 11",
    ];
    assert_eq!(by_key(&streams.drain("mails").await?), all);
    Ok(())
}

/// The dead letter says where it is from, and can be sent back there.
async fn check_dead_letter(streams: &Streams) -> Result {
    let reader = streams.join(&streams.dead, "readers").await?;
    let letter = take_one(&reader).await?;
    let origin = Origin::of(&letter).ok_or("the dead letter has no origin")?;
    assert_eq!(
        (&*origin.stream, &*origin.group),
        (streams.orders.name(), "billing")
    );
    assert_eq!((origin.attempts, &*origin.reason), (2, "no such article"));
    drop(reader);

    assert_eq!(redrive(&streams.dead, &streams.orders).await?.back, 1);
    let returned = streams.drain("billing").await?;
    assert_eq!(by_key(&returned), ["customer-1: order 4"]);
    assert!(Origin::of(&returned[0]).is_none());
    assert_eq!(returned[0].header("number"), Some(&b"4"[..]));
    Ok(())
}

async fn check_hints(hints: &SharedStream) -> Result {
    let mailer = Mailer::up();
    let builder = Handoff::builder().expiry(CENTURY).window(CENTURY);
    let handoff = builder.build(mailer.clone(), Arc::clone(hints)).await?;
    timeout(DEADLINE, handoff.drained()).await?;
    assert_eq!((handoff.stats().replayed, handoff.stats().expired), (3, 1));

    let received = mailer.received();
    assert_eq!(
        received.iter().map(text).collect::<Vec<_>>(),
        ["mail 0", "mail 1", "mail 2"]
    );
    for mail in &received {
        assert!(mail.headers().all(|(name, _)| name == "to"), "{mail:?}");
    }
    Ok(())
}

/// The second record is appended in a transaction that cannot see the first, so it has no position yet.
async fn write_outbox(location: &Location) -> Result {
    let outbox = PostgresStream::open(location.postgres(), "outbox").await?;
    Consumer::join(&outbox, "relay", Options::new())
        .await?
        .close()
        .await?;

    let connection = location.postgres().connection().await?;
    let begin = "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM patterns.streams1";
    connection.batch_execute(begin).await?;
    outbox.append_one(Record::new("first").with_key("a")).await?;

    let ids = outbox
        .append_in(&*connection, &[Record::new("second").with_key("a")])
        .await?;
    assert!(ids[0].is_pending());
    Ok(connection.batch_execute("COMMIT").await?)
}

async fn check_outbox(location: &Location) -> Result {
    let outbox = PostgresStream::open(location.postgres(), "outbox").await?;
    let relay = Consumer::join(&outbox, "relay", Options::new()).await?;
    for payload in ["first", "second"] {
        let delivery = take_one(&relay).await?;
        assert_eq!(text(&delivery), payload);
        assert!(relay.ack(&delivery));
    }
    Ok(relay.close().await?)
}

/// Returns a line for each key, with its payloads in the order of their delivery.
fn by_key(deliveries: &[Delivery]) -> Vec<String> {
    let mut payloads = BTreeMap::<String, Vec<String>>::new();
    for delivery in deliveries {
        let key = delivery
            .key()
            .map(|key| String::from_utf8_lossy(key).into_owned());
        payloads
            .entry(key.unwrap_or_default())
            .or_default()
            .push(text(delivery));
    }

    let lines = payloads
        .iter()
        .map(|(key, payloads)| format!("{key}: {}", payloads.join(", ")));
    lines.collect()
}

impl Streams {
    async fn open(location: &Location) -> Result<Self> {
        Ok(Self {
            orders: open_stream(location, "orders").await?,
            dead: open_stream(location, "orders.dead").await?,
            hints: open_stream(location, "mails.hints").await?,
        })
    }

    async fn join(&self, stream: &SharedStream, group: &str) -> Result<Consumer> {
        let pause = Duration::from_millis(1);
        let options = Options::new()
            .retry(Backoff::times(2).first(pause).max_delay(pause))
            .lease(SECOND)
            .dead_letters(Arc::clone(&self.dead));
        Ok(Consumer::join(stream, group, options).await?)
    }

    /// Acknowledges and returns all orders that wait for a group.
    async fn drain(&self, group: &str) -> Result<Vec<Delivery>> {
        let consumer = self.join(&self.orders, group).await?;
        let mut deliveries = Vec::new();
        for _ in 0..self.orders.waiting(group).await? {
            let delivery = take_one(&consumer).await?;
            assert!(consumer.ack(&delivery));
            deliveries.push(delivery);
        }

        consumer.close().await?;
        assert_eq!(self.orders.waiting(group).await?, 0, "{group}");
        Ok(deliveries)
    }

    async fn describe(&self) -> Result<Vec<String>> {
        let mut lines = vec![format!("{} partitions", self.orders.capability().partitions)];
        for (stream, group) in [
            (&self.orders, "billing"),
            (&self.orders, "mails"),
            (&self.dead, "redrive"),
            (&self.hints, "handoff"),
        ] {
            lines.push(format!(
                "{} for {group}: {}",
                stream.name(),
                stream.waiting(group).await?
            ));
        }
        Ok(lines)
    }
}

impl Mailer {
    pub(super) fn up() -> Self {
        Self {
            is_up: true,
            ..Self::default()
        }
    }

    pub(super) fn received(&self) -> Vec<Record> {
        self.received.lock().unwrap().clone()
    }
}

impl Target for Mailer {
    async fn deliver(&self, record: &Record) -> streams::Result<()> {
        if !self.is_up {
            return Err(Error::new(ErrorKind::Unavailable, "mailer", "deliver", "away"));
        }
        self.received.lock().unwrap().push(record.clone());
        Ok(())
    }
}
