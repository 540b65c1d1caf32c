//! Reads the keys of a database for the rebuild of a filter.

use std::vec;

use backends::{BoxFuture, Error, ErrorKind, Result};

/// How many keys a rebuild adds before other tasks get their turn.
const BATCH_LEN: usize = 65_536;

/// Iterates over all keys of a database in batches. If the keys fit into memory, use [`scan()`].
///
/// Do not query the database before the first call of [`next`](Self::next). Rows that are written between the query
/// and the start of the rebuild would be reported as absent.
pub trait Scan: Send {
    /// Appends the hashes of the next keys to `hashes`. Returns `false` if there are no more keys after
    /// these.
    ///
    /// # Errors
    ///
    /// Returns any database error, which makes the rebuild fail.
    fn next<'a>(&'a mut self, hashes: &'a mut Vec<u64>) -> BoxFuture<'a, Result<bool>>;
}

/// Creates a [`Scan`] for one rebuild from `query`, which reads the hashes of all keys from the database.
///
/// The rebuild calls `query` once it has begun, so it misses no row that is written meanwhile. An error of `query`
/// fails the rebuild. So does a scan that an earlier rebuild has finished, with [`Invalid`](ErrorKind::Invalid).
///
/// ```
/// use filters::{KeyHasher, Local, Membership, Plan, Xxh3};
///
/// # async fn select_names() -> std::io::Result<Vec<String>> { Ok(vec!["ann".to_owned()]) }
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> filters::Result<()> {
/// let mut names = filters::scan(async || {
///     let names = select_names().await.map_err(filters::Error::transient)?;
///     Ok(names.iter().map(|name| Xxh3::default().hash(name.as_bytes())).collect())
/// });
///
/// let filter = Local::builder().build()?;
/// filter.rebuild(Plan::for_rate(1_000, 0.01)?, &mut names).await?;
/// # Ok(())
/// # }
/// ```
pub fn scan<F>(query: impl FnOnce() -> F + Send) -> impl Scan
where
    F: Future<Output = Result<Vec<u64>>> + Send,
{
    QueryScan {
        query: Some(query),
        remaining: None,
    }
}

/// Both fields are `None` once the scan has ended, or its query has failed or was dropped.
struct QueryScan<Q> {
    query: Option<Q>,
    remaining: Option<vec::IntoIter<u64>>,
}

impl<Q, F> Scan for QueryScan<Q>
where
    Q: FnOnce() -> F + Send,
    F: Future<Output = Result<Vec<u64>>> + Send,
{
    fn next<'a>(&'a mut self, hashes: &'a mut Vec<u64>) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            if let Some(query) = self.query.take() {
                self.remaining = Some(query().await?.into_iter());
            }

            // The keys are taken out of `self`, so that a rebuild that is dropped below leaves none for the next.
            let Some(mut remaining) = self.remaining.take() else {
                let message = "this scan has already been used; create a new one for each rebuild";
                return Err(Error::new(ErrorKind::Invalid, "scan", "rebuild", message));
            };

            // There is nothing to wait for, so yield to other tasks of the runtime.
            tokio::task::yield_now().await;
            hashes.extend(remaining.by_ref().take(BATCH_LEN));

            let has_more = remaining.len() > 0;
            self.remaining = has_more.then_some(remaining);
            Ok(has_more)
        })
    }
}
