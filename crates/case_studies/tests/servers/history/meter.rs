//! Compares what a database reads before and after a store has grown, by the database's own counters.

#![expect(
    unsafe_code,
    reason = "only SQLite's C interface reaches all connections of a store"
)]

use std::{
    ffi::{c_char, c_int, c_void},
    ops::Range,
    ptr,
    sync::atomic::{AtomicI64, Ordering::Relaxed},
};

use backends::{__private::disk::rusqlite::ffi, Backend, Postgres, Storage};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use testkit::Failed;

use super::Outcome;
use crate::rights::NAME;

/// The number of requests in the long history. The short one has ten.
const LONG_HISTORY: u64 = 1_000;
/// A round that scans the history exceeds its earlier cost by more than this.
const TOLERANCE: i64 = LONG_HISTORY.cast_signed() / 2;

/// The instructions that SQLite has executed in this process. A row takes several.
static SQLITE_STEPS: AtomicI64 = AtomicI64::new(0);

/// What [`Meter::check`] looks for.
#[derive(Clone, Copy)]
pub(super) enum Check {
    /// Costs that grow with the history of the store.
    History,
    /// Costs that grow in a store that is newer than the statistics.
    NewName,
    /// Costs that grow under the plans for an empty table.
    Emptied,
    /// It only creates the tables, and some rows.
    Nothing,
}

pub(super) struct Meter {
    check: Check,
    pub(super) backend: Backend,
    /// The name under which the stores are opened.
    pub(super) name: &'static str,
    url: String,
    /// What a round has cost in the last [`check`](Self::check), while the tables were almost empty.
    short_cost: AtomicI64,
}

impl Meter {
    pub(super) async fn on_disk(directory: &str) -> Result<Self, Failed> {
        // SAFETY: `count_steps` has the signature of an extension's entry point.
        unsafe { ffi::sqlite3_auto_extension(Some(count_steps)) };
        Self::open(directory).await
    }

    /// Uses one connection, because both plans and recent counts belong to a session.
    pub(super) async fn on_postgres(url: &str, options: &str) -> Result<Self, Failed> {
        Self::open(&format!("{url}?max_connections=1&timeout=60s{options}")).await
    }

    async fn open(url: &str) -> Result<Self, Failed> {
        Ok(Self {
            backend: Backend::open(url).await?,
            check: Check::History,
            name: NAME,
            url: url.to_owned(),
            short_cost: AtomicI64::new(0),
        })
    }

    /// Returns a meter for a second store beside the one that was checked last. It has its own session, and
    /// PostgreSQL's statistics never learn of its name.
    pub(super) async fn for_new_name(&self) -> Result<Self, Failed> {
        // A session that reported its counts later would add them to those of the new one.
        self.count().await?;
        Ok(Self {
            check: Check::NewName,
            name: "second",
            short_cost: self.short_cost.load(Relaxed).into(),
            ..Self::open(&self.url).await?
        })
    }

    pub(super) fn checking(self, check: Check) -> Self {
        Self { check, ..self }
    }

    pub(super) fn postgres(&self) -> Option<&Postgres> {
        match self.backend.storages() {
            [Storage::Postgres(postgres)] => Some(postgres),
            _ => None,
        }
    }

    /// Fails if a `request`, followed by the store's `other_calls`, reads much more after a long history of
    /// requests. Both get the number of the request.
    pub(super) async fn check(
        &self,
        request: impl AsyncFn(u64) -> Outcome,
        other_calls: impl AsyncFn(u64) -> Outcome,
    ) -> Outcome {
        let round = async |number| {
            Box::pin(request(number)).await?;
            Box::pin(other_calls(number)).await
        };

        match self.check {
            Check::History => {}
            Check::NewName => return self.check_new_name(&request, &round).await,
            Check::Emptied => return self.check_emptied(&request, &round).await,
            Check::Nothing => return burst(0..10, &request).await,
        }

        // The first rounds find the store empty.
        self.least_cost(0..6, &round).await?;
        let short = self.least_cost(6..10, &round).await?;
        self.short_cost.store(short, Relaxed);

        // Autovacuum analyzes a table after 50 changes, and PostgreSQL keeps a plan from the sixth call on.
        burst(30..70, &request).await?;
        self.analyze().await?;
        self.least_cost(10..17, &round).await?;

        burst(70..LONG_HISTORY, &request).await?;
        let after_burst = self.least_cost(17..21, &round).await?;
        self.analyze().await?;
        let long = self.least_cost(21..25, &round).await?;

        if short == 0 || after_burst.max(long) > short + TOLERANCE {
            return Err(
                format!("{short} at first, {after_burst} after a burst, {long} with new statistics").into(),
            );
        }
        Ok(())
    }

