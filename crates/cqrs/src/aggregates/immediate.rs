//! Executes commands on a store whose calls never wait, such as `Memory`.
//!
//! The command is decided and appended under the lock of the cached state, on the thread of the caller.
//! The futures of the store are polled once, which saves a task and a channel. `task.rs` serves all other
//! stores.

use std::{
    pin::pin,
    task::{Context, Poll, Waker},
};

use backends::{Error, ErrorKind, Result};

use super::{Inner, LoadedState, Response, state_cache::key_hash};
use crate::{
    Aggregate, AppendError, Appended, CommandError, CommandId, CommandResult, EventStore, NewEvents,
    StreamId, stamp::Fingerprint,
};

impl<A: Aggregate, S: EventStore> Inner<A, S> {
    /// Decides a command and appends its events. Decides again if the cached state was out of date.
    pub(super) fn execute_immediately(
        &self,
        key: &str,
        command: &A::Command,
        id: Option<CommandId>,
        metadata: &[u8],
    ) -> Response<A> {
        let hash = key_hash::<A>(key);
        let mut shard = self.states.lock(hash);
        let (entry, buffer) = self.states.entry(&mut shard, hash, key)?;
        let stream = &entry.stream;
        let loaded = &mut entry.loaded;

        for _ in 0..=self.retries {
            match loaded.state.handle(command) {
                Ok(events) if !events.is_empty() => {
                    buffer.clear();
                    buffer.add_command(&events, id, metadata)?;
                    if self.needs_fingerprints {
                        buffer.stamp = self.has_stamps.then_some(self.immediate_stamp);
                        buffer.base = loaded.base();
                    }

                    match self.append_and_apply(stream, loaded, &events, buffer) {
                        Ok(appended) => return Ok(CommandResult::new(events, appended)),
                        Err(AppendError::Repeated { first, .. }) => {
                            return Ok(CommandResult::repeated(first));
                        }
                        Err(AppendError::Failed(error)) => return Err(error.into()),
                        Err(AppendError::Conflict { .. }) => {
                            self.load_immediately(stream, loaded)?;
                        }
                    }
                }
                // A refusal, or nothing to do. Without an append, nothing would notice a repeated id or an
                // outdated state, so both are checked by reads. An outdated state is decided on again.
                decision => {
                    if let Some(first) = self.find_earlier_execution(stream, id)? {
                        return Ok(CommandResult::repeated(first));
                    }

                    let was_stale = self.load_immediately(stream, loaded)?;
                    if !was_stale {
                        let events = decision.map_err(CommandError::Refused)?;
                        return Ok(CommandResult::new(events, loaded.last_event));
                    }
                }
            }
        }

        Err(self.too_many_conflicts().into())
    }

    /// Appends `encoded`, the stored form of `events`, and updates the cached state if that succeeds.
    #[inline]
    fn append_and_apply(
        &self,
        stream: &StreamId,
        loaded: &mut LoadedState<A>,
        events: &[A::Event],
        encoded: &NewEvents,
    ) -> Result<Appended, AppendError> {
        // Applied before the append: an event that the state cannot apply would break every later command.
        let mut state = loaded.state.clone();
        for event in events {
            state.apply(event);
        }

        let expected = loaded.last_event.version;
        let append = self.store.append(stream, expected, encoded);
        let appended = poll_once(append).unwrap_or_else(|| Err(self.not_immediate().into()))?;
        let fingerprint = if self.needs_fingerprints {
            encoded.last_fingerprint()
        } else {
            Fingerprint::default()
        };
        loaded.advance(state, appended, fingerprint);

        if let Some(snapshots) = &self.snapshots
            && snapshots.is_interval_crossed(expected, appended.version)
        {
            // A snapshot is only a cache, so it does not matter if this one is not stored.
            poll_once(snapshots.save(stream, loaded));
        }

        Ok(appended)
    }

    /// Applies the events that the cached state lacks, and returns whether there were any.
    fn load_immediately(&self, stream: &StreamId, loaded: &mut LoadedState<A>) -> Result<bool> {
        poll_once(self.load(stream, loaded)).ok_or_else(|| self.not_immediate())?
    }

    /// Returns the last event of the command with this id, if it was executed before.
    fn find_earlier_execution(&self, stream: &StreamId, id: Option<CommandId>) -> Result<Option<Appended>> {
        let Some(id) = id else { return Ok(None) };
        poll_once(self.store.find(stream, id)).ok_or_else(|| self.not_immediate())?
    }

    pub(super) fn too_many_conflicts(&self) -> Error {
        let text = format!(
            "the command failed after it conflicted with concurrent writers {} times",
            u64::from(self.retries) + 1
        );
        Error::new(ErrorKind::Conflict, self.backend, "execute", text)
    }

    fn not_immediate(&self) -> Error {
        let text = "the store sets `Capability::immediate`, but a call returned `Pending`";
        Error::new(ErrorKind::Unsupported, self.backend, "execute", text)
    }
}

/// The output of a future that does not wait; `None` if it would.
fn poll_once<T>(future: impl Future<Output = T>) -> Option<T> {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(value) => Some(value),
        Poll::Pending => None,
    }
}
