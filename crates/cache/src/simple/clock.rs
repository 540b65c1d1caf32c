//! The clock by which the entries of a [`SimpleCache`](super::SimpleCache) in memory expire.
//!
//! Reading the time takes as long as the rest of a hit. But a hit only has to know that its entry has not expired yet.
//! So while a process reads very often, a thread publishes a *horizon*: a time that is about a minute ahead. An entry that
//! outlasts it is fresh, and only the others need the clock. The thread withdraws the horizon after a second, so entries
//! expire on time unless it is held up for the rest of that minute. That can happen if the process is suspended or forks,
//! so readers also check the horizon's age now and then.
//!
//! Times are in milliseconds.

use std::{
    cell::Cell,
    sync::{
        OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    thread::{self, Thread},
    time::Duration,
};

use clock::{Clock, PreciseClock, TokioClock};

/// How far the horizon is ahead when it is published.
const LEAD_MS: u64 = 60_000;
/// How long the horizon is published at a time.
const PERIOD: Duration = Duration::from_secs(1);

/// A thread asks for a horizon when it has read the clock this often within `WINDOW_MS`.
const BUSY_READS: u32 = 10_000;
const WINDOW_MS: u64 = 100;

/// 0 while there is none.
static HORIZON: AtomicU64 = AtomicU64::new(0);

thread_local! {
    /// When this thread's window began, and its reads since.
    static READS: Cell<(u64, u32)> = const { Cell::new((0, 0)) };
    /// This thread's uses of the horizon. It checks the age whenever this wraps around.
    static USES: Cell<u8> = const { Cell::new(0) };
}

pub(super) enum ExpiryClock {
    /// For entries that never expire. The time stands still, and reading it costs nothing.
    Stopped,
    Precise(PreciseClock),
    Other(Box<dyn Clock>),
}

/// What a read knows of the time.
#[derive(Clone, Copy)]
pub(super) struct Reading {
    /// The current time is not later than this.
    pub(super) latest: u64,
    is_exact: bool,
}

impl ExpiryClock {
    /// Returns the default clock, which follows Tokio's if that may differ from the real time.
    pub(super) fn new() -> Self {
        if TokioClock::CAN_PAUSE {
            Self::Other(Box::new(TokioClock::new()))
        } else {
            Self::Precise(PreciseClock::new())
        }
    }

    #[inline(always)]
    pub(super) fn now_ms(&self) -> u64 {
        match self {
            Self::Stopped => 0,
            Self::Precise(clock) => millis(clock),
            Self::Other(clock) => millis(&**clock),
        }
    }

    /// Returns the horizon if there is one and the caller `wants_horizon`, and otherwise the time.
    #[inline(always)]
    pub(super) fn read(&self, wants_horizon: bool) -> Reading {
        if wants_horizon {
            let latest = HORIZON.load(Relaxed);
            if latest > 0 && self.may_use(latest) {
                return Reading {
                    latest,
                    is_exact: false,
                };
            }
        }

        let latest = self.now_ms();
        if wants_horizon && count_read(latest) {
            request_horizon();
        }
        Reading {
            latest,
            is_exact: true,
        }
    }

    #[inline(always)]
    fn may_use(&self, horizon: u64) -> bool {
        let uses = USES.get().wrapping_add(1);
        USES.set(uses);
        uses > 0 || self.check_age(horizon)
    }

    /// Withdraws a horizon that is overdue. Returns whether it is still valid.
    #[cold]
    fn check_age(&self, horizon: u64) -> bool {
        let is_valid = self.now_ms() + LEAD_MS / 2 < horizon;
        if !is_valid {
            // If this fails, the horizon has been replaced.
            let _ = HORIZON.compare_exchange(horizon, 0, Relaxed, Relaxed);
        }
        is_valid
    }

    /// Returns the time of `reading`, or the current one if that was the horizon.
    pub(super) fn exact_ms(&self, reading: Reading) -> u64 {
        if reading.is_exact {
            reading.latest
        } else {
            self.now_ms()
        }
    }

    /// Returns whether the horizon is a time of this clock, and is short of most entries that live for `lifetime_ms`.
    pub(super) const fn suits_horizon(&self, lifetime_ms: u64) -> bool {
        matches!(self, Self::Precise(_)) && lifetime_ms >= 2 * LEAD_MS
    }
}

#[inline(always)]
fn millis(clock: &(impl Clock + ?Sized)) -> u64 {
    clock.now().as_nanos() / 1_000_000
}

/// Counts a read of the clock by this thread, and returns whether it should ask for a horizon.
#[inline]
fn count_read(now: u64) -> bool {
    let (began_at, reads) = READS.get();
    let is_in_window = now < began_at + WINDOW_MS;
    let is_busy = is_in_window && reads >= BUSY_READS;

    READS.set(if is_in_window && !is_busy {
        (began_at, reads + 1)
    } else {
        (now, 1)
    });
    is_busy
}

/// Without a thread, there is never a horizon, which only costs speed.
#[cold]
fn request_horizon() {
    static PUBLISHER: OnceLock<Option<Thread>> = OnceLock::new();

    let start = || {
        let builder = thread::Builder::new().name("cache-horizon".into());
        builder
            .spawn(publish_horizons)
            .ok()
            .map(|handle| handle.thread().clone())
    };
    if let Some(publisher) = PUBLISHER.get_or_init(start) {
        publisher.unpark();
    }
}

fn publish_horizons() {
    let clock = PreciseClock::new();
    loop {
        thread::park();
        HORIZON.store(millis(&clock) + LEAD_MS, Relaxed);
        thread::sleep(PERIOD);
        HORIZON.store(0, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ManualClock, SyncCache};

    const HOUR: Duration = Duration::from_hours(1);

    /// The default clock of a program that cannot pause Tokio's.
    fn precise() -> ExpiryClock {
        ExpiryClock::Precise(PreciseClock::new())
    }

    fn spin_until(mut is_done: impl FnMut() -> bool) {
        let deadline = millis(&PreciseClock::new()) + 30_000;
        let clock = precise();
        while !is_done() {
            assert!(clock.now_ms() < deadline, "gave up waiting");
        }
    }

    /// Reads `clock` until there is a horizon, and returns that.
    fn raise_horizon(clock: &ExpiryClock) -> Reading {
        let mut reading = clock.read(true);
        spin_until(|| {
            reading = clock.read(true);
            !reading.is_exact
        });
        reading
    }

    #[test]
    fn only_a_busy_thread_asks_for_a_horizon() {
        let requests = |start: u64, reads_per_ms: u64| {
            let times = (0..10_000 * reads_per_ms).map(|read| start + read / reads_per_ms);
            times.filter(|now| count_read(*now)).count()
        };

        assert_eq!(requests(1_000_000, 99), 0);
        assert!(requests(2_000_000, 110) >= 100);
    }

    /// This is one test, because the process has one horizon.
    #[test]
    fn entries_expire_on_time_while_there_is_a_horizon() {
        let clock = precise();
        let horizon = raise_horizon(&clock);
        assert!(horizon.latest > clock.exact_ms(horizon));

        let with_negative_ttl = |ttl| {
            let mut builder = SyncCache::<&str, Option<()>>::builder().negative_ttl(ttl);
            builder.clock = Some(precise());
            builder.build_sync()
        };
        let cache = with_negative_ttl(Duration::from_secs(55));
        cache.insert("beyond the horizon", Some(()));
        cache.insert("before the horizon", None);
        let short = with_negative_ttl(Duration::from_millis(50));

        raise_horizon(&clock);
        let before = clock.now_ms();
        short.insert("ann", None);
        let after = clock.now_ms();

        spin_until(|| {
            let (start, is_found) = (clock.now_ms(), short.get("ann").is_some());
            assert!(!is_found || start < after + 50, "it has expired late");
            assert!(is_found || clock.now_ms() >= before + 50, "it has expired early");
            !is_found
        });
        raise_horizon(&clock);
        assert!(cache.get("beyond the horizon").is_some() && cache.get("before the horizon").is_some());

        // The horizon is a time of no other clock.
        let manual = ManualClock::new();
        let cache = SyncCache::builder().clock(manual.clone()).build_sync();
        raise_horizon(&clock);
        cache.insert("ann", 1);
        assert_eq!(cache.get("ann"), Some(1));
        manual.advance(HOUR);
        assert_eq!(cache.get("ann"), None);

        // Once the reads have stopped, the horizon is withdrawn.
        spin_until(|| {
            thread::yield_now();
            HORIZON.load(Relaxed) == 0
        });

        // After a fork, no thread withdraws it.
        let overdue = clock.now_ms() - 1;
        HORIZON.store(overdue, Relaxed);
        assert!((0..256).any(|_| clock.read(true).latest != overdue));
        assert_ne!(HORIZON.load(Relaxed), overdue);
    }
}
