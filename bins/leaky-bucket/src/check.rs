//! Records each *arrival* (an entry is appended to the stream) and each *departure* (a shaper releases it),
//! and checks the departures against the rate.
//!
//! Publisher 0 sends a *flood*, far more entries than the *others*. The use of the rate and the fairness are
//! measured until the others have no entries left. After that, the flood departs alone.
//!
//! A *gap* is the time between two consecutive departures. Times are nanoseconds since the start of the run.

use std::{
    mem,
    sync::atomic::{AtomicU32, AtomicU64, Ordering},
    time::Duration,
};

use bench::{BoxError, Check, Completion, Label, Stage};
use binkit::{count_or_no, part_of};
use clock::{Clock, PreciseClock, Time};
use hdrhistogram::Histogram;
use parking_lot::Mutex;
use streams::{Delivery, Meter};

use crate::{
    Args,
    cpu_waits::CpuWaits,
    payload::{self, Header},
    timeline::Timeline,
};

/// With fewer publishers, fairness is not checked.
pub(crate) const MIN_PUBLISHERS_FOR_FAIRNESS: u64 = 100;
/// A departure that is this many nanoseconds late is checked for whether its thread waited for a CPU.
const MIN_EXAMINED_DELAY: u64 = 50_000;
/// The waits of at most this many publishers are timed, since each needs memory.
const MAX_TIMED_PUBLISHERS: u64 = 1 << 20;

#[derive(Debug)]
pub(crate) struct DepartureStats {
    clock: PreciseClock,
    start: Time,
    /// Time between two departures, in nanoseconds.
    interval: u64,
    pub(crate) arrived: AtomicU64,
    pub(crate) arrivals: Timeline,
    pub(crate) departures: Timeline,
    /// Entries that departed, without duplicates.
    pub(crate) departed: AtomicU64,
    pub(crate) duplicates: AtomicU64,
    out_of_order: AtomicU64,
    pub(crate) spacing: Mutex<Spacing>,
    /// For each publisher, the sequence number of its last departed entry, from 1; 0 if none has departed.
    last_sequences: Box<[AtomicU32]>,
    /// One publisher in this many is timed.
    timing_interval: u32,
    /// When each timed publisher began to send.
    send_times: Box<[AtomicU64]>,
    /// The times from sending to the departure.
    pub(crate) waits: Stage,
    /// How many entries of the others have arrived, and how many have departed.
    others_arrived: AtomicU64,
    others_departed: AtomicU64,
    /// How many entries the others send in total.
    others_total: u64,
    /// Departures of the flood while others waited for the same shaper.
    contested_flood: AtomicU64,
    others_done: Snapshot,
    /// How long entries could not depart because a thread waited for a CPU, in nanoseconds.
    cpu_wait_nanos: AtomicU64,
    /// Counts the arrivals that were within the rate already.
    arrival_meter: Mutex<CountingMeter>,
    /// When a consumer was killed; 0 if none was.
    pub(crate) kill_time: AtomicU64,
}

/// The state when the last entry of the other publishers departed.
#[derive(Debug, Default)]
struct Snapshot {
    time: AtomicU64,
    /// The number of gaps so far.
    gaps: AtomicU64,
    cpu_wait_nanos: AtomicU64,
}

/// What one shaper carries from a departure to the next.
#[derive(Debug, Default)]
pub(crate) struct ShaperState {
    cpu_waits: CpuWaits,
    /// Its departures of the flood while others waited anywhere, since it last served one of them.
    flood_streak: u64,
}

/// The gaps between departures.
#[derive(Debug)]
pub(crate) struct Spacing {
    /// The times of the first and of the latest departure; 0 before any departure.
    first_time: u64,
    last_time: u64,
    /// The number of gaps that were shorter than the interval of the rate, and the shortest gap.
    too_close: u64,
    min_gap: u64,
    pub(crate) gaps: Histogram<u64>,
    meter: CountingMeter,
}

/// A leaky bucket that delays nothing and only judges events. An event *conforms* if it is within the rate.
#[derive(Debug)]
struct CountingMeter {
    meter: Meter,
    conforming: u64,
}

