//! The default clock: the CPU's time-stamp counter plus an offset.
//!
//! The counter is fast to read, but may restart. So it is compared with the kernel's monotonic clock about
//! once a second, and the offset is corrected if they disagree.

use std::{
    fmt,
    sync::{
        Mutex, OnceLock, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Instant,
};

use crate::{Clock, Time, WallClock};

/// The monotonic clock of the machine, read from the time-stamp counter if that is reliable.
///
/// It starts at the current time of day, counted from the Unix epoch, so that days and hours begin at the
/// usual times. Later adjustments of the system time do not affect it. All `PreciseClock`s of a process have
/// the same time. The first use in a process calibrates the counter, which takes up to 200 ms.
///
/// After a suspend or a migration to another host, the counter may restart. The clock then continues from the
/// time of day.
///
/// ```
/// use clock::{Clock, PreciseClock};
///
/// let clock = PreciseClock::new();
/// let start = clock.now();
/// println!("took {:?}", clock.now().since(start));
/// ```
#[derive(Clone)]
pub struct PreciseClock {
    counter: quanta::Clock,
    calibration: &'static Calibration,
}

/// The data that converts a reading of the counter to the time.
#[derive(Debug, Default)]
struct Calibration {
    /// Added to the nanoseconds of the counter to get the time. May wrap.
    offset: AtomicU64,
    /// A recent reading of the counter that passed the check.
    checked: AtomicU64,
    last: Mutex<LastComparison>,
}

/// The state at the last comparison of the counter with the kernel's clock.
#[derive(Clone, Copy, Debug, Default)]
struct LastComparison {
    time: u64,
    kernel: u64,
}

/// The sources of time. All values except that of `counter` are nanoseconds.
trait Sources {
    fn counter(&self) -> u64;
    fn nanos(&self, counter: u64) -> u64;
    /// Monotonic, and stops while the machine is suspended.
    fn kernel(&self) -> u64;
    fn wall(&self) -> u64;
}

/// The units of the counter after which it is checked again: about a second. A reading from before the last
/// check is checked, too.
const CHECK_INTERVAL: u64 = 1 << 32;
/// A larger difference between the counter and the kernel's clock shows that the counter has restarted, or
/// the machine was suspended.
const TOLERANCE: u64 = 1_000_000_000;

impl PreciseClock {
    /// The shared clock of the process.
    #[must_use]
    pub fn new() -> Self {
        static SHARED: OnceLock<(quanta::Clock, Calibration)> = OnceLock::new();

        let (counter, calibration) = SHARED.get_or_init(|| {
            let counter = quanta::Clock::new();
            let calibration = Calibration::default();
            calibration.check(&Machine(&counter));
            (counter, calibration)
        });

        Self {
            counter: counter.clone(),
            calibration,
        }
    }
}

impl Default for PreciseClock {
    fn default() -> Self {
        Self::new()
    }
}

impl Clock for PreciseClock {
    #[inline]
    fn now(&self) -> Time {
        Time::from_nanos(self.calibration.time(&Machine(&self.counter)))
    }
}

impl fmt::Debug for PreciseClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PreciseClock").finish_non_exhaustive()
    }
}

impl Calibration {
    #[inline]
    fn time(&self, sources: &impl Sources) -> u64 {
        let counter = sources.counter();
        // Loaded in this order: a thread that sees a new check also sees the matching offset.
        let checked = self.checked.load(Ordering::Acquire);
        let offset = self.offset.load(Ordering::Relaxed);

        if counter.wrapping_sub(checked) < CHECK_INTERVAL {
            sources.nanos(counter).wrapping_add(offset)
        } else {
            self.check(sources)
        }
    }

    /// Compares the counter with the kernel's clock, and returns the time.
    #[cold]
    fn check(&self, sources: &impl Sources) -> u64 {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        let counter = sources.counter();
        let kernel = sources.kernel();
        let nanos = sources.nanos(counter);
        let mut time = nanos.wrapping_add(self.offset.load(Ordering::Relaxed));

        let expected = last.time.saturating_add(kernel.saturating_sub(last.kernel));
        // This is the first check, or the counter has jumped: continue from the time of day, but never
        // backwards.
        if last.time == 0 || time.abs_diff(expected) > TOLERANCE {
            time = expected.max(sources.wall());
            self.offset.store(time.wrapping_sub(nanos), Ordering::Relaxed);
        }

        *last = LastComparison { time, kernel };
        self.checked.store(counter, Ordering::Release);
        time
    }
}

