//! The thread that lets entries depart on time.

use std::{
    collections::VecDeque,
    mem,
    sync::{Arc, atomic::Ordering},
    thread,
    time::Duration,
    vec,
};

use clock::{Clock as _, PreciseClock, Time};
use tokio::sync::mpsc::{Receiver, Sender, error::TrySendError};

use super::Inner;
use crate::{Delivery, algorithm::pace::Slots};

/// A message to the thread: entries, and a stretch of time in which these or others may depart.
pub(super) struct PacerCommand {
    pub(super) stretch: Option<(Time, Time)>,
    pub(super) entries: Vec<Delivery>,
}

/// A message from the thread.
pub(super) enum Report {
    /// All entries of a batch have departed. `done` are to be acknowledged, `kept` are handled elsewhere.
    /// `uncovered` waiting entries lack time; negative if time is left over.
    Departed {
        done: Vec<Delivery>,
        kept: Vec<Delivery>,
        uncovered: i64,
    },
    /// The leased time is used up, and this many entries wait.
    Short(i64),
}

/// A batch of entries, and the outcome of those that have departed.
struct PacedBatch {
    left: vec::IntoIter<Delivery>,
    done: Vec<Delivery>,
    kept: Vec<Delivery>,
}

pub(super) struct Pacer {
    shared: Arc<Inner>,
    clock: PreciseClock,
    slots: Slots,
    orders: Receiver<PacerCommand>,
    reports: Sender<Report>,
    batches: VecDeque<PacedBatch>,
    /// Number of entries in them.
    waiting: usize,
    /// Completed batches that are not reported yet.
    ended: Vec<PacedBatch>,
    /// More time was requested.
    is_short: bool,
    /// How long before a departure the thread stops sleeping, in nanoseconds: as long as recent wake-ups were
    /// late.
    spin: u64,
}

/// The usual delay of a wake-up on an idle machine, and the longest time spent spinning.
const LEAST_SPIN: u64 = 60_000;
const MOST_SPIN: u64 = 500_000;
/// How long the thread sleeps before it checks whether to end.
const LOOK: u64 = 20_000_000;

impl Pacer {
    pub(super) fn new(
        shared: Arc<Inner>,
        interval: u64,
        orders: Receiver<PacerCommand>,
        reports: Sender<Report>,
    ) -> Self {
        Self {
            shared,
            clock: PreciseClock::new(),
            slots: Slots::new(interval),
            orders,
            reports,
            batches: VecDeque::new(),
            waiting: 0,
            ended: Vec::new(),
            is_short: false,
            spin: 2 * LEAST_SPIN,
        }
    }

    /// Runs until the feeder is gone.
    pub(super) fn run(mut self, mut sink: impl FnMut(&Delivery, Time) -> bool) {
        while let Some(entry) = self.next()
            && let Some(now) = self.wait_for_slot()
        {
            self.slots.depart(now);
            let is_done = sink(&entry, Time::from_nanos(now));
            self.shared.departed.fetch_add(1, Ordering::Relaxed);
            if let Some(batch) = self.batches.front_mut() {
                if is_done { &mut batch.done } else { &mut batch.kept }.push(entry);
            }
        }
    }

    /// Waits for the next entry.
    fn next(&mut self) -> Option<Delivery> {
        loop {
            match self.batches.front_mut() {
                Some(batch) => match batch.left.next() {
                    Some(entry) => {
                        self.waiting -= 1;
                        return Some(entry);
                    }
                    None => self.end_batch()?,
                },
                None => {
                    self.report_ended()?;
                    let order = self.orders.blocking_recv()?;
                    self.accept(order);
                }
            }
        }
    }

    fn end_batch(&mut self) -> Option<()> {
        self.ended.extend(self.batches.pop_front());
        while let Ok(order) = self.orders.try_recv() {
            self.accept(order);
        }

        // The receiver of a report may be scheduled on this processor. If there are enough entries for all
        // the time before another consumer's turn, the report can wait until this thread sleeps.
        let room = self.slots.room_until_others(self.clock.now().as_nanos());
        if room.is_some_and(|room| self.waiting as u64 >= room) {
            Some(())
        } else {
            self.report_ended()
        }
    }

    /// Reports the completed batches.
    fn report_ended(&mut self) -> Option<()> {
        if self.ended.is_empty() {
            return Some(());
        }

        let uncovered = match self.waiting {
            // Unused time is over before further entries arrive.
            0 => 0,
            waiting => {
                let room = self.slots.room(self.clock.now().as_nanos());
                waiting as i64 - i64::try_from(room).unwrap_or(i64::MAX)
            }
        };

        mem::take(&mut self.ended)
            .into_iter()
            .try_for_each(|PacedBatch { done, kept, .. }| {
                self.report(Report::Departed {
                    done,
                    kept,
                    uncovered,
                })
            })
    }

    /// Waits until an entry may depart, and returns the time.
    fn wait_for_slot(&mut self) -> Option<u64> {
        let mut now = self.clock.now().as_nanos();
        loop {
            match self.slots.next(now) {
                Some(at) if at <= now => return Some(now),
                Some(at) => now = self.sleep_until(at, now)?,
                None => {
                    self.wait_for_time()?;
                    now = self.clock.now().as_nanos();
                }
            }
        }
    }

    /// Sleeps until shortly before `at`, then spins; `None` when the shaper ends.
    fn sleep_until(&mut self, at: u64, mut now: u64) -> Option<u64> {
        while now < at {
            if self.shared.is_over.load(Ordering::Relaxed) {
                return None;
            }

            if at - now > self.spin {
                self.report_ended()?;
                let until = now + (at - now - self.spin).min(LOOK);
                thread::sleep(Duration::from_nanos(until - now));
                now = self.clock.now().as_nanos();

                let late = now.saturating_sub(until);
                self.spin = (self.spin - self.spin / 16)
                    .max(late + late / 4)
                    .clamp(LEAST_SPIN, MOST_SPIN);
                continue;
            }

            while now < at {
                std::hint::spin_loop();
                now = self.clock.now().as_nanos();
            }
        }

        Some(now)
    }

    /// Requests time for waiting entries: earlier ones were late and have used more than planned.
    fn wait_for_time(&mut self) -> Option<()> {
        self.report_ended()?;

        let order = match self.orders.try_recv() {
            Ok(order) => order,
            Err(_) => {
                if !self.is_short {
                    self.is_short = true;
                    self.report(Report::Short(self.waiting as i64 + 1))?;
                }
                self.orders.blocking_recv()?
            }
        };

        self.accept(order);
        Some(())
    }

    fn accept(&mut self, PacerCommand { stretch, entries }: PacerCommand) {
        if let Some((start, end)) = stretch {
            self.slots.grant((start.as_nanos(), end.as_nanos()));
        }

        if entries.is_empty() {
            self.is_short = false;
            return;
        }

        self.waiting += entries.len();
        let done = Vec::with_capacity(entries.len());

        self.batches.push_back(PacedBatch {
            left: entries.into_iter(),
            done,
            kept: Vec::new(),
        });
    }

    /// Sends a report. The channel has room for all batches, so this rarely blocks.
    fn report(&self, report: Report) -> Option<()> {
        match self.reports.try_send(report) {
            Ok(()) => Some(()),
            Err(TrySendError::Full(report)) => self.reports.blocking_send(report).ok(),
            Err(TrySendError::Closed(_)) => None,
        }
    }
}
