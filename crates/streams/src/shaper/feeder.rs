//! Supplies the pacer thread with entries, and with leased time in which they may depart.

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
const MOST: usize = 16_384;
/// Maximum number of batches in flight; two if other consumers have their turn before that.
pub(super) const AHEAD: usize = 4;
const FAR: Duration = Duration::from_millis(60);
/// A stretch is longer than its departures by this much, because the first one may be slightly late. The
/// unused part serves the next entries.
const SLACK: Duration = Duration::from_micros(100);
/// On a busy machine, threads wake up so late that a short stretch may be over by then.
const MOST_SLACK: Duration = Duration::from_millis(20);
const LOOK: Duration = Duration::from_millis(20);

pub(super) struct Feeder<P> {
    consumer: Arc<Consumer>,
    shared: Arc<Inner>,
    permits: P,
    interval: Duration,
    /// Entries that are taken at once.
    batch: usize,
    orders: Sender<PacerCommand>,
    reports: Receiver<Report>,
    /// Batches that the thread holds. The channels have room for all messages about them, so neither side
    /// blocks the other.
    batches: usize,
    /// Entries without leased time; negative if there is more time than entries.
    uncovered: i64,
    /// When the last stretch ends.
    end: Time,
    /// Grows when stretches end too early.
    slack: Duration,
    clock: PreciseClock,
}

impl<P: Permits> Feeder<P> {
    pub(super) fn new(
        consumer: Arc<Consumer>,
        shared: Arc<Inner>,
        permits: P,
        interval: Duration,
        (orders, reports): (Sender<PacerCommand>, Receiver<Report>),
    ) -> Self {
        Self {
            consumer,
            shared,
            permits,
            interval,
            batch: (BATCH_TIME.as_nanos() / interval.as_nanos()).clamp(1, MOST as u128) as usize,
            orders,
            reports,
            batches: 0,
            uncovered: 0,
            end: Time::ZERO,
            slack: SLACK,
            clock: PreciseClock::new(),
        }
    }

    pub(super) async fn run(mut self) {
        loop {
            let is_stopping = self.shared.is_stopping.load(Ordering::Acquire);
            if is_stopping && self.batches == 0 {
                return;
            }

            let is_far = self.end.since(self.clock.now()) > FAR;
            let has_room = !is_stopping && self.batches < if is_far { 2 } else { AHEAD };

            let goes_on = select! {
                biased;
                report = self.reports.recv() => match report {
                    Some(report) => self.handle_report(report).await,
                    None => false,
                },
                // Waiting entries have no time limit: they stay with the consumer for as long as it lives.
                taken = self.consumer.take_for(self.batch, Duration::MAX), if has_room => match taken {
                    Ok(entries) => {
                        self.batches += 1;
                        self.send_entries(entries).await
                    }
                    Err(_) => false,
                },
                () = sleep(LOOK) => true,
            };

            if !goes_on {
                return;
            }
        }
    }

    async fn handle_report(&mut self, report: Report) -> bool {
        match report {
            Report::Departed {
                done,
                kept,
                uncovered,
            } => {
                self.batches -= 1;
                self.uncovered = uncovered;
                self.slack = (self.slack / 2).max(SLACK);
                self.consumer.ack_all(&done);

                // From now on, these entries are being handled outside of the shaper.
                self.consumer.pass_on(&kept);
                true
            }
            Report::Short(count) => {
                self.uncovered = count;
                self.slack = (self.slack * 4).min(MOST_SLACK);
                self.send_entries(Vec::new()).await
            }
        }
    }

    /// Sends entries to the thread, with enough time for them and for the ones that lack it.
    async fn send_entries(&mut self, entries: Vec<Delivery>) -> bool {
        self.uncovered += entries.len() as i64;
        let mut stretch = None;
        if let Ok(count @ 1..) = u32::try_from(self.uncovered) {
            let Some(leased) = self
                .lease(self.interval.saturating_mul(count).saturating_add(self.slack))
                .await
            else {
                return false;
            };

            self.uncovered = 0;
            self.end = leased.1;
            stretch = Some(leased);
        }

        self.orders.send(PacerCommand { stretch, entries }).await.is_ok()
    }

    async fn lease(&self, length: Duration) -> Option<(Time, Time)> {
        loop {
            match self.permits.lease(length).await {
                Ok(stretch) => return Some(stretch),
                Err(error) if error.kind() == ErrorKind::Closed => return None,
                // Nothing departs without permits.
                Err(_) => sleep(LOOK).await,
            }
        }
    }
}
