//! Executes commands on a store that answers without waiting: decides and appends under the lock of the
//! state.

use std::{
    pin::pin,
    task::{Context, Poll, Waker},
};

use backends::{Error, ErrorKind};

use super::{Answer, Inner, state_cache::key_hash};
use crate::{Aggregate, AppendError, CommandError, CommandId, Done, EventStore};

impl<A: Aggregate, S: EventStore> Inner<A, S> {
    pub(super) fn execute_now(
        &self,
        key: &str,
        command: &A::Command,
        id: Option<CommandId>,
        metadata: &[u8],
    ) -> Answer<A> {
        let hash = key_hash::<A>(key);
        let mut shard = self.states.lock(hash);
        let (entry, new) = self.states.entry(&mut shard, hash, key)?;
        let stream = &entry.stream;
        let loaded = &mut entry.loaded;

        for _ in 0..=self.retries {
            let decided = loaded.state.handle(command);
            if let Ok(events) = &decided
                && !events.is_empty()
            {
                new.clear();
                new.add_command(events, id, metadata)?;

                // Applied before the append: an event that the state cannot apply would break every later
                // command.
                let mut state = loaded.state.clone();
                events.iter().for_each(|event| state.apply(event));

                match at_once(self.store.append(stream, loaded.at.version, new)) {
                    Some(Ok(appended)) => {
                        let before = loaded.at.version;
                        loaded.state = state;
                        loaded.at = appended;

                        if let Some(snapshots) = &self.snapshots
                            && snapshots.is_due(before, appended.version)
                        {
                            at_once(snapshots.save(stream, loaded));
                        }

                        return decided
                            .map(|events| Done::new(events, appended))
                            .map_err(CommandError::Refused);
                    }
                    Some(Err(AppendError::Repeated { first, .. })) => return Ok(Done::repeated(first)),
                    Some(Err(AppendError::Failed(error))) => return Err(error.into()),
                    Some(Err(AppendError::Conflict { .. })) => {}
                    None => return Err(self.not_at_once().into()),
                }

                at_once(self.load(stream, loaded)).ok_or_else(|| self.not_at_once())??;
                continue;
            }

            // Nothing was written, so only a read can show whether the state is current.
            if let Some(id) = id
                && let Some(first) =
                    at_once(self.store.find(stream, id)).ok_or_else(|| self.not_at_once())??
            {
                return Ok(Done::repeated(first));
            }

            if !at_once(self.load(stream, loaded)).ok_or_else(|| self.not_at_once())?? {
                return decided
                    .map(|events| Done::new(events, loaded.at))
                    .map_err(CommandError::Refused);
            }
        }

        Err(self.too_many_conflicts().into())
    }

    pub(super) fn too_many_conflicts(&self) -> Error {
        let text = format!("other writers came first {} times", u64::from(self.retries) + 1);
        Error::new(ErrorKind::Conflict, self.backend, "execute", text)
    }

    fn not_at_once(&self) -> Error {
        let text = "the store did not answer at once, although its capability says so";
        Error::new(ErrorKind::Unsupported, self.backend, "execute", text)
    }
}

/// The output of a future that does not wait; `None` if it would.
fn at_once<T>(future: impl Future<Output = T>) -> Option<T> {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(value) => Some(value),
        Poll::Pending => None,
    }
}
