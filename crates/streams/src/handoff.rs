//! Hinted handoff: messages for an unavailable target are stored, and delivered when it is back.

use std::{
    fmt,
    ops::Deref,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use backends::{Error, ErrorKind, Result, Retry};
use clock::{Clock, PreciseClock, WallClock};
use hashbrown::HashMap;
use parking_lot::Mutex;
use tokio::{sync::Notify, task::AbortHandle, time::timeout};

use crate::{Consumer, Options, Record, Stream, telemetry};

mod counted;
mod live;
mod replay;

use counted::CountedHints;
use live::LatencyMeans;

/// The receiver of messages: another service, a node, a queue.
pub trait Target: fmt::Debug + Send + Sync + 'static {
    /// Delivers a message. A message may come more than once, because an answer may get lost. An
    /// [`Inbox`](crate::Inbox) at the target handles it once.
    ///
    /// # Errors
    ///
    /// With [`Retry::Never`], the target refuses this message and is available. After any other error it
    /// counts as unavailable.
    ///
    /// # Cancel safety
    ///
    /// A dropped call may have delivered the message.
    fn deliver(&self, record: &Record) -> impl Future<Output = Result<()>> + Send;
}

/// Delivers messages to a target: at once while it is available, and later if it is not.
///
/// While the target is unavailable, messages are stored as hints on a [`Stream`] and are as durable as its
/// backend. When the target is back, the hints are replayed: one first, then more, and only as fast as live
/// messages allow. A message whose key has hints queues behind them, so the order of each key is kept. Other
/// messages are delivered at once.
///
/// ```
/// use streams::{Handoff, Memory, Record, Result, handoff::{Sent, Target}};
///
/// #[derive(Debug)]
/// struct Mailer;
///
/// impl Target for Mailer {
///     async fn deliver(&self, _mail: &Record) -> Result<()> {
///         Ok(())
///     }
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<()> {
/// let mails = Handoff::builder().build(Mailer, Memory::new("mails.hints")).await?;
/// assert_eq!(mails.send(Record::new("hello").with_key("ann")).await?, Sent::Delivered);
/// # Ok(())
/// # }
/// ```
pub struct Handoff<T> {
    shared: Arc<Inner<T>>,
    replay: AbortHandle,
}

/// How a message was accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sent {
    /// The target has received it.
    Delivered,
    /// It is stored, and will be delivered later.
    Hinted,
}

/// Settings of a [`Handoff`].
#[derive(Clone)]
#[must_use]
pub struct HandoffBuilder {
    bytes: u64,
    window: Duration,
    expiry: Duration,
    wall: Arc<dyn Clock>,
}

/// Counters of a [`Handoff`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stats {
    /// Messages that were delivered at once.
    pub delivered: u64,
    /// Messages that became hints.
    pub hinted: u64,
    /// Hints that were delivered.
    pub replayed: u64,
    /// Hints that had expired when the target was back.
    pub expired: u64,
    /// Hints that the target refused for good.
    pub refused: u64,
    /// Messages that could not be stored. [`Handoff::send`] returned an error for each.
    pub rejected: u64,
    /// Bytes of waiting hints.
    pub bytes: u64,
}

struct Inner<T> {
    target: T,
    hints: Arc<dyn crate::DynStream>,
    limits: HandoffBuilder,
    /// Marks the hints of this run. In a hint, its number follows.
    run: Box<str>,
    counted: Mutex<CountedHints>,
    /// Number of hints of each key.
    keys: Box<[Mutex<HashMap<u64, u32>>]>,
    state: CachePadded<State>,
    /// When the oldest hint was written, in milliseconds since 1970; 0 without hints.
    oldest: AtomicU64,
    drained: Notify,
    latencies: LatencyMeans,
    counts: Counts,
}

/// Every message reads it.
#[derive(Debug, Default)]
struct State {
    is_away: AtomicBool,
    /// Number of hints.
    open: AtomicU64,
    /// Number of those from earlier runs. Until they are delivered, their keys are unknown.
    old: AtomicU64,
}

/// Aligned to cache lines of its own, so that writes of a replay to neighbouring fields do not slow down live
/// messages.
#[derive(Debug, Default)]
#[repr(align(128))]
struct CachePadded<T>(T);

impl<T> Deref for CachePadded<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

