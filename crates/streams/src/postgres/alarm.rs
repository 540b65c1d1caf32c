//! Decides when an idle member fetches: after an append through its own handle, after a [ring](super::ring) of any process,
//! or for a poll.
//!
//! Polls find the records that nobody rings for, such as those of producers in SQL, and replace the rings behind a pooler.

use std::{mem, sync::Arc, time::Duration};

use backends::__private::postgres::{Listening, listen};
use tokio::{select, time::sleep};

use super::{Inner, pace::Pace, ring::Bell};
use crate::notifier::Notifier;

/// Rings for the members of a stream. The statement reads no table, so a producer needs no grant for it.
pub(super) const BELL: Bell = Bell {
    sql: "SELECT coalesce(array_agg(id ORDER BY id) FILTER (WHERE NOT has_ended), '{}'),
            CASE WHEN $2 OR bool_or(CASE WHEN has_ended THEN pg_xact_status(id::text::xid8) = 'committed' END)
                THEN pg_notify('patterns', $1) END
        FROM unnest($3) id, pg_visible_in_snapshot(id::text::xid8, pg_current_snapshot()) has_ended",
    interval: Duration::from_millis(20),
};

/// The time from a record to the next poll. While a member finds none, the interval doubles up to the idle poll interval,
/// which is the same by default.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The first interval after a fetch that may have missed announced records.
const RETRY_INTERVAL: Duration = Duration::from_millis(1);

pub(super) struct Alarm {
    poll_interval: Duration,
    idle_poll_interval: Duration,
    /// Starts with the first wait, so that a member which never waits takes no connection for it.
    listening: Option<Listening>,
    rings: Arc<Notifier>,
    /// The counts of the stream's notifier and of `rings` before the last fetch.
    seen_appends: u64,
    seen_rings: u64,
    /// A ring has come since the last fetch that found nothing.
    expects_records: bool,
    /// A ring has ended the last wait.
    was_rung: bool,
    /// A ring wakes all members, although the records may be for only one. This keeps the others at the rate of polls.
    false_alarms: Pace,
}

/// What a fetch has found.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Found {
    Records,
    Nothing,
    /// No records, but another transaction had locked a partition. If that was the fetch of another group, which the same
    /// ring has woken, it was giving pending records their positions, and nobody rings for them again.
    Lock,
}

impl Alarm {
    pub(super) fn new() -> Self {
        Self {
            poll_interval: POLL_INTERVAL,
            idle_poll_interval: POLL_INTERVAL,
            listening: None,
            rings: Arc::default(),
            seen_appends: 0,
            seen_rings: 0,
            expects_records: false,
            was_rung: false,
            false_alarms: Pace::new(POLL_INTERVAL),
        }
    }

    pub(super) const fn set_idle_poll_interval(&mut self, interval: Duration) {
        self.idle_poll_interval = interval;
    }

    /// Whatever is announced after this call ends the next wait.
    pub(super) fn begin_fetch(&mut self, stream: &Inner) {
        let rings = self.rings.count();
        self.expects_records |= rings != self.seen_rings;
        (self.seen_appends, self.seen_rings) = (stream.notifier.count(), rings);
    }

    pub(super) fn end_fetch(&mut self, found: Found) {
        let is_hidden = found == Found::Lock && self.expects_records;
        if (mem::take(&mut self.was_rung) && found != Found::Records) || is_hidden {
            self.false_alarms.count_request();
        }

        let interval = match found {
            Found::Records => POLL_INTERVAL,
            Found::Lock if is_hidden => RETRY_INTERVAL.max(self.false_alarms.pause()),
            Found::Lock | Found::Nothing => self.poll_interval * 2,
        };
        self.poll_interval = interval.min(self.idle_poll_interval);
        self.expects_records &= found == Found::Records;
    }

    /// Waits until it is time to fetch. Cancel safe.
    pub(super) async fn wait(&mut self, stream: &Inner) {
        if self.listening.is_none() {
            self.subscribe(stream);
        }

        let ring = async {
            let pause = self.false_alarms.pause();
            if !pause.is_zero() {
                sleep(pause).await;
            }
            self.rings.wait(self.seen_rings).await;
        };
        self.was_rung = select! {
            biased;
            () = stream.notifier.wait(self.seen_appends) => false,
            () = ring => true,
            () = sleep(self.poll_interval) => false,
        };
    }

    fn subscribe(&mut self, stream: &Inner) {
        // This fails only on a closed pool, which the next fetch reports.
        let rings = Arc::clone(&self.rings);
        self.listening = listen(&stream.postgres, stream.qualified_name.clone(), move || {
            rings.notify();
        })
        .ok();

        // A ring may have come since the last fetch. If the pool does not listen yet, it wakes us once it does.
        if self.listening.as_ref().is_some_and(Listening::is_live) {
            self.rings.notify();
        }
    }
}
