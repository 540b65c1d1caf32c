//! The stream and the timers in which 0.2 keeps a kind of job, for their [import](crate::jobs::import).
//!
//! Each partition has its own timers, under its own hash tag. `jobs_timers.lua` explains how they are handed over.

use std::{
    hash::{BuildHasher as _, RandomState},
    sync::Arc,
    time::Duration,
};

use ::redis::{FromRedisValue, ToRedisArgs};
use backends::{BoxFuture, Result};
use futures_util::future::try_join_all;
use xxhash_rust::xxh3::xxh3_64;

use super::RedisJobs;
use crate::{
    Record, RedisStream, SharedStream,
    jobs::{
        GROUP,
        import::{IMPORT_LEASE, Legacy, Probe, Spread, Timer, UNIQUE},
    },
    redis::{PARTITIONS, metadata_key, partition_key, timer_keys},
};

const OP: &str = "import";
/// The number of timers that the script reads at once to find those of schedules.
const SCHEDULES_PAGE: usize = 10_000;

/// The id, the due time, the key and the payload.
type RawTimer = (Vec<u8>, u64, Vec<u8>, Vec<u8>);

impl RedisJobs {
    /// Imports the timer of a unique key if there is one, so that a push replaces it or a cancellation finds it.
    pub(super) async fn import_unique_timer(&self, key: &[u8]) -> Result<()> {
        let partition = (xxh3_64(key).max(1) % u64::from(PARTITIONS)) as u32;
        let id = [&[UNIQUE], key].concat();

        while self.import_batch(partition, 0, Some(&id)).await?.is_some() {}
        Ok(())
    }

    /// Imports the first timers of a partition, or the one with the id `only`. If more may be left, returns a time before
    /// which none of them is due.
    async fn import_batch(&self, partition: u32, cutoff: u64, only: Option<&[u8]>) -> Result<Option<u64>> {
        // Each `RandomState` has different keys.
        let token = format!("{:016x}", RandomState::new().hash_one(partition));
        let (token, timers, next_due): (String, Vec<RawTimer>, _) =
            self.on_timers(partition, ("take", token, cutoff, only)).await?;
        if timers.is_empty() {
            return Ok(next_due);
        }

        let timers: Vec<_> = timers.into_iter().map(parse_timer).collect();
        let jobs: Vec<_> = timers.iter().filter_map(Timer::to_job).collect();
        if !jobs.is_empty() {
            self.add(&token, &jobs).await?;
        }
        self.on_timers::<u64>(partition, ("clear", token)).await?;
        Ok(next_due)
    }

    /// Returns the numbers of unhandled records, of due timers and of the other timers, each by partition.
    async fn count_all(&self) -> Result<[Vec<u64>; 3]> {
        let count = |partition| self.on_timers::<[u64; 3]>(partition, ("count", GROUP));
        let counts = try_join_all((0..PARTITIONS).map(count)).await?;
        Ok([0, 1, 2].map(|index| counts.iter().map(|count| count[index]).collect()))
    }

    async fn on_timers<T: FromRedisValue>(
        &self,
        partition: u32,
        arguments: impl ToRedisArgs + Send + Sync,
    ) -> Result<T> {
        let [due_times, records, taken] = timer_keys(&self.name, partition);
        let keys = [due_times, records, taken, partition_key(&self.name, partition)];
        self.eval(&self.timers, OP, &keys, arguments).await
    }

    async fn open_stream(&self) -> Result<&RedisStream> {
        let open = || {
            Box::pin(RedisStream::open_unchecked(
                Arc::clone(&self.redis),
                &self.name,
                PARTITIONS,
            ))
        };
        self.stream.get_or_try_init(open).await
    }
}

impl Legacy for RedisJobs {
    fn probe(&self) -> BoxFuture<'_, Result<Option<Probe>>> {
        Box::pin(async move {
            let metadata = metadata_key(&self.name);
            let keys = [metadata.clone(), format!("{metadata}:{GROUP}")];
            let lease = IMPORT_LEASE.as_millis() as u64;
            let Some((now, old_workers, importers)) = self.eval(&self.probe, OP, &keys, lease).await? else {
                return Ok(None);
            };

            let [records, due_timers, other_timers] = self.count_all().await?;
            Ok(Some(Probe {
                now,
                old_workers,
                importers,
                records: sum(&records),
                spread: Spread::new((0..).zip(records)),
                has_timers: sum(&due_timers) > 0 || sum(&other_timers) > 0,
            }))
        })
    }

    fn stream(&self) -> BoxFuture<'_, Result<SharedStream>> {
        Box::pin(async move { Ok(Arc::new(self.open_stream().await?.clone()) as _) })
    }

    /// A process of 0.2 announces its records, and the timers that are due within this time.
    fn idle_interval(&self) -> Duration {
        Duration::from_secs(10)
    }

    fn import_timers(&self, cutoff: u64) -> BoxFuture<'_, Result<Option<u64>>> {
        Box::pin(async move {
            let times =
                try_join_all((0..PARTITIONS).map(|partition| self.import_batch(partition, cutoff, None)))
                    .await?;
            Ok(times.into_iter().flatten().min())
        })
    }

    fn schedule_timers(&self) -> BoxFuture<'_, Result<Vec<Timer>>> {
        Box::pin(async move {
            let mut all = Vec::new();
            for partition in 0..PARTITIONS {
                for start in (0..).step_by(SCHEDULES_PAGE) {
                    let (timers, has_more): (Vec<RawTimer>, bool) =
                        self.on_timers(partition, ("schedules", start as u64)).await?;
                    all.extend(timers.into_iter().map(parse_timer));
                    if !has_more {
                        break;
                    }
                }
            }
            Ok(all)
        })
    }

    fn count_timers(&self, now: u64) -> BoxFuture<'_, Result<(u64, u64)>> {
        Box::pin(async move {
            let [_, due, others] = self.count_all().await?.map(|counts| sum(&counts));

            // The timer of a schedule is no job.
            let schedules = self.schedule_timers().await?;
            let due_schedules = schedules.iter().filter(|timer| timer.due <= now).count();
            let other_schedules = schedules.len() - due_schedules;
            Ok((
                due.saturating_sub(due_schedules as u64),
                others.saturating_sub(other_schedules as u64),
            ))
        })
    }
}

fn sum(counts: &[u64]) -> u64 {
    counts.iter().copied().fold(0, u64::saturating_add)
}

fn parse_timer((id, due, key, payload): RawTimer) -> Timer {
    let record = Record::keyed(key.into(), payload.into());
    Timer { id, due, record }
}
