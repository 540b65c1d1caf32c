//! The task that supplies the *pacer*, the thread of a shaper that lets entries depart at a constant
//! interval.
//!
//! The feeder takes a batch of entries from the consumer, leases a *window* of time that is long enough for
//! their departures, and sends both to the pacer. It acknowledges the entries when the pacer reports that
//! they have departed. Several batches are under way, so that the pacer never waits for the backend.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use backends::ErrorKind;
use clock::{Clock as _, PreciseClock, Time};
use tokio::{
    select,
    sync::mpsc::{Receiver, Sender},
    time::sleep,
};

use super::{
    Inner, Permits,
    pacer::{PacerCommand, Report},
};
use crate::{Consumer, Delivery};

/// The departures of a batch take about this long.
const BATCH_TIME: Duration = Duration::from_millis(20);
const MAX_BATCH_ENTRIES: usize = 16_384;
/// Maximum number of batches that the pacer holds.
pub(super) const MAX_BATCHES: usize = 4;
/// If the leased time reaches further ahead than this, other shapers are leasing too, and the pacer holds
/// fewer batches. The entries of all shapers then depart in about the order in which they were taken.
const LONG_QUEUE: Duration = Duration::from_millis(60);
const MAX_BATCHES_IN_LONG_QUEUE: usize = 2;
/// A window is longer than its departures by this much, because the first one may be slightly late. The
/// unused part serves the next entries.
const MIN_SLACK: Duration = Duration::from_micros(100);
/// On a busy machine, threads wake up so late that a short window may be over by then.
const MAX_SLACK: Duration = Duration::from_millis(20);
/// How often the feeder checks whether to stop, and repeats a lease that has failed.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(super) struct Feeder<P> {
    consumer: Arc<Consumer>,
    shared: Arc<Inner>,
    permits: P,
    interval: Duration,
    /// Entries that are taken at once.
    batch_entries: usize,
    commands: Sender<PacerCommand>,
    reports: Receiver<Report>,
    /// The number of batches that the pacer holds. The channels have capacity for all messages about them, so
    /// neither side blocks the other.
    batches: usize,
    /// The number of entries without leased time; negative if there is more time than entries.
    shortfall: i64,
    /// When the last window ends.
    leased_until: Time,
    /// The extra time of each window. It grows when the pacer runs out of time, and shrinks with each batch.
    slack: Duration,
    clock: PreciseClock,
}

impl<P: Permits> Feeder<P> {
    pub(super) fn new(
        consumer: Arc<Consumer>,
        shared: Arc<Inner>,
        permits: P,
        interval: Duration,
        (commands, reports): (Sender<PacerCommand>, Receiver<Report>),
    ) -> Self {
        Self {
            consumer,
            shared,
            permits,
            interval,
            batch_entries: (BATCH_TIME.as_nanos() / interval.as_nanos()).clamp(1, MAX_BATCH_ENTRIES as u128)
                as usize,
            commands,
            reports,
            batches: 0,
            shortfall: 0,
            leased_until: Time::ZERO,
            slack: MIN_SLACK,
            clock: PreciseClock::new(),
        }
    }

    /// Runs until the shaper stops, or its consumer or pacer has ended.
    pub(super) async fn run(mut self) {
        loop {
            let is_stopping = self.shared.is_stopping.load(Ordering::Acquire);
            if is_stopping && self.batches == 0 {
                return;
            }

            let is_queue_long = self.leased_until.since(self.clock.now()) > LONG_QUEUE;
            let max_batches = if is_queue_long {
                MAX_BATCHES_IN_LONG_QUEUE
            } else {
                MAX_BATCHES
            };
            let wants_batch = !is_stopping && self.batches < max_batches;

            let is_running = select! {
                biased;
                report = self.reports.recv() => match report {
                    Some(report) => self.handle_report(report).await,
                    None => false,
                },
                // Waiting entries have no time limit: they stay with the consumer for as long as it lives.
                taken = self.consumer.take_with_timeout(self.batch_entries, Duration::MAX), if wants_batch => match taken {
                    Ok(entries) => {
                        self.batches += 1;
                        self.send_entries(entries).await
                    }
                    Err(_) => false,
                },
                () = sleep(POLL_INTERVAL) => true,
            };

            if !is_running {
                return;
            }
        }
    }

    /// Returns whether the shaper goes on.
    async fn handle_report(&mut self, report: Report) -> bool {
        match report {
            Report::Departed {
                done,
                kept,
                shortfall,
            } => {
                self.batches -= 1;
                self.shortfall = shortfall;
                self.slack = (self.slack / 2).max(MIN_SLACK);
                self.consumer.ack_all(&done);

                // From now on, these entries are being handled outside of the shaper.
                self.consumer.start_timeouts(&kept);
                true
            }
            Report::OutOfTime(count) => {
                self.shortfall = count;
                self.slack = (self.slack * 4).min(MAX_SLACK);
                self.send_entries(Vec::new()).await
            }
        }
    }

    /// Sends entries to the thread, with enough time for them and for the ones that lack it. Returns whether
    /// the shaper goes on.
    async fn send_entries(&mut self, entries: Vec<Delivery>) -> bool {
        self.shortfall += entries.len() as i64;
        let mut window = None;
        // Lease a window only if the shortfall is positive.
        if let Ok(count @ 1..) = u32::try_from(self.shortfall) {
            let length = self.interval.saturating_mul(count).saturating_add(self.slack);
            let Some((start, end)) = self.lease(length).await else {
                return false;
            };

            self.shortfall = 0;
            self.leased_until = end;
            window = Some((start, end));
        }

        self.commands.send(PacerCommand { window, entries }).await.is_ok()
    }

    /// Leases a window, and repeats that after errors; `None` once the permits are closed.
    async fn lease(&self, length: Duration) -> Option<(Time, Time)> {
        loop {
            match self.permits.lease(length).await {
                Ok(window) => return Some(window),
                Err(error) if error.kind() == ErrorKind::Closed => return None,
                // Nothing departs without permits.
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        }
    }
}
