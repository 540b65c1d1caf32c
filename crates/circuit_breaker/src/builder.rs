//! The builder of a circuit breaker, and the validation of its settings.
//!
//! An open circuit rejects calls. After its *open interval*, it becomes half-open and lets trial calls, or
//! *probes*, through. The rates of failed and slow calls are computed over a sliding *window* of recent calls.

use std::{panic::AssertUnwindSafe, sync::Arc, time::Duration};

use backends::{Error, ErrorKind, Result};
use clock::{Clock, PreciseClock};

use crate::{
    CircuitBreaker, Dropped, Outcome,
    atomic_circuit::seed,
    rule::{Timing, window::TripThresholds},
    settings::{Settings, SharedClock, WindowSize, micros},
};

/// Configures a circuit breaker. If you set several rules, any one of them can open the circuit.
///
/// ```
/// use circuit_breaker::CircuitBreaker;
/// use std::time::Duration;
///
/// let breaker = CircuitBreaker::builder()
///     // Look at the last 10 seconds, once they hold at least 20 calls.
///     .over_time(Duration::from_secs(10))
///     .min_calls(20)
///     // Open if half of them failed, if 80% took longer than a second, or if 10 failed in a row.
///     .failure_percent(50)
///     .slow_calls(Duration::from_secs(1), 80)
///     .consecutive_failures(10)
///     // Stay open for 5 s, then 10 s, and so on up to 60 s. Jitter keeps processes from probing together.
///     .open_for(Duration::from_secs(5))
///     .open_at_most(Duration::from_mins(1))
///     .jitter_percent(20)
///     // Close after three successful probes, and then restore traffic gradually over 10 s.
///     .probes(3)
///     .ramp_up(Duration::from_secs(10))
///     .build()?;
/// # Ok::<(), circuit_breaker::Error>(())
/// ```
///
/// # When the rules are checked
///
/// The rules are checked only after a call that failed or was slow. For a successful call,
/// `consecutive_failures` and `failure_percent` only update a counter.
///
/// Percentages cover a sliding window, so with the default window, 50 failures in a row reach 50 % even after
/// a million successes. Unlike in the crate `failsafe`, all calls in a window weigh the same, and the circuit
/// can open within the first window.
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until `build` is called"]
pub struct Builder {
    name: Option<Arc<str>>,
    clock: Option<SharedClock>,
    consecutive_failures: Option<u32>,
    failure_percent: Option<u32>,
    slow_calls: Option<SlowCallRule>,
    min_calls: Option<u64>,
    window_size: WindowSize,
    open_for: Duration,
    open_at_most: Option<Duration>,
    jitter_percent: u32,
    probes: u32,
    probe_lease: Option<Duration>,
    ramp_up: Duration,
    on_panic: Outcome,
    on_not_ready: Option<Outcome>,
    on_drop: Option<Dropped>,
}

/// Opens the circuit when `percent` of the calls in the window took longer than `longer_than`.
#[derive(Clone, Copy, Debug)]
struct SlowCallRule {
    longer_than: Duration,
    percent: u32,
}

/// Number of failures in a row that open a circuit if no rule is set.
const DEFAULT_CONSECUTIVE: u32 = 5;
/// The default number of calls that the window must hold before the failure rate or slow-call rate can open the
/// circuit.
const DEFAULT_MIN_CALLS: u64 = 10;
/// The maximum size of a count-based window, which takes 16 bytes per call.
const MAX_WINDOW_CALLS: u64 = 1_000_000;
const MAX_PROBES: u32 = 1_000_000;

impl Default for Builder {
    fn default() -> Self {
        Self {
            name: None,
            clock: None,
            consecutive_failures: None,
            failure_percent: None,
            slow_calls: None,
            min_calls: None,
            window_size: WindowSize::Calls(100),
            open_for: Duration::from_secs(30),
            open_at_most: None,
            jitter_percent: 0,
            probes: 1,
            probe_lease: None,
            ramp_up: Duration::ZERO,
            on_panic: Outcome::Failure,
            on_not_ready: None,
            on_drop: None,
        }
    }
}

