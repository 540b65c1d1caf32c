//! Loads the cache misses of a list page with one query: `list_page [STORAGE]`.
//!
//! Do not `get` each key, query the misses and `insert` them. If a row changes during the query, `insert` caches
//! its old value after the invalidation. Here each miss is a load of `try_get_with`, which an invalidation
//! keeps out of the cache, and the loads share a query.
//!
//! Needs `cache` (feature `redis`), `anyhow`, `futures-util` and `tokio` (`full`).

#![expect(clippy::print_stdout, reason = "an example")]

use std::{collections::HashMap, env, io, iter, sync::Arc, time::Duration};

use cache::{Backend, SimpleCache};
use futures_util::future::join_all;
use tokio::sync::{mpsc, oneshot};

/// How long the first miss waits for the others. Any that Redis reports later go into another query.
const BATCH_DELAY: Duration = Duration::from_millis(2);

/// A price in cents, or `None` if there is no such product.
type Price = Option<u64>;

struct Miss {
    product: u64,
    reply: oneshot::Sender<io::Result<Price>>,
}

/// Returns the prices of `products`, in their order.
pub(crate) async fn prices<Query: Future<Output = io::Result<HashMap<u64, u64>>>>(
    cache: &SimpleCache<u64, Price>,
    products: &[u64],
    select: impl Fn(Vec<u64>) -> Query,
) -> Result<Vec<Price>, Arc<io::Error>> {
    let (sender, mut misses) = mpsc::channel(products.len().max(1));
    let reads = join_all(
        products
            .iter()
            .map(|product| cache.try_get_with(product, load(*product, sender.clone()))),
    );

    // The channel now closes when the last read ends.
    drop(sender);
    let queries = async {
        while let Some(first) = misses.recv().await {
            // Do not wait for all reads, because one may wait for another page, which waits for this query.
            tokio::time::sleep(BATCH_DELAY).await;
            let mut batch = vec![first];
            batch.extend(iter::from_fn(|| misses.try_recv().ok()));

            let rows = select(batch.iter().map(|miss| miss.product).collect())
                .await
                .map_err(Arc::new);
            for Miss { product, reply } in batch {
                _ = reply.send(match &rows {
                    Ok(rows) => Ok(rows.get(&product).copied()),
                    Err(error) => Err(io::Error::new(error.kind(), Arc::clone(error))),
                });
            }
        }
    };

    let (prices, ()) = tokio::join!(reads, queries);
    prices.into_iter().collect()
}

/// Waits for the next query. One that has already begun may have read the row before an invalidation.
async fn load(product: u64, misses: mpsc::Sender<Miss>) -> io::Result<Price> {
    let (reply, price) = oneshot::channel();
    misses
        .send(Miss { product, reply })
        .await
        .map_err(io::Error::other)?;
    price.await.map_err(io::Error::other)?
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let storage = env::args().nth(1).unwrap_or("memory:".into());
    let cache = SimpleCache::builder()
        .time_to_live(Duration::from_mins(5))
        .negative_ttl(Duration::from_secs(30))
        .open(&Backend::open(&storage).await?, "prices")
        .await?;

    for page in [[1, 2, 3], [3, 4, 5], [5, 1, 4]] {
        println!("page {page:?}: {:?}", prices(&cache, &page, select).await?);
    }
    Ok(())
}

/// Stands in for `SELECT id, cents FROM products WHERE id = ANY($1)`. Run it on the primary, with a timeout,
/// and not in a transaction that has an older snapshot.
async fn select(products: Vec<u64>) -> io::Result<HashMap<u64, u64>> {
    println!("query for {products:?}");
    tokio::task::yield_now().await;

    let mut rows = HashMap::from([(1, 100), (2, 200), (3, 300), (4, 400)]);
    rows.retain(|product, _| products.contains(product));
    Ok(rows)
}
