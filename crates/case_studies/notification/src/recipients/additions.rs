//! Adds recipients, so that concurrent callers share their writes to the store.
//!
//! Numbers are consecutive, and a recipient is found only once it is stored. So one caller at a time, the *leader*,
//! numbers and saves the recipients of all callers that wait.
//!
//! A write that fails or is dropped may have been stored all the same. If its numbers went to others, a name could be
//! in the store twice, or a number not at all. So its records stay *unconfirmed*, and the next leader saves them first.

use std::{mem, sync::Arc};

use backends::{Error, ErrorKind, Result};
use hashbrown::HashSet;
use tokio::sync::oneshot;

use super::Recipients;
use crate::{
    address::Address, notification::RecipientId, profile::Profile, recipient_store::RecipientRecord,
};

/// The most recipients in one write. A leader that is dropped repeats no more than these.
const MAX_BATCH: usize = 256;

/// Looks a name up, exactly or in any spelling.
pub(super) type Find = fn(&Recipients, &str) -> Option<RecipientId>;

#[derive(Debug, Default)]
pub(super) struct Additions {
    waiting: parking_lot::Mutex<Vec<Request>>,
    /// The records that follow the last one of the directory. The leader holds this lock.
    unconfirmed: tokio::sync::Mutex<Vec<RecipientRecord>>,
}

/// The recipients that one caller wants to add.
#[derive(Debug)]
struct Request {
    find: Find,
    new: Vec<(Arc<str>, Profile)>,
    /// Gets the number of each, or `None` for one that has to be requested again.
    reply: oneshot::Sender<Result<Vec<Option<RecipientId>>>>,
}

impl Recipients {
    /// Notes that a durable queue has the numbers of these recipients. Without a store, none may be added then,
    /// because after a restart, their numbers and so their messages would go to others.
    pub(crate) fn require_store(&self) -> Result<()> {
        if self.store.is_some() {
            return Ok(());
        }

        let mut directory = self.directory.write();
        if directory.get(RecipientId(0)).is_some() {
            return Err(store_is_missing("start"));
        }
        directory.lacks_store = true;
        Ok(())
    }

    pub(super) async fn add_one(&self, find: Find, name: &str, profile: Profile) -> Result<RecipientId> {
        Ok(self.add_all(find, &[(name.into(), profile)]).await?[0])
    }

    /// Returns the number of each name in `new`, and adds those that `find` does not find, with their profiles. The
    /// caller has checked the names.
    pub(crate) async fn add_all(&self, find: Find, new: &[(Arc<str>, Profile)]) -> Result<Vec<RecipientId>> {
        let mut ids = vec![None; new.len()];
        loop {
            let missing: Vec<usize> = (0..new.len()).filter(|index| ids[*index].is_none()).collect();
            if missing.is_empty() {
                return Ok(ids.into_iter().flatten().collect());
            }

            let (reply, mut replied) = oneshot::channel();
            let new = missing.iter().map(|index| new[*index].clone()).collect();
            self.additions.waiting.lock().push(Request { find, new, reply });

            let reply = tokio::select! {
                biased;
                reply = &mut replied => reply,
                mut unconfirmed = self.additions.unconfirmed.lock() => {
                    self.lead(&mut unconfirmed).await;
                    drop(unconfirmed);
                    replied.await
                }
            };

            // There is no reply if the leader was dropped.
            let Ok(added) = reply else { continue };
            for (index, id) in missing.into_iter().zip(added?) {
                ids[index] = id;
            }
        }
    }

    /// Adds the recipients of all waiting requests, and replies to these.
    async fn lead(&self, unconfirmed: &mut Vec<RecipientRecord>) {
        // While the store hangs, each leader may be dropped before it takes the requests.
        self.additions
            .waiting
            .lock()
            .retain(|request| !request.reply.is_closed());

        // New numbers are given only after this, so that the list does not grow during an outage.
        let confirmed = self.confirm(unconfirmed).await;
        let requests = mem::take(&mut *self.additions.waiting.lock());

        let added = async {
            confirmed?;
            let ids = self.assign_numbers(&requests, unconfirmed)?;
            self.confirm(unconfirmed).await?;
            Ok::<_, Error>(ids)
        };

        // A reply fails only if its caller was dropped.
        match added.await {
            Ok(ids) => {
                for (request, ids) in requests.into_iter().zip(ids) {
                    let _ = request.reply.send(Ok(ids));
                }
            }
            Err(error) => {
                for request in requests {
                    let _ = request.reply.send(Err(error.clone()));
                }
            }
        }
    }

    /// Makes a record for each new recipient, and returns the reply to each request.
    fn assign_numbers(
        &self,
        requests: &[Request],
        records: &mut Vec<RecipientRecord>,
    ) -> Result<Vec<Vec<Option<RecipientId>>>> {
        let first = self.directory.read().next_id();
        let mut keys = HashSet::new();

        let mut assign = |find: Find, (name, profile): &(Arc<str>, Profile)| {
            if let Some(id) = find(self, name) {
                return Ok(Some(id));
            }

            // Only `find` knows whether two spellings are one recipient, so the second waits until the first is added.
            let key = Address::from_name(name).map_or_else(|| Box::from(&**name), |address| address.key());
            if !keys.insert(key) {
                return Ok(None);
            }

            // Starts without opt-outs. This fails if the number is beyond the maximum, before it is saved.
            let id = RecipientId(first.0 + records.len() as u32);
            self.preferences.restore(id, 0)?;
            records.push(RecipientRecord {
                person: id,
                name: Arc::clone(name),
                profile: profile.clone(),
                preferences: 0,
            });
            Ok(Some(id))
        };

        requests
            .iter()
            .map(|request| request.new.iter().map(|new| assign(request.find, new)).collect())
            .collect()
    }

    /// Saves `records`, and moves them into the directory.
    async fn confirm(&self, records: &mut Vec<RecipientRecord>) -> Result<()> {
        while !records.is_empty() {
            let count = records.len().min(MAX_BATCH);
            if let Some(store) = &self.store
                && let Err(error) = store.save(records[..count].to_vec()).await
            {
                // Nothing was stored, and repeating the write would fail all later additions.
                if error.kind() == ErrorKind::Invalid {
                    records.clear();
                }
                return Err(error);
            }

            let mut directory = self.directory.write();
            if directory.lacks_store {
                records.clear();
                return Err(store_is_missing("add"));
            }
            for record in records.drain(..count) {
                directory.add(record.name, record.profile, &self.preferences);
            }
        }
        Ok(())
    }
}

fn store_is_missing(op: &'static str) -> Error {
    let text = "the queue is durable but its recipients are not, so after a restart their messages would go to \
                others; use `Recipients::open_by_name` instead of `Recipients::new`";
    Error::new(ErrorKind::Config, "notification", op, text)
}
