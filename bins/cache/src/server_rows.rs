//! What each database server provides to a run.

use backends::BoxFuture;
use cache::{Result, Row};

use crate::row::Value;

/// A table on a server.
pub(crate) trait ServerRows: cache::DynSource<u64, Value> {
    /// Whether other runs use the table too.
    fn serves_other_runs(&self) -> bool {
        false
    }

    /// The current row of each key, in the order of `keys`.
    fn latest_rows<'a>(&'a self, keys: &'a [u64]) -> BoxFuture<'a, Result<Vec<Row<Value>>>>;
}
