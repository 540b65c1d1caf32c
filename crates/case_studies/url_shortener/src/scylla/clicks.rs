//! The clicks on links, on ScyllaDB or Cassandra.
//!
//! Each process is a *writer* that sends numbered batches in order. A row holds everything that one writer
//! has counted for a link in an hour, and the number of the last batch that it includes. A row after a batch
//! is thus the same whichever process adds the batch, and however often. It is written with a timestamp from
//! the number of the batch, so an earlier state never replaces a later one, and no transaction is needed.
//!
//! The rows of a link are spread over *parts*, one partition for 30 days, which `short1_parts` lists.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use backends::{Error, ErrorKind, Result};
use tokio::task::JoinSet;

use super::client::{BACKEND, Client};
use crate::{Clicks, Code, Referrer, backend::Batch};

/// The kind, in `short1_parts`, of the partitions of clicks.
const CLICK_PARTS: &str = "clicks";
const HOURS_PER_PART: u32 = 720;
/// The maximum number of rows that are updated concurrently.
const MAX_IN_FLIGHT: usize = 64;

/// Clicks by referrer, as a row stores them.
type ByReferrer = BTreeMap<String, i64>;

/// The clicks of one batch for one row.
struct RowUpdate {
    code: Code,
    hour: u32,
    writer: i64,
    batch: i64,
    clicks: Vec<(Referrer, u64)>,
}

impl Client {
    /// Adds the clicks of a batch to their rows.
    pub(super) async fn add_clicks(self: &Arc<Self>, batch: &Batch) -> Result<()> {
        let mut by_row: BTreeMap<(Code, u32), Vec<(Referrer, u64)>> = BTreeMap::new();
        for (click, count) in &batch.clicks {
            by_row
                .entry((click.code, click.hour))
                .or_default()
                .push((click.referrer.clone(), *count));
        }

        let updates = by_row.into_iter().map(|((code, hour), clicks)| RowUpdate {
            code,
            hour,
            writer: batch.writer.cast_signed(),
            batch: batch.number.cast_signed(),
            clicks,
        });
        run_concurrently(updates.map(|update| Arc::clone(self).update_row(update))).await
    }

    /// Adds clicks to a row, unless it already includes the batch.
    async fn update_row(self: Arc<Self>, update: RowUpdate) -> Result<()> {
        let name = &*self.name;
        let code = update.code.as_str();
        let part = i64::from(update.hour / HOURS_PER_PART);
        let hour = i64::from(update.hour);

        // The row has the number of its last batch, and its clicks so far.
        let key = (name, code, part, hour, update.writer);
        let stored = self
            .cql
            .row::<(i64, ByReferrer)>("add clicks", &self.statements.select_click_row, key)
            .await?;

        let mut sums = match stored {
            Some((last_batch, _)) if last_batch >= update.batch => return Ok(()),
            Some((_, sums)) => sums,
            None => {
                // List the part before the row is written. Reads and deletions find only listed parts.
                self.cql
                    .write(
                        "add clicks",
                        &self.statements.insert_part,
                        (name, CLICK_PARTS, code, part),
                    )
                    .await?;
                ByReferrer::new()
            }
        };

        for (referrer, count) in update.clicks {
            // Once a row has `MAX_PER_HOUR` referrers, the clicks of new ones count as "other". Bots and
            // imported clicks are exempt.
            let exceeds_limit = referrer.is_limited()
                && !sums.contains_key(referrer.as_str())
                && sums.len() >= Referrer::MAX_PER_HOUR;
            let referrer = if exceeds_limit {
                Referrer::other()
            } else {
                referrer
            };
            *sums.entry(referrer.as_str().to_owned()).or_default() += count.cast_signed();
        }

        // Batches count from 0, and timestamps from 1.
        let timestamp = update.batch + 1;
        let row = (
            name,
            code,
            part,
            hour,
            update.writer,
            update.batch,
            sums,
            timestamp,
        );
        self.cql
            .write("add clicks", &self.statements.insert_click_row, row)
            .await
    }

    /// The clicks on a link from `first_hour` on, summed over all writers.
    pub(super) async fn clicks(&self, code: &Code, first_hour: u32) -> Result<Vec<Clicks>> {
        let mut by_hour: BTreeMap<u32, ByReferrer> = BTreeMap::new();

        for part in self
            .click_parts(code, i64::from(first_hour / HOURS_PER_PART))
            .await?
        {
            let key = (&*self.name, code.as_str(), part, i64::from(first_hour));
            let rows = self
                .cql
                .rows::<(i64, ByReferrer)>("clicks", &self.statements.select_clicks, key)
                .await?;

            for (hour, by_referrer) in rows {
                let hour = u32::try_from(hour).map_err(|_| Error::unexpected_reply(BACKEND, "clicks"))?;
                let sums = by_hour.entry(hour).or_default();
                for (referrer, clicks) in by_referrer {
                    *sums.entry(referrer).or_default() += clicks;
                }
            }
        }

        let mut rows: Vec<Clicks> = by_hour
            .into_iter()
            .flat_map(|(hour, sums)| limit_referrers(hour, sums))
            .collect();
        rows.sort_unstable();
        Ok(rows)
    }

    /// Deletes all clicks on a link whose code is never used again.
    pub(super) async fn delete_click_partitions(&self, code: &Code) -> Result<()> {
        for part in self.click_parts(code, 0).await? {
            let key = (&*self.name, code.as_str(), part);
            self.cql
                .write("remove", &self.statements.delete_click_partition, key)
                .await?;
        }

        let key = (&*self.name, CLICK_PARTS, code.as_str());
        self.cql.write("remove", &self.statements.delete_parts, key).await
    }