    async fn check_new_name(
        &self,
        request: &impl AsyncFn(u64) -> Outcome,
        round: &impl AsyncFn(u64) -> Outcome,
    ) -> Outcome {
        // Concurrent requests have their own statements. If these scan, they read half of the burst on average.
        let before = self.count().await?;
        burst(30..LONG_HISTORY, request).await?;
        let in_burst = (self.count().await? - before) / LONG_HISTORY.cast_signed();
        let alone = self.least_cost(0..4, round).await?;

        // Tiny tables with a few rows for each name are scanned, and now have two names.
        let expected = 2 * self.short_cost.load(Relaxed);
        if in_burst > expected + TOLERANCE / 2 || alone > expected + TOLERANCE {
            return Err(format!("a new name: {in_burst} in a burst, {alone} alone, not {expected}").into());
        }
        Ok(())
    }

    async fn check_emptied(
        &self,
        request: &impl AsyncFn(u64) -> Outcome,
        round: &impl AsyncFn(u64) -> Outcome,
    ) -> Outcome {
        // The session settles on its plans, also for the statements of concurrent requests.
        let short = self.least_cost(0..7, round).await?;
        for first in (30..51).step_by(3) {
            burst(first..first + 3, request).await?;
        }
        burst(51..2 * LONG_HISTORY, request).await?;

        let before = self.count().await?;
        burst(2 * LONG_HISTORY..2 * LONG_HISTORY + 100, request).await?;
        let in_burst = (self.count().await? - before) / 100;
        let alone = self.least_cost(7..11, round).await?;

        if short == 0 || in_burst > short + TOLERANCE / 2 || alone > short + TOLERANCE {
            return Err(format!("{short} at first, {in_burst} in a burst, and then {alone}").into());
        }
        Ok(())
    }

    /// Returns the cost of eight rounds, numbered from 1. A prepared statement may get another plan in the sixth.
    pub(super) async fn total_cost(&self, round: impl AsyncFn(u64) -> Outcome) -> Result<i64, Failed> {
        let before = self.count().await?;
        for number in 1..=8 {
            round(number).await?;
        }
        Ok(self.count().await? - before)
    }

    /// Returns the cost of the cheapest round, since work in the background only adds to it.
    async fn least_cost(
        &self,
        numbers: Range<u64>,
        round: &impl AsyncFn(u64) -> Outcome,
    ) -> Result<i64, Failed> {
        let mut least = i64::MAX;
        for number in numbers {
            let before = self.count().await?;
            round(number).await?;
            least = least.min(self.count().await? - before);
        }
        Ok(least)
    }

    /// Returns the rows and index entries that PostgreSQL has read, or the instructions of SQLite.
    async fn count(&self) -> Result<i64, Failed> {
        let Some(postgres) = self.postgres() else {
            return Ok(SQLITE_STEPS.load(Relaxed));
        };

        let sql = "SELECT coalesce(sum(pg_stat_get_tuples_returned(oid)), 0)::bigint FROM pg_class
             WHERE relnamespace = to_regnamespace('patterns')";
        postgres
            .query("count", "SELECT pg_stat_force_next_flush()", &[])
            .await?;
        Ok(postgres.query("count", sql, &[]).await?[0].get(0))
    }

    async fn analyze(&self) -> Outcome {
        if let Some(postgres) = self.postgres() {
            let sql = "SELECT 'ANALYZE ' || string_agg(relid::regclass::text, ', ') FROM pg_stat_user_tables
                 WHERE n_mod_since_analyze > 0 OR last_analyze IS NULL";
            let rows = postgres.query("analyze", sql, &[]).await?;
            postgres.query("analyze", rows[0].get(0), &[]).await?;
        }
        Ok(())
    }
}

async fn burst(numbers: Range<u64>, request: &impl AsyncFn(u64) -> Outcome) -> Outcome {
    let requests = stream::iter(numbers).map(|number| Box::pin(request(number)));
    requests.buffer_unordered(128).try_collect().await
}

// SAFETY: only SQLite calls this, for each connection that it opens.
unsafe extern "C" fn count_steps(
    connection: *mut ffi::sqlite3,
    _: *mut *mut c_char,
    _: *const ffi::sqlite3_api_routines,
) -> c_int {
    // SAFETY: SQLite passes an open connection, and `count_step` ignores its argument.
    unsafe { ffi::sqlite3_progress_handler(connection, 1, Some(count_step), ptr::null_mut()) };
    ffi::SQLITE_OK
}

extern "C" fn count_step(_: *mut c_void) -> c_int {
    SQLITE_STEPS.fetch_add(1, Relaxed);
    ffi::SQLITE_OK
}
