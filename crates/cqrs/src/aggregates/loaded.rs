//! The state of an aggregate in memory, and the last event of its stream that it includes.

use std::{
    fmt::Display,
    mem,
    panic::{AssertUnwindSafe, catch_unwind},
};

use backends::{Error, ErrorKind, Result};

use crate::{
    Aggregate, Appended, Recorded,
    backend::Batch,
    stamp::{Base, Fingerprint},
};

#[derive(Clone, Default)]
pub(super) struct LoadedState<A> {
    pub(super) state: A,
    /// The last event that the state includes.
    pub(super) last_event: Appended,
    /// Tells that event from another one of the same version.
    pub(super) fingerprint: Fingerprint,
    /// The revision of the stored snapshot, which the write of the next one has to name; 0 if none is known.
    pub(super) snapshot_revision: u64,
}

impl<A: Aggregate> LoadedState<A> {
    /// The event that the next append builds on.
    pub(super) fn base(&self) -> Option<Base> {
        let number = self.last_event.position.number;
        self.fingerprint.stamp.map(|stamp| Base { number, stamp })
    }

    /// Returns whether `event` is the last one that the state includes.
    pub(super) fn ends_with(&self, event: &Recorded<'_>) -> bool {
        event.position().number == self.last_event.position.number && self.fingerprint.matches(event)
    }

    /// Records an append that has led to `state`. `fingerprint` is that of its last event.
    pub(super) fn advance(&mut self, state: A, appended: Appended, fingerprint: Fingerprint) {
        self.state = state;
        self.last_event = appended;
        self.fingerprint = fingerprint;
    }

    /// Returns to the state before the first event. The revision of the snapshot is kept, so that the next
    /// one can overwrite it.
    pub(super) fn clear(&mut self) {
        *self = Self {
            snapshot_revision: self.snapshot_revision,
            ..Self::default()
        };
    }

    /// Applies the events of `batch` that the state lacks. After an error, the state is empty, and is rebuilt
    /// from all events the next time.
    pub(super) fn apply_batch(&mut self, batch: &Batch) -> Result<()> {
        let Some(last) = batch.last() else { return Ok(()) };
        // `self` is empty while the events are applied, so that an error cannot leave a half-applied state in
        // it.
        let mut state = mem::take(&mut self.state);
        let version = mem::take(&mut self.last_event).version;
        self.fingerprint = Fingerprint::default();

        for event in batch.iter().filter(|event| event.version() > version) {
            let corrupt = |reason: &dyn Display| {
                Error::new(
                    ErrorKind::Corrupt,
                    "event",
                    "read",
                    format!("{event:?}: {reason}"),
                )
            };

            let decoded = event.decode::<A::Event>().map_err(|error| corrupt(&error))?;
            catch_unwind(AssertUnwindSafe(|| state.apply(&decoded)))
                .map_err(|_| corrupt(&"the aggregate panicked while applying this event"))?;
        }

        self.state = state;
        self.fingerprint = Fingerprint::of(&last);
        self.last_event = Appended {
            version: last.version(),
            position: last.position(),
        };
        Ok(())
    }
}
