//! Clicks over a bus, so that the redirects of many services do not depend on one store.
//!
//! A [`Relay`] wraps the store of a service: it sends batches of clicks to a topic, and everything else to
//! the store. A [`ClickWorker`], which runs as a task in any service, moves the batches to the store, which
//! counts each batch once, however often it arrives. Services, workers and brokers may therefore fail at any
//! time; a batch that was sent in part is sent again.
//!
//! The bus must keep messages until they are acknowledged, as `KafkaBus` does, and must keep messages with
//! the same key in order: add partitions to the topic only while no clicks wait in it. The topic must keep
//! clicks for longer than the store may be down, and for a month at most, since stores do not remember
//! batches for longer. Clicks that are in the topic and not yet in the store are missing in all figures.
//!
//! A *writer* is a process that counts clicks, and numbers its batches. A batch is sent in *parts* of one
//! message each. The store treats a part as a batch of its own, whose number has the index of the part in its
//! low bits.

use std::{fmt::Write as _, sync::Arc, time::Duration};

use backends::{__private::Pauses, Error, ErrorKind, Result, Retry};
use clock::Time;
use parking_lot::Mutex;
use pubsub::{Bus, Cause, Event, Message, Options, Start, Subscription, Topic};
use tokio::time::sleep;

use super::{
    ClickTotals, Clicks, Code, Created, DetailedLink, Link, Referrer,
    backend::{Batch, Capability, Change, Click, ClickCounts, ClickStore, ImportedLink, NewLink, Store},
};

/// A store that sends its clicks over a bus.
///
/// Each click counts once, even if services and [`ClickWorker`]s are killed.
///
/// The topic's retention must be longer than any outage of the store, and at most a month, because the store
/// recognizes duplicates only for that long. Add partitions only while no clicks are waiting in the topic.
#[derive(Debug)]
pub struct Relay<S, B> {
    store: S,
    bus: B,
    topic: Topic,
    /// The last message that the bus accepted.
    last_sent: Mutex<Option<PartId>>,
}

/// Identifies a part of a batch.
#[derive(Clone, Copy, Debug)]
struct PartId {
    writer: u64,
    number: u64,
}

/// Moves clicks from a bus to a store.
#[derive(Debug)]
pub struct ClickWorker<S> {
    batches: Subscription,
    store: S,
    backend: &'static str,
}

/// The consumer group of all workers.
const GROUP: &str = "clicks";
/// The maximum number of messages that wait in a worker. If it dies, the next worker receives them again.
const PREFETCH: usize = 16;
/// The maximum number of distinct clicks in a message, which keeps it below a megabyte.
const MAX_CLICKS_PER_MESSAGE: usize = 5_000;
/// The bits of a message number that hold the part of its batch: enough for 300 million distinct clicks.
const PART_BITS: u32 = 16;
/// The pauses before the next attempt at a store that is not available.
const BACKOFF: Pauses = Pauses::new(Duration::from_millis(50), Duration::from_secs(5));

impl<S, B: Bus> Relay<S, B> {
    /// Sends the clicks of this process to `topic`, which must be used for clicks only, and keeps links in
    /// `store`.
    ///
    /// # Errors
    ///
    /// [`Unsupported`](ErrorKind::Unsupported) on a bus that does not keep messages until they are received.
    pub fn new(store: S, bus: B, topic: Topic) -> Result<Self> {
        require_durable(&bus)?;

        Ok(Self {
            store,
            bus,
            topic,
            last_sent: Mutex::default(),
        })
    }

    /// Whether the bus has accepted this part of a batch already.
    fn was_sent(&self, part: &Batch) -> bool {
        let last_sent = *self.last_sent.lock();
        last_sent.is_some_and(|last| last.writer == part.writer && last.number >= part.number)
    }
}

/// Refuses a bus that could lose clicks.
fn require_durable(bus: &impl Bus) -> Result<()> {
    let capability = bus.capability();
    if capability.groups && capability.acks && capability.replay {
        return Ok(());
    }

    let text =
        "relaying clicks needs a bus that stores messages until they are acknowledged, and this bus does not";
    Err(Error::new(
        ErrorKind::Unsupported,
        capability.backend,
        "open",
        text,
    ))
}

