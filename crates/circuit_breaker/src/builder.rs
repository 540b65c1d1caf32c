//! The settings of a circuit, and their validation.
//!
//! An open circuit rejects calls. After its *open interval*, it is half-open, and lets trial calls through,
//! called *probes*. The *window* is the recent calls from which the rates of failed and slow calls are
//! computed.

use std::{panic::AssertUnwindSafe, sync::Arc, time::Duration};

use backends::{Error, ErrorKind, Result};
use clock::{Clock, PreciseClock};

use crate::{
    CircuitBreaker, Dropped, Outcome,
    atomic_circuit::seed,
    rule::{Timing, window::TripThresholds},
    settings::{Settings, SharedClock, WindowSize, micros},
};

/// Settings of a circuit. Its opening rules can be combined: the first one that applies opens it.
///
/// ```
/// use circuit_breaker::CircuitBreaker;
/// use std::time::Duration;
///
/// let breaker = CircuitBreaker::builder()
///     // Half of the calls of the last 10 seconds failed, or 80 % took longer than a second, if there were at least 20 ..
///     .over_time(Duration::from_secs(10))
///     .min_calls(20)
///     .failure_percent(50)
///     .slow_calls(Duration::from_secs(1), 80)
///     // .. or 10 failed in a row.
///     .consecutive_failures(10)
///     // Open for 5 s, then 10, 20, up to 60 s. Each interval is up to a fifth shorter, so that processes do not probe all at once.
///     .open_for(Duration::from_secs(5))
///     .open_at_most(Duration::from_secs(60))
///     .jitter_percent(20)
///     // Three calls have to succeed; then a growing part of the calls goes through, for 10 s.
///     .probes(3)
///     .ramp_up(Duration::from_secs(10))
///     .build()?;
/// # Ok::<(), circuit_breaker::Error>(())
/// ```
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
/// By default, rates do not apply to fewer calls.
const DEFAULT_MIN_CALLS: u64 = 10;
/// The largest window of calls, which takes 16 bytes per call.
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
    /// Names the circuit in metrics and logs, as the label `name` and the field `circuit`. All circuits of a
    /// [`Registry`](crate::Registry) have the same name, so use
    /// [`log_keys`](crate::Registry::log_keys) to tell them apart in the log.
    pub fn name(self, name: &str) -> Self {
        Self {
            name: Some(name.into()),
            ..self
        }
    }

    /// Opens after this many failures without a success in between. If no rule is set, 5 applies.
    pub fn consecutive_failures(self, failures: u32) -> Self {
        Self {
            consecutive_failures: Some(failures),
            ..self
        }
    }

    /// Opens when this percentage of the calls in the window failed: 1 to 100.
    pub fn failure_percent(self, percent: u32) -> Self {
        Self {
            failure_percent: Some(percent),
            ..self
        }
    }

    /// Opens when this percentage of the calls in the window took longer than `longer_than`, whether they
    /// failed or not. A slow probe keeps the circuit open. This rule reads the clock twice per call.
    pub fn slow_calls(self, longer_than: Duration, percent: u32) -> Self {
        Self {
            slow_calls: Some(SlowCallRule { longer_than, percent }),
            ..self
        }
    }

    /// Computes rates over this many calls: 100 by default, at most 1,000,000.
    pub fn over_calls(self, calls: u64) -> Self {
        Self {
            window_size: WindowSize::Calls(calls),
            ..self
        }
    }

    /// Computes rates over the calls within this time, with a resolution of a tenth. The time is rounded up
    /// to a multiple of 10 µs. Reads the clock once per call.
    pub fn over_time(self, window: Duration) -> Self {
        Self {
            window_size: WindowSize::time(window),
            ..self
        }
    }

    /// Minimum number of calls in the window before rates apply: 10 by default, or the size of a smaller
    /// window.
    pub fn min_calls(self, calls: u64) -> Self {
        Self {
            min_calls: Some(calls),
            ..self
        }
    }

    /// How long the circuit stays open before a probe goes through: 30 s by default.
    pub fn open_for(self, interval: Duration) -> Self {
        Self {
            open_for: interval,
            ..self
        }
    }

    /// Enables doubling of the open interval, up to this maximum. It doubles each time a probe fails, or the
    /// circuit opens again within the previous interval after it closed.
    pub fn open_at_most(self, interval: Duration) -> Self {
        Self {
            open_at_most: Some(interval),
            ..self
        }
    }

    /// Shortens each interval by a random part of up to this percentage: 0 to 100.
    pub fn jitter_percent(self, percent: u32) -> Self {
        Self {
            jitter_percent: percent,
            ..self
        }
    }

    /// Number of concurrent probes while the circuit is half-open; 1 by default. All of them have to succeed
    /// to close it, and the first failure opens it.
    pub fn probes(self, probes: u32) -> Self {
        Self { probes, ..self }
    }

    /// How long a probe may take before another call replaces it. A later result of the probe has no effect.
    /// The default is the first open interval.
    pub fn probe_lease(self, lease: Duration) -> Self {
        Self {
            probe_lease: Some(lease),
            ..self
        }
    }

    /// After closing, lets a tenth of the calls through, and a growing part until all go through after
    /// `length`. Disabled by default.
    pub fn ramp_up(self, length: Duration) -> Self {
        Self {
            ramp_up: length,
            ..self
        }
    }

    /// How a call that panicked is counted: as a failure by default.
    pub fn on_panic(self, outcome: Outcome) -> Self {
        Self {
            on_panic: outcome,
            ..self
        }
    }

    /// How a call is counted if its `tower` service never becomes ready: the service returns an error
    /// instead, or the caller stops waiting. The default is a failure. As an exception, nothing is counted by
    /// default if a client of a server disconnects.
    pub fn on_not_ready(self, outcome: Outcome) -> Self {
        Self {
            on_not_ready: Some(outcome),
            ..self
        }
    }

    /// How a call that was dropped before its end is counted. The default depends on the side of the circuit.
    /// Calls that this process makes are dropped by its own timeouts, so they count as failures. Calls to a
    /// server (`CircuitBreakerLayer::http`) are dropped by clients that disconnect, so they are ignored.
    ///
    /// For calls that a server makes on behalf of its clients, set [`Dropped::Ignored`] and put the timeout
    /// inside of the call: a client that disconnects drops these calls, too.
    ///
    /// ```
    /// # use circuit_breaker::{CircuitBreaker, Dropped};
    /// # use std::{io, time::Duration};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # async fn quote() -> io::Result<u32> { Ok(42) }
    /// let breaker = CircuitBreaker::builder().on_drop(Dropped::Ignored).build()?;
    /// // A timeout is an `Err` of the call, which counts as a failure.
    /// let price = breaker.call_async(async || tokio::time::timeout(Duration::from_secs(1), quote()).await?).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn on_drop(self, dropped: Dropped) -> Self {
        Self {
            on_drop: Some(dropped),
            ..self
        }
    }

    /// Sets the clock without changing the type of the circuit or of its [`Registry`](crate::Registry). Use it
    /// to control time in tests, for example with a `TokioClock` (feature `tokio`) when Tokio's time is paused.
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

    /// Builds a closed circuit whose clock is part of its type, such as a [`CoarseClock`](clock::CoarseClock),
    /// which is faster to read. For tests, prefer [`clock`](Self::clock).
    ///
    /// # Errors
    ///
    /// [`Config`](crate::ErrorKind::Config) if a setting, or a combination of settings, is invalid.
    pub fn build_with<C: Clock>(self, clock: C) -> Result<CircuitBreaker<C>> {
        Ok(CircuitBreaker::with_settings(self.validated_settings()?, clock))
    }

    /// The settings, if they are valid.
    pub(crate) fn validated_settings(&self) -> Result<Settings> {
        let invalid = |text: &str| Err(Error::new(ErrorKind::Config, "memory", "build", text));
        let is_percent = |percent: u32| (1..=100).contains(&percent);

        let window_calls = self.window_calls();

        if self.consecutive_failures == Some(0) || self.min_calls == Some(0) || self.probes == 0 {
            return invalid("zero failures, calls or probes; use at least 1");
        }

        let rates = [self.failure_percent, self.slow_calls.map(|rule| rule.percent)];
        if !rates.into_iter().flatten().all(is_percent) {
            return invalid("a rate that opens a circuit must be from 1 to 100 percent");
        }

        if self.jitter_percent > 100 {
            return invalid("an interval can be shortened by at most 100 percent");
        }

        if self.window_size == WindowSize::time(Duration::ZERO) {
            return invalid("the duration of a window must be above zero");
        }

        if matches!(self.window_size, WindowSize::Calls(_)) && !(1..=MAX_WINDOW_CALLS).contains(&window_calls)
        {
            return invalid("a window has from 1 to 1,000,000 calls; for more use a window of time");
        }

        if self.min_calls.is_some_and(|calls| calls > window_calls) {
            return invalid("the window has fewer calls than a rate needs");
        }

        if self.probes > MAX_PROBES {
            return invalid("at most 1,000,000 probes");
        }

        if self.open_for.is_zero() || self.probe_lease.is_some_and(|lease| lease.is_zero()) {
            return invalid("the open interval and the lease must be above zero");
        }

        if self.open_at_most.is_some_and(|max| max < self.open_for) {
            return invalid("the longest open interval is shorter than the first");
        }

        if self.on_drop == Some(Dropped::FailureIfSlow) && self.slow_calls.is_none() {
            return invalid("a dropped call cannot be slow without `slow_calls`");
        }
        Ok(self.settings())
    }

    /// The number of calls in the window; `u64::MAX` for a window of time.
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
