//! Reads of the events of a shard or a stream.
//!
//! The events of a store are split into shards. An event has a *number* in the log of its shard, and a
//! *version* in its stream. `Inner::ends` has the last number of each shard that this process knows of.
//!
//! A failover may lose events that a reader has seen. So each reply also has the column `server`, an id that
//! changes with every restart and failover.

use std::{num::NonZeroU64, sync::atomic::Ordering};

use backends::{
    __private::{
        excerpt,
        postgres::{Value, column, query_prepared, tokio_postgres::types::Type},
    },
    Error, ErrorKind, Result,
};

use super::{
    BACKEND, Inner, SERVER_RUN_ID,
    read_query::{ReadQuery, unsigned_column},
};
use crate::{StreamId, backend::Batch};

/// A reader of a shard that is further behind than this many events does not share its statement. Its rows would
/// delay the others, and the server works on separate statements in parallel.
const MAX_SHARED_LAG: u64 = 256;

impl Inner {
    /// Reads the events of a shard after the number `after`.
    pub(super) async fn read_shard(&self, shard: u32, after: u64, limit: usize) -> Result<Batch> {
        let query = ReadQuery::new(self.store, shard, None, after, limit);
        let batch = if self.ends.at(shard).saturating_sub(after) > MAX_SHARED_LAG {
            query.execute(&self.postgres).await?
        } else {
            self.reads.read(&query).await?
        };

        if batch.is_empty() && after > self.ends.at(shard) {
            // The reader is past the known end. Either that end is out of date, or a failover to a replica
            // that lagged has lost events. The real end tells which.
            self.refresh_ends().await?;
            let end = self.ends.at(shard);
            if after > end {
                return Err(lost_events(&format!("the log of shard {shard}"), end, after));
            }
        }

        Ok(batch)
    }

    /// Reads the events of a stream after the version `after`.
    pub(super) async fn read_stream(&self, stream: &StreamId, after: u64, limit: usize) -> Result<Batch> {
        let query = ReadQuery::new(
            self.store,
            self.shard_of(stream),
            Some(stream.as_str()),
            after,
            limit,
        );

        let batch = self.reads.read(&query).await?;

        // If the server has restarted or failed over since the store was opened, it may lack events that an
        // aggregate in memory has applied. The error makes that aggregate load its state anew.
        let has_server_changed = batch.server() != NonZeroU64::new(self.first_server);
        if batch.is_empty() && after > 0 && has_server_changed {
            let end = self.stream_version(stream).await?;
            if after > end {
                return Err(lost_events(
                    &format!("the stream {}", excerpt(stream)),
                    end,
                    after,
                ));
            }
        }

        Ok(batch)
    }

    /// The version of a stream on the server; 0 if it has no events.
    async fn stream_version(&self, stream: &StreamId) -> Result<u64> {
        // The subquery hides the store from the planner, as in `ReadQuery`.
        let sql = "SELECT coalesce(max(version), 0) FROM patterns.events1 WHERE store = (SELECT $1) AND stream = $2";
        let values: [Value<'_>; 2] = [(&self.store, Type::INT4), (&stream.as_str(), Type::TEXT)];
        let rows = self
            .postgres
            .query("read", sql, &values)
            .await
            .map_err(Error::mark_idempotent)?;

        let row = rows
            .first()
            .ok_or_else(|| Error::unexpected_reply(BACKEND, "read"))?;
        unsigned_column(row, 0)
    }

    /// Reads the ends of the logs from the server, and wakes the readers that wait for events.
    pub(super) async fn refresh_ends(&self) -> Result<()> {
        // An append may move an end while the query runs. `apply_reply` needs the earlier ends to tell such a
        // stale reply from a loss of events.
        let before = self.ends.all();
        let sql = format!(
            "SELECT s.shard, coalesce((SELECT max(e.number) FROM patterns.events1 e WHERE e.store = s.store AND e.shard = s.shard), 0),
                {SERVER_RUN_ID}
             FROM patterns.event_shards1 s WHERE s.store = $1"
        );

        let rows = query_prepared(&self.postgres, "news", &sql, &[(&self.store, Type::INT4)]).await;

        // The columns are the shard, the number of its last event, and the id of the server's run.
        for row in rows.map_err(Error::mark_idempotent)? {
            let shard = column::<i32>("news", &row, 0)?.cast_unsigned();
            if let Some(before) = before.get(shard as usize) {
                self.ends.apply_reply(shard, *before, unsigned_column(&row, 1)?);
            }
            // A waiting reader returns when this id changes.
            self.last_server
                .store(unsigned_column(&row, 2)?, Ordering::Relaxed);
        }

        self.notifier.notify();
        Ok(())
    }
}

/// The error for a log or a stream that is shorter than before.
fn lost_events(what: &str, end: u64, after: u64) -> Error {
    let text =
        format!("the server has lost events: {what} had reached event {after}, but now ends at event {end}");
    Error::new(ErrorKind::Corrupt, BACKEND, "read", text)
}
