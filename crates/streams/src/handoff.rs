//! Hinted handoff: messages for an unavailable target are stored, and delivered when it is back.
//!
//! `examples/textbook_handoff.rs` has the plain form, with the hints in one queue.
//!
//! [`Handoff::send`] delivers a message to its [`Target`] at once if it can; that is a *live* message.
//! Otherwise it appends the message to a stream, as a *hint*. A background task *replays* the hints. A *run*
//! is the lifetime of one [`Handoff`]. It counts its own hints by key, and inherits those of earlier runs.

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
use hashbrown::{HashMap, HashSet};
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    task::AbortHandle,
    time::{Instant, timeout},
};

use crate::{
    Consumer, Options, Record, Stream, consumer_state::ConsumerState, record::NO_KEY_HASH, telemetry,
};

mod audit;
mod counted;
mod health;
mod live;
mod replay;
mod schedule;

use counted::CountedHints;
use health::Failures;
use live::LatencyMeans;

/// The receiver of messages: another service, a node, a queue.
pub trait Target: fmt::Debug + Send + Sync + 'static {
    /// Delivers a message. A message may come more than once, because a response may get lost. An
    /// [`Inbox`](crate::Inbox) at the target handles it once.
    ///
    /// # Errors
    ///
    /// With [`Retry::Never`], the target refuses this message and is available. After any other error it
    /// counts as unavailable, until it takes a message of any key.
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
/// A key whose deliveries keep failing holds up no other. Its first hint is retried at least every 10 s, until it
/// expires. Up to 8,192 keys can fail in this way at a time.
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
    consumer: Arc<ConsumerState>,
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
    clock: Arc<dyn Clock>,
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
    /// Hints of this run that the stream has lost, as in a restore.
    pub lost: u64,
    /// Bytes of waiting hints.
    pub bytes: u64,
}

struct Inner<T> {
    target: T,
    hints: Arc<dyn crate::DynStream>,
    settings: HandoffBuilder,
    /// Identifies this run. The header `hint-run` of a hint is this text, followed by the number of the hint.
    run: Box<str>,
    /// The numbers of this run's hints that still count in `hints_per_key` and in the bytes. A hint is *released*
    /// when it is taken out of both, which must happen only once.
    counted: Mutex<CountedHints>,
    /// The number of waiting hints of each key, by the hash of the key, in `SHARDS` maps. The hash 0 stands
    /// for a message without a key, which is not counted here.
    hints_per_key: Box<[Mutex<HashMap<u64, u32>>]>,
    /// The hashes of the keys that may have inherited hints; `None` while they are unknown.
    inherited_keys: Mutex<Option<HashSet<u64>>>,
    /// When a message that is refused as a hint may next probe the target.
    next_live_probe: Mutex<Instant>,
    failures: Failures,
    state: CachePadded<State>,
    /// When the oldest hint was written, in milliseconds since 1970; 0 without hints.
    oldest_hint_millis: AtomicU64,
    /// Notified when the last hint is gone.
    drained: Notify,
    latencies: LatencyMeans,
    counts: Counts,
}

/// What decides whether a message has to wait. Every message reads it.
#[derive(Debug, Default)]
struct State {
    is_target_down: AtomicBool,
    /// Number of hints, including those that are reserved and not stored yet.
    pending: AtomicU64,
    /// Number of the pending hints that are from earlier runs. While their keys are unknown, every
    /// message waits.
    inherited: AtomicU64,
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
    lost: AtomicU64,
    bytes: AtomicU64,
    /// While these two are equal, every counted hint has been stored.
    reservations_begun: AtomicU64,
    reservations_ended: AtomicU64,
}

/// The group whose members replay hints.
const GROUP: &str = "handoff";
/// Prefix of the headers of hints.
const PREFIX: &str = "hint-";
/// When the hint was written, in milliseconds since 1970.
const CREATED_HEADER: &str = "hint-at";
/// How long it is valid, in milliseconds.
const TTL_HEADER: &str = "hint-lasts";
/// The run that wrote it, and its number in that run.
const RUN_HEADER: &str = "hint-run";
const SHARDS: u64 = 64;
/// Acknowledgements of hints are stored together, to reduce the load that a replay puts on the disk.
const LINGER: Duration = Duration::from_millis(50);
/// Hints that are read ahead.
const PREFETCH: usize = 1_024;
/// The pause between the probes by messages that are refused as hints.
const LIVE_PROBE_PAUSE: Duration = Duration::from_millis(500);

