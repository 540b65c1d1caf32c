//! Clicks, and their queue between redirects, which never wait, and the store.
//!
//! Each process is a *writer* with a random id. It sends its clicks in numbered *batches*, and repeats a
//! batch until the store confirms it. The store recognizes a repetition by writer and number, so every click
//! counts once.

use std::{
    collections::HashMap,
    mem,
    sync::atomic::{AtomicU64, Ordering},
};

use parking_lot::Mutex;

use super::{Code, Key, thread_shard::thread_shard};

/// The clicks on one link in the same hour from the same referrer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Clicks {
    /// Hours since 1970.
    pub hour: u32,
    /// The host of the referring page; see [`Referrer`].
    pub referrer: Referrer,
    /// The number of clicks.
    pub clicks: u64,
}

/// All clicks that a link has ever had.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClickCounts {
    /// The clicks of people, including imported ones.
    pub people: u64,
    /// The clicks that another service has counted.
    pub imported: u64,
    /// The requests of bots.
    pub bots: u64,
}

impl ClickCounts {
    /// Sums the rows of a link.
    #[must_use]
    pub fn of(rows: &[Clicks]) -> Self {
        let mut counts = Self::default();
        for row in rows {
            counts.add(row.referrer.as_str(), row.clicks);
        }
        counts
    }

    /// Adds clicks from a referrer in its [stored form](Referrer::as_str).
    pub(super) fn add(&mut self, referrer: &str, clicks: u64) {
        if referrer == Referrer::BOT {
            self.bots = self.bots.saturating_add(clicks);
            return;
        }

        self.people = self.people.saturating_add(clicks);
        if referrer == Referrer::IMPORTED {
            self.imported = self.imported.saturating_add(clicks);
        }
    }
}

/// The origin of a click: the host of the referring page, without the rest of its address.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Referrer(Box<str>);

impl Referrer {
    /// The maximum number of referrers that are stored for each hour of a link. Further ones count as
    /// [`other`](Self::other), so that made-up referrers cannot fill the store.
    pub const MAX_PER_HOUR: usize = 50;

    /// No referring page: the link was typed or opened from a mail, or the browser sends no referrer.
    #[must_use]
    pub fn direct() -> Self {
        Self::default()
    }

    /// A page beyond [`MAX_PER_HOUR`](Self::MAX_PER_HOUR), or an invalid address.
    #[must_use]
    pub fn other() -> Self {
        Self("*".into())
    }

    /// No person: a search engine, the preview of a messenger, or another program.
    #[must_use]
    pub fn bot() -> Self {
        Self(Self::BOT.into())
    }

    /// The clicks that another service has counted, in a file that was imported.
    #[must_use]
    pub fn imported() -> Self {
        Self(Self::IMPORTED.into())
    }

    const BOT: &str = "!";
    const IMPORTED: &str = "<";

    /// The stored forms of bots and of imported clicks, which do not count towards
    /// [`MAX_PER_HOUR`](Self::MAX_PER_HOUR).
    pub(super) const UNLIMITED: [&str; 2] = [Self::BOT, Self::IMPORTED];

    /// Whether further clicks with such a referrer may count as [`other`](Self::other).
    pub(super) fn is_limited(&self) -> bool {
        !Self::UNLIMITED.contains(&&*self.0)
    }

    /// Parses the header `Referer`.
    #[must_use]
    pub fn from_header(header: &str) -> Self {
        let is_web = header.starts_with("https://") || header.starts_with("http://");
        let host = super::target::host(header);
        let host = host.strip_prefix("www.").unwrap_or(host);

        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-');
        let is_valid_host = (1..=100).contains(&host.len()) && host.bytes().all(is_allowed);

        if is_web && is_valid_host {
            Self(host.to_ascii_lowercase().into())
        } else {
            Self::other()
        }
    }

    /// The stored form: empty for no page, `*` for others, `!` for bots, `<` for imported clicks.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Restores a referrer from its stored form.
    #[must_use]
    pub fn from_stored(text: String) -> Self {
        Self(text.into())
    }

    /// The text for people. The labels are in parentheses, so no host looks like them.
    #[must_use]
    pub fn label(&self) -> &str {
        match &*self.0 {
            "" => "(direct)",
            "*" => "(other)",
            "!" => "(bots)",
            "<" => "(imported)",
            host => host,
        }
    }
}

