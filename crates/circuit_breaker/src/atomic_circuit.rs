//! The state of a circuit that all its callers share. Most calls take no lock.
//!
//! The idea is a state machine behind a lock, as in `examples/textbook_breaker.rs`. The rest of this file
//! keeps the common cases away from that lock.
//!
//! Callers read one atomic *word*, `epoch << CODE_BITS | code`. The code says how calls are handled. The *epoch*
//! grows when the circuit changes its state or mode. A call carries the epoch in which it was admitted in its
//! `Ticket`, and its outcome is ignored in any other.
//!
//! - Closed: a successful call reads the word twice, and counts itself in `Stripes`, the per-thread counters.
//! - Open: a call reads the word and the end of the open interval.
//! - All other cases take the lock, apply the state machine of `rule.rs`, and write a new word.
//!
//! A *probe* is a trial call through a half-open circuit. A *bad* call failed, or took longer than the
//! setting `slow_after`.

use std::{hash::BuildHasher, ops::Deref, time::Duration};

use clock::{Clock, Time};

use crate::{
    Cause, Dropped, Event, Mode, Outcome, Rejection, State, Stats,
    event::EventLog,
    rule::{
        Admission, Circuit,
        window::{BadCall, Counts, Streak, Window},
    },
    settings::Settings,
    stripes::Stripes,
    sync::{AtomicU64, Mutex, Ordering},
    telemetry::{CallEnd, Telemetry},
};

#[cfg(feature = "fleet")]
mod follow;
mod last_use;
mod open_bodies;
mod patience;
pub(crate) mod streaming;

use last_use::LastUse;
use open_bodies::OpenBodies;
use patience::Patience;
use streaming::StreamingProbes;

#[derive(Debug)]
pub(crate) struct AtomicCircuit<C> {
    /// The epoch of the circuit, and in the lowest bits how calls are handled.
    word: AtomicU64,
    /// When the current state may end by itself: [`Circuit::deadline`], or sooner if a streaming probe
    /// passes. It is written after the word.
    deadline: AtomicU64,
    pub(crate) settings: Settings,
    clock: C,
    stripes: Stripes,
    locked: CachePadded<Mutex<LockedState>>,
    recent: CachePadded<Recent>,
    open_bodies: CachePadded<OpenBodies>,
    telemetry: Telemetry,
    /// The callers to wake when the circuit opens.
    #[cfg(feature = "tower")]
    pub(crate) readiness_waiters: crate::tower::ReadinessWaiters,
    /// Notifies the task of a fleet member of changes.
    #[cfg(feature = "fleet")]
    pub(crate) changed: tokio::sync::Notify,
}

/// Aligned to cache lines of its own, so that a failure does not slow down successes.
#[derive(Debug)]
#[repr(align(128))]
struct CachePadded<T>(T);

impl<T> Deref for CachePadded<T> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        &self.0
    }
}

/// Estimates that are updated without the lock. No decision has to be ordered with them.
#[derive(Debug, Default)]
struct Recent {
    patience: Patience,
    last_use: LastUse,
}

/// The state behind the lock.
#[derive(Debug)]
struct LockedState {
    circuit: Circuit,
    mode: Mode,
    /// The recent bad calls. *Timely* successes, those that were not slow, are counted in the stripes.
    window: Window,
    /// The failures in a row.
    streak: Streak,
    /// Slow successes and credited bodies in this epoch. The stripes do not count them, but they end a streak of
    /// failures.
    other_successes: u64,
    /// Whether the circuit would be open if its mode were not [`Mode::MetricsOnly`].
    would_be_open: bool,
    streaming: StreamingProbes,
    stats: Stats,
    history: EventLog,
}

/// The width of the code in the word. The codes follow.
const CODE_BITS: u32 = 3;
const CODE_MASK: u64 = (1 << CODE_BITS) - 1;
const CLOSED: u64 = 0;
/// Closed, but only a growing part of the calls goes through.
const RAMPING: u64 = 1;
const OPEN: u64 = 2;
/// Half-open, and another probe may start.
const PROBE_AVAILABLE: u64 = 3;
/// Half-open, with all probes in progress.
const PROBES_EXHAUSTED: u64 = 4;
const FORCED_OPEN: u64 = 5;
const DISABLED: u64 = 6;
const METRICS_ONLY: u64 = 7;