#[derive(Debug, Default)]
struct Counts {
    delivered: CachePadded<AtomicU64>,
    hinted: AtomicU64,
    replayed: AtomicU64,
    expired: AtomicU64,
    refused: AtomicU64,
    rejected: AtomicU64,
    bytes: AtomicU64,
}

/// The group whose members replay hints.
const GROUP: &str = "handoff";
/// Prefix of the headers of hints.
const PREFIX: &str = "hint-";
const AT: &str = "hint-at";
const LASTS: &str = "hint-lasts";
const RUN: &str = "hint-run";
const SHARDS: u64 = 64;
/// Acknowledgements of hints are stored together, to reduce the load that a replay puts on the disk.
const LINGER: Duration = Duration::from_millis(50);
/// Hints that are read ahead.
const AHEAD: usize = 1_024;

impl Default for HandoffBuilder {
    fn default() -> Self {
        Self {
            bytes: 1 << 30,
            window: Duration::from_secs(3 * 3600),
            expiry: Duration::from_secs(24 * 3600),
            wall: Arc::new(WallClock),
        }
    }
}

impl HandoffBuilder {
    /// Maximum number of bytes of waiting hints; 1 GiB by default. Further messages are refused as
    /// `Overloaded`.
    pub fn bytes(self, bytes: u64) -> Self {
        Self { bytes, ..self }
    }

    /// How long after the oldest hint further ones are written; 3 h by default. Later messages are refused as
    /// `Unavailable`. The age is stored in the hint, so neither a restart nor a flapping target resets it.
    pub fn window(self, window: Duration) -> Self {
        Self { window, ..self }
    }

    /// How long a hint remains valid; 24 h by default. It is checked at delivery, against the shorter of this
    /// setting and the one that was in effect when the hint was written.
    pub fn expiry(self, expiry: Duration) -> Self {
        Self { expiry, ..self }
    }

    /// The clock for window and expiry. Its time has to continue after a restart, as the system clock does.
    pub fn clock(self, clock: impl Clock) -> Self {
        Self {
            wall: Arc::new(clock),
            ..self
        }
    }

    /// Starts the handoff, and replays what earlier runs left in `hints`. That stream must belong to this
    /// target alone, and be used by one process at a time. Needs a Tokio runtime with time.
    ///
    /// # Errors
    ///
    /// The errors of the stream.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn build<T: Target>(self, target: T, hints: impl Stream + 'static) -> Result<Handoff<T>> {
        // The replay retries by itself, so the consumer adds no pauses. No other member competes for these
        // entries, so a short lease is safe and shortens a start after a crash.
        let options = Options::new()
            .handling(Duration::from_secs(3_600))
            .drain(Duration::ZERO);
        let options = options.lease(Duration::from_secs(1));

        // Hints that are read again after a crash are delivered again, as after a lost answer.
        let options = options.linger(LINGER).ahead(AHEAD);
        let consumer = Consumer::join(&hints, GROUP, options).await?;
        let old = hints.waiting(GROUP).await?;
        let now = self.wall.now().as_nanos();

        let shared = Arc::new(Inner {
            target,
            hints: Arc::new(hints),
            limits: self,
            run: format!("{now:x}-{:x}-", std::process::id()).into(),
            counted: Mutex::default(),
            keys: (0..SHARDS).map(|_| Mutex::default()).collect(),
            state: CachePadded(State {
                is_away: AtomicBool::new(false),
                open: old.into(),
                old: old.into(),
            }),
            oldest: AtomicU64::new(0),
            drained: Notify::new(),
            latencies: LatencyMeans::default(),
            counts: Counts::default(),
        });

        let replay = tokio::spawn(replay::replay(Arc::clone(&shared), consumer)).abort_handle();
        Ok(Handoff { shared, replay })
    }
}

impl Handoff<()> {
    /// A builder with the default limits.
    pub fn builder() -> HandoffBuilder {
        HandoffBuilder::default()
    }
}

