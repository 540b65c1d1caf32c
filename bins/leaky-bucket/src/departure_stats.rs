//! Records each arrival and departure, and checks them against the rate.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use bench::{BoxError, Invariant, format::grouped};
use clock::{Clock, PreciseClock, Time};
use hdrhistogram::Histogram;
use parking_lot::Mutex;
use streams::{Delivery, Meter};

use crate::{Args, drive::FAIR, payload, timeline::Timeline, waits::Waits};

/// Delays from this many nanoseconds on are examined for their cause.
const LATE: u64 = 50_000;

#[derive(Debug)]
pub(crate) struct DepartureStats {
    clock: PreciseClock,
    began: Time,
    /// Time between two departures, in nanoseconds.
    pub(crate) interval: u64,
    pub(crate) arrived: AtomicU64,
    pub(crate) arrivals: Timeline,
    pub(crate) departures: Timeline,
    /// Entries that departed, without repetitions.
    pub(crate) departed: AtomicU64,
    pub(crate) repeated: AtomicU64,
    misplaced: AtomicU64,
    pub(crate) spacing: Mutex<Spacing>,
    /// The number of the last departed entry of each publisher.
    served: Box<[AtomicU32]>,
    /// For all publishers except the first: how many entries have arrived, and how many have departed.
    others: (AtomicU64, AtomicU64),
    /// How many entries these publishers send in total.
    all_others: u64,
    /// Departures of the first publisher while others waited, and their number when the others had no entries
    /// left.
    contested: AtomicU64,
    flooded: AtomicU64,
    /// When the others had no entries left: the time, the number of departures, and for how long they had
    /// been held up.
    served_all: (AtomicU64, AtomicU64, AtomicU64),
    /// How long entries could not depart because a thread waited for a processor, in nanoseconds.
    held_up: AtomicU64,
    arrivals_metered: Mutex<Metered>,
    /// When a consumer was killed.
    pub(crate) killed: AtomicU64,
}

/// The intervals between departures, in nanoseconds. Times count from the start of the run.
#[derive(Debug)]
pub(crate) struct Spacing {
    first: u64,
    pub(crate) last: u64,
    /// Number of intervals that were too short, and the shortest one.
    near: u64,
    least: u64,
    pub(crate) gaps: Histogram<u64>,
    meter: Metered,
}

/// The leaky bucket as a meter, and how many events it found conforming.
#[derive(Debug)]
struct Metered(Meter, u64);

impl Metered {
    fn count(&mut self, now: Time, events: u64) {
        self.1 += (0..events).filter(|_| self.0.conforms(now)).count() as u64;
    }
}

impl Spacing {
    /// Records a departure, and returns how late it was.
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
        self.near += u64::from(gap < interval);
        self.least = self.least.min(gap);
        self.gaps.saturating_record(gap.max(1));
        gap.saturating_sub(interval)
    }
}

impl DepartureStats {
    pub(crate) fn new(args: &Args) -> Result<Self, BoxError> {
        const HOUR: u64 = 3_600_000_000_000;

        let clock = PreciseClock::new();
        let meter = || Metered(Meter::new(args.interval(), 1), 0);

        Ok(Self {
            began: clock.now(),
            clock,
            interval: args.interval().as_nanos() as u64,
            arrived: AtomicU64::new(0),
            arrivals: Timeline::default(),
            departures: Timeline::default(),
            departed: AtomicU64::new(0),
            repeated: AtomicU64::new(0),
            misplaced: AtomicU64::new(0),
            spacing: Mutex::new(Spacing {
                first: 0,
                last: 0,
                near: 0,
                least: u64::MAX,
                gaps: Histogram::new_with_bounds(1, HOUR, 3)?,
                meter: meter(),
            }),
            served: (0..args.publishers).map(|_| AtomicU32::new(0)).collect(),
            others: (AtomicU64::new(0), AtomicU64::new(0)),
            all_others: (args.publishers - 1) * args.burst,
            contested: AtomicU64::new(0),
            flooded: AtomicU64::new(0),
            served_all: (AtomicU64::new(0), AtomicU64::new(0), AtomicU64::new(0)),
            held_up: AtomicU64::new(0),
            arrivals_metered: Mutex::new(meter()),
            killed: AtomicU64::new(0),
        })
    }

    /// Records arrivals from a publisher.
    pub(crate) fn arrive(&self, publisher: u32, count: u64) {
        let now = self.clock.now();
        self.arrived.fetch_add(count, Ordering::AcqRel);

        if publisher > 0 {
            self.others.0.fetch_add(count, Ordering::AcqRel);
        }

        self.arrivals
            .add(now.since(self.began).as_nanos() as u64, count as u32);
        self.arrivals_metered.lock().count(now, count);
    }

