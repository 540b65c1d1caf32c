//! The state of an aggregate in memory, and the last event of its stream that it includes.

use std::{
    fmt::Display,
    mem,
    panic::{AssertUnwindSafe, catch_unwind},
};

use backends::{Error, ErrorKind, Result};

use crate::{Aggregate, Appended, Batch};

#[derive(Clone, Default)]
pub(super) struct LoadedState<A> {
    pub(super) state: A,
    /// The last event that the state includes.
    pub(super) last_event: Appended,
    /// The revision of the stored snapshot, which the write of the next one has to name; 0 if none is known.
    pub(super) snapshot_revision: u64,
}

impl<A: Aggregate> LoadedState<A> {
    /// Applies the next events of the stream. After an error, the state is empty, and is rebuilt from all
    /// events the next time.
    pub(super) fn apply_batch(&mut self, batch: &Batch) -> Result<()> {
        let Some(last) = batch.last() else { return Ok(()) };
        // `self` is empty while the events are applied, so that an error cannot leave a half-applied state in
        // it.
        let mut state = mem::take(&mut self.state);
        self.last_event = Appended::default();

        for event in batch.iter() {
            let corrupt = |reason: &dyn Display| {
                Error::new(
                    ErrorKind::Corrupt,
                    "event",
                    "read",
                    format!("{event:?}: {reason}"),
                )
            };

            let decoded = event
                .decode::<A::Event>()
                .map_err(|error| corrupt(&error).with_source(error))?;
            catch_unwind(AssertUnwindSafe(|| state.apply(&decoded)))
                .map_err(|_| corrupt(&"the aggregate panicked when it was applied"))?;
        }

        self.state = state;
        self.last_event = Appended {
            version: last.version(),
            position: last.position(),
        };
        Ok(())
    }
}