/// One click.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Click {
    /// The link.
    pub code: Code,
    /// Hours since 1970.
    pub hour: u32,
    /// The referrer.
    pub referrer: Referrer,
}

/// Clicks that are stored in one step, with the totals of those offered and dropped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    /// The writer that counted them. Each start of a process is a new writer.
    pub writer: u64,
    /// The number of the batch, from 0 for each writer. A store adds each batch once.
    pub number: u64,
    /// Whether this is the last batch of the writer.
    pub is_last: bool,
    /// The number of clicks that redirects have reported, including dropped ones.
    pub offered: u64,
    /// The number of clicks dropped because the queue was full.
    pub dropped: u64,
    /// The clicks that were not dropped, with the count of each.
    pub clicks: Vec<(Click, u64)>,
}

impl Batch {
    /// How many of the latest batches of a writer a store must remember: many more than can be in flight.
    pub const REMEMBERED: u64 = 64;

    /// The number of clicks in the batch.
    #[must_use]
    pub fn counted(&self) -> u64 {
        self.clicks.iter().map(|(_, count)| count).sum()
    }
}

/// The totals of all clicks so far: `offered = counted + dropped + waiting`, exactly.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClickTotals {
    /// Clicks reported by redirects.
    pub offered: u64,
    /// Clicks in the store.
    pub counted: u64,
    /// Clicks dropped because the queue was full.
    pub dropped: u64,
    /// Clicks on their way to the store.
    pub waiting: u64,
    /// Processes that have not sent their last batch. They are still running, or were killed; a killed
    /// process loses up to a second of clicks, which are missing in all of these figures.
    pub open_writers: u64,
}

/// The clicks that wait to be stored. The queue is bounded, and sharded to reduce contention between threads.
#[derive(Debug)]
pub(super) struct ClickQueue {
    shards: [Shard; SHARDS],
    /// The maximum number of clicks that may wait in each shard.
    shard_capacity: usize,
    /// Batches that the store has not confirmed.
    unconfirmed: Mutex<Vec<Batch>>,
    /// The id of this process in its batches.
    writer: u64,
    next_batch: AtomicU64,
    /// Held while batches are sent, and while totals are read. A batch in flight is in neither the queue nor
    /// the store, so the totals would miss it.
    pub(super) flush_lock: tokio::sync::Mutex<()>,
}

/// Aligned, so that no two shards share a cache line.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Shard(Mutex<PendingClicks>);

#[derive(Debug, Default)]
struct PendingClicks {
    clicks: Vec<Click>,
    offered: u64,
    dropped: u64,
}

const SHARDS: usize = 8;

impl ClickQueue {
    pub(super) fn new(capacity: usize) -> Self {
        Self {
            shards: Default::default(),
            shard_capacity: capacity.div_ceil(SHARDS),
            unconfirmed: Mutex::default(),
            writer: new_writer_id(),
            next_batch: AtomicU64::new(0),
            flush_lock: tokio::sync::Mutex::default(),
        }
    }

    /// Queues a click, or counts it as dropped. Never waits for the store.
    #[inline]
    pub(super) fn offer(&self, click: Click) {
        let mut pending = self.shards[thread_shard(SHARDS)].0.lock();
        pending.offered += 1;

        if pending.clicks.len() < self.shard_capacity {
            pending.clicks.push(click);
        } else {
            pending.dropped += 1;
        }
    }

    /// The totals since the last confirmed batch.
    pub(super) fn waiting(&self) -> ClickTotals {
        let mut totals = ClickTotals::default();
        for Shard(shard) in &self.shards {
            let pending = shard.lock();
            totals.offered += pending.offered;
            totals.dropped += pending.dropped;
            totals.waiting += pending.clicks.len() as u64;
        }

        for batch in &*self.unconfirmed.lock() {
            totals.offered += batch.offered;
            totals.dropped += batch.dropped;
            totals.waiting += batch.counted();
        }

        totals
    }