impl<T: Target> Handoff<T> {
    /// Delivers a message, now or later. Messages of one key keep their order if each `send` starts after the
    /// previous one has returned.
    ///
    /// # Errors
    ///
    /// The error of the target if it refuses the message; `Overloaded` and `Unavailable` if it is unavailable
    /// and no more hints are accepted; the errors of the stream of hints. After an
    /// [`Ambiguous`](Retry::Ambiguous) error the message may be delivered nevertheless.
    ///
    /// # Cancel safety
    ///
    /// A dropped call may have delivered the message, or may still do so.
    pub async fn send(&self, record: Record) -> Result<Sent> {
        let shared = &self.shared;
        let lane = record.lane();
        let reservation = match shared.reserve_if_waiting(lane) {
            Some(reservation) => reservation,
            None => {
                let began = shared
                    .latencies
                    .begin(shared.counts.delivered.load(Ordering::Relaxed));

                match shared.target.deliver(&record).await {
                    Ok(()) => {
                        shared.latencies.end(began);
                        shared.counts.delivered.fetch_add(1, Ordering::Relaxed);
                        return Ok(Sent::Delivered);
                    }
                    Err(error) if error.retry() == Retry::Never => return Err(error),
                    Err(_) => {
                        shared.state.is_away.store(true, Ordering::Release);
                        shared.reserve(lane)
                    }
                }
            }
        };

        let kept = shared.store_hint(record, reservation).await;
        if kept.is_err() {
            shared.counts.rejected.fetch_add(1, Ordering::Relaxed);
            telemetry::hint(shared.hints.name(), "rejected");
        }

        kept.map(|()| Sent::Hinted)
    }

    /// Whether the last delivery found the target unavailable.
    #[must_use]
    pub fn is_away(&self) -> bool {
        self.shared.state.is_away.load(Ordering::Acquire)
    }

    /// Whether hints are being delivered.
    #[must_use]
    pub fn is_replaying(&self) -> bool {
        self.shared.latencies.is_busy()
    }

    /// Number of waiting hints.
    #[must_use]
    pub fn waiting(&self) -> u64 {
        self.shared.state.open.load(Ordering::Acquire)
    }

    /// Waits until there are no hints. Cancel safe.
    pub async fn drained(&self) {
        loop {
            let mut drained = std::pin::pin!(self.shared.drained.notified());
            drained.as_mut().enable();

            if self.waiting() == 0 {
                return;
            }

            // Another program may have emptied the stream.
            let _ = timeout(Duration::from_secs(1), drained).await;
        }
    }

    /// The counters so far.
    #[must_use]
    pub fn stats(&self) -> Stats {
        let get = |count: &AtomicU64| count.load(Ordering::Relaxed);
        let Counts {
            delivered,
            hinted,
            replayed,
            expired,
            refused,
            rejected,
            bytes,
        } = &self.shared.counts;

        Stats {
            delivered: get(delivered),
            hinted: get(hinted),
            replayed: get(replayed),
            expired: get(expired),
            refused: get(refused),
            rejected: get(rejected),
            bytes: get(bytes),
        }
    }

    /// The target.
    #[must_use]
    pub fn target(&self) -> &T {
        &self.shared.target
    }
}

impl<T> Drop for Handoff<T> {
    fn drop(&mut self) {
        self.replay.abort();
    }
}

/// A reserved position after the existing hints of a key, and room for a hint. Both are released on drop,
/// unless the message was stored.
struct KeyReservation<'a, T> {
    shared: &'a Inner<T>,
    number: u64,
    lane: u64,
    bytes: u64,
    is_kept: bool,
}

impl<'a, T> KeyReservation<'a, T> {
    fn new(shared: &'a Inner<T>, lane: u64) -> Self {
        let number = shared.counted.lock().add();
        Self {
            shared,
            number,
            lane,
            bytes: 0,
            is_kept: false,
        }
    }

    /// Reserves room, and returns how much other hints have.
    fn reserve_bytes(&mut self, bytes: u64) -> u64 {
        self.bytes += bytes;
        self.shared.counts.bytes.fetch_add(bytes, Ordering::AcqRel)
    }

    /// Called when the hint is stored. Its replay releases the position.
    fn keep_reserved(mut self) {
        self.is_kept = true;
    }
}

impl<T> Drop for KeyReservation<'_, T> {
    fn drop(&mut self) {
        if !self.is_kept && self.shared.release(self.number, self.lane, self.bytes) {
            self.shared.remove_hints(1);
        }
    }
}

impl<T> Inner<T> {
    /// Reserves a position after the hints of the key, if the message has to wait for them.
    fn reserve_if_waiting(&self, lane: u64) -> Option<KeyReservation<'_, T>> {
        if self.state.open.load(Ordering::Acquire) == 0 {
            // Without hints, the message itself probes the target.
            return None;
        }

