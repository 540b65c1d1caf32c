//! The simulated database of the benchmark, in memory. It stores only which rows exist.
//!
//! The initial rows have the keys below `items`. Inserted rows have keys from `FIRST_INSERTED_KEY` on.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use cache::{Error, ErrorKind, Floor, Result, Row, Version};
use cachekit::Bits;
use filters::{Scan, backend::BoxFuture};

use crate::{
    hasher::AnyHasher,
    row::{FIRST_INSERTED_KEY, value},
};

/// A table whose values are computed from their keys. A load checks one bit, and generates the value.
pub(crate) struct Table {
    items: u64,
    payload: usize,
    latency: Duration,
    /// One bit for each inserted row.
    inserted: Bits,
}

/// All rows have the same version, since a row is written once, or again with the same value.
const VERSION: u64 = 1;

impl Table {
    /// Creates a table with `items` rows, and capacity for `inserts` more. A load or a write takes `latency`.
    pub(crate) fn new(items: u64, inserts: u64, payload: usize, latency: Duration) -> Self {
        Self {
            items,
            payload,
            latency,
            inserted: Bits::new(inserts),
        }
    }

    pub(crate) fn has(&self, key: u64) -> bool {
        key < self.items
            || key
                .checked_sub(FIRST_INSERTED_KEY)
                .is_some_and(|number| self.inserted.has(number))
    }

    #[inline]
    pub(crate) async fn load(&self, key: u64) -> Row<Bytes> {
        self.simulate_latency().await;
        // `VERSION` is valid, so the second arm is only for a missing row.
        match Version::new(VERSION) {
            Some(version) if self.has(key) => Row::new(value(key, self.payload), version),
            _ => Row::ABSENT,
        }
    }

    /// Inserts the row of `key`. The returned `Floor` tells the cache which loads of the key are outdated.
    pub(crate) async fn store(&self, key: u64) -> Result<Floor> {
        self.simulate_latency().await;
        let is_stored = key
            .checked_sub(FIRST_INSERTED_KEY)
            .is_some_and(|number| self.inserted.set(number));

        if !is_stored {
            return Err(Error::new(
                ErrorKind::Invalid,
                "table",
                "store",
                format!("no capacity for a row {key}"),
            ));
        }

        // Loads that found no row, and so have a version below this one, are outdated now.
        Ok(Version::new(VERSION).map_or(Floor::UNKNOWN, Floor::below))
    }

    pub(crate) fn scan(self: &Arc<Self>, hasher: AnyHasher) -> TableScan {
        TableScan {
            table: Arc::clone(self),
            hasher,
            next: 0,
        }
    }

    /// Returns the key at a `position` of a scan, or `None` if that row was not inserted.
    #[inline]
    fn key_at(&self, position: u64) -> Option<u64> {
        if position < self.items {
            return Some(position);
        }

        let number = position - self.items;
        self.inserted.has(number).then(|| FIRST_INSERTED_KEY + number)
    }

    async fn simulate_latency(&self) {
        if !self.latency.is_zero() {
            tokio::time::sleep(self.latency).await;
        }
    }
}

backends::impl_debug!(Table { items });

/// Scans the keys of all rows: first the initial ones, and then the inserted ones.
pub(crate) struct TableScan {
    table: Arc<Table>,
    hasher: AnyHasher,
    /// The next position: the initial rows come first, followed by one for each bit of `inserted`.
    next: u64,
}

/// The number of keys in a batch. Other tasks can run between two batches.
const BATCH: u64 = 8_192;

impl Scan for TableScan {
    fn next<'a>(&'a mut self, hashes: &'a mut Vec<u64>) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            tokio::task::yield_now().await;
            let Self { table, hasher, next } = self;
            let len_before = hashes.len();

            let end = table.items + table.inserted.end();
            // Skip batches without rows, since an empty result ends the scan.
            while *next < end && hashes.len() == len_before {
                let batch = *next..(*next + BATCH).min(end);
                *next = batch.end;
                for position in batch {
                    if let Some(key) = table.key_at(position) {
                        hashes.push(hasher.hash_key(key));
                    }
                }
            }

            Ok(hashes.len() > len_before)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{hasher::HashName, row::FIRST_ABSENT_KEY};

    #[test]
    fn a_scan_gives_the_rows_from_the_start_and_those_inserted() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(async {
            let table = Arc::new(Table::new(20_000, 100_000, 100, Duration::ZERO));
            // The two rows are far apart, so the scan has to skip batches without any.
            table.store(FIRST_INSERTED_KEY + 99_999).await.unwrap();
            table.store(FIRST_INSERTED_KEY + 3).await.unwrap();
            assert!(
                // One key is beyond the capacity, and the other belongs to an initial row.
                table.store(FIRST_INSERTED_KEY + 200_000).await.is_err() && table.store(5).await.is_err()
            );

            let hasher = AnyHasher::new(HashName::Xxh3, 0);
            let mut scan = table.scan(hasher);
            let mut found = Vec::new();
            while scan.next(&mut found).await.unwrap() {}

            let mut expected: Vec<u64> = (0..20_000)
                .chain([FIRST_INSERTED_KEY + 3, FIRST_INSERTED_KEY + 99_999])
                .map(|key| hasher.hash_key(key))
                .collect();
            found.sort_unstable();
            expected.sort_unstable();
            assert_eq!(found, expected);
            assert!(
                table.load(19_999).await.value.is_some()
                    && table.load(FIRST_INSERTED_KEY + 3).await.value.is_some()
            );

            for absent in [20_000, FIRST_INSERTED_KEY, FIRST_ABSENT_KEY] {
                assert!(table.load(absent).await.value.is_none(), "{absent}");
            }
        });
    }
}
