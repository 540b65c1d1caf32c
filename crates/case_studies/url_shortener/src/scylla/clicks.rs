//! Counts the clicks on links. Each writer has rows of its own, one for each link and hour, so that
//! concurrent writers need no transaction. A row names the last batch that it includes, so a batch that is
//! stored again is not counted twice.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use backends::{Error, ErrorKind, Result, scylla_1::was_applied};
use tokio::task::{JoinError, JoinSet};

use super::{BACKEND, CLICKS, CqlStore, Inner};
use crate::{Batch, ClickStore, ClickTotals, Clicks, Code, Referrer};

/// The hours of clicks on a link that share a partition: 30 days.
const PART: u32 = 720;
/// The most rows that are updated concurrently.
const IN_FLIGHT: usize = 64;

/// Clicks by referrer.
type Sums = BTreeMap<String, i64>;

/// A row, which belongs to a link, an hour and a writer, and the batch to add to it.
#[derive(Clone, Copy)]
struct CounterRow {
    code: Code,
    hour: u32,
    writer: i64,
    batch: i64,
}

impl Inner {
    /// Adds clicks to a row, unless it already includes the batch.
    async fn add(self: Arc<Self>, place: CounterRow, clicks: Vec<(Referrer, u64)>) -> Result<()> {
        let CounterRow {
            code,
            hour,
            writer,
            batch,
        } = place;

        let code = code.as_str();
        let part = i64::from(hour / PART);
        let hour = i64::from(hour);
        let key = (&*self.name, code, part, hour, writer);

        let (last, mut sums) = match self
            .cql
            .row::<(i64, Sums)>("add clicks", &self.statements.row, key)
            .await?
        {
            Some(found) => found,
            None => {
                // Register the partition before it has any clicks.
                self.cql
                    .write(
                        "add clicks",
                        &self.statements.add_part,
                        (&*self.name, CLICKS, code, part),
                    )
                    .await?;

                (-1, Sums::new())
            }
        };

        if last >= batch {
            return Ok(());
        }

        for (referrer, count) in clicks {
            let is_one_too_many = referrer.is_limited()
                && !sums.contains_key(referrer.as_str())
                && sums.len() >= Referrer::MOST;

            let referrer = if is_one_too_many {
                Referrer::other()
            } else {
                referrer
            };

            *sums.entry(referrer.as_str().to_owned()).or_default() += count.cast_signed();
        }

        let row = (&*self.name, code, part, hour, writer, batch, sums, batch + 1);
        self.cql.write("add clicks", &self.statements.add, row).await
    }

    /// Deletes all clicks on a link.
    pub(super) async fn forget(&self, code: &Code) -> Result<()> {
        let name = &*self.name;
        let code = code.as_str();
        for part in self.parts(code, 0).await? {
            self.cql
                .write("remove", &self.statements.forget, (name, code, part))
                .await?;
        }

        self.cql
            .write("remove", &self.statements.drop_parts, (name, CLICKS, code))
            .await
    }

    /// Deletes the clicks on a link whose alias may get another link.
    pub(super) async fn forget_alias(self: &Arc<Self>, code: &Code) -> Result<()> {
        for part in self.parts(code.as_str(), 0).await? {
            let key = (&*self.name, code.as_str(), part);
            let rows = self
                .cql
                .rows::<(i64, i64, i64)>("remove", &self.statements.counted, key)
                .await?;

            let removing = rows.into_iter().map(|(hour, writer, up_to)| {
                let inner = Arc::clone(self);
                let code = *code;
                async move {
                    let row = (up_to + 1, &*inner.name, code.as_str(), part, hour, writer);
                    inner.cql.write("remove", &inner.statements.forget_row, row).await
                }
            });

            all(removing).await?;
        }

        Ok(())
    }

    async fn parts(&self, code: &str, first: i64) -> Result<Vec<i64>> {
        let parts = self.cql.rows::<(i64,)>(
            "clicks",
            &self.statements.parts_from,
            (&*self.name, CLICKS, code, first),
        );
        Ok(parts.await?.into_iter().map(|(part,)| part).collect())
    }

