//! Collects the outcome and the latency of every operation, in constant memory.
//!
//! Workers add their [`Record`]s to the shards of a [`Recorder`]. The sampler's thread reads the cheap
//! [`Totals`] often, and takes the histograms, the [`Records`], less often.
//!
//! A *class* is one outcome that the workload distinguishes, such as `allowed`, identified by its index. In
//! an open loop, operations have due times; in a closed loop, a worker starts one when its last one has
//! ended.

use hdrhistogram::Histogram;
use parking_lot::{Mutex, MutexGuard};

/// A histogram of latencies in nanoseconds, from 1 ns to an hour, with three significant digits. It takes 264
/// KB.
pub(crate) fn new_histogram() -> Histogram<u64> {
    const HOUR: u64 = 3_600_000_000_000;
    Histogram::new_with_bounds(1, HOUR, 3).unwrap_or_else(|error| unreachable!("constant bounds: {error}"))
}

/// One finished operation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Record {
    pub(crate) class: u8,
    /// `None` if the operation was not timed: a run may time only a sample.
    pub(crate) timing: Option<Timing>,
}

/// The times of one operation in nanoseconds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timing {
    /// From the start to the end.
    pub(crate) service: u64,
    /// From the due time to the end; `None` in a closed loop, where operations have no due time.
    pub(crate) response: Option<u64>,
}

/// Collects the records of workers in a few shards. The memory therefore does not grow with the number of
/// workers, and locks are rarely contended.
#[derive(Debug)]
pub(crate) struct Recorder {
    shards: Box<[Mutex<Shard>]>,
}

#[derive(Debug)]
struct Shard {
    /// Everything since the start.
    totals: Totals,
    /// Only what was added since the last call of [`Recorder::drain_into`].
    records: Records,
}

/// Records by class of outcome.
#[derive(Debug)]
pub(crate) struct Records {
    /// `None` until a class has occurred, since its histograms are large.
    pub(crate) classes: Vec<Option<Box<ClassStats>>>,
}

/// The figures that are cheap enough to read a hundred times a second.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Totals {
    pub(crate) operations: u64,
    /// The number of operations that were timed.
    pub(crate) timed: u64,
    /// The sum of the service times of the timed operations.
    pub(crate) service_nanos: u64,
    /// The sum of their response times; 0 in a closed loop.
    pub(crate) response_nanos: u64,
    /// The number of operations that started when they were due.
    pub(crate) on_schedule: u64,
    /// The number of operations that were dropped because they were late.
    pub(crate) dropped: u64,
}

/// The count, the latencies and the first error messages of one class.
#[derive(Clone, Debug)]
pub(crate) struct ClassStats {
    pub(crate) count: u64,
    pub(crate) service: Histogram<u64>,
    /// Present in an open loop only.
    pub(crate) response: Option<Histogram<u64>>,
    pub(crate) messages: Vec<Box<str>>,
}

/// The number of messages kept for each class.
const MAX_MESSAGES: usize = 3;

impl Recorder {
    pub(crate) fn new(shards: usize, classes: usize) -> Self {
        let shard = || {
            Mutex::new(Shard {
                totals: Totals::default(),
                records: Records::new(classes),
            })
        };

        Self {
            shards: (0..shards).map(|_| shard()).collect(),
        }
    }

    /// Adds the records of a worker.
    #[inline]
    pub(crate) fn add(&self, worker: usize, records: &[Record]) {
        let mut shard = self.shard(worker);

        for record in records {
            shard.totals.add(*record);
            shard.records.add(*record);
        }
    }

    pub(crate) fn add_on_schedule(&self, worker: usize) {
        self.shard(worker).totals.on_schedule += 1;
    }

    pub(crate) fn add_dropped(&self, worker: usize) {
        self.shard(worker).totals.dropped += 1;
    }

    /// Keeps an error message as an example of its class, unless it is a repetition or the class has enough.
    pub(crate) fn add_message(&self, worker: usize, class: u8, message: Box<str>) {
        let mut shard = self.shard(worker);
        let messages = &mut shard.records.class_or_insert(class).messages;
        if messages.len() < MAX_MESSAGES && !messages.contains(&message) {
            messages.push(message);
        }
    }

    /// The totals since the start.
    pub(crate) fn totals(&self) -> Totals {
        self.shards
            .iter()
            .fold(Totals::default(), |sum, shard| sum.plus(shard.lock().totals))
    }

    /// Moves the records of all shards to `destination`. Those of each shard are swapped with `spare`, so
    /// that its lock is not held while they are merged. `spare` must be empty, and is empty again afterwards.
    pub(crate) fn drain_into(&self, spare: &mut Records, destination: &mut Records) {
        for shard in &self.shards {
            std::mem::swap(&mut shard.lock().records, spare);
            destination.merge(spare);
            spare.clear();
        }
    }