        if self.state.is_away.load(Ordering::Acquire) || self.state.old.load(Ordering::Acquire) > 0 {
            return Some(self.reserve(lane));
        }

        if lane == 0 {
            return None;
        }

        let mut keys = self.shard(lane).lock();
        *keys.get_mut(&lane)? += 1;
        drop(keys);
        self.state.open.fetch_add(1, Ordering::AcqRel);
        Some(KeyReservation::new(self, lane))
    }

    fn reserve(&self, lane: u64) -> KeyReservation<'_, T> {
        // Count first: other calls look at the keys only while there are hints.
        self.state.open.fetch_add(1, Ordering::AcqRel);
        if lane != 0 {
            *self.shard(lane).lock().entry(lane).or_default() += 1;
        }
        KeyReservation::new(self, lane)
    }

    /// Releases the position and the room of a hint of this run. Returns `false` if they were released
    /// already.
    fn release(&self, number: u64, lane: u64, bytes: u64) -> bool {
        let was_counted = self.counted.lock().remove(number);
        if was_counted {
            self.release_key(lane);
            self.counts.bytes.fetch_sub(bytes, Ordering::AcqRel);
        }
        was_counted
    }

    fn release_key(&self, lane: u64) {
        if lane == 0 {
            return;
        }

        let mut keys = self.shard(lane).lock();
        if let Some(count) = keys.get_mut(&lane) {
            *count -= 1;
            if *count == 0 {
                keys.remove(&lane);
            }
        }
    }

    /// Removes `count` hints.
    fn remove_hints(&self, count: u64) {
        let open = &self.state.open;
        let before = open.fetch_update(Ordering::AcqRel, Ordering::Acquire, |open| {
            Some(open.saturating_sub(count))
        });

        if before.is_ok_and(|before| before <= count) {
            self.oldest.store(0, Ordering::Release);
            self.drained.notify_waiters();
        }
    }

    fn shard(&self, lane: u64) -> &Mutex<HashMap<u64, u32>> {
        &self.keys[(lane % SHARDS) as usize]
    }

    /// Milliseconds since 1970.
    fn now(&self) -> u64 {
        self.limits.wall.now().as_micros() / 1_000
    }

    /// Stores a message as a hint.
    async fn store_hint(&self, record: Record, mut reservation: KeyReservation<'_, T>) -> Result<()> {
        let now = self.now();
        let size = record.size_if(|name| !name.starts_with(PREFIX)) as u64;
        let refusal = |kind, text: &str| Error::new(kind, self.hints.capability().backend, "hint", text);
        let begun = self
            .oldest
            .compare_exchange(0, now, Ordering::AcqRel, Ordering::Acquire);

        if begun.is_err_and(|oldest| now.saturating_sub(oldest) > millis(self.limits.window)) {
            let text = "the target has been unavailable for longer than hints are kept";
            return Err(refusal(ErrorKind::Unavailable, text));
        }

        let others = reservation.reserve_bytes(size);
        // Hints of earlier runs are assumed to be as large as this one.
        let old = self.state.old.load(Ordering::Acquire).saturating_mul(size);
        if others.saturating_add(size).saturating_add(old) > self.limits.bytes {
            return Err(refusal(
                ErrorKind::Overloaded,
                "there is no room for more hints for the target",
            ));
        }

        let hint = record
            .with_header(AT, now.to_string())
            .with_header(LASTS, millis(self.limits.expiry).to_string())
            .with_header(RUN, format!("{}{}", self.run, reservation.number));

        match self.hints.append(vec![hint]).await.pop() {
            Some(kept) => kept?,
            None => return Err(refusal(ErrorKind::Corrupt, "the stream gave no receipt")),
        };

        reservation.keep_reserved();
        self.counts.hinted.fetch_add(1, Ordering::Relaxed);
        telemetry::hint(self.hints.name(), "hinted");
        Ok(())
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

backends::impl_debug!(HandoffBuilder {
    bytes,
    window,
    expiry
});

backends::impl_debug!(<T: fmt::Debug> Handoff { target: shared.target, waiting: shared.state.open });

/// The monotonic time in nanoseconds.
fn tick() -> u64 {
    PreciseClock::new().now().as_nanos()
}