/// Identifies an admitted call, and is returned when it ends.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ticket {
    epoch: u64,
    /// The start of the call; [`Time::ZERO`] if it is not needed.
    started_at: Time,
    kind: CallKind,
}

/// This takes a whole word, because a `Ticket` is copied word by word. Reading a word right after writing one byte
/// of it stalls the CPU (a failed store forwarding).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u64)]
enum CallKind {
    /// An ordinary call, whose outcome goes into the window.
    Counted,
    /// An ordinary call whose body has broken off.
    #[cfg(feature = "tower")]
    BrokenOff,
    Probe,
    /// A call through a disabled circuit.
    Uncounted,
}

impl<C: Clock> AtomicCircuit<C> {
    pub(crate) fn new(settings: Settings, clock: C) -> Self {
        let locked = LockedState::new(&settings);
        Self {
            word: AtomicU64::new(locked.word(&settings)),
            deadline: AtomicU64::new(0),
            telemetry: Telemetry::new(&settings.name),
            settings,
            clock,
            stripes: Stripes::new(),
            locked: CachePadded(Mutex::new(locked)),
            recent: CachePadded(Recent::default()),
            open_bodies: CachePadded(OpenBodies::default()),
            #[cfg(feature = "tower")]
            readiness_waiters: crate::tower::ReadinessWaiters::default(),
            #[cfg(feature = "fleet")]
            changed: tokio::sync::Notify::new(),
        }
    }

    /// Admits or rejects a call.
    #[inline]
    pub(crate) fn admit(&self) -> Result<Ticket, Rejection> {
        let word = self.word.load(Ordering::Acquire);
        if code_of(word) == CLOSED {
            return Ok(self.ticket(word, CallKind::Counted));
        }

        // The `?` keeps the ticket above in registers. If both paths returned through the same memory, reading it back
        // could stall the CPU, which triples the time of a call.
        let ticket = self.admit_not_closed(word)?;
        Ok(ticket)
    }

    #[inline]
    fn ticket(&self, word: u64, kind: CallKind) -> Ticket {
        let started_at = if self.settings.slow_after.is_some() {
            self.now()
        } else {
            Time::ZERO
        };

        Ticket {
            epoch: epoch_of(word),
            started_at,
            kind,
        }
    }

    /// Decides on a call through a circuit that is not simply closed.
    #[inline(never)]
    fn admit_not_closed(&self, word: u64) -> Result<Ticket, Rejection> {
        match code_of(word) {
            DISABLED => return Ok(self.ticket(word, CallKind::Uncounted)),
            METRICS_ONLY => return Ok(self.ticket(word, CallKind::Counted)),
            // A forced circuit has no end of its interval, so callers are told to retry after the first
            // interval.
            FORCED_OPEN => return Err(self.reject(State::Open, self.settings.timing.first_interval)),
            OPEN | PROBES_EXHAUSTED => {
                // While the interval lasts, the call is rejected without the lock.
                if let Some(remaining) = self.remaining() {
                    return self.reject_if_unchanged(word, remaining);
                }
            }
            // `RAMPING` and `PROBE_AVAILABLE` are decided under the lock.
            _ => {}
        }

        self.admit_locked()
    }

    /// Rejects a call for `remaining` microseconds, unless the word has changed since it was read. The time
    /// may then belong to a newer state, so the call is decided anew.
    #[inline]
    fn reject_if_unchanged(&self, word: u64, remaining: u64) -> Result<Ticket, Rejection> {
        let current = self.word.load(Ordering::Acquire);
        if current == word {
            Err(self.reject(state_of(word), remaining))
        } else if code_of(current) == CLOSED {
            Ok(self.ticket(current, CallKind::Counted))
        } else {
            self.admit_not_closed(current)
        }
    }

