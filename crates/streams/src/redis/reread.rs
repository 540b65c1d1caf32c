//! Reads records by their ids: for the backlog of a consumer, and to list blocked keys.

use ::redis::cmd;
use backends::{__private::redis::Batch, Error, Result};
use clock::{Clock as _, WallClock};

use super::{Inner, attempts::StoredHash, reply};
use crate::{
    BlockedKey, EntryId, Record,
    backend::{BoxFuture, Reread},
    keys,
};

impl Inner {
    pub(super) async fn blocked_keys(&self, group: &str, limit: usize) -> Result<Vec<BlockedKey>> {
        const OP: &str = "blocked_keys";

        let mut batch = Batch::with_capacity(self.partition_keys.len());
        for key in self.attempts_keys(group) {
            batch.push(cmd("HGETALL").arg(key));
        }

        let mut attempts = Vec::new();
        for (partition, reply) in (0..).zip(self.send(OP, &batch).await?) {
            let hash =
                StoredHash::parse(&reply?).ok_or_else(|| Error::unexpected_reply(self.backend(), OP))?;
            let stored = hash.attempts.into_iter();
            attempts.extend(stored.map(|(position, attempts)| (EntryId { partition, position }, attempts)));
        }
        keys::blocked_keys(self, attempts, WallClock.now(), limit).await
    }

    async fn read_by_ids(&self, ids: &[EntryId]) -> Result<Vec<(EntryId, Option<Record>)>> {
        let unexpected = || Error::unexpected_reply(self.backend(), "take");

        let mut batch = Batch::with_capacity(ids.len());
        for id in ids {
            let key = self
                .partition_keys
                .get(id.partition as usize)
                .ok_or_else(unexpected)?;
            let position = id.position.to_string();
            batch.push(cmd("XRANGE").arg(key).arg(&position).arg(&position));
        }

        // On a cluster, the partitions whose servers answer go on.
        let mut records = Vec::with_capacity(ids.len());
        let mut failure: Option<(u32, Error)> = None;
        for (id, reply) in ids.iter().zip(self.send("take", &batch).await?) {
            match reply.and_then(|reply| reply::range(reply).ok_or_else(unexpected)) {
                Ok(_)
                    if failure
                        .as_ref()
                        .is_some_and(|(partition, _)| *partition == id.partition) => {}
                Ok(mut range) => records.push((*id, range.pop().map(|(_, record)| record))),
                Err(error) => failure = Some((id.partition, error)),
            }
        }

        match failure {
            Some((_, error)) if records.is_empty() => Err(error),
            _ => Ok(records),
        }
    }
}

impl Reread for Inner {
    fn reread<'a>(&'a self, ids: &'a [EntryId]) -> BoxFuture<'a, Result<Vec<(EntryId, Option<Record>)>>> {
        Box::pin(self.read_by_ids(ids))
    }
}