impl Builder {
    /// Sets the name of the circuit, which appears as the `name` label in metrics and the `circuit` field in logs.
    /// All circuits in a [`Registry`](crate::Registry) have the same name, so use
    /// [`log_keys`](crate::Registry::log_keys) to tell them apart in the log.
    pub fn name(self, name: &str) -> Self {
        Self {
            name: Some(name.into()),
            ..self
        }
    }

    /// Opens the circuit after this many failures in a row. If you set no rule at all, it opens after 5.
    pub fn consecutive_failures(self, failures: u32) -> Self {
        Self {
            consecutive_failures: Some(failures),
            ..self
        }
    }

    /// Opens the circuit when at least this percentage (1 to 100) of the calls in the window have failed.
    pub fn failure_percent(self, percent: u32) -> Self {
        Self {
            failure_percent: Some(percent),
            ..self
        }
    }

    /// Opens the circuit when at least this percentage of the calls in the window took longer than
    /// `longer_than`, whether or not they failed. A slow trial call (probe) reopens the circuit. With this
    /// rule, the breaker reads the clock twice per call.
    pub fn slow_calls(self, longer_than: Duration, percent: u32) -> Self {
        Self {
            slow_calls: Some(SlowCallRule { longer_than, percent }),
            ..self
        }
    }

    /// Computes the failure and slow-call rates over a window of the last `calls` calls. The default is 100,
    /// and the maximum is 1,000,000.
    pub fn over_calls(self, calls: u64) -> Self {
        Self {
            window_size: WindowSize::Calls(calls),
            ..self
        }
    }

    /// Computes the failure and slow-call rates over a time window instead of a fixed number of calls.
    ///
    /// The length of the window is rounded up to a multiple of 10 µs, and the window slides in steps of a tenth
    /// of its length. With a time window, the breaker reads the clock once per call.
    pub fn over_time(self, window: Duration) -> Self {
        Self {
            window_size: WindowSize::time(window),
            ..self
        }
    }

    /// Sets how many calls the window must hold before the failure rate or slow-call rate can open the circuit.
    /// The default is 10, or the size of the window if that is smaller.
    pub fn min_calls(self, calls: u64) -> Self {
        Self {
            min_calls: Some(calls),
            ..self
        }
    }

    /// Sets the open interval: how long the circuit stays open before it lets a trial call (probe) through. The
    /// default is 30 s.
    pub fn open_for(self, interval: Duration) -> Self {
        Self {
            open_for: interval,
            ..self
        }
    }

    /// Enables exponential backoff of the [open interval](Self::open_for), up to this maximum.
    ///
    /// The interval doubles each time a trial call (probe) fails. It also doubles if the circuit reopens soon
    /// after closing, that is, if it stayed closed for less time than the previous open interval.
    pub fn open_at_most(self, interval: Duration) -> Self {
        Self {
            open_at_most: Some(interval),
            ..self
        }
    }

    /// Shortens each [open interval](Self::open_for) by a random amount of up to this percentage (0 to 100), so
    /// that processes do not all send their trial calls at the same time.
    pub fn jitter_percent(self, percent: u32) -> Self {
        Self {
            jitter_percent: percent,
            ..self
        }
    }

    /// Sets how many concurrent trial calls (probes) a half-open circuit allows. The default is 1. The circuit
    /// closes once all of them succeed, and reopens on the first failure.
    ///
    /// Each probe that is [dropped early](Self::on_drop) allows one more at a time, so that a caller that joins
    /// several calls can close the circuit.
    pub fn probes(self, probes: u32) -> Self {
        Self { probes, ..self }
    }

    /// Sets how long a trial call (probe) may run before another call takes its place. The result of a replaced
    /// probe is ignored. The default is the value of [`open_for`](Self::open_for).
    pub fn probe_lease(self, lease: Duration) -> Self {
        Self {
            probe_lease: Some(lease),
            ..self
        }
    }