    /// Records a departure at `now`. `waits` are those of the thread.
    pub(crate) fn depart(&self, entry: &Delivery, now: Time, waits: &mut Waits) {
        let at = now.since(self.began).as_nanos() as u64;
        let late = self.spacing.lock().note(now, at, self.interval);
        if late >= LATE {
            self.held_up.fetch_add(late.min(waits.since()), Ordering::AcqRel);
        }

        self.departures.add(at, 1);
        let Some((publisher, number)) = payload::read(entry.payload()) else {
            self.misplaced.fetch_add(1, Ordering::Relaxed);
            return;
        };

        let Some(served) = self.served.get(publisher) else {
            return;
        };

        let before = served.load(Ordering::Acquire);
        if number <= before {
            self.repeated.fetch_add(1, Ordering::Relaxed);
            return;
        }

        served.store(number, Ordering::Release);
        self.misplaced
            .fetch_add(u64::from(number != before + 1), Ordering::Relaxed);

        let (others_came, others_left) = &self.others;
        if publisher == 0 {
            let do_others_wait = others_came.load(Ordering::Acquire) > others_left.load(Ordering::Acquire);
            self.contested
                .fetch_add(u64::from(do_others_wait), Ordering::AcqRel);
        } else if others_left.fetch_add(1, Ordering::AcqRel) + 1 == self.all_others {
            self.flooded
                .store(self.contested.load(Ordering::Acquire), Ordering::Release);
            self.served_all.0.store(at, Ordering::Release);
            self.served_all
                .1
                .store(self.spacing.lock().gaps.len(), Ordering::Release);
            self.served_all
                .2
                .store(self.held_up.load(Ordering::Acquire), Ordering::Release);
        }

        self.departed.fetch_add(1, Ordering::AcqRel);
    }

    pub(crate) fn kill(&self) {
        self.killed.store(
            self.clock.now().since(self.began).as_nanos() as u64,
            Ordering::Release,
        );
    }

    /// The part of the rate that was used while several publishers had waiting entries.
    pub(crate) fn used(&self) -> f64 {
        self.used_without(0)
    }

    /// The same, without the time in which threads waited for a processor.
    pub(crate) fn used_with_processor(&self) -> f64 {
        self.used_without(self.served_all.2.load(Ordering::Acquire))
    }

    fn used_without(&self, held_up: u64) -> f64 {
        let count = self.served_all.1.load(Ordering::Acquire);
        let took = self
            .served_all
            .0
            .load(Ordering::Acquire)
            .saturating_sub(self.spacing.lock().first);
        count as f64 * self.interval as f64 / took.saturating_sub(held_up).max(1) as f64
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
        let count = self.served.len() as f64;
        let burst = burst as f64;
        let flooded = self.flooded.load(Ordering::Acquire) as f64;
        let sum = (count - 1.0) * burst + flooded;
        let squares = (count - 1.0) * burst * burst + flooded * flooded;
        sum * sum / (count * squares)
    }

    /// Number of arrivals and of departures that conform to the rate.
    pub(crate) fn conforming(&self) -> (u64, u64) {
        (self.arrivals_metered.lock().1, self.spacing.lock().meter.1)
    }

    pub(crate) fn invariants(&self, args: &Args, was_cut: bool) -> Vec<Invariant> {
        let get = |count: &AtomicU64| count.load(Ordering::Acquire);
        let arrived = get(&self.arrived);
        let departed = get(&self.departed);
        let Spacing { near, least, .. } = *self.spacing.lock();

        let mut invariants = vec![
            Invariant::new(
                "no window of length T has more than rate x T + 1 departures",
                near == 0,
                format!(
                    "{} were too close; the smallest gap is {least} ns of {}",
                    grouped(near),
                    self.interval
                ),
            ),
            Invariant::new(
                "each entry departed",
                departed == arrived || was_cut,
                format!(
                    "{} of {}, {} of them again",
                    grouped(departed),
                    grouped(arrived),
                    get(&self.repeated)
                ),
            ),
            Invariant::new(
                "entries of a publisher departed in their order",
                get(&self.misplaced) == 0,
                format!("{} did not", grouped(get(&self.misplaced))),
            ),
        ];

        if !args.kill_consumer {
            let again = get(&self.repeated);
            let detail = format!("{} did not", grouped(again));
            invariants.push(Invariant::new("each entry departed once", again == 0, detail));
        }

        // If entries arrive more slowly than the rate, or a dead consumer holds them, a flood uses the
        // remaining time.
        let is_scarce = self.used() >= 0.9 && !args.kill_consumer;
        if args.flood() > 0 && args.publishers >= FAIR && !was_cut && is_scarce {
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
