//! Parses the rows of the tables. Rows of another form are errors of the kind `Corrupt`.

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
    /// When the saga ended; 0 before that.
    pub(super) ended: u64,
    /// Whether the entry is so old that the call that wrote it must be over.
    pub(super) is_old: bool,
}

impl IndexEntry {
    /// Returns whether a part gets no more entries.
    pub(super) const fn is_finished(&self) -> bool {
        self.ended > 0 || self.is_old
    }
}

/// The columns of the head as the statements return them, and further columns.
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
type Row<'a> = columns!('a, Option<i64>, Option<&'a [u8]>);

/// The position before the first entry.
pub(super) const START: (&str, i32) = ("", i32::MAX);
/// A day in microseconds: longer than any call takes, even if its process was suspended.
const OLD: i64 = 86_400_000_000;

impl Inner {
    /// The head of a saga.
    pub(super) async fn find(
        &self,
        link: &CallContext<'_>,
        by: &PreparedStatement,
        saga: &SagaId,
    ) -> Result<Option<StoredHead>> {
        let rows = link.read(by, (&*self.name, saga.as_str())).await?;
        let columns = rows.maybe_first_row::<Columns<'_>>().map_err(|_| link.unlike())?;
        columns
            .map(|columns| found(saga, columns).ok_or_else(|| link.unlike()))
            .transpose()
    }

    /// A saga with its records.
    pub(super) async fn read(
        &self,
        link: &CallContext<'_>,
        by: &PreparedStatement,
        saga: &SagaId,
    ) -> Result<Option<Stored>> {
        let rows = link.read(by, (&*self.name, saga.as_str())).await?;
        let mut head = None;

        let mut records = Vec::with_capacity(rows.rows_num());
        for row in rows.rows::<Row<'_>>().map_err(|_| link.unlike())? {
            let (phase, epoch, length, owner, until, cancelled, changed, claim, part, entry, place, record) =
                row.map_err(|_| link.unlike())?;

            if head.is_none() {
                let columns = (
                    phase, epoch, length, owner, until, cancelled, changed, claim, part, entry,
                );
                head = Some(found(saga, columns).ok_or_else(|| link.unlike())?.head);
            }

            if place == i64::try_from(records.len()).ok() {
                records.extend(record.map(<[u8]>::to_vec));
            }
        }

        let Some(head) = head else { return Ok(None) };
        if records.len() as u64 != head.length {
            let text = format!("saga {saga} has {} of its {} records", records.len(), head.length);
            return Err(Error::new(ErrorKind::Corrupt, BACKEND, link.op, text));
        }

        Ok(Some(Stored { head, records }))
    }

    /// The first record of a saga, and its entry.
    pub(super) async fn first(
        &self,
        link: &CallContext<'_>,
        saga: &SagaId,
    ) -> Result<Option<(Vec<u8>, Entry)>> {
        let rows = link
            .read(&link.statements.first_now, (&*self.name, saga.as_str()))
            .await?;

        let row = rows.maybe_first_row::<(Option<&str>, Option<i32>, Option<Vec<u8>>)>();
        match row.map_err(|_| link.unlike())? {
            None => Ok(None),
            Some((Some(part), Some(number), Some(record))) => Ok(Some((
                record,
                Entry {
                    part: part.into(),
                    number,
                },
            ))),
            Some(_) => Err(link.unlike()),
        }
    }

    /// Returns at most `most` entries of a part after the given name and number, in order.
    pub(super) async fn entries(
        &self,
        link: &CallContext<'_>,
        part: &str,
        (name, number): (&str, i32),
        most: usize,
    ) -> Result<Vec<IndexEntry>> {
        type Row = (String, i32, Option<i64>, Option<i64>, CqlTimestamp);

        let most = i32::try_from(most).unwrap_or(i32::MAX);
        let rows = link
            .read(&link.statements.entries, (&*self.name, part, name, number, most))
            .await?;
        let rows = rows.rows::<Row>().map_err(|_| link.unlike())?;

        let listed = |(name, number, ended, written, now): Row| IndexEntry {
            name,
            number,
            ended: ended
                .and_then(|ended| u64::try_from(ended).ok())
                .unwrap_or_default(),
            is_old: written.is_none_or(|written| now.0.saturating_mul(1_000).saturating_sub(written) > OLD),
        };

        rows.map(|row| row.map(listed).map_err(|_| link.unlike()))
            .collect()
    }
}

impl CallContext<'_> {
    async fn read(
        &self,
        by: &PreparedStatement,
        values: impl ::scylla::serialize::row::SerializeRow,
    ) -> Result<QueryRowsResult> {
        let rows = self.session.execute_unpaged(by, values).await;
        let rows = rows.map_err(|error| cql_error(self.op, error).of_read())?;
        rows.into_rows_result().map_err(|_| self.unlike())
    }

    fn unlike(&self) -> Error {
        Error::unlike(BACKEND, self.op)
    }
}

fn found(saga: &SagaId, columns: Columns<'_>) -> Option<StoredHead> {
    let (phase, epoch, length, owner, until, cancelled, changed, claim, part, entry) = columns;
    let whole = |number: Option<i64>| u64::try_from(number?).ok();

    let head = Head {
        saga: saga.clone(),
        phase: Phase::from_number(phase?)?,
        epoch: whole(epoch)?,
        length: whole(length)?,
        lease: Lease {
            owner: owner?.into(),
            until: whole(until)?,
        },
        is_cancelled: cancelled?,
        changed: whole(changed)?,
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