    /// Returns the batches to send: the unconfirmed ones again, or else one of the new clicks. There are none
    /// if there is nothing to report. `is_last` marks a new batch as the last of this writer.
    pub(super) fn take(&self, is_last: bool) -> InFlight<'_> {
        let mut batches = mem::take(&mut *self.unconfirmed.lock());
        if batches.is_empty() {
            batches.extend(self.drain(is_last));
        }
        InFlight { queue: self, batches }
    }

    /// Empties the shards into the next batch; `None` if there is nothing to report.
    fn drain(&self, is_last: bool) -> Option<Batch> {
        let mut offered = 0;
        let mut dropped = 0;

        let mut clicks: HashMap<Click, u64> = HashMap::new();
        for Shard(shard) in &self.shards {
            let pending = mem::take(&mut *shard.lock());
            offered += pending.offered;
            dropped += pending.dropped;
            for click in pending.clicks {
                *clicks.entry(click).or_default() += 1;
            }
        }

        // Send the first batch even if it is empty: it registers the writer.
        let is_first = self.next_batch.load(Ordering::Relaxed) == 0;
        if offered == 0 && !is_first && !is_last {
            return None;
        }

        let number = self.next_batch.fetch_add(1, Ordering::Relaxed);
        let mut clicks: Vec<_> = clicks.into_iter().collect();
        // A hash map has no fixed order. Sorting puts the clicks on a link next to each other.
        clicks.sort_unstable();

        Some(Batch {
            writer: self.writer,
            number,
            is_last,
            offered,
            dropped,
            clicks,
        })
    }
}

/// A random number for a writer of batches.
pub(super) fn new_writer_id() -> u64 {
    let random = u128::from_le_bytes(Key::random().to_bytes());
    let folded = random as u64 ^ (random >> 64) as u64;

    // The id has 63 bits, since SQL integers are signed.
    folded >> 1
}

/// Batches in flight. Those that are not confirmed when this is dropped return to the queue and are sent
/// again.
#[derive(Debug)]
pub(super) struct InFlight<'a> {
    queue: &'a ClickQueue,
    batches: Vec<Batch>,
}

impl InFlight<'_> {
    pub(super) fn first(&self) -> Option<&Batch> {
        self.batches.first()
    }

    /// Marks the first batch as stored.
    pub(super) fn confirm(&mut self) {
        self.batches.remove(0);
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        if !self.batches.is_empty() {
            self.queue.unconfirmed.lock().append(&mut self.batches);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn click(referrer: &str) -> Click {
        Click {
            code: Code::new("0000000").unwrap(),
            hour: 7,
            referrer: Referrer::from_header(referrer),
        }
    }

    #[test]
    fn a_referrer_is_reduced_to_its_host() {
        for (header, expected) in [
            ("https://www.Example.com/private?token=1", "example.com"),
            ("http://news.example:8080/", "news.example"),
            ("https://xn--mnchen-3ya.example/", "xn--mnchen-3ya.example"),
            ("https://<script>alert(1)</script>/", "(other)"),
            ("javascript:alert(1)", "(other)"),
            ("https://=cmd|' /C calc'!A0/", "(other)"),
            ("", "(other)"),
        ] {
            assert_eq!(Referrer::from_header(header).label(), expected, "{header}");
        }

        assert_eq!(Referrer::direct().label(), "(direct)");
    }

    #[test]
    fn a_full_queue_drops_and_counts() {
        let queue = ClickQueue::new(SHARDS * 10);
        for _ in 0..25 {
            queue.offer(click("https://a.example/"));
        }

        // One thread fills one shard.
        let expected = ClickTotals {
            offered: 25,
            dropped: 15,
            waiting: 10,
            ..ClickTotals::default()
        };

        assert_eq!(queue.waiting(), expected);
        let batch = queue.take(false).batches[0].clone();
        assert_eq!(
            (batch.offered, batch.dropped, batch.counted(), batch.clicks.len()),
            (25, 15, 10, 1)
        );
    }

    #[test]
    fn an_unconfirmed_batch_is_sent_again_before_new_clicks() {
        let queue = ClickQueue::new(1_000);
        queue.offer(click("https://a.example/"));
        // The `InFlight` is dropped without a confirmation, so its batch returns to the queue.
        let first = queue.take(false).first().unwrap().clone();
        queue.offer(click("https://b.example/"));
        assert_eq!(queue.waiting().waiting, 2);

        let mut again = queue.take(false);
        assert_eq!(again.first(), Some(&first));
        again.confirm();
        assert_eq!(again.first(), None);
        drop(again);
        // Only now does the second click get a batch.
        assert_eq!(queue.take(false).first().unwrap().number, 1);
    }
}