impl Default for HandoffBuilder {
    fn default() -> Self {
        Self {
            bytes: 1 << 30,
            window: Duration::from_secs(3 * 3600),
            expiry: Duration::from_secs(24 * 3600),
            clock: Arc::new(WallClock),
        }
    }
}

impl HandoffBuilder {
    /// Maximum number of bytes of waiting hints; 1 GiB by default. Further messages are refused as
    /// [`Overloaded`](backends::ErrorKind::Overloaded).
    pub fn max_bytes(self, bytes: u64) -> Self {
        Self { bytes, ..self }
    }

    /// How long after the oldest hint further ones are written; 3 h by default. Later messages are refused as
    /// [`Unavailable`](backends::ErrorKind::Unavailable). The age is stored in the hint, so neither a restart
    /// nor a flapping target resets it.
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
            clock: Arc::new(clock),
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
        // - The replay retries by itself, so the ack timeout is long enough for the consumer not to step in.
        // - No other member competes for these entries, so a short lease is safe. It shortens a start after a
        //   crash.
        // - Acknowledgements wait for up to `LINGER` before they are stored. A crash in that time makes their
        //   hints come again, as a lost response does.
        let mut options = Options::new()
            .ack_timeout(Duration::from_secs(3_600))
            .drain(Duration::ZERO)
            .lease(Duration::from_secs(1))
            .linger(LINGER)
            .prefetch(PREFETCH);
        // The replay holds hints for as long as their target is down, so a handover must not wait for it.
        options.handover = Some(Duration::ZERO);

        let consumer = Consumer::join(&hints, GROUP, options).await?;
        let inherited = hints.waiting(GROUP).await?;
        telemetry::register_hints(hints.name());
        let now = self.clock.now().as_nanos();

        let shared = Arc::new(Inner {
            target,
            hints: Arc::new(hints),
            settings: self,
            run: format!("{now:x}-{:x}-", std::process::id()).into(),
            counted: Mutex::default(),
            hints_per_key: (0..SHARDS).map(|_| Mutex::default()).collect(),
            inherited_keys: Mutex::default(),
            next_live_probe: Mutex::new(Instant::now()),
            failures: Failures::default(),
            state: CachePadded(State {
                is_target_down: AtomicBool::new(false),
                pending: inherited.into(),
                inherited: inherited.into(),
            }),
            oldest_hint_millis: AtomicU64::new(0),
            drained: Notify::new(),
            latencies: LatencyMeans::default(),
            counts: Counts::default(),
        });

        Ok(Handoff {
            consumer: Arc::clone(&consumer.shared),
            replay: tokio::spawn(replay::replay(Arc::clone(&shared), consumer)).abort_handle(),
            shared,
        })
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
    /// The error of the target if it refuses the message; [`Overloaded`](backends::ErrorKind::Overloaded) and
    /// [`Unavailable`](backends::ErrorKind::Unavailable) if it is unavailable and no more hints are accepted;
    /// the errors of the stream of hints. After an [`Ambiguous`](Retry::Ambiguous) error the message may be
    /// delivered nevertheless.
    ///
    /// # Cancel safety
    ///
    /// A dropped call may have delivered the message, or may still do so.
    pub async fn send(&self, record: Record) -> Result<Sent> {
        let shared = &self.shared;
        let key_hash = record.key_hash();

        let mut untried = None;
        let reservation = if let Some(reservation) = shared.reserve_if_waiting(key_hash) {
            untried = Some(record.clone());
            reservation
        } else {
            match shared.deliver_live(&record).await {
                Ok(()) => return Ok(Sent::Delivered),
                Err(error) if error.retry() == Retry::Never => return Err(error),
                Err(_) => {
                    // The target is unavailable, so this message becomes a hint, and later ones wait too.
                    shared.state.is_target_down.store(true, Ordering::Release);
                    shared.reserve(key_hash)
                }
            }
        };

        let stored = shared.store_hint(record, reservation).await;
        shared.failures.note_hint(&stored);

        if let Err(error) = &stored {
            // Without new hints, only those of a failing key would probe the target, and it would stay down.
            if let Some(record) = untried
                && error.retry() != Retry::Ambiguous
                && shared.may_probe(key_hash)
                && shared.deliver_live(&record).await.is_ok()
            {
                return Ok(Sent::Delivered);
            }

            shared.counts.rejected.fetch_add(1, Ordering::Relaxed);
            telemetry::hint(shared.hints.name(), "rejected");
        }

        stored.map(|()| Sent::Hinted)
    }

