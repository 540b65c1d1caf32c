use std::{fmt, sync::Arc};

use redis::{Cmd, Pipeline, RedisFuture, Value, aio::ConnectionLike};

use super::{batch, cluster::Cluster, error::Failure, node::Node, packed::Batch, resp::Reply};

/// A handle for requests to a single server or a cluster, for use with the commands and scripts of the
/// `redis` crate. Clones share the connections, of which there is one per server.
///
/// On a cluster, a command goes to the master of its key's slot. It follows a slot that has moved or is
/// moving, which is safe because a node that refused a command has not executed it. `PING`, `SCRIPT` and
/// `FUNCTION` go to every master, other commands without a key to one of them. A pipeline must keep to one
/// slot, and is redirected only if all of it was refused; [`each`](Self::each) has no such limits.
///
/// Do not send commands that block or that change the connection (`WAIT`, `BLPOP`, `SUBSCRIBE`, `WATCH`,
/// `SELECT`): they would affect all other users of the connection. Use `Redis::durable` instead of `WAIT`.
///
/// While a server is known to be down, requests fail at once with `Retry::Safe`. A background task tries to
/// reconnect, with growing pauses of up to 0.8 s.
#[derive(Clone)]
pub struct RedisConnection {
    backend: &'static str,
    server: Server,
}

#[derive(Clone)]
pub(super) enum Server {
    Single(Arc<Node>),
    Cluster(Arc<Cluster>),
}

impl RedisConnection {
    pub(super) fn new(backend: &'static str, server: Server) -> Self {
        Self { backend, server }
    }

    pub(super) fn server(&self) -> &Server {
        &self.server
    }

    /// Sends commands with one key each, and returns one result per command, in their order.
    ///
    /// All commands are sent at once, those for the same node in one piece, and each is executed
    /// independently. On a cluster, commands that a node refused because their slot is moving are sent again,
    /// later than the others. Commands that may have been executed are never repeated. `op` is used in
    /// errors. The request time-out applies to every 16,384 commands.
    ///
    /// Cancel safe: the connection stays usable, but commands that were sent are executed.
    ///
    /// # Errors
    ///
    /// One per command, as converted by [`redis_error`](super::redis_error).
    pub async fn each(&self, op: &'static str, commands: &[Cmd]) -> Vec<crate::Result<Value>> {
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

    /// The same as [`each`](Self::each) for commands that are already encoded, with replies in a compact
    /// form. Use it for frequent calls, to reduce the processor time.
    ///
    /// Cancel safe like `each`.
    ///
    /// # Errors
    ///
    /// The errors of `each`.
    pub async fn send(&self, op: &'static str, batch: &Batch) -> Vec<crate::Result<Reply>> {
        batch::each(&self.server, self.backend, op, batch).await
    }
}

impl ConnectionLike for RedisConnection {
    fn req_packed_command<'a>(&'a mut self, cmd: &'a Cmd) -> RedisFuture<'a, Value> {
        Box::pin(async move {
            let answer = match &self.server {
                Server::Single(node) => node.command(cmd, false, node.deadline()).await,
                Server::Cluster(cluster) => cluster.command(cmd).await,
            };
            answer.map_err(Failure::into_driver)
        })
    }

    fn req_packed_commands<'a>(
        &'a mut self,
        pipeline: &'a Pipeline,
        offset: usize,
        count: usize,
    ) -> RedisFuture<'a, Vec<Value>> {
        Box::pin(async move {
            let answers = match &self.server {
                Server::Single(node) => {
                    let answers = node.pipeline(pipeline, offset, count, node.deadline()).await;
                    answers.and_then(|answers| settle(answers, offset))
                }
                Server::Cluster(cluster) => cluster.pipeline(pipeline, offset, count).await,
            };

            answers.map_err(Failure::into_driver)
        })
    }

    fn get_db(&self) -> i64 {
        match &self.server {
            Server::Single(node) => node.settings.database(),
            Server::Cluster(cluster) => cluster.settings.database(),
        }
    }
}

/// Selects the answers to a pipeline that the driver expects: those after the first `offset`, which belong to
/// a transaction. If the transaction was aborted, the reason is among them.
pub(super) fn settle(mut answers: Vec<Value>, offset: usize) -> Result<Vec<Value>, Failure> {
    if offset > 0 && matches!(answers.last(), Some(Value::ServerError(_))) {
        let refused = answers.into_iter().find_map(|answer| match answer {
            Value::ServerError(error) => Some(error),
            _ => None,
        });
        return Err(refused.map_or_else(Failure::broken, |error| Failure::answer(&error.into())));
    }

    answers.drain(..offset.min(answers.len()));
    Ok(answers)
}

impl fmt::Debug for RedisConnection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("RedisConnection").field(&self.backend).finish()
    }
}
