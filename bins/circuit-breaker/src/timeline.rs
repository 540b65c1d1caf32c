//! The simulated time of the script, the 100 seconds of outages that a run plays. It is the clock of the
//! circuit.

use std::{
    cell::Cell,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
};

use bench::{Amount, Config};
use clock::{Clock, PreciseClock, Time};

use crate::script::SCRIPT_MICROS;

/// Advances with each call, so that every machine runs the whole script, however fast it is. If a duration
/// was specified, it follows real time.
#[derive(Clone, Debug)]
pub(crate) struct Timeline(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    nanos: AtomicU64,
    pace: Pace,
}

#[derive(Debug)]
enum Pace {
    Calls {
        nanos_per_call: f64,
    },
    /// Real time since the first call, accelerated by `speed`.
    Real {
        speed: f64,
        clock: PreciseClock,
        first_call_at: OnceLock<Time>,
    },
}

/// The resolution, as that of a coarse clock: most calls do not have to write the time.
const RESOLUTION_NANOS: u64 = 1_000_000;
/// The runner numbers the calls of a warm-up from here.
pub(crate) const FIRST_WARMUP_INDEX: u64 = 1 << 62;

/// Whether call number `index` belongs to a warm-up.
pub(crate) const fn is_warmup(index: u64) -> bool {
    index >= FIRST_WARMUP_INDEX
}

thread_local! {
    /// The time that [`as_of`] has set for this thread.
    static AS_OF: Cell<Option<Time>> = const { Cell::new(None) };
}

/// Runs `action` with the clock of this thread set to `micros` of the script.
#[inline]
pub(crate) fn as_of(micros: u64, action: impl FnOnce()) {
    AS_OF.set(Some(Time::from_nanos(micros * 1_000)));
    action();
    AS_OF.set(None);
}

impl Timeline {
    pub(crate) fn new(config: &Config) -> Self {
        let script_nanos = (SCRIPT_MICROS * 1_000) as f64;
        let pace = match config.amount {
            Amount::Requests(requests) => Pace::Calls {
                nanos_per_call: script_nanos / requests.max(1) as f64,
            },
            Amount::Duration(duration) => {
                let speed = script_nanos / duration.as_nanos().max(1) as f64;
                Pace::Real {
                    speed,
                    clock: config.clock.clone(),
                    first_call_at: OnceLock::new(),
                }
            }
        };

        Self(Arc::new(Inner {
            nanos: AtomicU64::new(0),
            pace,
        }))
    }

    /// Advances the time to that of call number `index`. The time does not advance during a warm-up.
    pub(crate) fn advance_to(&self, index: u64) {
        if is_warmup(index) {
            return;
        }

        let nanos = match &self.0.pace {
            Pace::Calls { nanos_per_call } => (index + 1) as f64 * nanos_per_call,
            Pace::Real {
                speed,
                clock,
                first_call_at,
            } => {
                let now = clock.now();
                let elapsed = now.since(*first_call_at.get_or_init(|| now));
                elapsed.as_nanos() as f64 * speed
            }
        };

        // Rounded down to the resolution.
        let nanos = nanos as u64 / RESOLUTION_NANOS * RESOLUTION_NANOS;
        // The load avoids a write to the shared cache line if the time is current.
        if nanos > self.0.nanos.load(Ordering::Relaxed) {
            self.0.nanos.fetch_max(nanos, Ordering::AcqRel);
        }
    }
}

impl Clock for Timeline {
    #[inline]
    fn now(&self) -> Time {
        AS_OF
            .get()
            .unwrap_or_else(|| Time::from_nanos(self.0.nanos.load(Ordering::Acquire)))
    }
}