    /// Reads the totals of all writers.
    async fn accounts(&self) -> Result<Totals> {
        type Number = Option<i64>;

        type Row = (
            Number,
            Option<bool>,
            Number,
            Number,
            Number,
            Number,
            Number,
            Number,
            Number,
        );

        let mut accounts = Totals::default();
        for row in self
            .cql
            .rows::<Row>("totals", &self.statements.writers, (&*self.name,))
            .await?
        {
            let (writer, is_last, offered, counted, dropped, folds, old_offered, old_counted, old_dropped) =
                row;
            accounts.folds = folds;
            accounts.ended = [old_offered, old_counted, old_dropped].map(Option::unwrap_or_default);

            // Without writers, the only row holds the static sums.
            if let Some(writer) = writer {
                let sums = [offered, counted, dropped].map(Option::unwrap_or_default);
                accounts.writers.push((writer, is_last == Some(true), sums));
            }
        }

        Ok(accounts)
    }

    /// Adds the totals of ended writers to the static sums and deletes their rows, so that rows do not
    /// accumulate with each start.
    async fn fold(&self) -> Result<()> {
        let by = &self.statements;
        loop {
            let Totals {
                folds,
                ended,
                writers,
            } = self.accounts().await?;

            let Some((writer, _, sums)) = writers.into_iter().find(|(_, is_last, _)| *is_last) else {
                return Ok(());
            };

            let [offered, counted, dropped] = plus(ended, sums);
            let next = folds.unwrap_or_default() + 1;
            let sum = (next, offered, counted, dropped, &*self.name, folds);

            // If another process was faster, this changes nothing, and the loop reads the totals again.
            let folded = self
                .cql
                .session()?
                .batch(&by.fold, (sum, (&*self.name, writer)))
                .await;
            was_applied("add clicks", folded)?;
        }
    }
}

/// The clicks offered, counted and dropped.
type WriterTotals = [i64; 3];

#[derive(Default)]
struct Totals {
    /// The number of writers in the sums.
    folds: Option<i64>,
    /// The sums over ended writers.
    ended: WriterTotals,
    /// The other writers, and whether they have ended.
    writers: Vec<(i64, bool, WriterTotals)>,
}

fn plus(one: WriterTotals, other: WriterTotals) -> WriterTotals {
    std::array::from_fn(|place| one[place] + other[place])
}

/// Keeps the referrers with the most clicks in each hour, up to the limit, and combines the others.
fn limited(hours: BTreeMap<u32, BTreeMap<String, u64>>) -> Vec<Clicks> {
    let mut all = Vec::new();
    for (hour, mut sums) in hours {
        let mut others = sums.remove(Referrer::other().as_str()).unwrap_or_default();
        for referrer in Referrer::UNLIMITED.map(|text| Referrer::from_stored(text.to_owned())) {
            let clicks = sums.remove(referrer.as_str());
            all.extend(clicks.map(|clicks| Clicks {
                hour,
                referrer,
                clicks,
            }));
        }

        let mut sums: Vec<_> = sums.into_iter().collect();
        sums.sort_by_key(|(_, clicks)| Reverse(*clicks));
        others += sums
            .drain(sums.len().min(Referrer::MOST)..)
            .map(|(_, clicks)| clicks)
            .sum::<u64>();

        let own = sums
            .into_iter()
            .map(|(referrer, clicks)| (Referrer::from_stored(referrer), clicks));

        let others = (others > 0).then(|| (Referrer::other(), others));
        all.extend(own.chain(others).map(|(referrer, clicks)| Clicks {
            hour,
            referrer,
            clicks,
        }));
    }

    all.sort_unstable();
    all
}

impl ClickStore for CqlStore {
    async fn add(&self, batch: &Batch) -> Result<()> {
        let inner = &self.0;
        let name = &*self.0.name;
        let writer = batch.writer.cast_signed();
        let number = batch.number.cast_signed();
        let found = inner
            .cql
            .row::<(i64, i64, i64, i64)>("add clicks", &inner.statements.writer, (name, writer))
            .await?;

        let (last, offered, counted, dropped) = found.unwrap_or((-1, 0, 0, 0));
        if last < number {
            let mut rows: BTreeMap<(Code, u32), Vec<(Referrer, u64)>> = BTreeMap::new();
            for (click, count) in &batch.clicks {
                rows.entry((click.code, click.hour))
                    .or_default()
                    .push((click.referrer.clone(), *count));
            }

            let adding = rows.into_iter().map(|((code, hour), clicks)| {
                Arc::clone(inner).add(
                    CounterRow {
                        code,
                        hour,
                        writer,
                        batch: number,
                    },
                    clicks,
                )
            });

            all(adding).await?;
            // Write the totals last: they confirm that the whole batch is stored.
            let sums = [batch.offered, batch.counted(), batch.dropped].map(u64::cast_signed);
            let [offered, counted, dropped] = plus([offered, counted, dropped], sums);

            let row = (
                name,
                writer,
                number,
                batch.is_last,
                offered,
                counted,
                dropped,
                number + 1,
            );

            inner
                .cql
                .write("add clicks", &inner.statements.account, row)
                .await?;
        }

        if batch.is_last { inner.fold().await } else { Ok(()) }
    }