impl DepartureStats {
    pub(crate) fn new(args: &Args) -> Result<Self, BoxError> {
        const HOUR_NANOS: u64 = 3_600_000_000_000;

        let clock = PreciseClock::new();
        let timing_interval = args.publishers.div_ceil(MAX_TIMED_PUBLISHERS);
        let timed_publishers = args.publishers.div_ceil(timing_interval);

        Ok(Self {
            start: clock.now(),
            clock,
            interval: args.interval().as_nanos() as u64,
            arrived: AtomicU64::new(0),
            arrivals: Timeline::default(),
            departures: Timeline::default(),
            departed: AtomicU64::new(0),
            duplicates: AtomicU64::new(0),
            out_of_order: AtomicU64::new(0),
            spacing: Mutex::new(Spacing {
                first_time: 0,
                last_time: 0,
                too_close: 0,
                min_gap: u64::MAX,
                // Gaps from a nanosecond to an hour, with three significant digits.
                gaps: Histogram::new_with_bounds(1, HOUR_NANOS, 3)?,
                meter: CountingMeter::new(args),
            }),
            last_sequences: (0..args.publishers).map(|_| AtomicU32::new(0)).collect(),
            timing_interval: timing_interval as u32,
            send_times: (0..timed_publishers).map(|_| AtomicU64::new(0)).collect(),
            waits: Stage::new(1),
            others_arrived: AtomicU64::new(0),
            others_departed: AtomicU64::new(0),
            others_total: (args.publishers - 1) * args.burst,
            contested_flood: AtomicU64::new(0),
            others_done: Snapshot::default(),
            cpu_wait_nanos: AtomicU64::new(0),
            arrival_meter: Mutex::new(CountingMeter::new(args)),
            kill_time: AtomicU64::new(0),
        })
    }

    /// Records that a publisher begins to send its entries.
    pub(crate) fn record_sending(&self, publisher: u32) {
        if let Some(send_time) = self.send_time(publisher) {
            store(send_time, self.since_start(self.clock.now()));
        }
    }

    /// `None` if the publisher is not timed.
    fn send_time(&self, publisher: u32) -> Option<&AtomicU64> {
        let is_timed = publisher.is_multiple_of(self.timing_interval);
        is_timed.then(|| &self.send_times[(publisher / self.timing_interval) as usize])
    }

    /// Records arrivals from a publisher.
    pub(crate) fn record_arrivals(&self, publisher: u32, count: u64) {
        let now = self.clock.now();
        self.arrived.fetch_add(count, Ordering::AcqRel);

        if publisher > 0 {
            self.others_arrived.fetch_add(count, Ordering::AcqRel);
        }

        self.arrivals.add(self.since_start(now), count as u32);
        self.arrival_meter.lock().record(now, count);
    }

    /// Records a departure at `now`, on the thread of `shaper`.
    pub(crate) fn record_departure(&self, entry: &Delivery, now: Time, shaper: &mut ShaperState) {
        let time = self.since_start(now);
        let delay = self.spacing.lock().record(now, time, self.interval);
        // The part of a delay in which this thread had no CPU is not the fault of the shaper.
        // `rate_used_without_cpu_waits` leaves it out.
        if delay >= MIN_EXAMINED_DELAY {
            let cpu_wait = delay.min(shaper.cpu_waits.nanos_since_last_call());
            self.cpu_wait_nanos.fetch_add(cpu_wait, Ordering::AcqRel);
        }
        self.departures.add(time, 1);

        // An unreadable payload fails the check of the order.
        let Some(Header { publisher, sequence }) = payload::header(entry.payload()) else {
            self.out_of_order.fetch_add(1, Ordering::Relaxed);
            return;
        };
        // An entry that is left from the warm-up belongs to no publisher.
        let Some(last_sequence) = self.last_sequences.get(publisher as usize) else {
            return;
        };

        let previous = last_sequence.load(Ordering::Acquire);
        if sequence <= previous {
            self.duplicates.fetch_add(1, Ordering::Relaxed);
            return;
        }

        last_sequence.store(sequence, Ordering::Release);
        if sequence != previous + 1 {
            self.out_of_order.fetch_add(1, Ordering::Relaxed);
        }

        // The flood is sampled like the publishers, so that it keeps its weight.
        let is_sampled = publisher > 0 || sequence.is_multiple_of(self.timing_interval);
        if is_sampled && let Some(send_time) = self.send_time(publisher) {
            self.waits
                .record(Duration::from_nanos(time.saturating_sub(load(send_time))));
        }

        self.count_for_fairness(publisher, time, shaper);
        self.departed.fetch_add(1, Ordering::AcqRel);
    }