    /// Restores traffic gradually after the circuit closes. The share of calls that go through grows from 10% to
    /// 100% over `length`. This is off by default.
    pub fn ramp_up(self, length: Duration) -> Self {
        Self {
            ramp_up: length,
            ..self
        }
    }

    /// Sets how a call that panics is counted. The default is a failure.
    pub fn on_panic(self, outcome: Outcome) -> Self {
        Self {
            on_panic: outcome,
            ..self
        }
    }

    /// Sets how a call is counted if its `tower` service never becomes ready, either because `poll_ready` fails
    /// or because the caller stops waiting.
    ///
    /// By default, an error counts as a failure, and a caller that stops waiting counts like a
    /// [dropped call](Self::on_drop).
    pub fn on_not_ready(self, outcome: Outcome) -> Self {
        Self {
            on_not_ready: Some(outcome),
            ..self
        }
    }

    /// Counts every call that is dropped before it completes in the same way. By default, that depends on the call:
    ///
    /// | dropped | counts as |
    /// |---|---|
    /// | a future, sooner than the longest recent calls took, as when a client disconnects | nothing (ignored) |
    /// | any other future, as when a timeout around it fires | a failure |
    /// | a [`Permit`](crate::Permit) | a failure |
    /// | an incoming request in `CircuitBreakerLayer::http` | nothing (ignored) |
    ///
    /// Until a call that had to wait has completed, every dropped future except a probe is a failure. After an unusually
    /// long call that did not fail, shorter timeouts around other calls are ignored. That ends within about a hundred
    /// successes, or as many timeouts while nothing succeeds. A timeout inside the call always counts.
    ///
    /// These times come from the circuit's [`clock`](Self::clock), so a test that pauses Tokio's time needs a
    /// `TokioClock`.
    pub fn on_drop(self, dropped: Dropped) -> Self {
        Self {
            on_drop: Some(dropped),
            ..self
        }
    }

    /// Sets the clock, so that you can control time in tests. For example, pass a `TokioClock` (feature
    /// `tokio`) when Tokio's time is paused. The type of the breaker or [`Registry`](crate::Registry) stays the
    /// same.
    ///
    /// This clock takes precedence over one that you pass to [`build_with`](Self::build_with) or
    /// [`Registry::with_clock`](crate::Registry::with_clock).
    ///
    /// ```
    /// use circuit_breaker::{CircuitBreaker, clock::ManualClock};
    /// use std::time::Duration;
    ///
    /// let clock = ManualClock::new();
    /// let breaker: CircuitBreaker = CircuitBreaker::builder().consecutive_failures(1).clock(clock.clone()).build()?;
    /// let _ = breaker.call(|| Err::<(), _>("refused"));
    /// assert!(breaker.try_acquire().is_err());
    ///
    /// clock.advance(Duration::from_secs(30));
    /// assert!(breaker.try_acquire().is_ok());
    /// # Ok::<(), circuit_breaker::Error>(())
    /// ```
    ///
    /// The default clock ignores `tokio::time::pause`.
    pub fn clock(self, clock: impl Clock) -> Self {
        Self {
            clock: Some(Arc::new(AssertUnwindSafe(Box::new(clock)))),
            ..self
        }
    }

    /// Builds a closed circuit.
    ///
    /// # Errors
    ///
    /// [`Config`](crate::ErrorKind::Config) if a setting, or a combination of settings, is invalid.
    pub fn build(self) -> Result<CircuitBreaker> {
        self.build_with(PreciseClock::new())
    }

    /// Like [`build`](Self::build), but the breaker uses `clock`, and has the type `CircuitBreaker<C>`. For
    /// example, pass a [`CoarseClock`](clock::CoarseClock), which is faster to read than the default clock. For
    /// tests, prefer [`clock`](Self::clock).
    ///
    /// # Errors
    ///
    /// [`Config`](crate::ErrorKind::Config) if a setting, or a combination of settings, is invalid.
    pub fn build_with<C: Clock>(self, clock: C) -> Result<CircuitBreaker<C>> {
        Ok(CircuitBreaker::with_settings(self.validated_settings()?, clock))
    }

