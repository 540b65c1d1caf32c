//! A clock that is cheap to read, because a thread updates it.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
        mpsc::{RecvTimeoutError, SyncSender, sync_channel},
    },
    thread,
    time::Duration,
};

use crate::{Clock, PreciseClock, Time};

/// A clock that a background thread updates at a fixed interval, so that a read is one atomic load.
///
/// A reading is at most one interval old, plus any scheduling delay. Clones share the thread, which exits when
/// the last clone is dropped. You can compare its readings with [`PreciseClock`] readings.
///
/// ```
/// use clock::{Clock, CoarseClock, PreciseClock};
///
/// let clock = CoarseClock::start(std::time::Duration::from_millis(1))?;
/// assert!(clock.now() <= PreciseClock::new().now());
/// # Ok::<(), std::io::Error>(())
/// ```
#[derive(Clone, Debug)]
pub struct CoarseClock {
    nanos: Arc<AtomicU64>,
    /// Dropping the last clone wakes and ends the thread.
    _stop: SyncSender<()>,
}

impl CoarseClock {
    /// Creates a clock, and starts a background thread that updates it every `interval`.
    ///
    /// # Errors
    ///
    /// Fails if `interval` is zero, or if the operating system cannot start a thread.
    pub fn start(interval: Duration) -> io::Result<Self> {
        Self::follow(PreciseClock::new(), interval)
    }

    fn follow(source: impl Clock + 'static, interval: Duration) -> io::Result<Self> {
        if interval.is_zero() {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                "the interval of a coarse clock must not be zero",
            ));
        }

        let nanos = Arc::new(AtomicU64::new(source.now().as_nanos()));
        let (stop, stopped) = sync_channel::<()>(0);
        let shared = Arc::clone(&nanos);

        thread::Builder::new()
            .name("coarse-clock".into())
            .spawn(move || {
                // Nothing is ever sent. Each timeout is one tick, and the loop ends when all senders are
                // dropped.
                while stopped.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                    shared.store(source.now().as_nanos(), Ordering::Relaxed);
                }
            })?;

        Ok(Self { nanos, _stop: stop })
    }
}

impl Clock for CoarseClock {
    #[inline]
    fn now(&self) -> Time {
        Time::from_nanos(self.nanos.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ManualClock;

    #[test]
    fn follows_the_precise_clock() {
        let coarse = CoarseClock::start(Duration::from_micros(200)).unwrap();
        let precise = PreciseClock::new();

        let start = coarse.now();
        while coarse.now() == start {
            assert!(
                precise.now().since(start) < Duration::from_secs(10),
                "the clock stands still"
            );
            thread::yield_now();
        }
    }

    #[test]
    fn shows_only_past_readings_of_its_source() {
        let source = ManualClock::new();
        let coarse = CoarseClock::follow(source.clone(), Duration::from_micros(200)).unwrap();
        let precise = PreciseClock::new();
        let start = precise.now();

        for _ in 0..10 {
            let previous = source.now();
            source.advance(Duration::from_secs(1));
            while coarse.now() == previous {
                assert!(
                    precise.now().since(start) < Duration::from_secs(10),
                    "the clock stands still"
                );
                thread::yield_now();
            }

            assert_eq!(coarse.now(), source.now());
        }
    }

    #[test]
    fn refuses_an_interval_of_zero() {
        let error = CoarseClock::start(Duration::ZERO).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidInput);
    }
}