    /// Checks whether messages get through, without calling the target or the stream. A key that fails while
    /// others are delivered is no error.
    ///
    /// # Errors
    ///
    /// Each names its cause.
    ///
    /// | when | kind |
    /// |---|---|
    /// | hints wait, and every delivery has failed for 30 s | [`Unavailable`](ErrorKind::Unavailable) |
    /// | the stream of hints has been failing for 3 s | `Unavailable` |
    /// | the latest hint was refused, within the last 30 s | that of the refusal |
    /// | the stream of hints was closed | [`Closed`](ErrorKind::Closed) |
    pub fn health(&self) -> Result<()> {
        let Inner { failures, .. } = &*self.shared;
        let backend = self.consumer.backend;
        if self.consumer.is_closing_or_closed() {
            return Err(Error::new(
                ErrorKind::Closed,
                backend,
                "health",
                "the stream of hints was closed",
            ));
        }

        if self.waiting() > 0 {
            failures.check_target(backend, self.shared.answered())?;
        }
        crate::health::check_progress(&self.consumer)?;
        failures.check_hints()
    }

    /// Whether the target counts as unavailable: a message has failed, and none has succeeded since. Further
    /// failures of the same hint do not count.
    #[must_use]
    pub fn is_target_down(&self) -> bool {
        self.shared.state.is_target_down.load(Ordering::Acquire)
    }

    /// Whether hints are being delivered.
    #[must_use]
    pub fn is_replaying(&self) -> bool {
        self.shared.latencies.is_replaying()
    }

    /// Number of waiting hints.
    #[must_use]
    pub fn waiting(&self) -> u64 {
        self.shared.state.pending.load(Ordering::Acquire)
    }

    /// Waits until there are no hints. Cancel safe.
    pub async fn drained(&self) {
        loop {
            let mut drained = std::pin::pin!(self.shared.drained.notified());
            // Register for the notification before the check, so that none is missed between the two.
            drained.as_mut().enable();

            if self.waiting() == 0 {
                return;
            }

            // Check the count again after a second, even without a notification.
            let _ = timeout(Duration::from_secs(1), drained).await;
        }
    }