impl<S: ClickStore> ClickWorker<S> {
    /// Joins the workers that move the clicks of `topic` to `store`.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    ///
    /// [`Unsupported`](ErrorKind::Unsupported) on a bus that does not keep messages until they are received;
    /// otherwise those of [`Bus::subscribe`].
    pub async fn join(bus: &impl Bus, topic: &Topic, store: S) -> Result<Self> {
        require_durable(bus)?;
        // Include the clicks from before the first worker joined.
        let options = Options::new()
            .group(GROUP)
            .start(Start::Beginning)
            .capacity(PREFETCH);
        let batches = bus.subscribe(&topic.clone().into(), options).await?;

        Ok(Self {
            batches,
            store,
            backend: bus.capability().backend,
        })
    }

    /// Runs until the bus is closed. Reports the errors that it recovers from to `on_error`: a store that
    /// is not available, which is reported once and retried until it is; a message that is not a batch of
    /// clicks, which is skipped; and a topic that may not be read yet.
    ///
    /// Cancel safe: the next worker receives an interrupted batch again, and it counts once.
    ///
    /// # Errors
    ///
    /// Permanent errors of the store, and [`Unsupported`](ErrorKind::Unsupported) for a batch of a newer
    /// release. The next worker receives that batch again.
    pub async fn run(mut self, mut on_error: impl FnMut(Error) + Send) -> Result<()> {
        // The request for the next event acknowledges the previous one.
        while let Some(event) = self.batches.next().await {
            match event {
                Event::Message(message) => self.handle_message(message.payload(), &mut on_error).await?,
                // Messages may be missing, or the topic may not be read. Report it, and go on with later
                // ones.
                Event::Gap(cause) => {
                    let kind = if cause == Cause::Forbidden {
                        ErrorKind::Config
                    } else {
                        ErrorKind::Unavailable
                    };
                    on_error(self.error(kind, &cause.to_string()));
                }
                Event::Lagged(_) => {}
                Event::Closed => break,
            }
        }

        Ok(())
    }

    /// Adds the batch in a message to the store.
    async fn handle_message(&self, payload: &[u8], on_error: &mut (impl FnMut(Error) + Send)) -> Result<()> {
        if let Some(batch) = decode(payload) {
            return self.add_with_retries(&batch, on_error).await;
        }

        if has_newer_format(payload) {
            let text = "these clicks were sent by a newer version, and only a newer version can count them";
            return Err(self.error(ErrorKind::Unsupported, text));
        }

        // Skip it: otherwise it would block all later messages for ever.
        on_error(self.error(
            ErrorKind::Corrupt,
            "skipped a message that is not a batch of clicks",
        ));
        Ok(())
    }

    /// Adds a batch, and retries while the store is not available. Later batches must wait, since a store
    /// receives the batches of a writer in order.
    async fn add_with_retries(&self, batch: &Batch, on_error: &mut (impl FnMut(Error) + Send)) -> Result<()> {
        let mut backoff = BACKOFF;
        loop {
            match self.store.add(batch).await {
                Err(error) if error.retry() != Retry::Never => {
                    // No pause was taken yet, so this is the first failure.
                    if backoff == BACKOFF {
                        on_error(error);
                    }
                    sleep(backoff.pause()).await;
                }
                done => return done,
            }
        }
    }

    fn error(&self, kind: ErrorKind, text: &str) -> Error {
        Error::new(kind, self.backend, "take clicks", text)
    }
}

impl<S: Store, B: Bus + 'static> Store for Relay<S, B> {
    fn capability(&self) -> Capability {
        self.store.capability()
    }

    async fn create(&self, new: &NewLink<'_>, now: Time) -> Result<Created> {
        self.store.create(new, now).await
    }

    async fn import(&self, links: &[ImportedLink<'_>]) -> Result<Vec<Created>> {
        self.store.import(links).await
    }

    async fn find(&self, code: &Code) -> Result<Option<Arc<Link>>> {
        self.store.find(code).await
    }

    async fn remove(&self, code: &Code, owner: &str) -> Result<bool> {
        self.store.remove(code, owner).await
    }

    async fn list(&self, owner: &str, after: Option<&Code>, limit: usize) -> Result<Vec<Arc<Link>>> {
        self.store.list(owner, after, limit).await
    }

    async fn find_detailed(&self, code: &Code) -> Result<Option<Arc<DetailedLink>>> {
        self.store.find_detailed(code).await
    }

    async fn find_many(&self, codes: &[Code]) -> Result<Vec<Option<Arc<DetailedLink>>>> {
        self.store.find_many(codes).await
    }

    async fn change(&self, code: &Code, owner: &str, change: &Change<'_>) -> Result<bool> {
        self.store.change(code, owner, change).await
    }

    async fn free(&self, alias: &Code, owner: &str) -> Result<bool> {
        self.store.free(alias, owner).await
    }

    async fn search(
        &self,
        owner: &str,
        text: &str,
        after: Option<&Code>,
        limit: usize,
    ) -> Result<Vec<Arc<DetailedLink>>> {
        self.store.search(owner, text, after, limit).await
    }

    async fn owners(&self) -> Result<Vec<Box<str>>> {
        self.store.owners().await
    }

    async fn reassign(&self, from: &str, to: &str) -> Result<u64> {
        self.store.reassign(from, to).await
    }

    fn identity(&self) -> Option<u32> {
        self.store.identity()
    }

    /// Reports the health of the store: while the bus is down, links work and clicks wait.
    async fn health(&self) -> Result<()> {
        self.store.health().await
    }

    /// Closes the bus first, and then the store. The workers on this bus thus end while their store still
    /// accepts their clicks.
    async fn close(&self) -> Result<()> {
        // An error of the bus loses no clicks: all are sent, and a worker receives again those whose
        // acknowledgement has failed.
        let _ = self.bus.close().await;
        self.store.close().await
    }
}