    async fn clicks(&self, code: &Code, hour: u32) -> Result<Vec<Clicks>> {
        let inner = &*self.0;
        let name = &*self.0.name;

        let mut hours: BTreeMap<u32, BTreeMap<String, u64>> = BTreeMap::new();
        for part in inner.parts(code.as_str(), i64::from(hour / PART)).await? {
            let key = (name, code.as_str(), part, i64::from(hour));
            for (hour, sums) in inner
                .cql
                .rows::<(i64, Sums)>("clicks", &inner.statements.clicks, key)
                .await?
            {
                let hour = u32::try_from(hour).map_err(|_| Error::unlike(BACKEND, "clicks"))?;
                let all = hours.entry(hour).or_default();
                for (referrer, clicks) in sums {
                    *all.entry(referrer).or_default() += clicks.cast_unsigned();
                }
            }
        }

        Ok(limited(hours))
    }

    async fn totals(&self) -> Result<ClickTotals> {
        let Totals { ended, writers, .. } = self.0.accounts().await?;
        let open_writers = writers.iter().filter(|(_, is_last, _)| !is_last).count() as u64;
        let sums = writers
            .into_iter()
            .fold(ended, |sum, (_, _, account)| plus(sum, account));
        let [offered, counted, dropped] = sums.map(i64::cast_unsigned);

        Ok(ClickTotals {
            offered,
            counted,
            dropped,
            waiting: 0,
            open_writers,
        })
    }
}

/// Updates all rows, up to [`IN_FLIGHT`] concurrently. A failed row does not keep the others from being
/// stored. It gives up after `IN_FLIGHT` failures, which mean that the database is down.
async fn all(adding: impl Iterator<Item = impl Future<Output = Result<()>> + Send + 'static>) -> Result<()> {
    let mut in_flight = JoinSet::new();
    let mut failed = Vec::new();
    for row in adding {
        if in_flight.len() >= IN_FLIGHT {
            failed.extend(added(in_flight.join_next().await).err());
        }

        if failed.len() >= IN_FLIGHT {
            break;
        }
        in_flight.spawn(row);
    }

    while !in_flight.is_empty() {
        failed.extend(added(in_flight.join_next().await).err());
    }
    failed.pop().map_or(Ok(()), Err)
}

/// The result of one of the concurrent updates.
fn added(row: Option<Result<Result<()>, JoinError>>) -> Result<()> {
    let Some(row) = row else { return Ok(()) };
    row.unwrap_or_else(|error| {
        Err(Error::new(
            ErrorKind::Unavailable,
            BACKEND,
            "add clicks",
            "the runtime is shutting down",
        )
        .with_source(error))
    })
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

    use super::*;

    /// The number of rows, out of 1,000, that are updated if every `failing`th row fails.
    async fn asked(failing: usize) -> usize {
        let asked = Arc::new(AtomicUsize::new(0));
        let row = |row| {
            let asked = Arc::clone(&asked);
            async move {
                asked.fetch_add(1, SeqCst);
                tokio::task::yield_now().await;

                if row % failing == 0 {
                    Err(Error::unlike(BACKEND, "test"))
                } else {
                    Ok(())
                }
            }
        };

        all((0..1_000).map(row)).await.unwrap_err();
        asked.load(SeqCst)
    }

    #[tokio::test]
    async fn a_row_that_fails_keeps_no_other_from_the_table_unless_all_do() {
        assert_eq!(asked(100).await, 1_000);
        assert!(asked(1).await <= 2 * IN_FLIGHT);
    }
}
