//! Reads records by their ids: for the backlog of a consumer, and to list blocked keys.

use backends::{
    __private::postgres::{Value, column, tokio_postgres::types::Type},
    Error, ErrorKind, Result,
};
use clock::{Clock as _, WallClock};

use super::{
    BACKEND, Inner, from_sql_int, member::parse_record, parse_progress, to_sql_int, watch::EPOCH_SQL,
};
use crate::{
    BlockedKey, EntryId, Record,
    backend::{BoxFuture, Reread},
    keys,
};

impl Inner {
    pub(super) async fn blocked_keys(&self, group: &str, limit: usize) -> Result<Vec<BlockedKey>> {
        const OP: &str = "blocked_keys";

        let sql =
            "SELECT partition, low, progress FROM patterns.stream_progress1 WHERE stream = $1 AND name = $2";
        let rows = self.query(OP, sql, &[(&group, Type::TEXT)]).await;

        let mut attempts = Vec::new();
        for row in rows.map_err(Error::mark_idempotent)? {
            let partition: i32 = column(OP, &row, 0)?;
            attempts.extend(parse_progress(OP, &row, 1)?.all_attempts(partition.cast_unsigned()));
        }
        keys::blocked_keys(self, attempts, WallClock.now(), limit).await
    }

    /// Reads the first of these records, up to about 8 MiB. Fails unless the database is in `epoch`, if one is
    /// given: in another one, the ids may belong to other records.
    pub(super) async fn read_by_ids(
        &self,
        ids: &[EntryId],
        epoch: Option<i64>,
    ) -> Result<Vec<(EntryId, Option<Record>)>> {
        let sql = format!(
            "SELECT f.partition, f.position, f.key, f.payload, f.headers FROM (
                SELECT u.partition, u.position, u.place, r.key, r.payload, r.headers, sum(octet_length(r.payload))
                    OVER (ORDER BY u.place ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING) AS before
                FROM unnest($2, $3) WITH ORDINALITY u (partition, position, place) LEFT JOIN LATERAL (
                    SELECT r.key, r.payload, r.headers FROM patterns.stream_records1 r
                    WHERE r.stream = $1 AND r.partition = u.partition AND r.position = u.position LIMIT 1
                ) r ON true
            ) f WHERE coalesce(f.before, 0) < 8388608 AND coalesce({EPOCH_SQL} = $4, true) ORDER BY f.place"
        );

        let partitions: Vec<i32> = ids.iter().map(|id| id.partition.cast_signed()).collect();
        let positions: Vec<i64> = ids.iter().map(|id| to_sql_int(id.offset())).collect();
        let values: [Value<'_>; 3] = [
            (&partitions, Type::INT4_ARRAY),
            (&positions, Type::INT8_ARRAY),
            (&epoch, Type::INT8),
        ];

        let rows = self
            .query("take", &sql, &values)
            .await
            .map_err(Error::mark_idempotent)?;
        if rows.is_empty() && !ids.is_empty() {
            let text =
                "cannot read the records again, because the server was restarted, replaced or restored";
            return Err(Error::new(ErrorKind::Unavailable, BACKEND, "take", text));
        }

        let mut records = Vec::with_capacity(rows.len());
        for row in &rows {
            let partition: i32 = column("take", row, 0)?;
            let id = EntryId::at_offset(partition.cast_unsigned(), from_sql_int(column("take", row, 1)?));
            let payload: Option<&[u8]> = column("take", row, 3)?;
            records.push((id, payload.map(|_| parse_record(row)).transpose()?));
        }
        Ok(records)
    }
}

impl Reread for Inner {
    fn reread<'a>(&'a self, ids: &'a [EntryId]) -> BoxFuture<'a, Result<Vec<(EntryId, Option<Record>)>>> {
        Box::pin(self.read_by_ids(ids, None))
    }
}
