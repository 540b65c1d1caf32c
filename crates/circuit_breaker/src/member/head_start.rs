//! Keeps one process from making all probes of its fleet. Times are microseconds.
//!
//! The probe goes to the first process that asks for it, which is usually the busiest. If that process has a fault of
//! its own, it would keep the circuit open for everybody. So after several failed probes, it gives the others a *head
//! start*: it asks a little later than they do.

use crate::FleetRules;

/// Fewer failed probes in a row cause no head start, so that it does not prolong a short outage.
const MAX_FAILED_PROBES: u64 = 3;
/// A process that has had calls in fewer polls of an open interval waits too. If it got the probe, the fleet would
/// have to wait for its next call.
const MIN_BUSY_POLLS: u64 = 4;
/// The head start is the fleet's first open interval divided by this.
const INTERVAL_DIVISOR: u64 = 16;

/// Decides whether this process lets the others ask for the next probe first. By default, it never does.
#[derive(Debug, Default)]
pub(super) struct HeadStart {
    length: u64,
    /// When the head start for the next probe ends.
    end: u64,
    /// How many of the fleet's latest probes in a row this process has made, and seen fail.
    failed_probes: u64,
    /// How many polls have found new calls since the fleet's latest failed probe.
    busy_polls: u64,
}

impl HeadStart {
    pub(super) fn new(rules: &FleetRules) -> Self {
        // If one vote opens the circuit, there may be no other process to wait for.
        if rules.processes <= 1 {
            return Self::default();
        }

        Self {
            length: rules.open / INTERVAL_DIVISOR,
            ..Self::default()
        }
    }

    pub(super) fn note_poll(&mut self, has_calls: bool) {
        self.busy_polls += u64::from(has_calls);
    }

    /// Notes that a probe has failed, so that the fleet's circuit is open until `open_until`.
    pub(super) fn note_reopened(&mut self, open_until: u64, was_own_probe: bool) {
        if self.length == 0 {
            return;
        }

        self.end = open_until.saturating_add(self.length);
        self.failed_probes = if was_own_probe { self.failed_probes + 1 } else { 0 };
        self.busy_polls = 0;
    }

    pub(super) fn note_closed(&mut self) {
        self.failed_probes = 0;
    }

    pub(super) fn lets_others_go_first(&self, now: u64) -> bool {
        now < self.end && (self.failed_probes >= MAX_FAILED_PROBES || self.busy_polls < MIN_BUSY_POLLS)
    }
}