    /// Validates the settings, and returns them.
    pub(crate) fn validated_settings(&self) -> Result<Settings> {
        let invalid = |text: &str| Err(Error::new(ErrorKind::Config, "memory", "build", text));
        let is_percent = |percent: u32| (1..=100).contains(&percent);

        let window_calls = self.window_calls();

        if self.consecutive_failures == Some(0) || self.min_calls == Some(0) || self.probes == 0 {
            return invalid("consecutive_failures, min_calls and probes must be at least 1");
        }

        let rates = [self.failure_percent, self.slow_calls.map(|rule| rule.percent)];
        if !rates.into_iter().flatten().all(is_percent) {
            return invalid("the failure and slow call rates must be from 1 to 100 percent");
        }

        if self.jitter_percent > 100 {
            return invalid("the jitter must be at most 100 percent");
        }

        if self.window_size == WindowSize::time(Duration::ZERO) {
            return invalid("the duration of a window (over_time) must be above zero");
        }

        if matches!(self.window_size, WindowSize::Calls(_)) && !(1..=MAX_WINDOW_CALLS).contains(&window_calls)
        {
            return invalid(
                "over_calls must be from 1 to 1,000,000; for more calls, use a window of time (over_time)",
            );
        }

        if self.min_calls.is_some_and(|calls| calls > window_calls) {
            return invalid(
                "min_calls must be at most over_calls, or the window would always hold fewer calls than min_calls",
            );
        }

        if self.probes > MAX_PROBES {
            return invalid("probes must be at most 1,000,000");
        }

        if self.open_for.is_zero() || self.probe_lease.is_some_and(|lease| lease.is_zero()) {
            return invalid("open_for and probe_lease must be above zero");
        }

        if self.open_at_most.is_some_and(|max| max < self.open_for) {
            return invalid("open_at_most must not be shorter than the first open interval (open_for)");
        }

        Ok(self.settings())
    }

    /// The number of calls in the window, or `u64::MAX` for a time-based window.
    const fn window_calls(&self) -> u64 {
        match self.window_size {
            WindowSize::Calls(calls) => calls,
            WindowSize::Time(_) => u64::MAX,
        }
    }

    /// The settings, without validation. The times in `Timing` are microseconds.
    pub(crate) fn settings(&self) -> Settings {
        // In `TripThresholds`, 0 disables a rule.
        let has_rate_rule = self.failure_percent.is_some() || self.slow_calls.is_some();
        let default_consecutive = if has_rate_rule { 0 } else { DEFAULT_CONSECUTIVE };
        let default_min_calls = DEFAULT_MIN_CALLS.min(self.window_calls());
        let first_interval = micros(self.open_for).max(1);

        Settings {
            name: self.name.clone().unwrap_or_default(),
            key: None,
            clock: self.clock.clone(),
            thresholds: TripThresholds {
                consecutive_failures: self.consecutive_failures.unwrap_or(default_consecutive),
                failure_percent: self.failure_percent.unwrap_or(0).into(),
                slow_percent: self.slow_calls.map_or(0, |rule| rule.percent).into(),
                min_calls: self.min_calls.unwrap_or(default_min_calls),
            },
            slow_after: self.slow_calls.map(|rule| rule.longer_than),
            window_size: self.window_size,
            timing: Timing {
                first_interval,
                max_interval: self
                    .open_at_most
                    .map_or(first_interval, micros)
                    .max(first_interval),
                jitter_percent: self.jitter_percent,
                probes: self.probes,
                probe_lease: self.probe_lease.map_or(first_interval, micros),
                ramp_up: micros(self.ramp_up),
            },
            on_panic: self.on_panic,
            on_not_ready: self.on_not_ready,
            on_drop: self.on_drop,
            // For the random jitter of open intervals.
            seed: seed(),
        }
    }
}
