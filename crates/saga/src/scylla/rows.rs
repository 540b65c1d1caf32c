//! Parses the rows of the tables. Rows of another form are errors of the kind `Corrupt`.
//!
//! The table of sagas has a row for each record, and the head of the saga in static columns, which every
//! row repeats. The index has an *entry* for each saga, in *parts* of up to 1,000.

use std::sync::Arc;

use ::scylla::{
    response::query_result::QueryRowsResult, statement::prepared::PreparedStatement, value::CqlTimestamp,
};
use backends::{Error, ErrorKind, Result, scylla_1::cql_error};

use super::{BACKEND, CallContext, Inner};
use crate::{Head, Lease, Phase, SagaId, Stored};

/// Identifies the entry of a saga in the index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) part: Arc<str>,
    pub(super) number: i32,
}

pub(super) struct StoredHead {
    pub(super) head: Head,
    /// The random number of the last claim.
    pub(super) claim: Option<i64>,
    pub(super) entry: Entry,
}

/// An entry that was read from the index.
#[derive(Clone, Debug)]
pub(super) struct IndexEntry {
    /// The id of a saga, or the name of a part.
    pub(super) name: String,
    pub(super) number: i32,
    /// For a saga, the time of its end in microseconds; 0 before that. For a part, 1 once it gets no more
    /// entries.
    pub(super) ended: u64,
    /// Whether the entry is so old that the call that wrote it must be over.
    pub(super) is_old: bool,
}

impl IndexEntry {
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

type Columns<'a> = columns!('a);
/// The head, the index of a record (`place`), and the record.
type Row<'a> = columns!('a, Option<i64>, Option<&'a [u8]>);

/// The name and number before the first entry: no name is empty.
pub(super) const START: (&str, i32) = ("", i32::MAX);
/// A day in microseconds: longer than any call takes, even if its process was suspended.
const MAX_CALL_AGE: i64 = 86_400_000_000;

impl Inner {
    /// The head of a saga.
    pub(super) async fn find(
        &self,
        context: &CallContext<'_>,
        statement: &PreparedStatement,
        saga: &SagaId,
    ) -> Result<Option<StoredHead>> {
        let rows = context.read(statement, (&*self.name, saga.as_str())).await?;
        let columns = rows
            .maybe_first_row::<Columns<'_>>()
            .map_err(|_| context.unexpected_reply())?;
        columns
            .map(|columns| parse_head(saga, columns).ok_or_else(|| context.unexpected_reply()))
            .transpose()
    }

    /// A saga with its records.
    pub(super) async fn read(
        &self,
        context: &CallContext<'_>,
        statement: &PreparedStatement,
        saga: &SagaId,
    ) -> Result<Option<Stored>> {
        let rows = context.read(statement, (&*self.name, saga.as_str())).await?;
        let mut head = None;

        let mut records = Vec::with_capacity(rows.rows_num());
        for row in rows.rows::<Row<'_>>().map_err(|_| context.unexpected_reply())? {
            let (phase, epoch, length, owner, until, cancelled, changed, claim, part, entry, index, record) =
                row.map_err(|_| context.unexpected_reply())?;

            if head.is_none() {
                let columns = (
                    phase, epoch, length, owner, until, cancelled, changed, claim, part, entry,
                );
                head = Some(
                    parse_head(saga, columns)
                        .ok_or_else(|| context.unexpected_reply())?
                        .head,
                );
            }

            // Takes only consecutive records. A gap makes the check of the length below fail.
            if index == i64::try_from(records.len()).ok() {
                records.extend(record.map(<[u8]>::to_vec));
            }
        }

        let Some(head) = head else { return Ok(None) };
        if records.len() as u64 != head.length {
            let text = format!("saga {saga} has {} of its {} records", records.len(), head.length);
            return Err(Error::new(ErrorKind::Corrupt, BACKEND, context.op, text));
        }

        Ok(Some(Stored { head, records }))
    }

    /// The first record of a saga, and its entry.
    pub(super) async fn first(
        &self,
        context: &CallContext<'_>,
        saga: &SagaId,
    ) -> Result<Option<(Vec<u8>, Entry)>> {
        let rows = context
            .read(&context.statements.first_serial, (&*self.name, saga.as_str()))
            .await?;

        let row = rows.maybe_first_row::<(Option<&str>, Option<i32>, Option<Vec<u8>>)>();
        match row.map_err(|_| context.unexpected_reply())? {
            None => Ok(None),
            Some((Some(part), Some(number), Some(record))) => Ok(Some((
                record,
                Entry {
                    part: part.into(),
                    number,
                },
            ))),
            Some(_) => Err(context.unexpected_reply()),
        }
    }

    /// Returns at most `limit` entries of a part after the given name and number, in order.
    pub(super) async fn entries(
        &self,
        context: &CallContext<'_>,
        part: &str,
        (name, number): (&str, i32),
        limit: usize,
    ) -> Result<Vec<IndexEntry>> {
        type Row = (String, i32, Option<i64>, Option<i64>, CqlTimestamp);

        let limit = i32::try_from(limit).unwrap_or(i32::MAX);
        let rows = context
            .read(
                &context.statements.entries,
                (&*self.name, part, name, number, limit),
            )
            .await?;
        let rows = rows.rows::<Row>().map_err(|_| context.unexpected_reply())?;

        // `written` is the write time of the row in microseconds, and `now` the time of the server in
        // milliseconds.
        let listed = |(name, number, ended, written, now): Row| IndexEntry {
            name,
            number,
            ended: ended
                .and_then(|ended| u64::try_from(ended).ok())
                .unwrap_or_default(),
            is_old: written
                .is_none_or(|written| now.0.saturating_mul(1_000).saturating_sub(written) > MAX_CALL_AGE),
        };

        rows.map(|row| row.map(listed).map_err(|_| context.unexpected_reply()))
            .collect()
    }
}

impl CallContext<'_> {
    async fn read(
        &self,
        statement: &PreparedStatement,
        values: impl ::scylla::serialize::row::SerializeRow,
    ) -> Result<QueryRowsResult> {
        let rows = self.session.execute_unpaged(statement, values).await;
        let rows = rows.map_err(|error| cql_error(self.op, error).mark_idempotent())?;
        rows.into_rows_result().map_err(|_| self.unexpected_reply())
    }

    fn unexpected_reply(&self) -> Error {
        Error::unexpected_reply(BACKEND, self.op)
    }
}

fn parse_head(saga: &SagaId, columns: Columns<'_>) -> Option<StoredHead> {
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
        entry: Entry {
            part: part?.into(),
            number: entry?,
        },
    })
}
