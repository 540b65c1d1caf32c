//! The thread of a shaper that lets entries depart on time. It is a thread, because the timers of Tokio have
//! a resolution of a millisecond.
//!
//! An async task, the *feeder*, sends it batches of entries, and leased *windows* of time in which they may
//! depart. The pacer reports each batch that has departed, and requests more time if its windows are used up.
//! Times are in nanoseconds. A method that returns `None` tells that the shaper has ended.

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

/// A message to the thread: entries, and a window of time in which these or others may depart.
pub(super) struct PacerCommand {
    pub(super) window: Option<(Time, Time)>,
    pub(super) entries: Vec<Delivery>,
}

/// A message from the thread.
pub(super) enum Report {
    /// All entries of a batch have departed.
    Departed {
        /// The entries for which the sink returned `true`. The feeder acknowledges them.
        done: Vec<Delivery>,
        /// The other entries. The application acknowledges them itself.
        kept: Vec<Delivery>,
        /// How many waiting entries have no leased time; negative if time is left over.
        shortfall: i64,
    },
    /// The leased time is used up, and this many entries wait.
    OutOfTime(i64),
}

/// A batch of entries, and the outcome of those that have departed.
struct PacedBatch {
    remaining: vec::IntoIter<Delivery>,
    done: Vec<Delivery>,
    kept: Vec<Delivery>,
}

pub(super) struct Pacer {
    shared: Arc<Inner>,
    clock: PreciseClock,
    slots: Slots,
    commands: Receiver<PacerCommand>,
    reports: Sender<Report>,
    batches: VecDeque<PacedBatch>,
    /// Number of entries in them.
    waiting: usize,
    /// Completed batches that are not reported yet.
    unreported: Vec<PacedBatch>,
    /// More time was requested.
    is_waiting_for_time: bool,
    /// How long before a departure the thread stops sleeping, in nanoseconds: as long as recent wake-ups were
    /// late.
    spin: u64,
}

/// The usual delay of a wake-up on an idle machine, and the longest time spent spinning.
const MIN_SPIN_NANOS: u64 = 60_000;
const MAX_SPIN_NANOS: u64 = 500_000;
/// How long the thread sleeps before it checks whether to end.
const MAX_SLEEP_NANOS: u64 = 20_000_000;

impl Pacer {
    pub(super) fn new(
        shared: Arc<Inner>,
        interval: u64,
        commands: Receiver<PacerCommand>,
        reports: Sender<Report>,
    ) -> Self {
        Self {
            shared,
            clock: PreciseClock::new(),
            slots: Slots::new(interval),
            commands,
            reports,
            batches: VecDeque::new(),
            waiting: 0,
            unreported: Vec::new(),
            is_waiting_for_time: false,
            spin: 2 * MIN_SPIN_NANOS,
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
                let departed = if is_done { &mut batch.done } else { &mut batch.kept };
                departed.push(entry);
            }
        }
    }

    /// Waits for the next entry.
    fn next(&mut self) -> Option<Delivery> {
        loop {
            match self.batches.front_mut() {
                Some(batch) => match batch.remaining.next() {
                    Some(entry) => {
                        self.waiting -= 1;
                        return Some(entry);
                    }
                    None => self.end_batch()?,
                },
                None => {
                    self.report_completed()?;
                    let command = self.commands.blocking_recv()?;
                    self.accept(command);
                }
            }
        }
    }

    /// Completes the first batch, all of whose entries have departed.
    fn end_batch(&mut self) -> Option<()> {
        self.unreported.extend(self.batches.pop_front());
        while let Ok(command) = self.commands.try_recv() {
            self.accept(command);
        }

        // A report wakes the feeder, which may take this thread's CPU. So put it off until this thread
        // sleeps, if the waiting entries fill the current window anyway.
        let capacity = self.slots.capacity_until_others(self.clock.now().as_nanos());
        if capacity.is_some_and(|capacity| self.waiting as u64 >= capacity) {
            Some(())
        } else {
            self.report_completed()
        }
    }

    /// Reports the completed batches.
    fn report_completed(&mut self) -> Option<()> {
        if self.unreported.is_empty() {
            return Some(());
        }

        let shortfall = match self.waiting {
            // No entry waits. Leftover time will have passed before further ones arrive, so it is not
            // reported.
            0 => 0,
            waiting => {
                let capacity = self.slots.capacity(self.clock.now().as_nanos());
                waiting as i64 - i64::try_from(capacity).unwrap_or(i64::MAX)
            }
        };

        for PacedBatch { done, kept, .. } in mem::take(&mut self.unreported) {
            self.report(Report::Departed {
                done,
                kept,
                shortfall,
            })?;
        }
        Some(())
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
            if self.shared.is_aborted.load(Ordering::Relaxed) {
                return None;
            }

            if at - now > self.spin {
                self.report_completed()?;
                let until = now + (at - now - self.spin).min(MAX_SLEEP_NANOS);
                thread::sleep(Duration::from_nanos(until - now));
                now = self.clock.now().as_nanos();

                self.adapt_spin(now.saturating_sub(until));
                continue;
            }

            while now < at {
                std::hint::spin_loop();
                now = self.clock.now().as_nanos();
            }
        }

        Some(now)
    }

    /// Raises the time of spinning at once after a late wake-up, and lowers it slowly otherwise.
    fn adapt_spin(&mut self, oversleep: u64) {
        // Shrink by a sixteenth, but cover the last oversleep with a margin of a quarter.
        let decayed = self.spin - self.spin / 16;
        let needed = oversleep + oversleep / 4;
        self.spin = decayed.max(needed).clamp(MIN_SPIN_NANOS, MAX_SPIN_NANOS);
    }

    /// Requests time for waiting entries: earlier ones were late and have used more than planned.
    fn wait_for_time(&mut self) -> Option<()> {
        self.report_completed()?;

        let command = match self.commands.try_recv() {
            Ok(command) => command,
            Err(_) => {
                if !self.is_waiting_for_time {
                    self.is_waiting_for_time = true;
                    // The `+ 1` is the entry that `next` has already taken out of `waiting`.
                    self.report(Report::OutOfTime(self.waiting as i64 + 1))?;
                }
                self.commands.blocking_recv()?
            }
        };

        self.accept(command);
        Some(())
    }

    /// Adds the window and the entries of a command. One without entries is the response to a request for
    /// time.
    fn accept(&mut self, PacerCommand { window, entries }: PacerCommand) {
        if let Some((start, end)) = window {
            self.slots.grant((start.as_nanos(), end.as_nanos()));
        }

        if entries.is_empty() {
            self.is_waiting_for_time = false;
            return;
        }

        self.waiting += entries.len();
        let done = Vec::with_capacity(entries.len());

        self.batches.push_back(PacedBatch {
            remaining: entries.into_iter(),
            done,
            kept: Vec::new(),
        });
    }

    /// Sends a report. The channel has capacity for all batches, so this rarely blocks.
    fn report(&self, report: Report) -> Option<()> {
        match self.reports.try_send(report) {
            Ok(()) => Some(()),
            Err(TrySendError::Full(report)) => self.reports.blocking_send(report).ok(),
            Err(TrySendError::Closed(_)) => None,
        }
    }
}