    /// Whether there are records that [`drain_into`](Self::drain_into) has not collected.
    pub(crate) fn has_records(&self) -> bool {
        self.shards.iter().any(|shard| shard.lock().records.count() > 0)
    }

    #[inline]
    fn shard(&self, worker: usize) -> MutexGuard<'_, Shard> {
        self.shards[worker % self.shards.len()].lock()
    }
}

impl Records {
    pub(crate) fn new(classes: usize) -> Self {
        Self {
            classes: vec![None; classes],
        }
    }

    #[inline]
    fn class_or_insert(&mut self, class: u8) -> &mut ClassStats {
        self.classes[usize::from(class)].get_or_insert_with(|| {
            Box::new(ClassStats {
                count: 0,
                service: new_histogram(),
                response: None,
                messages: Vec::new(),
            })
        })
    }

    #[inline]
    fn add(&mut self, Record { class, timing }: Record) {
        let stats = self.class_or_insert(class);
        stats.count += 1;

        let Some(Timing { service, response }) = timing else {
            return;
        };

        stats.service.saturating_record(service);

        if let Some(response) = response {
            stats
                .response
                .get_or_insert_with(new_histogram)
                .saturating_record(response);
        }
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        for (target, source) in self.classes.iter_mut().zip(&other.classes) {
            match (target, source) {
                (_, None) => {}
                (target @ None, source) => target.clone_from(source),
                (Some(target), Some(source)) => target.merge(source),
            }
        }
    }

    /// Removes all records, but keeps the memory of the histograms.
    pub(crate) fn clear(&mut self) {
        for stats in self.classes.iter_mut().flatten() {
            // Resetting writes the whole histogram, so it is skipped for one that is empty already.
            if stats.count > 0 {
                stats.service.reset();
                if let Some(response) = &mut stats.response {
                    response.reset();
                }
            }

            stats.count = 0;
            stats.messages.clear();
        }
    }

    pub(crate) fn count(&self) -> u64 {
        self.classes.iter().flatten().map(|stats| stats.count).sum()
    }

    /// The number of operations in each class.
    pub(crate) fn class_counts(&self) -> Vec<u64> {
        let classes = self.classes.iter();
        classes
            .map(|class| class.as_ref().map_or(0, |stats| stats.count))
            .collect()
    }

    /// The service times of all classes in one histogram.
    pub(crate) fn service(&self) -> Histogram<u64> {
        self.sum(|stats| Some(&stats.service))
    }

    /// The response times of all classes in one histogram; `None` in a closed loop.
    pub(crate) fn response(&self) -> Option<Histogram<u64>> {
        let mut classes = self.classes.iter().flatten();
        let has_responses = classes.any(|stats| stats.response.is_some());
        has_responses.then(|| self.sum(|stats| stats.response.as_ref()))
    }

    /// Adds up the histograms that `select` picks from each class.
    fn sum(&self, select: impl Fn(&ClassStats) -> Option<&Histogram<u64>>) -> Histogram<u64> {
        let mut sum = new_histogram();
        for stats in self.classes.iter().flatten() {
            if stats.count > 0
                && let Some(histogram) = select(stats)
            {
                add_histogram(&mut sum, histogram);
            }
        }

        sum
    }
}

impl ClassStats {
    fn merge(&mut self, other: &Self) {
        if other.count > 0 {
            add_histogram(&mut self.service, &other.service);
            match (&mut self.response, &other.response) {
                (Some(target), Some(source)) => add_histogram(target, source),
                (target @ None, source) => target.clone_from(source),
                (Some(_), None) => {}
            }
        }

        self.count += other.count;
        let free_slots = MAX_MESSAGES - self.messages.len();
        self.messages
            .extend(other.messages.iter().take(free_slots).cloned());
    }
}

impl Totals {
    #[inline]
    const fn add(&mut self, Record { timing, .. }: Record) {
        self.operations += 1;
        let Some(Timing { service, response }) = timing else {
            return;
        };

        self.timed += 1;
        self.service_nanos += service;

        if let Some(response) = response {
            self.response_nanos += response;
        }
    }

    pub(crate) const fn plus(self, other: Self) -> Self {
        Self {
            operations: self.operations + other.operations,
            timed: self.timed + other.timed,
            service_nanos: self.service_nanos + other.service_nanos,
            response_nanos: self.response_nanos + other.response_nanos,
            on_schedule: self.on_schedule + other.on_schedule,
            dropped: self.dropped + other.dropped,
        }
    }
}

/// Adds `other` to `sum`.
pub(crate) fn add_histogram(sum: &mut Histogram<u64>, other: &Histogram<u64>) {
    sum.add(other)
        .unwrap_or_else(|error| unreachable!("all histograms have the same bounds: {error}"));
}
