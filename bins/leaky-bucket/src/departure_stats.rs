//! Records each *arrival* (an entry is appended to the stream) and each *departure* (a shaper releases it),
//! and checks the departures against the rate.
//!
//! Publisher 0 sends a *flood*, far more entries than the *others*. The use of the rate and the fairness are
//! measured until the others have no entries left. After that, the flood departs alone.
//!
//! A *gap* is the time between two consecutive departures. Times are nanoseconds since the start of the run.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use bench::{BoxError, Invariant, format::grouped};
use clock::{Clock, PreciseClock, Time};
use hdrhistogram::Histogram;
use parking_lot::Mutex;
use streams::{Delivery, Meter};

use crate::{Args, cpu_waits::CpuWaits, drive::MIN_PUBLISHERS_FOR_FAIRNESS, payload, timeline::Timeline};

/// A departure that is this many nanoseconds late is checked for whether its thread waited for a CPU.
const MIN_EXAMINED_DELAY: u64 = 50_000;

#[derive(Debug)]
pub(crate) struct DepartureStats {
    clock: PreciseClock,
    start: Time,
    /// Time between two departures, in nanoseconds.
    pub(crate) interval: u64,
    pub(crate) arrived: AtomicU64,
    pub(crate) arrivals: Timeline,
    pub(crate) departures: Timeline,
    /// Entries that departed, without repetitions.
    pub(crate) departed: AtomicU64,
    pub(crate) repeated: AtomicU64,
    out_of_order: AtomicU64,
    pub(crate) spacing: Mutex<Spacing>,
    /// For each publisher, the number of its last departed entry, from 1; 0 if none has departed.
    last_departed: Box<[AtomicU32]>,
    /// For all publishers except the first: how many entries have arrived, and how many have departed.
    others_arrived: AtomicU64,
    others_departed: AtomicU64,
    /// How many entries these publishers send in total.
    all_others: u64,
    /// Departures of the first publisher while others waited.
    contested: AtomicU64,
    others_done: Snapshot,
    /// How long entries could not depart because a thread waited for a CPU, in nanoseconds.
    cpu_wait_nanos: AtomicU64,
    arrivals_metered: Mutex<Metered>,
    /// When a consumer was killed; 0 if none was.
    pub(crate) killed: AtomicU64,
}

/// The state when the last entry of the other publishers departed.
#[derive(Debug, Default)]
struct Snapshot {
    /// In nanoseconds since the start.
    at: AtomicU64,
    /// The number of gaps so far.
    gaps: AtomicU64,
    cpu_wait_nanos: AtomicU64,
    contested: AtomicU64,
}

/// The gaps between departures.
#[derive(Debug)]
pub(crate) struct Spacing {
    /// The times of the first and of the latest departure; 0 before any departure.
    first: u64,
    pub(crate) last: u64,
    /// The number of gaps that were shorter than the interval of the rate, and the shortest gap.
    too_close: u64,
    min_gap: u64,
    pub(crate) gaps: Histogram<u64>,
    meter: Metered,
}

/// A leaky bucket that delays nothing and only judges events. An event *conforms* if it is within the rate.
#[derive(Debug)]
struct Metered {
    meter: Meter,
    conforming: u64,
}

impl Metered {
    fn new(args: &Args) -> Self {
        Self {
            meter: Meter::new(args.interval(), 1),
            conforming: 0,
        }
    }

    fn count(&mut self, now: Time, events: u64) {
        for _ in 0..events {
            self.conforming += u64::from(self.meter.conforms(now));
        }
    }
}

impl Spacing {
    /// Records a departure, and returns by how many nanoseconds its gap exceeded `interval`. `now` and `at`
    /// are the same moment: as a reading of the clock, and since the start.
    fn note(&mut self, now: Time, at: u64, interval: u64) -> u64 {
        self.meter.count(now, 1);

        if self.last == 0 {
            self.first = at;
            self.last = at;
            return 0;
        }

        // A thread that was suspended after reading the clock may record its departure after the next one.
        let gap = at.abs_diff(self.last);
        self.last = self.last.max(at);
        self.too_close += u64::from(gap < interval);
        self.min_gap = self.min_gap.min(gap);
        self.gaps.saturating_record(gap.max(1));
        gap.saturating_sub(interval)
    }
}