    /// Decides on a call that may change the circuit.
    fn admit_locked(&self) -> Result<Ticket, Rejection> {
        let mut locked = self.locked.lock();
        if locked.mode != Mode::Automatic {
            // The mode was changed after the word was read.
            let word = locked.word(&self.settings);
            drop(locked);
            return self.admit_not_closed(word);
        }

        let now = self.now();
        let closing = self.pass_streaming_probes(&mut locked, now);
        let from = locked.state();
        let (admission, cause) = locked.circuit.admit(now.as_micros(), &self.settings.timing);
        let event = cause.map(|cause| self.record_change(&mut locked, from, cause, now));
        let word = self.publish(&locked);
        let state = locked.circuit.state;
        drop(locked);

        self.emit(closing);
        self.emit(event);

        match admission {
            Admission::Pass => Ok(self.ticket(word, CallKind::Counted)),
            Admission::Probe => Ok(self.ticket(word, CallKind::Probe)),
            Admission::Reject(remaining) => Err(self.reject(state, remaining)),
        }
    }

    /// Microseconds until the state may end by itself. `None` if it may end now, or if that time is too far
    /// ahead because the clock was set back. The caller must then take the lock.
    fn remaining(&self) -> Option<u64> {
        let deadline = self.deadline.load(Ordering::Acquire);
        let remaining = deadline.saturating_sub(self.now().as_micros());
        if remaining == 0 || remaining > self.settings.timing.longest() {
            return None;
        }
        Some(remaining)
    }

    /// Counts a rejection, and returns it. `remaining` is in microseconds.
    fn reject(&self, state: State, remaining: u64) -> Rejection {
        self.stripes.count_rejection();
        self.telemetry.count(CallEnd::Rejected);
        Rejection::new(state, Duration::from_micros(remaining))
    }

    /// Rejects a call in any state. If the circuit would admit it by now, it may be retried at once.
    pub(crate) fn reject_now(&self) -> Rejection {
        let word = self.word.load(Ordering::Acquire);
        let remaining = match code_of(word) {
            FORCED_OPEN => self.settings.timing.first_interval,
            OPEN | PROBES_EXHAUSTED => self.remaining().unwrap_or(0),
            _ => 0,
        };
        self.reject(state_of(word), remaining)
    }

    /// Whether a call would be rejected. Does not count as a call.
    pub(crate) fn is_open(&self) -> bool {
        match code_of(self.word.load(Ordering::Acquire)) {
            FORCED_OPEN => true,
            OPEN | PROBES_EXHAUSTED => self.remaining().is_some(),
            _ => false,
        }
    }

    /// Records the end of a call.
    #[inline]
    pub(crate) fn finish(&self, ticket: Ticket, outcome: Outcome) {
        let is_ordinary_success = outcome == Outcome::Success && ticket.kind == CallKind::Counted;
        if is_ordinary_success && self.try_count_success(ticket) {
            self.telemetry.count(CallEnd::Success);
            return;
        }

        self.finish_locked(ticket, outcome);
    }

    /// Counts a success without the lock. Returns false and counts nothing if the call was slow, or if the
    /// epoch has changed.
    #[inline]
    fn try_count_success(&self, ticket: Ticket) -> bool {
        let mut bucket = None;
        if self.settings.needs_time() {
            let now = self.now();
            if self.settings.is_slow(ticket.started_at, now) {
                return false;
            }
            bucket = self.settings.bucket(now);
        }

        // The stripes count the success only if the circuit is still in the epoch that admitted the call.
        let is_current = || epoch_of(self.word.load(Ordering::Acquire)) == ticket.epoch;
        self.stripes.count_success(ticket.epoch, bucket, is_current)
    }

    /// Records the end of any call except a timely success through a closed circuit.
    #[inline(never)]
    fn finish_locked(&self, ticket: Ticket, outcome: Outcome) {
        if ticket.kind == CallKind::Uncounted {
            return;
        }

        let mut locked = self.locked.lock();
        if locked.circuit.epoch != ticket.epoch {
            locked.stats.late += 1;
            self.telemetry.count(CallEnd::Late);
            return;
        }

        let now = self.now();
        let is_slow = self.settings.is_slow(ticket.started_at, now);
        locked.count_outcome(outcome, is_slow);
        self.recent.last_use.set(now);

        let from = locked.state();
        let cause = if ticket.is_probe() {
            self.record_probe(&mut locked, outcome, is_slow, now)
        } else if outcome == Outcome::Ignored {
            None
        } else {
            if ticket.kind == CallKind::Counted {
                self.credit_open_bodies(&mut locked, now);
            }

            let bad_call = BadCall {
                failed: outcome == Outcome::Failure,
                slow: is_slow,
            };
            self.record_bad_call(&mut locked, bad_call, now)
        };

        let event = cause.map(|cause| self.record_change(&mut locked, from, cause, now));
        self.publish(&locked);
        drop(locked);

        self.telemetry.count(CallEnd::of(outcome));
        self.emit(event);
    }

