//! Runs the requests of a batch concurrently, on a server that has no single request for them.

use backends::Result;
use futures_util::future::try_join_all;

/// Bounds what a batch adds to the queue of a connection, which redirects use too.
const MAX_CONCURRENT: usize = 256;

/// Returns the results of `requests` in their order. The first error drops the other requests.
pub(super) async fn run_all<T>(mut requests: Vec<impl Future<Output = Result<T>>>) -> Result<Vec<T>> {
    let mut results = Vec::with_capacity(requests.len());
    while !requests.is_empty() {
        let count = requests.len().min(MAX_CONCURRENT);
        results.extend(try_join_all(requests.drain(..count)).await?);
    }
    Ok(results)
}
