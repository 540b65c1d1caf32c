//! Finds out whether a server that replies also takes writes. A replica does not, nor does a master that is
//! full, lacks its replicas, or cannot persist.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use redis::{ServerErrorKind, Value, cmd};

use super::{Redis, RedisConnection, connection::Server, node::Node, redis_error, resp::Reply};
use crate::Result;

/// Does nothing. A server refuses a script with this first line wherever it would refuse a write.
const EMPTY_WRITE: &str = "#!lua\nreturn 0";

/// The server that has last refused a write, until it is seen to take one.
#[derive(Default)]
pub(super) struct LastRefusal(Mutex<Weak<Node>>);

impl LastRefusal {
    /// Remembers `node` if one of its replies refuses a write.
    pub(super) fn note(&self, node: &Arc<Node>, replies: &[Reply]) {
        if replies
            .iter()
            .any(|reply| matches!(reply, Reply::Value(value) if is_refusal(node, value)))
        {
            *self.lock() = Arc::downgrade(node);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Weak<Node>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Redis {
    /// Like [`health`](Self::health), but also fails if a server has rejected a write from this client and
    /// still rejects writes. A client that only reads is therefore healthy on a replica.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    ///
    /// Returns the same errors as `health`. For rejected writes, returns
    /// [`Overloaded`](crate::ErrorKind::Overloaded) if the server is out of memory, and otherwise
    /// [`Unavailable`](crate::ErrorKind::Unavailable) with the cause.
    pub async fn health_for_writes(&self) -> Result<()> {
        self.health().await?;

        let connection = self.open("health")?;
        let last_refusal = match connection.server() {
            Server::Single(node) => &node.settings.last_refusal,
            Server::Cluster(cluster) => &cluster.settings.last_refusal,
        };
        let Some(node) = last_refusal.lock().upgrade() else {
            return Ok(());
        };

        // A node that does not reply has left its cluster, since all masters have just replied.
        match node
            .command(cmd("EVAL").arg(EMPTY_WRITE).arg(0), node.deadline())
            .await
        {
            Ok(value) if is_refusal(&node, &value) => {
                let refusal = value.extract_error().map(drop);
                refusal.map_err(|error| redis_error(self.backend(), "health", error))
            }
            _ => {
                *last_refusal.lock() = Weak::new();
                Ok(())
            }
        }
    }
}

/// Checks whether the connected server has become a replica, and returns `true` if so. Later requests then use
/// a new connection, because the same address may now point to the new master. Returns `false` on a cluster, or
/// if the server does not reply.
///
/// Call this if you only send commands that a replica accepts, such as `PUBLISH`, because no error would tell
/// you about a failover.
///
/// Cancel safe.
pub async fn leave_replica(connection: &RedisConnection) -> bool {
    let Server::Single(node) = connection.server() else {
        return false;
    };

    // Unlike `ROLE` and `INFO`, this command needs no right.
    let Ok(greeting) = node.command(&cmd("HELLO"), node.deadline()).await else {
        return false;
    };
    let is = |value: &Value, text: &[u8]| matches!(value, Value::BulkString(bytes) if bytes == text);
    let is_replica = greeting
        .as_map_iter()
        .is_some_and(|mut fields| fields.any(|(name, value)| is(name, b"role") && is(value, b"replica")));

    if is_replica && let Ok(Some(shared)) = node.try_connection() {
        node.replace_connection(&shared);
    }
    is_replica
}

/// On a cluster, a replica is no cause: its slots have another master.
fn is_refusal(node: &Node, reply: &Value) -> bool {
    let Value::ServerError(error) = reply else {
        return false;
    };
    matches!(error.code(), "OOM" | "NOREPLICAS" | "MISCONF")
        || (node.settings.is_single && error.kind() == Some(ServerErrorKind::ReadOnly))
}
