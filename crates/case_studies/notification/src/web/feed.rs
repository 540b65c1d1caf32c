//! The live data of the page. One task takes a snapshot of the center four times a second, and all browsers
//! get the newest one as a server-sent event.

use std::{sync::Weak, time::Duration};

use serde::Serialize;
use service::page::Live;
use tokio::time::sleep;

use super::views::EventView;
use crate::{
    center::Center,
    notification::{Channel, Priority},
    queue::{Counts, DropReason},
};

const INTERVAL: Duration = Duration::from_millis(250);

/// What the page shows beside its lists. Most numbers are those of [`Counts`].
#[derive(Serialize)]
struct Snapshot {
    accepted: u64,
    open: u64,
    dead: u64,
    forgotten: u64,
    sent_per_s: u64,
    channels: [ChannelCounts; 3],
    recent: Vec<EventView>,
    /// The number of recipients with a blocked address.
    blocked: usize,
    has_recurring: bool,
}

#[derive(Serialize)]
struct ChannelCounts {
    channel: Channel,
    /// Whether messages are only recorded.
    recorded: bool,
    /// Whether the channel is used at all.
    has_provider: bool,
    /// By priority.
    queued: [u64; Priority::ALL.len()],
    waiting: u64,
    sending: u64,
    sent: u64,
    failed: u64,
    repeated: u64,
    /// The sum of the next three.
    unsent: u64,
    opted_out: u64,
    unreachable: u64,
    expired: u64,
}

/// Publishes snapshots until the center is dropped or its queue is closed. It does so without viewers, too:
/// a new viewer gets the last snapshot first, which must not be an old one.
pub(super) async fn publish_until_dropped(center: Weak<Center>, live: Live) {
    /// The number of intervals over which the rate is measured.
    const WINDOW: usize = 8;

    // A ring of the last totals: `position` has the one from `WINDOW` intervals ago.
    let mut earlier_totals = [0; WINDOW];
    for position in (0..WINDOW).cycle() {
        let Some(center) = center.upgrade() else { return };
        let Ok(counts) = center.queue().counts().await else {
            return;
        };

        let total: u64 = counts.sent.iter().sum();
        let sent_in_window = total - earlier_totals[position];
        earlier_totals[position] = total;

        let window_ms = INTERVAL.as_millis() as u64 * WINDOW as u64;
        let sent_per_s = sent_in_window * 1_000 / window_ms;

        let snapshot = Snapshot::take(&center, &counts, sent_per_s).await;
        if live.publish(&snapshot).is_err() {
            return;
        }

        // The task must not keep the center alive while it sleeps.
        drop(center);
        sleep(INTERVAL).await;
    }
}

impl Snapshot {
    async fn take(center: &Center, counts: &Counts, sent_per_s: u64) -> Self {
        let first_recurring = center.queue().recurring(None, 1).await;

        Self {
            accepted: counts.accepted,
            open: counts.open,
            dead: counts.dead,
            forgotten: counts.forgotten,
            sent_per_s,
            channels: Channel::ALL.map(|channel| ChannelCounts::new(center, counts, channel)),
            recent: center
                .recent()
                .iter()
                .map(|event| EventView::new(center, event))
                .collect(),
            blocked: center.recipients().blocked_count(),
            has_recurring: first_recurring.is_ok_and(|found| !found.is_empty()),
        }
    }
}

impl ChannelCounts {
    fn new(center: &Center, counts: &Counts, channel: Channel) -> Self {
        let index = channel as usize;
        let has_provider = center.has_provider(channel);
        // Most notifications name all channels. That one of them is not in use is no loss.
        let dropped = if has_provider {
            counts.dropped[index]
        } else {
            Default::default()
        };

        Self {
            channel,
            recorded: center.is_recording(channel),
            has_provider,
            queued: counts.queued[index],
            waiting: counts.waiting[index],
            sending: counts.sending[index],
            sent: counts.sent[index],
            failed: counts.failed[index],
            repeated: counts.repeated[index],
            unsent: dropped.iter().sum(),
            opted_out: dropped[DropReason::OptedOut as usize],
            unreachable: dropped[DropReason::Unreachable as usize],
            expired: dropped[DropReason::Expired as usize],
        }
    }
}