impl<S: ClickStore, B: Bus + 'static> ClickStore for Relay<S, B> {
    /// Returns once the bus has accepted the batch. A repetition after an error continues at the part that
    /// failed.
    async fn add(&self, batch: &Batch) -> Result<()> {
        for part in split_into_parts(batch).skip_while(|part| self.was_sent(part)) {
            // The writer is the key, so that the bus keeps its parts in order.
            let message = Message::new(&self.topic, encode(&part))
                .with_key(part.writer.to_string())
                .with_id(format!("{}-{}", part.writer, part.number));
            self.bus.publish(message).await?;
            *self.last_sent.lock() = Some(PartId {
                writer: part.writer,
                number: part.number,
            });
        }

        Ok(())
    }

    async fn clicks(&self, code: &Code, hour: u32) -> Result<Vec<Clicks>> {
        self.store.clicks(code, hour).await
    }

    async fn click_counts(&self, codes: &[Code]) -> Result<Vec<ClickCounts>> {
        self.store.click_counts(codes).await
    }

    async fn totals(&self) -> Result<ClickTotals> {
        self.store.totals().await
    }
}

/// Splits a batch into parts that fit in a message. In each part, `offered = counted + dropped` holds, and
/// its number is the same when it is sent again.
fn split_into_parts(batch: &Batch) -> impl Iterator<Item = Batch> {
    let part_count = batch.clicks.len().div_ceil(MAX_CLICKS_PER_MESSAGE).max(1);

    (0..part_count).map(move |index| {
        let remaining = batch.clicks.iter().skip(index * MAX_CLICKS_PER_MESSAGE);
        let clicks: Vec<_> = remaining.take(MAX_CLICKS_PER_MESSAGE).cloned().collect();
        let counted: u64 = clicks.iter().map(|(_, count)| count).sum();

        // The last part reports the dropped clicks of the whole batch.
        let is_last_part = index + 1 == part_count;
        let dropped = if is_last_part { batch.dropped } else { 0 };

        Batch {
            writer: batch.writer,
            number: (batch.number << PART_BITS) + index as u64,
            is_last: batch.is_last && is_last_part,
            offered: counted + dropped,
            dropped,
            clicks,
        }
    })
}

/// Format version 1: `clicks1 writer number is_last offered dropped`, and for each distinct click a line
/// `code hour clicks referrer`.
pub(crate) fn encode(batch: &Batch) -> String {
    let Batch {
        writer,
        number,
        offered,
        dropped,
        ..
    } = batch;

    let mut text = format!(
        "clicks1 {writer} {number} {} {offered} {dropped}",
        u8::from(batch.is_last)
    );

    for (Click { code, hour, referrer }, clicks) in &batch.clicks {
        let referrer = referrer.as_str();
        // A line break would end the line early. `*` is the stored form of "other referrers".
        let referrer = if referrer.contains(char::is_control) {
            "*"
        } else {
            referrer
        };

        let _ = write!(text, "\n{code} {hour} {clicks} {referrer}");
    }

    text
}

