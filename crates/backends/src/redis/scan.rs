//! Lists the keys of all Redis masters with `SCAN`, one master after the other. A cursor of `0` begins and
//! ends the scan of a master.

use std::sync::Arc;

use redis::{Value, cmd};
use tokio::time::Instant;

use super::{Redis, cluster::Cluster, connection::Server, node::Node, redis_error};
use crate::{__private::compile_once, Error, ErrorKind, Result};

const OP: &str = "scan";
/// Number of keys that a server examines before it serves other clients.
const SCAN_COUNT: usize = 1_000;

/// An async iterator over the matching keys on all masters, created by [`Redis::scan`].
///
/// ```no_run
/// # async fn f(redis: backends::Redis) -> backends::Result<()> {
/// let mut scan = redis.scan(b"session:").await?;
/// while let Some(keys) = scan.next().await? {
///     println!("found {} keys", keys.len());
/// }
/// # Ok(())
/// # }
/// ```
pub struct Scan {
    backend: &'static str,
    /// The cluster, until `next` has listed its current masters. A failure there can be retried.
    unlisted: Option<Arc<Cluster>>,
    /// The masters that are not finished. The last one is being scanned.
    nodes: Vec<Arc<Node>>,
    /// The position in the scan of that master.
    cursor: Vec<u8>,
    /// The pattern for `MATCH`: the escaped prefix, followed by `*`.
    glob: Vec<u8>,
}

impl Redis {
    /// Lists the keys that start with `prefix` on all masters, without blocking the servers. A key that exists
    /// during the whole scan appears at least once. Keys may be missing if their slot moves during the scan, or
    /// if the client switches to their server's successor.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    ///
    /// Returns [`Closed`](crate::ErrorKind::Closed) after [`close`](Self::close). On a cluster, it also fails
    /// if the slot map cannot be loaded.
    pub async fn scan(&self, prefix: &[u8]) -> Result<Scan> {
        self.scan_boxed(prefix).await
    }

    fn scan_boxed(&self, prefix: &[u8]) -> impl Future<Output = Result<Scan>> {
        compile_once(self.start_scan(prefix))
    }

    async fn start_scan(&self, prefix: &[u8]) -> Result<Scan> {
        let connection = self.open(OP)?;
        let (nodes, unlisted) = match connection.server() {
            Server::Single(node) => (vec![Arc::clone(node)], None),
            Server::Cluster(cluster) => {
                let deadline = Instant::now() + cluster.settings.request_timeout;
                cluster
                    .ensure_slot_map(deadline)
                    .await
                    .map_err(|failure| failure.into_error(self.backend(), OP).mark_idempotent())?;
                (Vec::new(), Some(Arc::clone(cluster)))
            }
        };

        Ok(Scan {
            backend: self.backend(),
            unlisted,
            nodes,
            cursor: b"0".to_vec(),
            glob: glob_for_prefix(prefix),
        })
    }
}

impl Scan {
    /// Returns the next non-empty batch of keys, or `None` when the scan is complete.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    ///
    /// Returns [`Unavailable`](crate::ErrorKind::Unavailable) or [`Timeout`](crate::ErrorKind::Timeout) if the
    /// request fails, and [`Corrupt`](crate::ErrorKind::Corrupt) for an unexpected reply. After an error, call
    /// this again to continue the scan.
    pub async fn next(&mut self) -> Result<Option<Vec<Vec<u8>>>> {
        self.list_masters().await?;

        while let Some(node) = self.nodes.last() {
            let mut scan = cmd("SCAN");
            scan.arg(&self.cursor)
                .arg("MATCH")
                .arg(&self.glob)
                .arg("COUNT")
                .arg(SCAN_COUNT);

            let reply = node.command(&scan, node.deadline()).await;
            let reply = reply.map_err(|failure| failure.into_error(self.backend, OP).mark_idempotent())?;
            if let Value::ServerError(error) = reply {
                return Err(redis_error(self.backend, OP, error.into()).mark_idempotent());
            }

            let Some((cursor, keys)) = parse_page(reply) else {
                let text = "the reply to SCAN is not a list of keys";
                return Err(Error::new(ErrorKind::Corrupt, self.backend, OP, text));
            };

            if cursor == b"0" {
                self.nodes.pop();
            }

            self.cursor = cursor;
            if !keys.is_empty() {
                return Ok(Some(keys));
            }
        }

        Ok(None)
    }

    fn list_masters(&mut self) -> impl Future<Output = Result<()>> {
        compile_once(async {
            if let Some(cluster) = &self.unlisted {
                let refreshed = cluster.refresh_now().await;
                refreshed.map_err(|failure| failure.into_error(self.backend, OP).mark_idempotent())?;
                self.nodes = cluster.owners();
                self.unlisted = None;
            }
            Ok(())
        })
    }
}

/// The pattern that matches all keys that begin with `prefix`.
fn glob_for_prefix(prefix: &[u8]) -> Vec<u8> {
    let mut glob = Vec::new();
    for &byte in prefix {
        let is_special = matches!(byte, b'*' | b'?' | b'[' | b']' | b'\\');
        if is_special {
            glob.push(b'\\');
        }
        glob.push(byte);
    }

    glob.push(b'*');
    glob
}

/// Parses the next cursor and the keys.
fn parse_page(reply: Value) -> Option<(Vec<u8>, Vec<Vec<u8>>)> {
    let Value::Array(reply) = reply else { return None };
    let [cursor, Value::Array(keys)] = <[Value; 2]>::try_from(reply).ok()? else {
        return None;
    };

    let cursor = into_bytes(cursor)?;
    let keys = keys.into_iter().map(into_bytes).collect::<Option<_>>()?;
    Some((cursor, keys))
}

fn into_bytes(value: Value) -> Option<Vec<u8>> {
    match value {
        Value::BulkString(bytes) => Some(bytes),
        _ => None,
    }
}

crate::impl_debug!(Scan { backend });