    /// Records the end of a probe. Returns the cause if the circuit opens or closes.
    fn record_probe(
        &self,
        locked: &mut LockedState,
        outcome: Outcome,
        is_slow: bool,
        now: Time,
    ) -> Option<Cause> {
        // A slow probe shows that the service has not recovered.
        let outcome = if is_slow && outcome == Outcome::Success {
            Outcome::Failure
        } else {
            outcome
        };

        let random = self.random(locked.circuit.epoch);
        locked
            .circuit
            .end_probe(outcome, now.as_micros(), random, &self.settings.timing)
    }

    /// Counts a call that failed or was slow, and opens the circuit if a rule applies. Returns the cause if
    /// it has opened.
    fn record_bad_call(&self, locked: &mut LockedState, bad_call: BadCall, now: Time) -> Option<Cause> {
        let epoch = locked.circuit.epoch;
        let successes = self.stripes.successes_in_epoch(epoch);

        // Timely successes take no lock, so they cannot reset the streak of failures themselves. Instead,
        // each failure passes the number of all successes, and the streak starts anew if that has changed.
        let mut streak = 0;
        if bad_call.failed {
            streak = locked.streak.record_failure(successes + locked.other_successes);
        } else {
            locked.other_successes += 1;
        }

        match &mut locked.window {
            Window::Calls(calls) => calls.record(successes, bad_call),
            // `bucket` is the slice of time that `now` falls into. It is `None` only for a window of calls.
            Window::Time(times) => times.record(self.settings.bucket(now).unwrap_or(0), bad_call),
        }

        let cause = self
            .settings
            .thresholds
            .check(self.window_counts(locked, now), streak);
        if locked.mode == Mode::MetricsOnly {
            // Counts only the first of consecutive bad calls that would open the circuit.
            if cause.is_some() && !locked.would_be_open {
                locked.stats.would_have_opened += 1;
            }
            locked.would_be_open = cause.is_some();
            return None;
        }

        if cause.is_some() {
            locked
                .circuit
                .open(now.as_micros(), self.random(epoch), &self.settings.timing);
        }

        cause
    }

    fn window_counts(&self, locked: &mut LockedState, now: Time) -> Counts {
        let epoch = locked.circuit.epoch;
        match &mut locked.window {
            Window::Calls(calls) => calls.counts(self.stripes.successes_in_epoch(epoch)),
            Window::Time(times) => {
                let bucket = self.settings.bucket(now).unwrap_or(0);
                times.counts(bucket, self.stripes.successes_in_window(epoch, bucket))
            }
        }
    }

    /// Records a permit that was dropped. `default` applies if the circuit has no setting for it.
    #[cold]
    pub(crate) fn abandon(&self, ticket: Ticket, default: Dropped) {
        self.finish(ticket, self.outcome_of_drop(default));
    }

    fn outcome_of_drop(&self, default: Dropped) -> Outcome {
        if std::thread::panicking() {
            return self.settings.on_panic;
        }

        match self.settings.on_drop.unwrap_or(default) {
            Dropped::Failure => Outcome::Failure,
            Dropped::Ignored => Outcome::Ignored,
        }
    }

    /// The state that the next call would find.
    pub(crate) fn state(&self) -> State {
        let word = self.word.load(Ordering::Acquire);
        match code_of(word) {
            OPEN | PROBE_AVAILABLE | PROBES_EXHAUSTED => self.catch_up(),
            _ => state_of(word),
        }
    }

