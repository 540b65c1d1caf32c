//! Parses the rows of the tables. Rows of another form are errors of the kind `Corrupt`.
//!
//! The table of sagas has a row for each record, and the *head* of the saga in static columns, which every
//! row repeats. The head is its phase, its lease and its number of records. A second table, the *index*,
//! lists the sagas: it has an *entry* for each, in *parts* of up to 1,000.

use std::sync::Arc;

use ::scylla::{
    response::query_result::QueryRowsResult, statement::prepared::PreparedStatement, value::CqlTimestamp,
};
use backends::{
    __private::{cql, cql::cql_error, excerpt},
    Error, ErrorKind, Result,
};

use super::{BACKEND, CallContext, Inner};
use crate::{
    Head, Phase, SagaId,
    backend::{Lease, Stored},
};

/// Identifies the entry of a saga in the index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct EntryId {
    pub(super) part: Arc<str>,
    pub(super) number: i32,
}

pub(super) struct StoredHead {
    pub(super) head: Head,
    /// The random number of the last claim.
    pub(super) claim: Option<i64>,
    pub(super) entry: EntryId,
}

/// A row of the index: the entry of a saga in a part, or the name of a part in a list of parts.
#[derive(Clone, Debug)]
pub(super) struct IndexRow {
    /// The id of a saga, or the name of a part.
    pub(super) name: String,
    pub(super) number: i32,
    /// For a saga, the time of its end in microseconds; 0 before that. For a part, 1 once it gets no more
    /// entries.
    pub(super) ended: u64,
    /// Whether the entry is so old that the call that wrote it must be over.
    pub(super) is_old: bool,
}

impl IndexRow {
    /// For a row that names a part: returns whether that part gets no more entries.
    pub(super) const fn is_finished(&self) -> bool {
        self.ended > 0 || self.is_old
    }
}

/// A tuple of the columns `phase`, `epoch`, `length`, `owner`, `until`, `cancelled`, `changed`, `claim`,
/// `part` and `entry`, followed by the types `$more`.
macro_rules! columns {
    ($a:lifetime $(, $more:ty)*) => {
        (
            Option<i8>,
            Option<i64>,
            Option<i64>,
            Option<&$a str>,
            Option<i64>,
            Option<bool>,
            Option<i64>,
            Option<i64>,
            Option<&$a str>,
            Option<i32>,
            $($more,)*
        )
    };
}

type HeadColumns<'a> = columns!('a);
/// The head, the index of a record (`place`), and the record.
type RecordColumns<'a> = columns!('a, Option<i64>, Option<&'a [u8]>);
/// The name, the number, `ended`, the write time of the row, and the time of the server.
type IndexColumns = (String, i32, Option<i64>, Option<i64>, CqlTimestamp);

/// The name and number before the first entry: no name is empty.
pub(super) const BEFORE_FIRST_ENTRY: (&str, i32) = ("", i32::MAX);
/// A day in microseconds: longer than any call takes, even if its process was suspended.
const MAX_CALL_AGE: i64 = 86_400_000_000;

impl Inner {
    /// The head of a saga.
    pub(super) async fn read_head(
        &self,
        context: &CallContext<'_>,
        statement: &PreparedStatement,
        saga: &SagaId,
    ) -> Result<Option<StoredHead>> {
        let rows = context.read(statement, (&*self.name, saga.as_str())).await?;
        let columns = rows
            .maybe_first_row::<HeadColumns<'_>>()
            .map_err(|_| context.unexpected_reply())?;
        columns
            .map(|columns| parse_head(saga, columns).ok_or_else(|| context.unexpected_reply()))
            .transpose()
    }