    /// The counters so far.
    #[must_use]
    pub fn stats(&self) -> Stats {
        let counts = &self.shared.counts;

        Stats {
            delivered: counts.delivered.load(Ordering::Relaxed),
            hinted: counts.hinted.load(Ordering::Relaxed),
            replayed: counts.replayed.load(Ordering::Relaxed),
            expired: counts.expired.load(Ordering::Relaxed),
            refused: counts.refused.load(Ordering::Relaxed),
            rejected: counts.rejected.load(Ordering::Relaxed),
            lost: counts.lost.load(Ordering::Relaxed),
            bytes: counts.bytes.load(Ordering::Relaxed),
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

/// Counts a message as a hint before it is stored, so that later messages of its key queue behind it. It also
/// reserves the bytes of the hint. Both are released on drop, unless the message was stored.
struct KeyReservation<'a, T> {
    shared: &'a Inner<T>,
    /// The number of the hint in this run.
    number: u64,
    /// [`NO_KEY_HASH`] for a message without a key.
    key_hash: u64,
    bytes: u64,
    is_stored: bool,
}

impl<'a, T> KeyReservation<'a, T> {
    fn new(shared: &'a Inner<T>, key_hash: u64) -> Self {
        let number = shared.counted.lock().add();
        Self {
            shared,
            number,
            key_hash,
            bytes: 0,
            is_stored: false,
        }
    }

    /// Reserves space, and returns how many bytes other hints had reserved before.
    fn reserve_bytes(&mut self, bytes: u64) -> u64 {
        self.bytes += bytes;
        self.shared.counts.bytes.fetch_add(bytes, Ordering::AcqRel)
    }

    /// Called when the hint is stored. Its replay then releases the reservation.
    fn mark_stored(mut self) {
        self.is_stored = true;
    }
}

impl<T> Drop for KeyReservation<'_, T> {
    fn drop(&mut self) {
        // A failed append may have stored the hint anyway, and the replay may have released it already.
        if !self.is_stored && self.shared.release(self.number, self.key_hash, self.bytes) {
            self.shared.remove_hints(1);
        }
        self.shared
            .counts
            .reservations_ended
            .fetch_add(1, Ordering::SeqCst);
    }
}

impl<T: Target> Inner<T> {
    /// Delivers a message at once. A success is counted, and may be a sample of the latency.
    async fn deliver_live(&self, record: &Record) -> Result<()> {
        let start = self
            .latencies
            .begin(self.counts.delivered.load(Ordering::Relaxed));
        if let Err(error) = self.target.deliver(record).await {
            if error.retry() != Retry::Never {
                self.failures.note_failed_delivery(&error, self.answered());
            }
            return Err(error);
        }

        self.mark_target_up();
        self.latencies.end(start);
        self.counts.delivered.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }
}

impl<T> Inner<T> {
    /// Reserves a hint if the message has to wait: the target is down, or its key may have
    /// hints. `None` means that the message may be delivered at once.
    fn reserve_if_waiting(&self, key_hash: u64) -> Option<KeyReservation<'_, T>> {
        if self.state.pending.load(Ordering::Acquire) == 0 {
            // Without hints, the message itself probes the target.
            return None;
        }

        if self.state.is_target_down.load(Ordering::Acquire) || self.may_have_inherited(key_hash) {
            return Some(self.reserve(key_hash));
        }

        // A message without a key has no order to keep.
        if key_hash == NO_KEY_HASH {
            return None;
        }

        let mut keys = self.shard(key_hash).lock();
        // A key without hints has no entry, so its message does not wait.
        let hint_count = keys.get_mut(&key_hash)?;
        self.counts.reservations_begun.fetch_add(1, Ordering::SeqCst);
        *hint_count += 1;
        drop(keys);
        self.state.pending.fetch_add(1, Ordering::AcqRel);
        Some(KeyReservation::new(self, key_hash))
    }

    /// Whether an earlier run may have left hints of this key.
    fn may_have_inherited(&self, key_hash: u64) -> bool {
        self.state.inherited.load(Ordering::Acquire) > 0
            && self
                .inherited_keys
                .lock()
                .as_ref()
                .is_none_or(|keys| keys.contains(&key_hash))
    }

    /// Whether a message may be delivered although the target is down: it overtakes no hint, and no other one
    /// has just tried.
    fn may_probe(&self, key_hash: u64) -> bool {
        if self.may_have_inherited(key_hash) || self.shard(key_hash).lock().contains_key(&key_hash) {
            return false;
        }

        let now = Instant::now();
        let mut next = self.next_live_probe.lock();
        let is_due = now >= *next;
        if is_due {
            *next = now + LIVE_PROBE_PAUSE;
        }
        is_due
    }

    fn mark_target_up(&self) {
        // Every message reads the flag, so it is written only if it changes.
        if self.state.is_target_down.load(Ordering::Acquire) {
            self.state.is_target_down.store(false, Ordering::Release);
        }
    }

    /// The number of live messages that the target has taken, and of hints that it has taken or refused.
    fn answered(&self) -> u64 {
        let counts = &self.counts;
        let answers = [&*counts.delivered, &counts.replayed, &counts.refused];
        answers.iter().map(|count| count.load(Ordering::Relaxed)).sum()
    }

    /// Reserves a hint for a message that has to be stored.
    fn reserve(&self, key_hash: u64) -> KeyReservation<'_, T> {
        self.counts.reservations_begun.fetch_add(1, Ordering::SeqCst);