    /// Applies what has happened by the mere passing of time, and returns the state that the next call would find.
    pub(crate) fn catch_up(&self) -> State {
        let mut locked = self.locked.lock();
        let now = self.now();
        let closing = self.pass_streaming_probes(&mut locked, now);
        let is_probe_due = locked
            .circuit
            .is_probe_due(now.as_micros(), &self.settings.timing);
        let state = if is_probe_due {
            State::HalfOpen
        } else {
            locked.state()
        };
        self.publish(&locked);
        drop(locked);

        self.emit(closing);
        state
    }

    pub(crate) fn epoch(&self) -> u64 {
        epoch_of(self.word.load(Ordering::Acquire))
    }

    pub(crate) fn mode(&self) -> Mode {
        self.locked.lock().mode
    }

    pub(crate) fn set_mode(&self, mode: Mode) {
        self.restart_if(|locked| {
            let is_new_mode = locked.mode != mode;
            locked.mode = mode;
            is_new_mode
        });
    }

    pub(crate) fn reset(&self) {
        self.restart_if(|_| true);
    }

    /// Runs `update` under the lock. If it returns true, restarts the circuit in the closed state.
    fn restart_if(&self, update: impl FnOnce(&mut LockedState) -> bool) {
        let mut locked = self.locked.lock();
        let from = locked.state();
        if !update(&mut locked) {
            return;
        }

        let now = self.now();
        locked.circuit.reset(now.as_micros());
        let event = self.record_change(&mut locked, from, Cause::ByHand, now);
        self.publish(&locked);
        drop(locked);

        self.emit(Some(event));
    }

    pub(crate) fn counts(&self) -> Counts {
        let mut locked = self.locked.lock();
        let now = self.now();
        self.window_counts(&mut locked, now)
    }

    pub(crate) fn events(&self, after: u64) -> Vec<Event> {
        self.locked.lock().history.after(after)
    }

    pub(crate) fn stats(&self) -> Stats {
        let stats = self.locked.lock().stats;
        Stats {
            successes: stats.successes + self.stripes.all_successes(),
            rejected: self.stripes.rejections(),
            ..stats
        }
    }

    /// Whether a new circuit would behave the same from now on, so that this one can be evicted. With a
    /// window of time, a streak of failures that have left the window is disregarded.
    pub(crate) fn is_idle(&self) -> bool {
        let mut locked = self.locked.lock();
        let now = self.now();
        let counts = self.window_counts(&mut locked, now);
        let successes = self.stripes.successes_in_epoch(locked.circuit.epoch) + locked.other_successes;
        let has_streak = matches!(locked.window, Window::Calls(_)) && locked.streak.length(successes) > 0;
        let has_bad_calls = counts.failures > 0 || counts.slow > 0 || has_streak;

        locked.mode == Mode::Automatic
            && locked.circuit.is_idle(now.as_micros(), &self.settings.timing)
            && !has_bad_calls
    }

    /// Records a change of the circuit in its history, and returns the event. Also clears the recorded calls,
    /// except at the end of the ramp-up, which stays in the same epoch.
    fn record_change(&self, locked: &mut LockedState, from: State, cause: Cause, now: Time) -> Event {
        let to = locked.state();
        if cause != Cause::RampedUp {
            locked.clear_calls(&self.settings);
            self.open_bodies.take();
        }

        if from != State::Open && to == State::Open {
            locked.stats.opened += 1;
        }

        let epoch = locked.circuit.epoch;
        let mode = locked.mode;

        locked.history.push(Event {
            // `push` assigns the number.
            number: 0,
            at: now,
            epoch,
            from,
            to,
            mode,
            cause,
        })
    }

    /// Makes the current state visible to callers, and returns the new word.
    fn publish(&self, locked: &LockedState) -> u64 {
        let word = locked.word(&self.settings);
        // Most changes do not affect callers. The word is then not written, and stays in their caches.
        if self.word.load(Ordering::Relaxed) != word {
            self.word.store(word, Ordering::Release);
        }

        // Written after the word: a caller that sees this value finds the matching word when it reads the
        // word again.
        let deadline = locked.circuit.deadline.min(locked.streaming.next_deadline());
        self.deadline.store(deadline, Ordering::Release);
        word
    }

