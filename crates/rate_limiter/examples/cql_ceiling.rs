//! Measures how many bare conditional writes a CQL server completes per second. A limiter needs one for each grant,
//! so it cannot grant faster. The callers, keys and times are those of the limiter's figure in `docs/performance.md`.
//!
//! `cargo run --release -p rate_limiter --features scylla --example cql_ceiling -- scylla://127.0.0.1/KEYSPACE`
//!
//! It leaves the table `bare_writes` in the keyspace. Its rows expire after a minute.

#![expect(clippy::print_stdout, reason = "an example")]

use std::{env, error::Error, time::Duration};

use backends::{__private::cql::prepare, Config, Cql};
use scylla::statement::prepared::PreparedStatement;
use tokio::{task::JoinSet, time::Instant};

const CALLERS: usize = 64;
const KEYS: i32 = 100_000;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let url = env::args()
        .nth(1)
        .ok_or("usage: cql_ceiling scylla://HOST/KEYSPACE")?;
    let cql = Cql::connect(&Config::parse(&url)?).await?;
    let table = cql
        .table("open", "bare_writes", "(key int PRIMARY KEY, state bigint)")
        .await?;

    // The condition always holds, so every write takes a whole round of Paxos.
    let update = format!("UPDATE {table} USING TTL 60 SET state = 1 WHERE key = ? IF state != 0");
    let update = prepare(&*cql.session()?, "open", update).await?;

    for (phase, seconds) in [("warm-up", 10), ("measured", 30)] {
        let start = Instant::now();
        let end = start + Duration::from_secs(seconds);
        let callers: JoinSet<_> = (0..)
            .take(CALLERS)
            .map(|first_key| write_until(end, cql.clone(), update.clone(), first_key))
            .collect();

        let applied: u32 = callers
            .join_all()
            .await
            .into_iter()
            .sum::<backends::Result<_>>()?;
        let rate = f64::from(applied) / start.elapsed().as_secs_f64();
        println!("{phase}: {rate:.0} conditional writes per second");
    }
    Ok(())
}

/// Returns the number of applied writes. Each caller has its own keys, so no transactions collide.
async fn write_until(
    end: Instant,
    cql: Cql,
    update: PreparedStatement,
    first_key: i32,
) -> backends::Result<u32> {
    let keys = (first_key..KEYS).step_by(CALLERS).cycle();

    let mut applied = 0;
    for key in keys.take_while(|_| Instant::now() < end) {
        applied += u32::from(cql.transact("write", &update, (key,)).await?);
    }
    Ok(applied)
}