    /// A saga with its records.
    pub(super) async fn read_saga(
        &self,
        context: &CallContext<'_>,
        statement: &PreparedStatement,
        saga: &SagaId,
    ) -> Result<Option<Stored>> {
        let rows = context.read(statement, (&*self.name, saga.as_str())).await?;
        let mut head = None;

        let mut records = Vec::with_capacity(rows.rows_num());
        for row in rows
            .rows::<RecordColumns<'_>>()
            .map_err(|_| context.unexpected_reply())?
        {
            let (phase, epoch, length, owner, until, cancelled, changed, claim, part, entry, index, record) =
                row.map_err(|_| context.unexpected_reply())?;

            if head.is_none() {
                let columns = (
                    phase, epoch, length, owner, until, cancelled, changed, claim, part, entry,
                );
                let parsed = parse_head(saga, columns).ok_or_else(|| context.unexpected_reply())?;
                head = Some(parsed.head);
            }

            // Takes only consecutive records. A gap makes the check of the length below fail.
            let is_next = index == i64::try_from(records.len()).ok();
            if is_next && let Some(record) = record {
                records.push(record.to_vec());
            }
        }

        let Some(head) = head else { return Ok(None) };
        if records.len() as u64 != head.length {
            let text = format!(
                "saga {saga} is incomplete: only {} of its {} records were found",
                records.len(),
                head.length,
                saga = excerpt(saga)
            );
            return Err(Error::new(ErrorKind::Corrupt, BACKEND, context.op, text));
        }

        Ok(Some(Stored { head, records }))
    }

    /// The first record of a saga, and the saga's entry in the index.
    pub(super) async fn read_first_record(
        &self,
        context: &CallContext<'_>,
        saga: &SagaId,
    ) -> Result<Option<(Vec<u8>, EntryId)>> {
        let rows = context
            .read(
                &context.statements.first_record_serial,
                (&*self.name, saga.as_str()),
            )
            .await?;

        let row = rows.maybe_first_row::<(Option<&str>, Option<i32>, Option<Vec<u8>>)>();
        match row.map_err(|_| context.unexpected_reply())? {
            None => Ok(None),
            Some((Some(part), Some(number), Some(record))) => Ok(Some((
                record,
                EntryId {
                    part: part.into(),
                    number,
                },
            ))),
            Some(_) => Err(context.unexpected_reply()),
        }
    }

    /// Returns at most `limit` entries of a part after the given name and number, in order.
    pub(super) async fn read_entries(
        &self,
        context: &CallContext<'_>,
        part: &str,
        (name, number): (&str, i32),
        limit: usize,
    ) -> Result<Vec<IndexRow>> {
        let limit = i32::try_from(limit).unwrap_or(i32::MAX);
        let rows = context
            .read(
                &context.statements.entries,
                (&*self.name, part, name, number, limit),
            )
            .await?;
        let rows = rows
            .rows::<IndexColumns>()
            .map_err(|_| context.unexpected_reply())?;

        let mut entries = Vec::new();
        for columns in rows {
            let columns = columns.map_err(|_| context.unexpected_reply())?;
            entries.push(parse_index_row(columns));
        }
        Ok(entries)
    }
}

impl CallContext<'_> {
    async fn read(
        &self,
        statement: &PreparedStatement,
        values: impl ::scylla::serialize::row::SerializeRow,
    ) -> Result<QueryRowsResult> {
        let rows = cql::execute_unpaged(&self.session, statement, values).await;
        let rows = rows.map_err(|error| cql_error(self.op, error).mark_idempotent())?;
        rows.into_rows_result().map_err(|_| self.unexpected_reply())
    }

    fn unexpected_reply(&self) -> Error {
        Error::unexpected_reply(BACKEND, self.op)
    }
}

fn parse_index_row(columns: IndexColumns) -> IndexRow {
    let (name, number, ended, written_micros, CqlTimestamp(now_millis)) = columns;
    let now_micros = now_millis.saturating_mul(1_000);
    // Both times come from the reply. A row without a write time counts as old.
    let is_old = match written_micros {
        Some(written_micros) => now_micros.saturating_sub(written_micros) > MAX_CALL_AGE,
        None => true,
    };

    IndexRow {
        name,
        number,
        ended: u64::try_from(ended.unwrap_or(0)).unwrap_or(0),
        is_old,
    }
}

fn parse_head(saga: &SagaId, columns: HeadColumns<'_>) -> Option<StoredHead> {
    let (phase, epoch, length, owner, until, cancelled, changed, claim, part, entry) = columns;
    let unsigned = |number: Option<i64>| u64::try_from(number?).ok();

    let head = Head {
        saga: saga.clone(),
        phase: Phase::from_number(phase?)?,
        epoch: unsigned(epoch)?,
        length: unsigned(length)?,
        lease: Lease {
            owner: owner?.into(),
            until: unsigned(until)?,
        },
        is_cancelled: cancelled?,
        changed: unsigned(changed)?,
    };

    Some(StoredHead {
        head,
        claim,
        entry: EntryId {
            part: part?.into(),
            number: entry?,
        },
    })
}