    /// Deletes the clicks on a link whose alias may get another link. The tombstone of a partition would hide
    /// the clicks on that link too, so each row is deleted at the timestamp of its last batch.
    pub(super) async fn delete_click_rows(self: &Arc<Self>, code: &Code) -> Result<()> {
        for part in self.click_parts(code, 0).await? {
            let key = (&*self.name, code.as_str(), part);
            let rows = self
                .cql
                .rows::<(i64, i64, i64)>("remove", &self.statements.select_click_batches, key)
                .await?;

            let deletions = rows.into_iter().map(|(hour, writer, last_batch)| {
                let client = Arc::clone(self);
                let code = *code;
                async move {
                    // This is the timestamp with which the row was written. At equal timestamps, a deletion
                    // wins.
                    let values = (last_batch + 1, &*client.name, code.as_str(), part, hour, writer);
                    client
                        .cql
                        .write("remove", &client.statements.delete_click_row, values)
                        .await
                }
            });
            run_concurrently(deletions).await?;
        }

        Ok(())
    }

    /// The parts with clicks on a link, from `first` on.
    async fn click_parts(&self, code: &Code, first: i64) -> Result<Vec<i64>> {
        let key = (&*self.name, CLICK_PARTS, code.as_str(), first);
        let rows = self
            .cql
            .rows::<(i64,)>("clicks", &self.statements.select_parts_from, key)
            .await?;
        Ok(rows.into_iter().map(|(part,)| part).collect())
    }
}

/// Keeps the referrers with the most clicks in an hour, up to the limit, and combines the others. Each writer
/// has applied the limit to its own row only.
fn limit_referrers(hour: u32, sums: ByReferrer) -> Vec<Clicks> {
    let other = Referrer::other();
    let rows = sums.into_iter().map(|(referrer, clicks)| Clicks {
        hour,
        referrer: Referrer::from_stored(referrer),
        clicks: clicks.cast_unsigned(),
    });

    // Bots and imported clicks do not count towards the limit, so they go straight into the result.
    let (mut limited, mut result): (Vec<_>, Vec<_>) = rows.partition(|row| row.referrer.is_limited());

    // The clicks that writers have already counted as "other" do not compete for a place.
    let mut other_clicks: u64 = limited
        .extract_if(.., |row| row.referrer == other)
        .map(|row| row.clicks)
        .sum();
    limited.sort_by_key(|row| Reverse(row.clicks));
    if limited.len() > Referrer::MAX_PER_HOUR {
        for row in limited.drain(Referrer::MAX_PER_HOUR..) {
            other_clicks += row.clicks;
        }
    }

    result.append(&mut limited);
    if other_clicks > 0 {
        result.push(Clicks {
            hour,
            referrer: other,
            clicks: other_clicks,
        });
    }
    result
}

/// Runs the writes or deletions of rows, up to [`MAX_IN_FLIGHT`] concurrently. A failed row does not keep the
/// others from being stored. It gives up after `MAX_IN_FLIGHT` failures, which mean that the database is
/// down.
async fn run_concurrently(
    updates: impl Iterator<Item = impl Future<Output = Result<()>> + Send + 'static>,
) -> Result<()> {
    let mut in_flight = JoinSet::new();
    let mut errors = Vec::new();

    for update in updates {
        if in_flight.len() >= MAX_IN_FLIGHT
            && let Err(error) = join_one(&mut in_flight).await
        {
            errors.push(error);
        }

        if errors.len() >= MAX_IN_FLIGHT {
            break;
        }
        in_flight.spawn(update);
    }

    while !in_flight.is_empty() {
        if let Err(error) = join_one(&mut in_flight).await {
            errors.push(error);
        }
    }

    match errors.pop() {
        Some(last_error) => Err(last_error),
        None => Ok(()),
    }
}

/// Waits for one of the concurrent updates, and returns its result.
async fn join_one(in_flight: &mut JoinSet<Result<()>>) -> Result<()> {
    match in_flight.join_next().await {
        None => Ok(()),
        Some(Ok(result)) => result,
        Some(Err(error)) => {
            let text = "the runtime is shutting down";
            Err(Error::new(ErrorKind::Unavailable, BACKEND, "add clicks", text).with_source(error))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

    use super::*;

    /// The number of rows, out of 1,000, that are updated if every `failing`th row fails.
    async fn attempted(failing: usize) -> usize {
        let attempted = Arc::new(AtomicUsize::new(0));
        let row = |row| {
            let attempted = Arc::clone(&attempted);
            async move {
                attempted.fetch_add(1, SeqCst);
                tokio::task::yield_now().await;

                if row % failing == 0 {
                    Err(Error::unexpected_reply(BACKEND, "test"))
                } else {
                    Ok(())
                }
            }
        };

        run_concurrently((0..1_000).map(row)).await.unwrap_err();
        attempted.load(SeqCst)
    }

    #[tokio::test]
    async fn failed_rows_stop_the_other_updates_only_if_many_fail() {
        // Ten failures stop nothing. If all rows fail, it stops after `MAX_IN_FLIGHT` failures and as many
        // rows in flight.
        assert_eq!(attempted(100).await, 1_000);
        assert!(attempted(1).await <= 2 * MAX_IN_FLIGHT);
    }
}