impl DepartureStats {
    pub(crate) fn new(args: &Args) -> Result<Self, BoxError> {
        const HOUR: u64 = 3_600_000_000_000;

        let clock = PreciseClock::new();

        Ok(Self {
            start: clock.now(),
            clock,
            interval: args.interval().as_nanos() as u64,
            arrived: AtomicU64::new(0),
            arrivals: Timeline::default(),
            departures: Timeline::default(),
            departed: AtomicU64::new(0),
            repeated: AtomicU64::new(0),
            out_of_order: AtomicU64::new(0),
            spacing: Mutex::new(Spacing {
                first: 0,
                last: 0,
                too_close: 0,
                min_gap: u64::MAX,
                gaps: Histogram::new_with_bounds(1, HOUR, 3)?,
                meter: Metered::new(args),
            }),
            last_departed: (0..args.publishers).map(|_| AtomicU32::new(0)).collect(),
            others_arrived: AtomicU64::new(0),
            others_departed: AtomicU64::new(0),
            all_others: (args.publishers - 1) * args.burst,
            contested: AtomicU64::new(0),
            others_done: Snapshot::default(),
            cpu_wait_nanos: AtomicU64::new(0),
            arrivals_metered: Mutex::new(Metered::new(args)),
            killed: AtomicU64::new(0),
        })
    }

    /// Records arrivals from a publisher.
    pub(crate) fn arrive(&self, publisher: u32, count: u64) {
        let now = self.clock.now();
        self.arrived.fetch_add(count, Ordering::AcqRel);

        if publisher > 0 {
            self.others_arrived.fetch_add(count, Ordering::AcqRel);
        }

        self.arrivals
            .add(now.since(self.start).as_nanos() as u64, count as u32);
        self.arrivals_metered.lock().count(now, count);
    }

    /// Records a departure at `now`. `cpu_waits` are those of the thread.
    pub(crate) fn depart(&self, entry: &Delivery, now: Time, cpu_waits: &mut CpuWaits) {
        let at = now.since(self.start).as_nanos() as u64;
        let late = self.spacing.lock().note(now, at, self.interval);
        if late >= MIN_EXAMINED_DELAY {
            self.cpu_wait_nanos
                .fetch_add(late.min(cpu_waits.since()), Ordering::AcqRel);
        }

        self.departures.add(at, 1);
        // An unreadable payload fails the check of the order.
        let Some((publisher, number)) = payload::read(entry.payload()) else {
            self.out_of_order.fetch_add(1, Ordering::Relaxed);
            return;
        };

        let Some(last_departed) = self.last_departed.get(publisher) else {
            return;
        };

        let before = last_departed.load(Ordering::Acquire);
        if number <= before {
            self.repeated.fetch_add(1, Ordering::Relaxed);
            return;
        }

        last_departed.store(number, Ordering::Release);
        self.out_of_order
            .fetch_add(u64::from(number != before + 1), Ordering::Relaxed);

        self.count_for_fairness(publisher, at);
        self.departed.fetch_add(1, Ordering::AcqRel);
    }

    /// Counts the first departure of an entry, `at` nanoseconds after the start.
    fn count_for_fairness(&self, publisher: usize, at: u64) {
        if publisher == 0 {
            let do_others_wait = load(&self.others_arrived) > load(&self.others_departed);
            self.contested
                .fetch_add(u64::from(do_others_wait), Ordering::AcqRel);
            return;
        }

        let others_departed = self.others_departed.fetch_add(1, Ordering::AcqRel) + 1;
        if others_departed == self.all_others {
            let done = &self.others_done;
            done.at.store(at, Ordering::Release);
            done.gaps.store(self.spacing.lock().gaps.len(), Ordering::Release);
            done.cpu_wait_nanos
                .store(load(&self.cpu_wait_nanos), Ordering::Release);
            done.contested.store(load(&self.contested), Ordering::Release);
        }
    }

