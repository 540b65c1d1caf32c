//! [`RedisConnection`]: sends commands and pipelines of the `redis` crate (the driver), and a [`Batch`], to a server or a cluster.

use std::{fmt, sync::Arc};

use redis::{Cmd, Pipeline, RedisFuture, Value, aio::ConnectionLike};

use super::{
    batch,
    cluster::{Cluster, Redirects},
    error::Failure,
    node::Node,
    packed::Batch,
    replies::expected_replies,
    resp::Reply,
};

/// A handle for running the `redis` crate's commands and scripts on a single server or a cluster. Clones share
/// one connection per server.
///
/// On a cluster, a command goes to the master for its key's slot. It is redirected if the slot has moved or is
/// moving, which is safe because a node does not execute a command that it rejects. `PING`, `SCRIPT` and
/// `FUNCTION` go to every master, and other commands without a key go to one master. A pipeline must use a
/// single slot, and is redirected only if all of it was rejected. [`send_each`](Self::send_each) has no such
/// limits.
///
/// Do not send commands that block or that change the connection (`WAIT`, `BLPOP`, `SUBSCRIBE`, `WATCH`,
/// `SELECT`): they would affect all other users of the connection. Use `Redis::durable` instead of `WAIT`.
///
/// While a server is known to be down, requests fail immediately with `Retry::Safe`. A background task
/// reconnects with a backoff of up to 0.8 s.
#[derive(Clone)]
pub struct RedisConnection {
    backend: &'static str,
    server: Server,
    /// How many redirects in a row a single command follows.
    pub(super) max_redirects: usize,
}

#[derive(Clone)]
pub(super) enum Server {
    Single(Arc<Node>),
    Cluster(Arc<Cluster>),
}

impl RedisConnection {
    pub(super) fn new(backend: &'static str, server: Server) -> Self {
        Self {
            backend,
            server,
            max_redirects: Redirects::UNLIMITED,
        }
    }

    pub(super) fn server(&self) -> &Server {
        &self.server
    }

    /// Sends several single-key commands, and returns one result per command, in the same order.
    ///
    /// The commands are pipelined to each node, and executed independently. On a cluster, commands that are
    /// rejected because their slot is moving are resent, so they run later than the others. Commands that may
    /// have been executed are never resent. `op` names the operation in errors. The request timeout applies to
    /// each chunk of 16,384 commands.
    ///
    /// Cancel safe: the connection stays usable, but commands that were sent are executed.
    ///
    /// # Errors
    ///
    /// Each command can fail separately, with an error converted by [`redis_error`](super::redis_error).
    pub async fn send_each(&self, op: &'static str, commands: &[Cmd]) -> Vec<crate::Result<Value>> {
        let mut batch = Batch::with_capacity(commands.len());
        for command in commands {
            batch.push(command);
        }

        self.send(op, &batch)
            .await
            .into_iter()
            .map(|reply| reply.map(Reply::into_value))
            .collect()
    }

    /// Like [`send_each`](Self::send_each), but takes commands that are already encoded and returns compact
    /// replies. Use this on hot paths to save CPU time.
    ///
    /// Cancel safe: the connection stays usable, but commands that were sent are executed.
    ///
    /// # Errors
    ///
    /// Each command can fail separately, with an error converted by [`redis_error`](super::redis_error).
    pub async fn send(&self, op: &'static str, batch: &Batch) -> Vec<crate::Result<Reply>> {
        batch::send_batch(&self.server, self.backend, op, batch).await
    }
}

impl ConnectionLike for RedisConnection {
    fn req_packed_command<'a>(&'a mut self, cmd: &'a Cmd) -> RedisFuture<'a, Value> {
        Box::pin(async move {
            let reply = match &self.server {
                Server::Single(node) => node.command(cmd, node.deadline()).await,
                Server::Cluster(cluster) => cluster.command(cmd, self.max_redirects).await,
            };
            reply.map_err(Failure::into_driver)
        })
    }

    fn req_packed_commands<'a>(
        &'a mut self,
        pipeline: &'a Pipeline,
        offset: usize,
        count: usize,
    ) -> RedisFuture<'a, Vec<Value>> {
        Box::pin(async move {
            let replies = match &self.server {
                Server::Single(node) => {
                    let replies = node.pipeline(pipeline, offset, count, node.deadline()).await;
                    replies.and_then(|replies| expected_replies(replies, offset))
                }
                Server::Cluster(cluster) => cluster.pipeline(pipeline, offset, count).await,
            };

            replies.map_err(Failure::into_driver)
        })
    }

    fn get_db(&self) -> i64 {
        match &self.server {
            Server::Single(node) => node.settings.database(),
            Server::Cluster(cluster) => cluster.settings.database(),
        }
    }
}

impl fmt::Debug for RedisConnection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("RedisConnection").field(&self.backend).finish()
    }
}