/// Decodes a batch; `None` if the format is wrong or the totals do not match.
pub(crate) fn decode(bytes: &[u8]) -> Option<Batch> {
    let mut lines = str::from_utf8(bytes).ok()?.strip_prefix("clicks1 ")?.split('\n');
    let mut header = lines.next()?.split(' ');
    let writer = header.next()?.parse().ok()?;

    let numbers: Vec<u64> = header.map(decode_count).collect::<Option<_>>()?;
    let &[number, is_last @ (0 | 1), offered, dropped] = &numbers[..] else {
        return None;
    };

    let clicks: Vec<_> = lines.map(decode_click).collect::<Option<_>>()?;
    let sum = clicks
        .iter()
        .try_fold(dropped, |sum, (_, count)| sum.checked_add(*count));

    (sum == Some(offered)).then_some(Batch {
        writer,
        number,
        is_last: is_last == 1,
        offered,
        dropped,
        clicks,
    })
}

/// Decodes a line `code hour clicks referrer`.
fn decode_click(line: &str) -> Option<(Click, u64)> {
    let mut fields = line.splitn(4, ' ');
    let code = Code::new(fields.next()?)?;
    let hour = fields.next()?.parse().ok()?;
    let count = decode_count(fields.next()?)?;
    let referrer = Referrer::from_stored(fields.next()?.to_owned());

    Some((Click { code, hour, referrer }, count))
}

/// Decodes a count that every store can represent: numbers in Lua are exact up to 2^53.
fn decode_count(text: &str) -> Option<u64> {
    text.parse().ok().filter(|count| *count < 1 << 53)
}

/// Whether a message begins with `clicks2` to `clicks9`: a later version of the format.
const fn has_newer_format(bytes: &[u8]) -> bool {
    matches!(bytes, [b'c', b'l', b'i', b'c', b'k', b's', b'2'..=b'9', ..])
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A batch of `kinds` distinct clicks with the counts 1 to `kinds`, and 3 dropped ones.
    fn batch(kinds: u64) -> Batch {
        let click = |hour: u64| Click {
            code: Code::new("an-alias").unwrap(),
            hour: hour as u32,
            referrer: Referrer::from_header("https://news.example/"),
        };

        let clicks = (0..kinds).map(|hour| (click(hour), hour + 1)).collect();
        let offered = 3 + kinds * (kinds + 1) / 2;

        Batch {
            writer: u64::MAX,
            number: 7,
            is_last: true,
            offered,
            dropped: 3,
            clicks,
        }
    }

    #[test]
    fn batches_round_trip_and_malformed_ones_are_refused() {
        let mut batch = batch(3);
        batch.clicks[1].0.referrer = Referrer::direct();
        assert_eq!(decode(encode(&batch).as_bytes()), Some(batch));

        for text in [
            "",
            "clicks1",
            // In this order: a missing number, an `is_last` of 2, an empty line, a negative count, an hour
            // that is no number, totals that do not match, and a number beyond 2^53.
            "clicks1 1 1 0 0",
            "clicks1 1 1 2 0 0",
            "clicks1 1 1 0 0 0\n",
            "clicks1 1 1 0 -1 0",
            "clicks1 1 1 0 1 0\ncode x 1 a",
            "clicks1 1 1 0 2 0\ncode 1 1 a",
            "clicks1 1 18446744073709551615 0 0 0",
        ] {
            assert_eq!(decode(text.as_bytes()), None, "{text}");
            assert!(!has_newer_format(text.as_bytes()), "{text}");
        }

        assert!(has_newer_format(b"clicks2 1"));
    }

    #[test]
    fn a_large_batch_goes_in_parts_that_add_up() {
        let large = batch(2 * MAX_CLICKS_PER_MESSAGE as u64 + 1);
        let all: Vec<_> = split_into_parts(&large).collect();
        assert_eq!(all.iter().map(|part| part.offered).sum::<u64>(), large.offered);
        assert_eq!(
            all.iter().map(|part| part.is_last).collect::<Vec<_>>(),
            [false, false, true]
        );

        for part in &all {
            let text = encode(part);
            assert!(text.len() < 900_000);

            assert_eq!(
                decode(text.as_bytes()).as_ref(),
                Some(part),
                "its account is sound"
            );
        }

        // The numbers of the parts keep rising in the next batch.
        let next = Batch {
            number: large.number + 1,
            ..large.clone()
        };

        assert!(
            all.iter()
                .chain(&split_into_parts(&next).collect::<Vec<_>>())
                .is_sorted_by(|one, other| one.number < other.number)
        );

        assert!(all.into_iter().flat_map(|part| part.clicks).eq(large.clicks));
    }
}
