//! The queues of a semaphore on Redis: one string for each key, which `exchange.lua` changes.

use backends::{
    __private::redis::{Batch, Eval, Reply, numbers, resend, unknown_script_indices},
    BoxFuture, Error, Name, Redis, Result,
};

use super::server::{Batching, Lane, Request, Server};

const OP: &str = "semaphore";
const SCRIPT: &str = include_str!("exchange.lua");

pub(super) struct RedisServer {
    redis: Redis,
    prefix: String,
    script_hash: String,
}

impl RedisServer {
    pub(super) fn new(redis: Redis, name: Name<'_>) -> Self {
        Self {
            redis,
            prefix: format!("semaphore1:{}:", name.portable_without_colons()),
            script_hash: redis::Script::new(SCRIPT).get_hash().to_owned(),
        }
    }

    fn batch<'a>(&self, eval: Eval, requests: impl ExactSizeIterator<Item = &'a Request>) -> Batch {
        let [name, script] = eval.words(&self.script_hash, SCRIPT);
        let mut batch = Batch::with_capacity(requests.len());

        for request in requests {
            let mut command = redis::cmd(name);
            command
                .arg(script)
                .arg(1)
                .arg([self.prefix.as_bytes(), &request.key].concat());
            for change in &request.changes {
                command
                    .arg(change.action as u32)
                    .arg(&change.id.to_be_bytes()[..]);
                command
                    .arg(change.terms.limit)
                    .arg(change.terms.lease.as_millis() as u64);
            }
            batch.push(&command);
        }
        batch
    }

    fn parse(&self, reply: Reply) -> Result<Vec<u32>> {
        let numbers =
            numbers(&reply.into_value()).ok_or_else(|| Error::unexpected_reply(self.backend(), OP))?;
        Ok(numbers
            .into_iter()
            .map(|number| u32::try_from(number).unwrap_or(u32::MAX))
            .collect())
    }
}

impl Server for RedisServer {
    fn backend(&self) -> &'static str {
        self.redis.backend()
    }

    fn batching(&self) -> Batching {
        // A batch waits for its slowest node, so a silent one would hold up the renewals on all others. The connection
        // still pipelines the requests for each node.
        let max_requests = if self.backend() == "redis-cluster" { 1 } else { 128 };
        Batching {
            max_requests,
            max_in_flight: 4_096 / max_requests,
        }
    }

    fn exchange<'a>(&'a self, _: Lane, requests: &'a [Request]) -> BoxFuture<'a, Vec<Result<Vec<u32>>>> {
        Box::pin(async move {
            let connection = match self.redis.connection() {
                Ok(connection) => connection,
                Err(error) => return vec![Err(error); requests.len()],
            };

            let mut replies = connection
                .send(OP, &self.batch(Eval::ByHash, requests.iter()))
                .await;

            let unknown = unknown_script_indices(&replies);
            if !unknown.is_empty() {
                let batch = self.batch(Eval::ByText, unknown.iter().map(|index| &requests[*index]));
                resend(&connection, OP, &batch, &unknown, &mut replies).await;
            }

            replies.into_iter().map(|reply| self.parse(reply?)).collect()
        })
    }
}
