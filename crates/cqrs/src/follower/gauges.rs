//! Keeps the gauges of a reader up to date. Feature `metrics-0_25`.
//!
//! This runs next to the work of the reader, and asks the feed itself where the logs end. The lag therefore
//! rises while the reader is stuck.

use std::{collections::HashMap, pin::pin, sync::Arc, time::Duration};

use futures_util::future::select;
use tokio::time::{Instant, sleep};

use super::Inner;
use crate::{
    Checkpoint, Position,
    log_ends::find_ends,
    progress::{Progress, first_per_shard},
    telemetry,
};

/// The shortest time between two updates.
const INTERVAL: Duration = Duration::from_secs(5);

/// Sets the gauges of a reader to zero when it stops, so that their last values raise no alert for ever.
struct ResetOnDrop<'a>(&'a str);

impl Inner {
    /// Runs `reader`, and updates the gauges until it ends.
    pub(super) async fn report_gauges_during(self: Arc<Self>, reader: impl Future<Output = ()>) {
        let _reset = ResetOnDrop(&self.name);
        select(pin!(reader), pin!(self.report_gauges())).await;
    }

    async fn report_gauges(&self) {
        let mut ends = Checkpoint::default();
        let mut waiting_since = HashMap::<Position, Instant>::new();
        loop {
            sleep(INTERVAL).await;

            // After an error, the earlier ends still count. The reader reports a store that fails.
            let seen = self.with_progress(|progress| progress.seen().clone());
            ends = find_ends(&*self.feed, &seen).await.unwrap_or(ends);

            let (parked, lag) =
                self.with_progress(|progress| (progress.given_up().count(), lag(progress, &ends)));

            // The event that a stream waits at is known by its position.
            let waiting = self.list_parked(|parked| !parked.is_given_up());
            let since = |position| {
                (
                    position,
                    waiting_since.get(&position).copied().unwrap_or_else(Instant::now),
                )
            };
            waiting_since = waiting
                .iter()
                .map(|(_, parked)| since(parked.position()))
                .collect();
            let oldest = waiting_since
                .values()
                .min()
                .map_or(Duration::ZERO, Instant::elapsed);
            telemetry::set_gauges(&self.name, parked, lag, oldest);

            // An idle reader costs nothing.
            if lag == 0 {
                select(
                    pin!(self.new_events(&ends, true)),
                    pin!(self.signals.gauges.notified()),
                )
                .await;
            }
        }
    }
}

impl Drop for ResetOnDrop<'_> {
    fn drop(&mut self) {
        telemetry::set_gauges(self.0, 0, 0, Duration::ZERO);
    }
}

/// The number of events from the oldest one that is still due in each shard up to `ends`. A reactor moves its
/// checkpoint past events that it retries, so the checkpoint alone would hide a handler that always fails.
fn lag(progress: &Progress, ends: &Checkpoint) -> u64 {
    let waiting = first_per_shard(progress.parked().values().filter(|parked| !parked.is_given_up()));

    let behind = |end: Position| {
        let first_waiting = waiting.iter().find(|first| first.shard == end.shard);
        let done = first_waiting.map_or(progress.seen().at(end.shard), |first| {
            first.number.saturating_sub(1)
        });
        end.number.saturating_sub(done)
    };
    ends.positions().map(behind).sum()
}
