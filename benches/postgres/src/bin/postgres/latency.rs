//! The time from the call that appends one record to an idle stream until a consumer has it, with default options.

use std::time::Duration;

use backends::{Config, Postgres};
use streams::{Consumer, Options, PostgresStream, Record, Stream as _};
use tokio::time::{Instant, sleep};

use crate::Error;

const RECORDS_PER_ROUND: usize = 20;
/// The highest allowed multiple of the time through the consumer's own handle.
const BAR: f64 = 3.0;

#[derive(Clone, Copy)]
enum Producer {
    OwnHandle,
    /// It has its own pool, as another process does.
    OtherHandle,
    /// Calls `enqueue_in` on the other handle. The time includes the commit.
    Transaction,
}

/// Prints the medians, and returns whether their ratios meet the bar.
pub(crate) async fn measure(config: &Config, rounds: usize) -> Result<bool, Error> {
    let own = PostgresStream::open(Postgres::connect(config).await?, "latency").await?;
    let consumer = Consumer::join(&own, "workers", Options::new()).await?;
    let other_pool = Postgres::connect(config).await?;
    let other = PostgresStream::open(other_pool.clone(), "latency").await?;
    let mut connection = other_pool.connection().await?;

    let producers = [Producer::OwnHandle, Producer::OtherHandle, Producer::Transaction];
    let mut times = producers.map(|_| Vec::new());
    let mut quiet_millis = 0;
    for _ in 0..rounds * RECORDS_PER_ROUND {
        for (producer, times) in producers.into_iter().zip(&mut times) {
            // The pauses vary, so that records arrive at every point between two polls.
            quiet_millis = (quiet_millis + 19) % 50;
            sleep(Duration::from_millis(100 + quiet_millis)).await;

            let record = Record::new(vec![7; 100]);
            let mut start = Instant::now();
            match producer {
                Producer::OwnHandle => _ = own.append_one(record).await?,
                Producer::OtherHandle => _ = other.append_one(record).await?,
                Producer::Transaction => {
                    let tx = connection.transaction().await?;
                    start = Instant::now();
                    other.enqueue_in(&tx, &[record]).await?;
                    tx.commit().await?;
                }
            }

            let taken = consumer.take(1).await?;
            times.push(start.elapsed());
            consumer.ack_all(&taken);
        }
    }
    consumer.close().await?;
    own.remove().await?;

    let [own_millis, other_millis, transaction_millis] = times.map(median_millis);
    let mut is_met = true;
    for (what, millis) in [
        ("another handle", other_millis),
        ("a transaction", transaction_millis),
    ] {
        let ratio = millis / own_millis;
        bench::print(&format!(
            "a record on an idle stream, from {what}: {millis:.2} ms, from the consumer's handle {own_millis:.2} ms; \
             ratio {ratio:.2}, at most {BAR}\n"
        ))?;
        is_met &= ratio <= BAR;
    }
    Ok(is_met)
}

fn median_millis(mut times: Vec<Duration>) -> f64 {
    times.sort_unstable();
    times[times.len() / 2].as_secs_f64() * 1e3
}
