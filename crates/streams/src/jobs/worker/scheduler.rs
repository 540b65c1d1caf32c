//! The *scheduler*: the task that queues the runs of a worker's schedules for one kind.
//!
//! Every worker that has a schedule *offers* a run when its time has come, and the store accepts each time once. Nothing is
//! stored for a future time, so a schedule that no living worker declares has no runs.

use std::{cmp::Reverse, collections::BinaryHeap, iter, sync::Arc, time::Duration};

use backends::{__private::quote, Error, ErrorKind, Result};
use serde_json::Value;
use tokio::{
    select,
    sync::watch,
    task::coop::consume_budget,
    time::{Instant, sleep},
};
use xxhash_rust::xxh3::xxh3_128;

use super::BACKOFF;
use crate::{
    Record,
    jobs::{
        Job, Schedule,
        import::Gate,
        outage::OutageTracker,
        queue::Queue,
        store::{Action, BATCH, NewJob, Offer, Origin, Store},
        time::{DAY, MAX_TIME, YEAR, between, to_micros},
    },
};

/// A pause does not follow the server's clock if that is set, or this machine is suspended.
const MAX_PAUSE: Duration = Duration::from_secs(10);
/// How often a job is parsed and written again, to see whether its JSON is always the same.
const STABILITY_ROUNDS: usize = 32;

/// A job that runs at the times of its schedules, which share one stored state.
pub(super) struct Repeat {
    pub(super) schedules: Vec<Schedule>,
    /// Its key identifies that state.
    pub(super) record: Record,
}

pub(super) struct Scheduler {
    pub(super) queue: Arc<Queue>,
    pub(super) store: Arc<dyn Store>,
    pub(super) repeats: Vec<Repeat>,
    pub(super) gate: watch::Receiver<Gate>,
}

impl Repeat {
    /// Gives the job the key that all processes derive from its JSON. That is stored, so this cannot change.
    pub(super) fn new<J: Job>(job: &J) -> Result<Self> {
        let describe = |record: &Record| record.json().map(|value| canonical(&value));
        let record = Record::from_json(job)?;
        let description = describe(&record)?;

        // Each `HashSet` has its own order. Sorting arrays would hide that, but would also merge lists that differ.
        let rounds = if description.contains('[') {
            STABILITY_ROUNDS
        } else {
            0
        };
        let mut copies =
            (0..rounds).map_while(|_| describe(&Record::from_json(&record.json::<J>().ok()?).ok()?).ok());
        if copies
            .next()
            .is_some_and(|first| copies.any(|copy| copy != first))
        {
            return Err(Error::permanent(format_args!(
                "a repeated job of the kind {} has another JSON each time, so each process would run it: use a BTreeSet instead of a HashSet",
                quote(J::KIND)
            )));
        }

        let record = record.with_key(format!("schedule-{:032x}", xxh3_128(description.as_bytes())));
        Ok(Self {
            schedules: Vec::new(),
            record,
        })
    }

    fn next_after(&self, time: u64) -> u64 {
        let times = self
            .schedules
            .iter()
            .filter_map(|schedule| schedule.next_time(time));
        times.min().unwrap_or(MAX_TIME)
    }

    fn offer(&self, action: Action, time: u64, next: u64) -> Offer {
        let mut job = NewJob::new(Origin::Timer, self.record.clone());
        job.time = time;
        Offer {
            action,
            time,
            next,
            job,
        }
    }
}

impl Scheduler {
    /// Fails only if the backend is closed. Cancel safe.
    pub(super) async fn run(self) -> Result<()> {
        let mut outage = OutageTracker::new(&self.queue, "repeat", BACKOFF);
        let mut gate = self.gate.clone();

        loop {
            while !gate.borrow_and_update().is_open() {
                if gate.changed().await.is_err() {
                    return Ok(());
                }
            }

            let result = select! {
                biased;
                true = async { gate.wait_for(|gate| !gate.is_open()).await.is_ok() } => continue,
                result = self.offer_runs(&mut outage) => result,
            };
            match result {
                Ok(()) => {}
                Err(error) if error.kind() == ErrorKind::Closed => return Err(error),
                Err(error) => sleep(outage.failed(&error)).await,
            }
        }
    }

    /// Declares the schedules, and then offers each run at its time. Returns if the server's clock goes far back.
    async fn offer_runs(&self, outage: &mut OutageTracker) -> Result<()> {
        let (mut now, mut upcoming) = self.declare().await?;
        outage.succeeded();
        let max_pause = if self.store.is_in_memory() {
            YEAR
        } else {
            MAX_PAUSE
        };

        loop {
            let first_time = upcoming.peek().map_or(MAX_TIME, |Reverse((time, _))| *time);
            if first_time > now {
                let slept_from = Instant::now();
                sleep(between(now, first_time).min(max_pause)).await;
                now += to_micros(slept_from.elapsed());
            }

            let is_due =
                |upcoming: &BinaryHeap<_>| upcoming.peek().is_some_and(|Reverse((time, _))| *time <= now);
            let mut offers = Vec::new();
            while offers.len() < BATCH
                && is_due(&upcoming)
                && let Some(Reverse((time, index))) = upcoming.pop()
            {
                // The times that have passed meanwhile are skipped.
                let next = self.repeats[index].next_after(now);
                offers.push(self.repeats[index].offer(Action::Run, time, next));
                upcoming.push(Reverse((next, index)));
            }

            // Without offers, this only reads the clock.
            let (server_now, _) = self.store.offer(offers).await?;
            if server_now.saturating_add(DAY) < now {
                return Ok(());
            }
            now = server_now;
            consume_budget().await;
        }
    }

    /// Returns the server's time, and the next time of each schedule with its index.
    async fn declare(&self) -> Result<(u64, BinaryHeap<Reverse<(u64, usize)>>)> {
        let (start, _) = self.store.offer(Vec::new()).await?;
        let (mut now, mut all_times) = (start, Vec::new());
        for repeats in self.repeats.chunks(BATCH) {
            let declare = |repeat: &Repeat| repeat.offer(Action::Declare, 0, repeat.next_after(start));
            let times;
            (now, times) = self.store.offer(repeats.iter().map(declare).collect()).await?;
            all_times.extend(times);
        }

        // If the time that was expected has passed without a run, that run is made up.
        let upcoming = iter::zip(&self.repeats, all_times)
            .zip(0..)
            .map(|((repeat, times), index)| {
                Reverse((
                    repeat.next_after(times.last.max(times.next.saturating_sub(1))),
                    index,
                ))
            });
        Ok((now, upcoming.collect()))
    }
}

/// Describes a value with the members of its objects sorted, because each process writes a `HashMap` in another order.
fn canonical(value: &Value) -> String {
    match value {
        Value::Array(items) => format!("[{}]", items.iter().map(canonical).collect::<Vec<_>>().join(",")),
        Value::Object(members) => {
            let describe =
                |(name, value): (&String, _)| format!("{}:{}", Value::from(&**name), canonical(value));
            let mut members: Vec<_> = members.iter().map(describe).collect();
            members.sort_unstable();
            format!("{{{}}}", members.join(","))
        }
        other => other.to_string(),
    }
}
