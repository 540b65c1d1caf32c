//! The queues of a semaphore in PostgreSQL: one row for each key, which the function in `semaphores2.sql` changes.
//!
//! Unlike the decisions of a rate limiter, its commits wait for the disk, so that a crash forgets no permit.

use std::time::Duration;

use backends::{
    __private::postgres::{Value, column, for_leases, query_prepared, tokio_postgres::types::Type},
    BoxFuture, Name, Postgres, Result,
};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::server::{Batching, Lane, Request, Server};

/// The name under which the migrations are recorded. They are apart from those of limits, which do not need them.
pub(super) const PATTERN: &str = "semaphore";
/// The table and its function. Released entries never change.
pub(super) const MIGRATIONS: &[&str] = &[include_str!("semaphores1.sql"), include_str!("semaphores2.sql")];

const OP: &str = "semaphore";
/// How often the rows that crashed processes have left behind are deleted.
const SWEEP_INTERVAL: Duration = Duration::from_mins(1);

pub(super) struct PostgresServer {
    postgres: Postgres,
    /// For renewals and releases.
    leases: Postgres,
    name: String,
    last_sweep: Mutex<Instant>,
}

impl PostgresServer {
    pub(super) async fn open(postgres: Postgres, name: Name<'_>) -> Result<Self> {
        postgres.migrate(PATTERN, MIGRATIONS).await?;
        sweep(postgres.clone()).await?;

        // Its first statement sets a connection aside. By the first renewal, borrowers might have all of them.
        let leases = for_leases(&postgres);
        leases.query(OP, "SELECT", &[]).await?;

        Ok(Self {
            postgres,
            leases,
            name: name.portable().into_owned(),
            last_sweep: Mutex::new(Instant::now()),
        })
    }

    async fn run(&self, lane: Lane, requests: &[Request]) -> Result<Vec<Result<Vec<u32>>>> {
        let keys: Vec<&[u8]> = requests.iter().map(|request| &*request.key).collect();
        let counts: Vec<i32> = requests
            .iter()
            .map(|request| request.changes.len() as i32)
            .collect();

        let changes = || requests.iter().flat_map(|request| &request.changes);
        let actions: Vec<i32> = changes().map(|change| change.action as i32).collect();
        let ids: Vec<Vec<u8>> = changes().map(|change| change.id.to_be_bytes().into()).collect();
        let limits: Vec<i64> = changes().map(|change| change.terms.limit.into()).collect();
        let leases: Vec<i64> = changes()
            .map(|change| change.terms.lease.as_millis() as i64)
            .collect();

        let sql = "SELECT * FROM patterns.semaphore_exchange1($1, $2, $3, $4, $5, $6, $7)";
        let values: [Value<'_>; 7] = [
            (&self.name, Type::TEXT),
            (&keys, Type::BYTEA_ARRAY),
            (&counts, Type::INT4_ARRAY),
            (&actions, Type::INT4_ARRAY),
            (&ids, Type::BYTEA_ARRAY),
            (&limits, Type::INT8_ARRAY),
            (&leases, Type::INT8_ARRAY),
        ];
        let postgres = match lane {
            Lane::Renewals | Lane::Releases => &self.leases,
            Lane::Others => &self.postgres,
        };
        let rows = query_prepared(postgres, OP, sql, &values).await?;

        let replies = rows.iter().map(|row| column::<Vec<i32>>(OP, row, 0));
        Ok(replies
            .map(|reply| Ok(reply?.into_iter().map(i32::unsigned_abs).collect()))
            .collect())
    }

    fn sweep_if_due(&self) {
        let mut last_sweep = self.last_sweep.lock();
        if last_sweep.elapsed() >= SWEEP_INTERVAL {
            *last_sweep = Instant::now();
            // After an error, the next sweep deletes the rows.
            tokio::spawn(sweep(self.postgres.clone()));
        }
    }
}

impl Server for PostgresServer {
    fn backend(&self) -> &'static str {
        "postgres"
    }

    /// Each key takes a lock, of which the server has 64 per connection by default. Polls leave half of a default pool free.
    fn batching(&self) -> Batching {
        Batching {
            max_requests: 64,
            max_in_flight: 8,
        }
    }

    fn exchange<'a>(&'a self, lane: Lane, requests: &'a [Request]) -> BoxFuture<'a, Vec<Result<Vec<u32>>>> {
        Box::pin(async move {
            self.sweep_if_due();
            let replies = self.run(lane, requests).await;
            replies.unwrap_or_else(|error| vec![Err(error); requests.len()])
        })
    }
}

/// Deletes the rows whose leases have all ended, also those of names that nobody opens any more. It skips locked
/// rows, because waiting for them could deadlock.
async fn sweep(postgres: Postgres) -> Result<()> {
    let sql = "DELETE FROM patterns.semaphores1 WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM patterns.semaphores1 WHERE ends < extract(epoch FROM now()) * 1000 LIMIT 100000 FOR UPDATE SKIP LOCKED
    ))";
    postgres.query("sweep", sql, &[]).await.map(drop)
}