/// The real sources of time. Tests use a fake.
struct Machine<'a>(&'a quanta::Clock);

impl Sources for Machine<'_> {
    #[inline]
    fn counter(&self) -> u64 {
        self.0.raw()
    }

    #[inline]
    fn nanos(&self, counter: u64) -> u64 {
        self.0.delta_as_nanos(0, counter)
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "the clock of the kernel, to compare with"
    )]
    fn kernel(&self) -> u64 {
        static START: OnceLock<Instant> = OnceLock::new();
        let start = START.get_or_init(Instant::now);
        u64::try_from(start.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    fn wall(&self) -> u64 {
        WallClock.now().as_nanos()
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, time::Duration};

    use super::*;

    #[test]
    fn never_goes_backwards_and_is_shared() {
        let a = PreciseClock::new();
        let b = PreciseClock::new();

        let mut last = a.now();
        for _ in 0..1_000 {
            let next = b.now();
            assert!(last <= next);
            last = a.now();
            assert!(next <= last);
        }
    }

    #[test]
    fn begins_at_the_time_of_day() {
        let precise = PreciseClock::new().now();
        let wall = WallClock.now();
        assert!(precise.since(wall).max(wall.since(precise)) < Duration::from_secs(60));
    }

    /// A machine whose counter has a resolution of half a nanosecond.
    #[derive(Debug, Default)]
    struct Fake {
        counter: Cell<u64>,
        kernel: Cell<u64>,
        wall: Cell<u64>,
    }

    impl Sources for Fake {
        fn counter(&self) -> u64 {
            self.counter.get()
        }

        fn nanos(&self, counter: u64) -> u64 {
            counter / 2
        }

        fn kernel(&self) -> u64 {
            self.kernel.get()
        }

        fn wall(&self) -> u64 {
            self.wall.get()
        }
    }

    impl Fake {
        fn pass(&self, nanos: u64) {
            self.counter.set(self.counter.get() + 2 * nanos);
            self.kernel.set(self.kernel.get() + nanos);
            self.wall.set(self.wall.get() + nanos);
        }
    }

    const SECOND: u64 = 1_000_000_000;
    const YEARS: u64 = 50 * 365 * 86_400 * SECOND;

    #[test]
    fn goes_on_when_the_counter_begins_anew() {
        for uptime in [0, 3, 100_000] {
            let fake = Fake::default();
            let calibration = Calibration::default();
            fake.wall.set(YEARS);
            fake.pass(uptime * SECOND);

            let start = calibration.check(&fake);
            assert_eq!(start, YEARS + uptime * SECOND);

            for _ in 0..100 {
                fake.pass(SECOND / 10);
                calibration.time(&fake);
            }

            assert_eq!(calibration.time(&fake), start + 10 * SECOND);
            // An hour of suspend, which only the time of day includes.
            fake.wall.set(fake.wall.get() + 3_600 * SECOND);
            fake.counter.set(1_000);
            assert_eq!(
                calibration.time(&fake),
                start + 3_610 * SECOND,
                "up for {uptime} s"
            );
            fake.pass(SECOND);
            assert_eq!(calibration.time(&fake), start + 3_611 * SECOND);
        }
    }

    #[test]
    fn setting_the_time_of_day_does_not_change_this_clock() {
        let fake = Fake::default();
        let calibration = Calibration::default();
        fake.wall.set(YEARS);

        let start = calibration.check(&fake);
        for wall in [0, 2 * YEARS] {
            fake.wall.set(wall);
            for _ in 0..10 {
                fake.pass(SECOND);
                calibration.time(&fake);
            }
        }

        assert_eq!(calibration.time(&fake), start + 20 * SECOND);
        // Also not when the counter restarts.
        fake.wall.set(0);
        fake.counter.set(0);
        assert_eq!(calibration.time(&fake), start + 20 * SECOND);
    }
}
