//! The validated settings of a circuit.

use std::{panic::AssertUnwindSafe, sync::Arc, time::Duration};

use clock::{Clock, Time};

use crate::{
    Dropped, Outcome,
    rule::{
        Timing,
        window::{BUCKETS, CountWindow, TimeWindow, TripThresholds, Window},
    },
};

/// The settings of a circuit, as validated by [`Builder`](crate::Builder).
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    /// Identifies the circuit in metrics and logs; empty if it has no name.
    pub(crate) name: Arc<str>,
    /// The key of the circuit in a registry, if that logs its keys.
    pub(crate) key: Option<Arc<str>>,
    /// Replaces the clock in the type of the circuit.
    pub(crate) clock: Option<SharedClock>,
    /// The rules for opening the circuit.
    pub(crate) thresholds: TripThresholds,
    /// Calls that take longer are slow.
    pub(crate) slow_after: Option<Duration>,
    pub(crate) window_size: WindowSize,
    pub(crate) timing: Timing,
    /// How a call that panicked is counted.
    pub(crate) on_panic: Outcome,
    /// How a service that did not become ready is counted; `None` leaves it to the tower layer.
    #[cfg_attr(
        not(feature = "tower"),
        expect(dead_code, reason = "only services can be not ready")
    )]
    pub(crate) on_not_ready: Option<Outcome>,
    /// How a dropped call is counted; `None` leaves it to its permit.
    pub(crate) on_drop: Option<Dropped>,
    /// The seed for the jitter of open intervals.
    pub(crate) seed: u64,
}

/// A clock of any type. The wrapper keeps [`Builder`](crate::Builder) usable in `catch_unwind`.
pub(crate) type SharedClock = Arc<AssertUnwindSafe<Box<dyn Clock>>>;

/// The size of the window for rates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WindowSize {
    /// The last this many calls.
    Calls(u64),
    /// The last `BUCKETS` buckets of time, each of this many microseconds.
    Time(u64),
}

/// Longer durations are reduced to a hundred years in microseconds, which every backend counts exactly.
const MAX_MICROS: u64 = 100 * 365 * 24 * 3600 * 1_000_000;

/// Whole microseconds, rounded up.
pub(crate) fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos().div_ceil(1_000))
        .unwrap_or(MAX_MICROS)
        .min(MAX_MICROS)
}

impl WindowSize {
    /// A window of time, rounded up to whole buckets. They are empty for a zero `window`, which the builder
    /// refuses.
    pub(crate) fn time(window: Duration) -> Self {
        Self::Time(micros(window).div_ceil(BUCKETS))
    }

    pub(crate) fn empty_window(self) -> Window {
        match self {
            Self::Calls(calls) => Window::Calls(CountWindow::new(calls)),
            Self::Time(_) => Window::Time(TimeWindow::default()),
        }
    }
}

impl Settings {
    /// The number of the bucket of time that contains `now`; `None` if rates are computed over calls.
    #[inline]
    pub(crate) const fn bucket(&self, now: Time) -> Option<u64> {
        match self.window_size {
            WindowSize::Calls(_) => None,
            WindowSize::Time(bucket_micros) => Some(now.as_micros() / bucket_micros),
        }
    }

    /// Whether the clock must be read for a success.
    #[inline]
    pub(crate) const fn needs_time(&self) -> bool {
        self.slow_after.is_some() || matches!(self.window_size, WindowSize::Time(_))
    }

    #[inline]
    pub(crate) fn is_slow(&self, started_at: Time, now: Time) -> bool {
        self.slow_after
            .is_some_and(|threshold| now.since(started_at) > threshold)
    }
}