    /// Records that a consumer is killed now.
    pub(crate) fn kill(&self) {
        self.killed.store(
            self.clock.now().since(self.start).as_nanos() as u64,
            Ordering::Release,
        );
    }

    /// The part of the rate that was used while several publishers had waiting entries.
    pub(crate) fn used(&self) -> f64 {
        self.used_without(0)
    }

    /// The part of the rate that was used, without the time in which threads waited for a CPU.
    pub(crate) fn used_without_cpu_waits(&self) -> f64 {
        self.used_without(load(&self.others_done.cpu_wait_nanos))
    }

    /// The time that the gaps would take at the full rate, divided by the time that they took.
    fn used_without(&self, cpu_wait_nanos: u64) -> f64 {
        let count = load(&self.others_done.gaps);
        let elapsed = load(&self.others_done.at).saturating_sub(self.spacing.lock().first);
        count as f64 * self.interval as f64 / elapsed.saturating_sub(cpu_wait_nanos).max(1) as f64
    }

    /// Departures per second until a consumer was killed.
    pub(crate) fn rate_before(&self, killed: u64) -> f64 {
        let first = self.spacing.lock().first;
        f64::from(self.departures.until(killed)) * 1e9 / killed.saturating_sub(first).max(1) as f64
    }

    /// The time of the last departure.
    pub(crate) fn end(&self) -> u64 {
        self.spacing.lock().last
    }

    /// Jain's fairness index (Jain, Chiu and Hawe, 1984) of the departures of each publisher, at the time
    /// when only the first one had entries left: 1 if all are equal. Departures of the first publisher while
    /// no other waited do not count.
    pub(crate) fn fairness(&self, burst: u64) -> f64 {
        let count = self.last_departed.len() as f64;
        let burst = burst as f64;
        let flooded = load(&self.others_done.contested) as f64;
        let sum = (count - 1.0) * burst + flooded;
        let squares = (count - 1.0) * burst * burst + flooded * flooded;
        sum * sum / (count * squares)
    }

    /// Number of arrivals and of departures that conform to the rate.
    pub(crate) fn conforming(&self) -> (u64, u64) {
        (
            self.arrivals_metered.lock().conforming,
            self.spacing.lock().meter.conforming,
        )
    }

    pub(crate) fn invariants(&self, args: &Args, was_interrupted: bool) -> Vec<Invariant> {
        let arrived = load(&self.arrived);
        let departed = load(&self.departed);
        let Spacing {
            too_close, min_gap, ..
        } = *self.spacing.lock();

        let mut invariants = vec![
            Invariant::new(
                "no window of length T has more than rate x T + 1 departures",
                too_close == 0,
                format!(
                    "{} were too close; the smallest gap is {min_gap} ns of {}",
                    grouped(too_close),
                    self.interval
                ),
            ),
            Invariant::new(
                "each entry departed",
                departed == arrived || was_interrupted,
                format!(
                    "{} of {}, {} of them again",
                    grouped(departed),
                    grouped(arrived),
                    load(&self.repeated)
                ),
            ),
            Invariant::new(
                "entries of a publisher departed in their order",
                load(&self.out_of_order) == 0,
                format!("{} did not", grouped(load(&self.out_of_order))),
            ),
        ];

        if !args.kill_consumer {
            let again = load(&self.repeated);
            let detail = format!("{} did not", grouped(again));
            invariants.push(Invariant::new("each entry departed once", again == 0, detail));
        }

        // Fairness is checked only if publishers had to compete for the rate. If entries arrive more slowly
        // than the rate, or a dead consumer holds them, the flood rightly takes the spare departures.
        let is_scarce = self.used() >= 0.9 && !args.kill_consumer;
        if args.flood() > 0 && args.publishers >= MIN_PUBLISHERS_FOR_FAIRNESS && !was_interrupted && is_scarce
        {
            let fairness = self.fairness(args.burst);
            let detail = format!("Jain's index is {fairness:.4}");

            invariants.push(Invariant::new(
                "a flood starves no publisher: fairness of 0.95 at least",
                fairness >= 0.95,
                detail,
            ));
        }

        invariants
    }
}

fn load(count: &AtomicU64) -> u64 {
    count.load(Ordering::Acquire)
}