    /// Counts a departure that is no duplicate. The last one of the others takes the snapshot.
    fn count_for_fairness(&self, publisher: u32, time: u64, shaper: &mut ShaperState) {
        if publisher == 0 {
            let are_others_waiting = load(&self.others_arrived) > load(&self.others_departed);
            shaper.flood_streak += u64::from(are_others_waiting);
            return;
        }

        // Keys take turns within a shaper. One that has only the flood left rightly keeps its share of the
        // rate, so a streak counts only once it turns out that another publisher was behind it.
        self.contested_flood
            .fetch_add(mem::take(&mut shaper.flood_streak), Ordering::AcqRel);

        let others_departed = self.others_departed.fetch_add(1, Ordering::AcqRel) + 1;
        if others_departed == self.others_total {
            let snapshot = &self.others_done;
            store(&snapshot.time, time);
            store(&snapshot.gaps, self.spacing.lock().gaps.len());
            store(&snapshot.cpu_wait_nanos, load(&self.cpu_wait_nanos));
        }
    }

    /// Records that a consumer is killed now.
    pub(crate) fn record_kill(&self) {
        store(&self.kill_time, self.since_start(self.clock.now()));
    }

    fn since_start(&self, now: Time) -> u64 {
        now.since(self.start).as_nanos() as u64
    }

    /// The departures so far. The time since the last one does not count.
    pub(crate) fn completion(&self) -> Completion {
        let idle_nanos = self
            .since_start(self.clock.now())
            .saturating_sub(self.last_departure_time());

        Completion::new("departures", load(&self.departed))
            .with_latency_of(&self.waits)
            .with_idle(Duration::from_nanos(idle_nanos))
    }

    /// The share of the rate that was used until the others had no entries left.
    pub(crate) fn rate_used(&self) -> f64 {
        self.rate_used_without(0)
    }

    /// The share of the rate that was used, without the time in which threads waited for a CPU.
    pub(crate) fn rate_used_without_cpu_waits(&self) -> f64 {
        self.rate_used_without(load(&self.others_done.cpu_wait_nanos))
    }

    /// The time that the gaps would take at the full rate, divided by the time that they took.
    fn rate_used_without(&self, excluded_nanos: u64) -> f64 {
        let ideal_nanos = load(&self.others_done.gaps) as f64 * self.interval as f64;
        let elapsed_nanos = load(&self.others_done.time).saturating_sub(self.spacing.lock().first_time);
        let counted_nanos = elapsed_nanos.saturating_sub(excluded_nanos).max(1);
        ideal_nanos / counted_nanos as f64
    }

    /// The highest rate of departures over 10 ms, per second.
    pub(crate) fn peak_rate(&self) -> f64 {
        // Counting alone overstates a low rate, since a single departure in 10 ms would be 100/s.
        let by_spacing = 1e9 / self.spacing.lock().min_gap as f64;
        self.departures.peak_rate().min(by_spacing)
    }

    /// Departures per second, from the first one until `time`.
    pub(crate) fn rate_before(&self, time: u64) -> f64 {
        let elapsed_nanos = time.saturating_sub(self.spacing.lock().first_time).max(1);
        f64::from(self.departures.count_until(time)) * 1e9 / elapsed_nanos as f64
    }

    pub(crate) fn last_departure_time(&self) -> u64 {
        self.spacing.lock().last_time
    }

    /// Jain's fairness index (Jain, Chiu and Hawe, 1984) of the departures of each publisher, at the time
    /// when only the flood had entries left: 1 if all are equal. Departures of the flood count only if they
    /// were *contested*: other entries were waiting for the same shaper.
    pub(crate) fn fairness(&self, burst: u64) -> f64 {
        let publishers = self.last_sequences.len() as f64;
        let others = publishers - 1.0;
        let burst = burst as f64;
        let flood = load(&self.contested_flood) as f64;

        // By then, each of the others has had `burst` departures.
        let sum = others * burst + flood;
        let sum_of_squares = others * burst * burst + flood * flood;
        sum * sum / (publishers * sum_of_squares)
    }

    /// The number of arrivals that were within the rate.
    pub(crate) fn conforming_arrivals(&self) -> u64 {
        self.arrival_meter.lock().conforming
    }

    /// The number of departures that were within the rate.
    pub(crate) fn conforming_departures(&self) -> u64 {
        self.spacing.lock().meter.conforming
    }

