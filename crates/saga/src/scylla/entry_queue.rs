//! Writes the entries of one part of the index with transactions. A partition runs one transaction at a time, so
//! concurrent calls share one.

use std::{mem, sync::Arc};

use ::scylla::{client::session::Session, statement::prepared::PreparedStatement};
use backends::{
    __private::{cql, cql::cql_error},
    Cql, Error, ErrorKind, Result,
};
use parking_lot::Mutex;
use tokio::{sync::oneshot, time::timeout};

use super::{BACKEND, statements::transaction};

/// The columns `log`, `part`, `name`, `entry` and `ended`.
type EntryRow = (Box<str>, Arc<str>, String, i32, i64);

/// The entries that wait for the next transaction. There are never more than fit into a part.
#[derive(Default)]
pub(super) struct EntryQueue {
    waiting: Mutex<Vec<(EntryRow, oneshot::Sender<Result<()>>)>>,
    /// Held during a transaction.
    turn: tokio::sync::Mutex<()>,
}

impl EntryQueue {
    /// Returns once a transaction has written `row`.
    pub(super) async fn write(
        self: &Arc<Self>,
        cql: &Cql,
        insert: &PreparedStatement,
        row: EntryRow,
    ) -> Result<()> {
        let flush = Arc::clone(self).flush(cql.session()?, insert.clone());
        let (reply, written) = oneshot::channel();
        self.waiting.lock().push((row, reply));
        // A task does the work, so that a call that is dropped, or no longer polled, holds up no other.
        cql::spawn(cql, flush);

        // The wait for an earlier transaction counts towards the timeout.
        match timeout(cql::request_timeout(cql), written).await {
            Ok(Ok(result)) => result,
            _ => Err(Error::new(ErrorKind::Timeout, BACKEND, "begin", "no reply in time").mark_idempotent()),
        }
    }

    /// Writes the entries that earlier transactions have left.
    async fn flush(self: Arc<Self>, session: Arc<Session>, insert: PreparedStatement) {
        let _turn = self.turn.lock().await;
        let entries = mem::take(&mut *self.waiting.lock());
        if entries.is_empty() {
            return;
        }

        // If the batch is not applied, an earlier attempt has written all of its entries.
        let mut batch = transaction(vec![insert.clone().into(); entries.len()]);
        batch.set_retry_policy(insert.get_retry_policy().cloned());
        let values: Vec<_> = entries.iter().map(|(row, _)| row as _).collect();
        let result = cql::batch(&session, &batch, &values).await.map(drop);

        let to_error = |error| cql_error("begin", error).mark_idempotent();
        for (_, reply) in entries {
            // The caller may no longer wait.
            let _ = reply.send(result.clone().map_err(to_error));
        }
    }
}
