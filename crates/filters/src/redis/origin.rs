//! Detects tables that may have lost keys in a crash or a failover.
//!
//! A server that comes back with older data has tables that look complete, but lack the latest keys. Its *history*
//! gives it away: the replication id, which changes whenever a server starts or is promoted. A rebuild stores the
//! *origin* of each segment's table: the table's token (8 bytes, big-endian), followed by the history of its server.
//! The table rules out keys only while its server still has that history. No `Ack` changes that: a master can restart
//! from a snapshot whatever its replicas have, and a disk can be replaced by a backup.
//!
//! The origin is a key of its own, because 0.1.12 accepts no other head. A rebuild by that release leaves an origin
//! with the wrong token. One by 0.2.0, with an `Ack` and without `+info`, leaves only the token.
//!
//! A check asks for the origin and the head in the same round trip as for its blocks, unless the server has recently
//! confirmed the table on the same socket.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use ::redis::{Cmd, Value};
use backends::{
    __private::redis::{Batch, KeyedCommand, Routing},
    Error, ErrorKind, Result,
};
use parking_lot::RwLock;
use tokio::time::Instant;

use super::{
    HostedBloom,
    head::{CachedHead, Head, Table},
    script::Script,
};

/// How long a confirmation holds. A socket can outlive a history: behind a proxy, or after `REPLICAOF`.
const CONFIRMATION_LIFETIME: Duration = Duration::from_secs(1);

/// On which sockets, and when, the server was asked and has confirmed a table. Each runtime needs an entry.
#[derive(Debug, Default)]
pub(super) struct Confirmations(RwLock<Vec<(Routing, Instant)>>);

impl Confirmations {
    /// Returns whether a confirmation holds for requests that are sent `now` with `routing`.
    pub(super) fn hold(&self, routing: Routing, now: Instant) -> bool {
        let entries = self.0.read();
        entries
            .iter()
            .any(|(confirmed, asked_at)| *confirmed == routing && now < *asked_at + CONFIRMATION_LIFETIME)
    }

    fn add(&self, routing: Routing, asked_at: Instant) {
        let mut entries = self.0.write();
        entries.retain(|(other, at)| *other != routing && asked_at < *at + CONFIRMATION_LIFETIME);
        entries.push((routing, asked_at));
    }
}

/// What a server reports about one segment.
pub(super) struct Origin {
    stored: Vec<u8>,
    /// Empty if the server does not tell.
    history: Vec<u8>,
}

impl Origin {
    /// Returns the origin to store for `table`, if it is built on this server.
    pub(super) fn encode_for(&self, table: &Table) -> Vec<u8> {
        [&table.token.to_be_bytes()[..], &self.history].concat()
    }

    /// Returns whether the stored origin names any history.
    fn has_stored_history(&self) -> bool {
        self.stored.len() > size_of::<u64>()
    }

    /// Returns whether `table` has been on this server ever since it was built.
    fn confirms(&self, table: &Table) -> bool {
        !self.history.is_empty() && self.stored == self.encode_for(table)
    }
}

impl HostedBloom {
    /// Returns whether each of `tables`, given with its segment, still has all of its keys. A history never comes
    /// back, so this also vouches for everything that was read from the table before the call.
    pub(super) async fn confirm_tables(&self, tables: &[(u16, Table)]) -> Result<Vec<bool>> {
        if tables.is_empty() {
            return Ok(Vec::new());
        }

        let segments: Vec<u16> = tables.iter().map(|(segment, _)| *segment).collect();
        let origins = self.read_origins(&segments).await?;

        // Without a history to compare with, the answer is clear whatever the user's permissions.
        if origins.iter().any(Origin::has_stored_history) {
            self.require_histories("check", &origins)?;
        }

        let pairs = origins.iter().zip(tables);
        Ok(pairs.map(|(origin, (_, table))| origin.confirms(table)).collect())
    }

    /// Asks for the origins of the tables that `heads` serve, each given with its segment, and records the results in
    /// the heads. `routing` is the one from before the call, at the time `now`.
    pub(super) async fn confirm_heads(
        &self,
        heads: &[(u16, Arc<CachedHead>)],
        routing: Routing,
        now: Instant,
    ) -> Result<()> {
        let (tables, heads): (Vec<_>, Vec<_>) = heads
            .iter()
            .filter_map(|(segment, head)| Some(((*segment, head.head.serving?), head)))
            .unzip();

        if tables.is_empty() {
            return Ok(());
        }

        let (confirmed, replaced) =
            tokio::try_join!(self.confirm_tables(&tables), self.find_replaced(&tables))?;
        for ((head, is_confirmed), is_replaced) in heads.into_iter().zip(confirmed).zip(replaced) {
            if is_confirmed && !is_replaced {
                // If the reply came on another socket, `routing` is outdated, and no check relies on this entry.
                head.confirmations.add(routing, now);
            } else {
                // A rebuild may just have replaced the table. The next attempt reads the head again.
                head.is_lost.store(true, Relaxed);
            }
        }
        Ok(())
    }

    /// Returns for each of `tables` whether its segment has a head that does not name it.
    ///
    /// If the server evicts a head, a writer that has never read it creates an empty one, and the table gets no more keys.
    /// Reading the heads also keeps them from being the least recently used keys.
    async fn find_replaced(&self, tables: &[(u16, Table)]) -> Result<Vec<bool>> {
        let (get, mut batch) = (KeyedCommand::new(["GET"]), Batch::with_capacity(tables.len()));
        for (segment, _) in tables {
            batch.push_keyed(&get, self.segment_keys[usize::from(*segment)].head.as_bytes());
        }
        let replies = self.redis.connection()?.send("check", &batch).await;

        let mut replaced = Vec::with_capacity(tables.len());
        for (reply, (_, table)) in replies.into_iter().zip(tables) {
            replaced.push(match reply?.into_value() {
                Value::BulkString(bytes) => {
                    let head = Head::decode(&bytes, self.settings, self.redis.backend());
                    !head.is_ok_and(|head| head.serving == Some(*table))
                }
                // No key was announced since, and this handle has to remember the table to delete it.
                Value::Nil => false,
                _ => return Err(self.unexpected_reply("check")),
            });
        }
        Ok(replaced)
    }

    /// Asks the server of each of `segments`, in one round trip.
    pub(super) async fn read_origins(&self, segments: &[u16]) -> Result<Vec<Origin>> {
        let add_key = |index: usize, command: &mut Cmd| {
            command.arg(&self.segment_keys[usize::from(segments[index])].origin);
        };
        let replies = self
            .scripts
            .run(&self.redis, Script::Origin, segments.len(), add_key)
            .await?;

        let mut origins = Vec::with_capacity(replies.len());
        for reply in replies {
            let items = reply?.into_sequence().unwrap_or_default();
            let Ok([Value::BulkString(stored), Value::BulkString(history)]) = <[Value; 2]>::try_from(items)
            else {
                return Err(self.unexpected_reply("check"));
            };
            origins.push(Origin { stored, history });
        }
        Ok(origins)
    }

    /// Fails if a server has not told its history.
    pub(super) fn require_histories(&self, op: &'static str, origins: &[Origin]) -> Result<()> {
        if origins.iter().all(|origin| !origin.history.is_empty()) {
            return Ok(());
        }

        let message = "cannot tell whether a server has restarted and lost keys: grant the permission +info";
        Err(Error::new(ErrorKind::Config, self.redis.backend(), op, message))
    }
}