    /// Reports a change. Must be called without the lock, as receivers may be slow.
    fn emit(&self, event: Option<Event>) {
        let Some(event) = event else { return };
        self.telemetry.changed(&event, self.settings.key.as_deref());

        #[cfg(feature = "fleet")]
        // A change that came from the fleet need not be reported back to it.
        if event.cause != Cause::Fleet {
            self.changed.notify_one();
        }

        #[cfg(feature = "tower")]
        if event.to == State::Open {
            self.readiness_waiters.wake_all();
        }
    }

    #[inline]
    pub(crate) fn now(&self) -> Time {
        match &self.settings.clock {
            None => self.clock.now(),
            Some(clock) => clock.now(),
        }
    }

    /// A random number that differs for each epoch.
    fn random(&self, epoch: u64) -> u64 {
        // Mixes the bits by multiplying and shifting, with constants of SplitMix64.
        let mut bits = (self.settings.seed ^ epoch).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        bits = (bits ^ (bits >> 32)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits ^ (bits >> 29)
    }
}

impl LockedState {
    fn new(settings: &Settings) -> Self {
        Self {
            circuit: Circuit::default(),
            mode: Mode::Automatic,
            window: settings.window_size.empty_window(),
            streak: Streak::default(),
            other_successes: 0,
            would_be_open: false,
            streaming: StreamingProbes::default(),
            stats: Stats::default(),
            history: EventLog::default(),
        }
    }

    const fn word(&self, settings: &Settings) -> u64 {
        let code = match (self.mode, self.circuit.state) {
            (Mode::ForcedOpen, _) => FORCED_OPEN,
            (Mode::Disabled, _) => DISABLED,
            (Mode::MetricsOnly, _) => METRICS_ONLY,
            // In a closed circuit, `deadline` is the end of the ramp-up, or 0 without one.
            (Mode::Automatic, State::Closed) if self.circuit.deadline == 0 => CLOSED,
            (Mode::Automatic, State::Closed) => RAMPING,
            (Mode::Automatic, State::Open) => OPEN,
            (Mode::Automatic, State::HalfOpen) if self.circuit.can_probe(&settings.timing) => PROBE_AVAILABLE,
            (Mode::Automatic, State::HalfOpen) => PROBES_EXHAUSTED,
        };

        self.circuit.epoch << CODE_BITS | code
    }

    /// The state that callers see.
    const fn state(&self) -> State {
        match self.mode {
            Mode::Automatic => self.circuit.state,
            Mode::ForcedOpen => State::Open,
            Mode::Disabled | Mode::MetricsOnly => State::Closed,
        }
    }

    /// Adds a call that has ended to the statistics.
    fn count_outcome(&mut self, outcome: Outcome, is_slow: bool) {
        match outcome {
            Outcome::Success => self.stats.successes += 1,
            Outcome::Failure => self.stats.failures += 1,
            Outcome::Ignored => self.stats.ignored += 1,
        }

        if is_slow && outcome != Outcome::Ignored {
            self.stats.slow += 1;
        }
    }

    fn clear_calls(&mut self, settings: &Settings) {
        self.window = settings.window_size.empty_window();
        self.streak = Streak::default();
        self.other_successes = 0;
        self.would_be_open = false;
        self.streaming.clear();
    }
}

impl Ticket {
    pub(crate) fn is_probe(&self) -> bool {
        self.kind == CallKind::Probe
    }

    pub(crate) const fn epoch(&self) -> u64 {
        self.epoch
    }
}

#[inline]
const fn code_of(word: u64) -> u64 {
    word & CODE_MASK
}

#[inline]
const fn epoch_of(word: u64) -> u64 {
    word >> CODE_BITS
}

const fn state_of(word: u64) -> State {
    match code_of(word) {
        OPEN | FORCED_OPEN => State::Open,
        PROBE_AVAILABLE | PROBES_EXHAUSTED => State::HalfOpen,
        _ => State::Closed,
    }
}

impl<C> Drop for AtomicCircuit<C> {
    fn drop(&mut self) {
        self.telemetry
            .dropped(state_of(self.word.load(Ordering::Acquire)));
    }
}

/// A random number that differs for each process.
pub(crate) fn seed() -> u64 {
    std::collections::hash_map::RandomState::new().hash_one(0)
}