        // Count first: other calls look at the keys only while there are hints.
        self.state.pending.fetch_add(1, Ordering::AcqRel);
        if key_hash != NO_KEY_HASH {
            *self.shard(key_hash).lock().entry(key_hash).or_default() += 1;
        }
        KeyReservation::new(self, key_hash)
    }

    /// Releases the key and the bytes of a hint of this run. Returns `false` if they were released
    /// already.
    fn release(&self, number: u64, key_hash: u64, bytes: u64) -> bool {
        let was_counted = self.counted.lock().remove(number);
        if was_counted {
            self.release_key(key_hash);
            self.counts.bytes.fetch_sub(bytes, Ordering::AcqRel);
        }
        was_counted
    }

    fn release_key(&self, key_hash: u64) {
        if key_hash == NO_KEY_HASH {
            return;
        }

        let mut keys = self.shard(key_hash).lock();
        if let Some(count) = keys.get_mut(&key_hash) {
            *count -= 1;
            if *count == 0 {
                keys.remove(&key_hash);
            }
        }
    }

    /// Lowers the number of hints by `count`, and wakes the callers of `drained` if none is left.
    fn remove_hints(&self, count: u64) {
        let pending = &self.state.pending;
        let before = pending.fetch_update(Ordering::AcqRel, Ordering::Acquire, |pending| {
            Some(pending.saturating_sub(count))
        });

        // The update always succeeds, and returns the previous number.
        if before.is_ok_and(|before| before <= count) {
            self.oldest_hint_millis.store(0, Ordering::Release);
            self.drained.notify_waiters();
        }
    }

    fn shard(&self, key_hash: u64) -> &Mutex<HashMap<u64, u32>> {
        &self.hints_per_key[(key_hash % SHARDS) as usize]
    }

    /// Milliseconds since 1970.
    fn now(&self) -> u64 {
        self.settings.clock.now().as_micros() / 1_000
    }

    /// Stores a message as a hint.
    async fn store_hint(&self, record: Record, mut reservation: KeyReservation<'_, T>) -> Result<()> {
        let now = self.now();
        // The headers that make the message a hint do not count, so the replay later releases the same size.
        let size = record.size_if(|name| !name.starts_with(PREFIX)) as u64;
        let refusal = |kind, text: &str| Error::new(kind, self.hints.capability().backend, "hint", text);
        // The first hint sets the time of the oldest one. For any later one the exchange fails, and returns
        // that time.
        let oldest = self
            .oldest_hint_millis
            .compare_exchange(0, now, Ordering::AcqRel, Ordering::Acquire);

        // A return with an error drops the reservation, which releases the key and the bytes.
        if oldest.is_err_and(|oldest| now.saturating_sub(oldest) > millis(self.settings.window)) {
            let text = "the target has been unavailable for longer than hints are kept";
            return Err(refusal(ErrorKind::Unavailable, text));
        }

        let other_bytes = reservation.reserve_bytes(size);
        // Hints of earlier runs are assumed to be as large as this one.
        let inherited_bytes = self.state.inherited.load(Ordering::Acquire).saturating_mul(size);
        if other_bytes.saturating_add(size).saturating_add(inherited_bytes) > self.settings.bytes {
            return Err(refusal(
                ErrorKind::Overloaded,
                "there is no room for more hints for the target",
            ));
        }

        let hint = record
            .with_header(CREATED_HEADER, now.to_string())
            .with_header(TTL_HEADER, millis(self.settings.expiry).to_string())
            .with_header(RUN_HEADER, format!("{}{}", self.run, reservation.number));

        match self.hints.append(vec![hint]).await.pop() {
            Some(stored) => stored?,
            None => return Err(refusal(ErrorKind::Corrupt, "the stream gave no receipt")),
        };

        reservation.mark_stored();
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

backends::impl_debug!(<T: fmt::Debug> Handoff { target: shared.target, waiting: shared.state.pending });

/// The monotonic time in nanoseconds.
fn monotonic_nanos() -> u64 {
    PreciseClock::new().now().as_nanos()
}
