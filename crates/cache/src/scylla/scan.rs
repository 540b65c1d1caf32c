//! Scans the keys of a CQL table, so that a membership filter can be rebuilt from them.

use std::{ops::ControlFlow, sync::Arc};

use ::scylla::{client::session::Session, response::PagingState, statement::prepared::PreparedStatement};
use backends::{
    __private::{cql, cql::cql_error},
    Result,
};
use bytes::Bytes;
use filters::{KeyHasher, Scan, backend::BoxFuture};

use super::{CqlSource, corrupt, read_error};

/// The number of keys in a page.
const PAGE_SIZE: i32 = 10_000;

/// Reads the hashes of all keys in a table, page by page, so that you can rebuild a filter. Requires the `filters`
/// feature.
///
/// The scan uses the same consistency level as loads. With quorums, it returns every row whose write completed
/// before the scan started.
pub struct KeyScan<H> {
    session: Arc<Session>,
    select: PreparedStatement,
    hasher: H,
    /// `None` after the last page.
    next_page: Option<PagingState>,
}

impl<K, V> CqlSource<K, V> {
    /// Starts a scan of the table that returns the hash of every key, computed with `hasher`. Use it to rebuild a
    /// filter.
    ///
    /// # Errors
    ///
    /// Returns connection errors.
    ///
    /// # Cancel safety
    ///
    /// Cancel-safe.
    pub async fn scan<H: KeyHasher>(&self, hasher: H) -> Result<KeyScan<H>> {
        let session = self.cql.session()?;
        let select = format!("SELECT key FROM \"{}\"", self.table);
        let mut select = cql::prepare_with_defaults(&session, select.into())
            .await
            .map_err(|error| cql_error("scan", error))?;

        select.set_page_size(PAGE_SIZE);
        select.set_is_idempotent(true);

        // `self.select` is the statement of loads.
        if let Some(consistency) = self.select.get_consistency() {
            select.set_consistency(consistency);
        }

        Ok(KeyScan {
            session,
            select,
            hasher,
            next_page: Some(PagingState::start()),
        })
    }
}

impl<H: KeyHasher> Scan for KeyScan<H> {
    /// Appends the hashes of the next page. Returns `false` if there are no more keys.
    fn next<'a>(&'a mut self, hashes: &'a mut Vec<u64>) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            // A page may be empty without being the last one.
            while let Some(next_page) = self.next_page.clone() {
                let page = cql::execute_single_page(&self.session, &self.select, (), next_page).await;
                let (rows, next) = page.map_err(read_error)?;
                let rows = rows.into_rows_result().map_err(corrupt)?;
                let len_before = hashes.len();

                for row in rows.rows::<(Bytes,)>().map_err(corrupt)? {
                    let (key,) = row.map_err(corrupt)?;
                    hashes.push(self.hasher.hash(&key));
                }

                self.next_page = match next.into_paging_control_flow() {
                    ControlFlow::Continue(next) => Some(next),
                    ControlFlow::Break(()) => None,
                };

                if hashes.len() > len_before {
                    return Ok(true);
                }
            }

            Ok(false)
        })
    }
}

backends::impl_debug!(<H> KeyScan {});
