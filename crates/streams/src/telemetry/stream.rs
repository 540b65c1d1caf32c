//! The metrics of a stream as a whole: its appends, and the backlogs of its groups.

use std::collections::BTreeMap;

use backends::{
    Outcomes, Result,
    telemetry::{BACKEND, NAME, OP, OUTCOME},
};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{ENTRIES, OLDEST_WAITING, WAITING, describe, metrics, set_gauge};
use crate::{
    EntryId,
    backlog::{Backlog, Sightings},
};

/// Each handle of a stream has one.
pub(crate) struct StreamTelemetry {
    backend: &'static str,
    name: Box<str>,
    /// In the order of the counts of [`Append`].
    appends: [metrics::Counter; 3],
    /// By the name of the group.
    sightings: Mutex<BTreeMap<String, Sightings>>,
}

/// A call of `append`. It counts its records when it is dropped, so each is counted once, however the call ends.
pub(crate) struct Append<'a> {
    telemetry: &'a StreamTelemetry,
    /// The records that were appended, have failed, and have no result because the caller has not waited for it.
    counts: [usize; 3],
}

impl StreamTelemetry {
    pub(crate) fn new(backend: &'static str, name: &str) -> Self {
        describe();
        Self {
            backend,
            name: name.into(),
            appends: ["appended", "append_failed", "append_cancelled"].map(|outcome| {
                let labels = [
                    (BACKEND, backend),
                    (OP, "append"),
                    (OUTCOME, outcome),
                    (NAME, name),
                ];
                metrics::Counter::new(ENTRIES, &labels)
            }),
            sightings: Mutex::default(),
        }
    }

    pub(crate) fn begin_append(&self, records: usize) -> Append<'_> {
        Append {
            telemetry: self,
            counts: [0, 0, records],
        }
    }

    /// Sets the gauges of a group's backlog, and returns the number of its records.
    pub(crate) fn waiting(&self, group: &str, backlog: &Backlog) -> u64 {
        if metrics::IS_ENABLED {
            let mut groups = self.sightings.lock();
            let age = groups
                .entry(group.to_owned())
                .or_default()
                .observe(backlog, Instant::now());
            if backlog.spans.is_empty() {
                groups.remove(group);
            }

            set_gauge(WAITING, self.backend, &self.name, group, backlog.records as f64);
            set_gauge(OLDEST_WAITING, self.backend, &self.name, group, age.as_secs_f64());
        }
        backlog.records
    }
}

impl Append<'_> {
    /// Counts the results of the call, and returns them.
    pub(crate) fn finish(self, results: Vec<Result<EntryId>>) -> Outcomes<EntryId> {
        self.count(&results);
        results.into()
    }

    /// Counts a call whose records all had the same result.
    #[cfg(feature = "jobs")]
    pub(crate) fn count_all(mut self, has_succeeded: bool) {
        self.counts.swap(2, usize::from(!has_succeeded));
    }

    pub(crate) fn count(mut self, results: &[Result<EntryId>]) {
        let appended = results.iter().flatten().count();
        self.counts = [appended, results.len() - appended, 0];
    }
}

impl Drop for Append<'_> {
    fn drop(&mut self) {
        for (counter, count) in self.telemetry.appends.iter().zip(self.counts) {
            if count > 0 {
                counter.add(count as u64);
            }
        }
    }
}