    /// Checks the conditions that a correct run meets.
    pub(crate) fn invariants(&self, args: &Args, was_cut_short: bool) -> Vec<Check> {
        let mut invariants = vec![
            self.check_rate(),
            self.check_all_departed(was_cut_short),
            expect_none(
                Label::new("in_order", "entries of a publisher departed in their order"),
                &self.out_of_order,
            ),
        ];

        // The entries of a killed consumer depart again.
        if !args.kill_consumer {
            invariants.push(expect_none(
                Label::new("departed_once", "each entry departed once"),
                &self.duplicates,
            ));
        }

        // Fairness is checked only if publishers had to compete for the rate. If entries arrive more slowly
        // than the rate, or a dead consumer holds them, the flood rightly takes the spare departures.
        let was_rate_scarce = self.rate_used() >= 0.9 && !args.kill_consumer;
        let has_rivals = args.flood() > 0 && args.publishers >= MIN_PUBLISHERS_FOR_FAIRNESS;
        if was_rate_scarce && has_rivals && !was_cut_short {
            invariants.push(self.check_fairness(args.burst));
        }

        invariants
    }

    fn check_rate(&self) -> Check {
        let Spacing {
            too_close, min_gap, ..
        } = *self.spacing.lock();

        Check::new(
            Label::new(
                "within_rate",
                "no window of length T has more than rate x T + 1 departures",
            )
            .shown_as("departures never exceeded the rate"),
            too_close == 0,
            format!(
                "{} departures came faster than the limit; the smallest gap was {min_gap} ns, and the limit is {} ns",
                count_or_no(too_close),
                self.interval
            ),
        )
    }

    fn check_all_departed(&self, was_cut_short: bool) -> Check {
        let arrived = load(&self.arrived);
        let departed = load(&self.departed);

        Check::new(
            Label::new("all_departed", "each entry departed"),
            departed == arrived || was_cut_short,
            format!(
                "{} entries departed, with {} duplicates",
                part_of(departed, arrived),
                count_or_no(load(&self.duplicates))
            ),
        )
    }

    fn check_fairness(&self, burst: u64) -> Check {
        let fairness = self.fairness(burst);

        Check::new(
            Label::new("fair", "a flood starves no publisher: fairness of 0.95 at least")
                .shown_as("a flood starved no other publisher"),
            fairness >= 0.95,
            format!("Jain's index is {fairness:.4}"),
        )
    }
}

impl Spacing {
    /// Records a departure, and returns by how many nanoseconds its gap exceeded `interval`. `now` and `time`
    /// are the same moment: as a reading of the clock, and since the start.
    fn record(&mut self, now: Time, time: u64, interval: u64) -> u64 {
        self.meter.record(now, 1);

        if self.last_time == 0 {
            self.first_time = time;
            self.last_time = time;
            return 0;
        }

        // A thread that was suspended after reading the clock may record its departure after the next one.
        let gap = time.abs_diff(self.last_time);
        self.last_time = self.last_time.max(time);

        if gap < interval {
            self.too_close += 1;
        }
        self.min_gap = self.min_gap.min(gap);
        self.gaps.saturating_record(gap.max(1));
        gap.saturating_sub(interval)
    }
}

impl CountingMeter {
    fn new(args: &Args) -> Self {
        const BURST: u32 = 1;

        Self {
            meter: Meter::new(args.interval(), BURST),
            conforming: 0,
        }
    }

    fn record(&mut self, now: Time, events: u64) {
        for _ in 0..events {
            if self.meter.conforms(now) {
                self.conforming += 1;
            }
        }
    }
}

/// An invariant that holds if no violation was counted.
fn expect_none(name: Label, violations: &AtomicU64) -> Check {
    let violations = load(violations);
    Check::new(
        name,
        violations == 0,
        format!("{} violations", count_or_no(violations)),
    )
}

fn store(target: &AtomicU64, value: u64) {
    target.store(value, Ordering::Release);
}

fn load(source: &AtomicU64) -> u64 {
    source.load(Ordering::Acquire)
}

#[test]
fn a_flood_is_unfair_only_to_the_publishers_of_its_own_shaper() {
    use clap::Parser;

    // The first shaper releases 20 entries of the flood before the last publisher has its turn.
    for (shaper_of_last, is_fair) in [(0, false), (1, true)] {
        let args = Args::parse_from(["leaky-bucket", "--publishers", "100", "--burst", "1"]);
        let stats = DepartureStats::new(&args).unwrap();
        let mut shapers: [ShaperState; 2] = Default::default();
        (1..100).for_each(|publisher| stats.record_arrivals(publisher, 1));

        for publisher in (0..99).chain([0; 20]) {
            stats.count_for_fairness(publisher, 1, &mut shapers[publisher as usize % 2]);
        }
        stats.count_for_fairness(99, 1, &mut shapers[shaper_of_last]);

        assert_eq!(stats.fairness(1) >= 0.95, is_fair);
    }
}
