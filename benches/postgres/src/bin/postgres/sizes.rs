//! The size of the tables of a stream after more and more records.
//!
//! The tables of a stream hold what accumulates between two vacuums: 82 MB after 1M handled records, and 96
//! MB after 10M.

use std::sync::Arc;

use backends::Postgres;
use bench::__private::format::quantity;
use streams::{Consumer, Options, PostgresStream, Record, Stream as _};
use tokio::{sync::Semaphore, time::Instant};

use crate::{Error, column};

const MILLION: u64 = 1_000_000;
const BATCH: usize = 2_000;
/// The maximum number of records that wait.
const BACKLOG: usize = 50_000;

/// Whether the tables are no larger after the last million than after the first.
pub(crate) async fn measure(postgres: &Postgres, millions: u64) -> Result<bool, Error> {
    let stream = PostgresStream::open(postgres.clone(), "sizes").await?;
    let consumer = Consumer::join(&stream, "workers", Options::new()).await?;
    let room = Arc::new(Semaphore::new(BACKLOG));
    let producer = {
        let (stream, room) = (stream.clone(), Arc::clone(&room));
        tokio::spawn(async move {
            for first in (0..millions * MILLION).step_by(BATCH) {
                room.acquire_many(BATCH as u32).await?.forget();
                let record =
                    |number: u64| Record::new([7; 100].to_vec()).with_key(number.to_le_bytes().to_vec());
                let appended = stream
                    .append((first..first + BATCH as u64).map(record).collect())
                    .await;
                appended.into_iter().collect::<Result<Vec<_>, _>>()?;
            }
            Ok::<_, Error>(())
        })
    };
    let (mut handled, mut sizes, mut start) = (0, Vec::new(), Instant::now());
    while handled < millions * MILLION {
        let taken = consumer.take(BATCH).await?;
        let count = consumer.ack_all(&taken);
        room.add_permits(count);
        let before = handled / MILLION;
        handled += count as u64;
        if handled / MILLION > before {
            let size = "SELECT sum(pg_total_relation_size(c.oid))::bigint FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
                 WHERE nspname = 'peers' AND relkind = 'r' AND relname LIKE 'stream%'";
            let rows = postgres.query("size", size, &[]).await?;
            let size = column::<i64>("size", &rows[0], 0)?;
            let rate = quantity(MILLION as f64 / start.elapsed().as_secs_f64());
            bench::print(&format!(
                "{}M records handled: tables of {} MB; {rate}/s\n",
                before + 1,
                size / 1_000_000
            ))?;
            sizes.push(size);
            start = Instant::now();
        }
    }
    producer.await??;
    consumer.close().await?;
    stream.remove().await?;
    Ok(sizes.last() <= sizes.first())
}
