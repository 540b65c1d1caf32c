//! Calls the Lua script of a limit on one key: the name of the key in Redis, the arguments, and the reply.

use std::time::Duration;

use ::redis::Value;
use backends::{
    __private::redis::{
        Batch, Eval, KeyedCommand, RedisConnection, Reply, Wait, by_hash_then_text, resend,
        unknown_script_indices,
    },
    Error, ErrorKind, Redis, Result,
};

use super::script::{self, Operation, Source, Sources};
use crate::{Limit, Request, Response, store::Remaining};

/// The number of hexadecimal digits of the hash of a name.
const NAME_DIGITS: usize = 16;

/// Returns the time in microseconds.
pub(super) type TimeSource = Box<dyn Fn() -> u64 + Send + Sync>;

/// Turns requests into calls of the scripts, and sends them.
pub(super) struct Client {
    /// The beginning of all keys.
    pub(super) prefix: Box<[u8]>,
    pub(super) scripts: Sources,
    pub(super) is_cluster: bool,
    /// Replaces the server's time, in tests.
    now: Option<TimeSource>,
}

impl Client {
    pub(super) fn new(prefix: Box<[u8]>, now: Option<TimeSource>, is_cluster: bool) -> Self {
        Self {
            prefix,
            scripts: Sources::new(),
            is_cluster,
            now,
        }
    }

    /// Decides on one request, in a call of its own. A grant or a denial reports to `parts` what remains of each.
    pub(super) async fn decide(
        &self,
        connection: &RedisConnection,
        key: &[u8],
        limit: &Limit,
        request: Request,
        parts: Option<&mut Vec<Remaining>>,
    ) -> Result<Response> {
        let arguments = self.decision_arguments(limit, request, parts.is_some())?;
        let reply = self.run(connection, "acquire", key, limit, &arguments).await?;
        parse(&reply, |integers| parse_decision(integers, limit, request, parts))
    }

    /// The arguments of the script for `request`. [`parse_decision`] parses the reply.
    pub(super) fn decision_arguments(
        &self,
        limit: &Limit,
        request: Request,
        reports_parts: bool,
    ) -> Result<Vec<u64>> {
        let mut arguments = self.arguments(limit, Operation::Ask(request))?;
        if reports_parts {
            arguments[3] = script::REPORT_PARTS;
        }
        Ok(arguments)
    }

    /// Runs the script of `limit` on `key`. `op` is used in errors.
    pub(super) async fn run(
        &self,
        connection: &RedisConnection,
        op: &'static str,
        key: &[u8],
        limit: &Limit,
        arguments: &[u64],
    ) -> Result<Reply> {
        let script = self.scripts.for_one(limit);
        let key = &self.redis_key(key, limit);

        by_hash_then_text(|eval| async move {
            let command = eval_command(eval, script, arguments);
            send_one(connection, op, &command, key).await
        })
        .await
    }

    /// Deletes the state of `key`.
    pub(super) async fn reset(&self, connection: &RedisConnection, key: &[u8], limit: &Limit) -> Result<()> {
        let delete = KeyedCommand::new(["DEL"]);
        let reply = send_one(connection, "reset", &delete, &self.redis_key(key, limit)).await;
        reply.map(drop)
    }

    /// Decides on each request in a call of its own, all in one round trip.
    pub(super) async fn decide_each(
        &self,
        connection: &RedisConnection,
        limit: &Limit,
        requests: &[(&[u8], Request)],
    ) -> Vec<Result<Response>> {
        let script = self.scripts.for_one(limit);
        let mut batch = Batch::with_capacity(requests.len());
        // `sent` has the requests that are in `batch`. A request with invalid arguments is not sent: its
        // error waits in `invalid`, with its index.
        let mut sent = Vec::with_capacity(requests.len());
        let mut invalid = Vec::new();

        // Most requests equal their predecessor, whose command is then used again.
        let mut cached: Option<(Request, KeyedCommand)> = None;
        let mut redis_key = Vec::new();

        for (index, &(key, request)) in requests.iter().enumerate() {
            let command = match &cached {
                Some((cached_request, command)) if *cached_request == request => command,
                _ => {
                    let arguments = match self.arguments(limit, Operation::Ask(request)) {
                        Ok(arguments) => arguments,
                        Err(error) => {
                            invalid.push((index, error));
                            continue;
                        }
                    };

                    let (_, command) =
                        cached.insert((request, eval_command(Eval::ByHash, script, &arguments)));
                    command
                }
            };

            self.write_redis_key(&mut redis_key, key, limit);
            batch.push_keyed(command, &redis_key);
            sent.push((key, request));
        }

        let replies = self.send_each(connection, limit, &batch, &sent).await;
        let mut results: Vec<_> = replies
            .into_iter()
            .map(|reply| parse(&reply?, script::parse_response))
            .collect();

        // The indices ascend, so each insertion restores the position of its request.
        for (index, error) in invalid {
            results.insert(index, Err(error));
        }
        results
    }

    /// Sends `batch`, which contains the requests `sent`, and returns the replies. Requests that fail because
    /// a server does not know the script are repeated in rounds, which also give the server the script.
    async fn send_each(
        &self,
        connection: &RedisConnection,
        limit: &Limit,
        batch: &Batch,
        sent: &[(&[u8], Request)],
    ) -> Vec<Result<Reply>> {
        let text = self.scripts.for_one(limit).text;
        let mut replies = connection.send("acquire", batch).await;

        // How many requests carry the text of the script in the next round. A single server gets it with the
        // first request, because a proxy may close the connection at `SCRIPT LOAD`. A cluster starts with 0,
        // and gets `SCRIPT LOAD` instead.
        let mut text_count = if self.is_cluster { 0 } else { 1 };
        loop {
            let unknown = unknown_script_indices(&replies);
            if unknown.is_empty() {
                return replies;
            }

            if text_count == 0 {
                // Load the script on every master at once, rather than sending the text with each request.
                load_script(connection, text).await;
            }

            // The first `text_count` requests carry the text, which the server then caches. The others follow
            // by hash.
            let (first_indices, other_indices) = unknown.split_at(text_count.min(unknown.len()));
            let by_text = self.encode_with_text(limit, first_indices.iter().map(|index| sent[*index]));
            let by_hash = batch.select(other_indices);

            resend(connection, "acquire", &by_text, first_indices, &mut replies).await;
            resend(connection, "acquire", &by_hash, other_indices, &mut replies).await;

            // A node that has just become a master, or is about to, gets the script only with a request. The
            // number of these grows, so that the loop ends even if the scripts are flushed meanwhile.
            text_count = (4 * text_count).max(1);
        }
    }

    /// Encodes requests that were sent before, this time with the text of the script.
    fn encode_with_text<'a>(
        &self,
        limit: &Limit,
        requests: impl ExactSizeIterator<Item = (&'a [u8], Request)>,
    ) -> Batch {
        let script = self.scripts.for_one(limit);
        let mut batch = Batch::with_capacity(requests.len());

        for (key, request) in requests {
            // These arguments were valid the first time.
            let arguments = self.arguments(limit, Operation::Ask(request)).unwrap_or_default();
            batch.push_keyed(
                &eval_command(Eval::ByText, script, &arguments),
                &self.redis_key(key, limit),
            );
        }
        batch
    }

    /// The arguments of the script, as [`script`] describes them.
    pub(super) fn arguments(&self, limit: &Limit, operation: Operation) -> Result<Vec<u64>> {
        let now = self.now.as_ref().map(|now| now());
        // A state with *slots* is stored with an id for each quota, so the script needs these ids.
        let mut arguments = if limit.has_slots() {
            script::arguments_with_ids(limit, operation, now, limit.part_ids())?
        } else {
            script::arguments(limit, operation, now)?
        };

        if limit.name() != 0 {
            // The key of a named limit contains, in braces, the key that it had without a name; see
            // `write_redis_key`. The script also looks for a state there, so it needs the offset of that key.
            // The first argument carries both: the operation in its last decimal digit, and the offset in the
            // digits before it.
            let unnamed_key_offset = self.prefix.len() + "{".len();
            arguments[0] += 10 * unnamed_key_offset as u64;
        }
        Ok(arguments)
    }

    /// The key in Redis under which the state of `key` is stored.
    pub(super) fn redis_key(&self, key: &[u8], limit: &Limit) -> Vec<u8> {
        let max_len = 2 * self.prefix.len() + key.len() + NAME_DIGITS + "{}+".len();
        let mut out = Vec::with_capacity(max_len);
        self.write_redis_key(&mut out, key, limit);
        out
    }

    /// Replaces `out` by the Redis key. For the prefix `rl:` and the key `alice`, that is:
    ///
    /// - `rl:alice` for a limit without a name, as in releases without named limits;
    /// - `rl:{rl:alice}NAME` for a named one, where `NAME` is the hash of the name in 16 hexadecimal digits;
    /// - `rl:{rl:alice}NAME+` if its state [has slots](Limit::has_slots): a list with an id for each quota.
    ///
    /// The braces keep all three on one node of a cluster.
    pub(super) fn write_redis_key(&self, out: &mut Vec<u8>, key: &[u8], limit: &Limit) {
        out.clear();
        out.extend_from_slice(&self.prefix);

        // `name` returns the hash of the name, or 0 if there is none.
        if limit.name() == 0 {
            out.extend_from_slice(key);
            return;
        }

        out.push(b'{');
        out.extend_from_slice(&self.prefix);
        out.extend_from_slice(key);
        out.push(b'}');

        out.extend_from_slice(&to_hex(limit.name()));

        if limit.has_slots() {
            out.push(b'+');
        }
    }
}

/// Runs a script on a connection of its own, and waits for replicas. Returns its reply, and how many replicas
/// have received its writes.
pub(super) async fn run_and_wait(
    redis: &Redis,
    script: &Source,
    keys: &[Vec<u8>],
    arguments: &[u64],
    wait: Wait,
) -> Result<(Vec<i64>, u32)> {
    let acknowledged = by_hash_then_text(|eval| async move {
        let [name, source] = eval.words(&script.hash, script.text);
        let mut command = ::redis::cmd(name);
        command.arg(source).arg(keys.len()).arg(keys).arg(arguments);
        redis.durable("acquire", &command, wait).await
    })
    .await?;

    Ok((to_integers(&acknowledged.value)?, acknowledged.replicas))
}

/// Applies `parser` to a reply that is a list of integers.
pub(super) fn parse<T>(reply: &Reply, parser: impl FnOnce(&[i64]) -> Result<T>) -> Result<T> {
    match reply {
        Reply::Integers(integers) => parser(integers),
        // A list that is too long for the compact form.
        Reply::Value(value) => parser(&to_integers(value)?),
        _ => Err(unexpected_reply()),
    }
}

/// Parses the reply to a request. Pass `parts` if the call had [`script::REPORT_PARTS`].
pub(super) fn parse_decision(
    reply: &[i64],
    limit: &Limit,
    request: Request,
    parts: Option<&mut Vec<Remaining>>,
) -> Result<Response> {
    let Some(parts) = parts else {
        return script::parse_response(reply);
    };

    let (response, pairs) = script::split_off_parts(reply);
    let response = script::parse_response(response)?;

    // In a grant, the script counts the cost of a peek as taken.
    let peeked = match request {
        Request::Peek(cost) if response.decision.is_allowed() => cost,
        _ => 0,
    };
    let pairs = pairs.as_chunks().0.iter().take(limit.quota_count());
    parts.extend(pairs.map(|[tokens, reset_after]| Remaining {
        tokens: tokens.unsigned_abs() + u64::from(peeked),
        reset_after: Duration::from_micros(reset_after.unsigned_abs()),
    }));
    Ok(response)
}

#[cold]
pub(super) fn unexpected_reply() -> Error {
    let message = "the reply of the script is not a list of integers";
    Error::new(ErrorKind::Corrupt, "redis", "acquire", message)
}

fn to_hex(number: u64) -> [u8; NAME_DIGITS] {
    std::array::from_fn(|index| {
        let shift = 4 * (NAME_DIGITS - 1 - index);
        let digit = (number >> shift) & 0xf;
        b"0123456789abcdef"[digit as usize]
    })
}

/// `EVAL` or `EVALSHA` on one key, which is added later.
fn eval_command(eval: Eval, script: &Source, arguments: &[u64]) -> KeyedCommand {
    let [name, source] = eval.words(&script.hash, script.text);
    let mut command = KeyedCommand::new([name, source, "1"]);
    for argument in arguments {
        command.number(*argument);
    }
    command
}

async fn send_one(
    connection: &RedisConnection,
    op: &'static str,
    command: &KeyedCommand,
    key: &[u8],
) -> Result<Reply> {
    let mut batch = Batch::with_capacity(1);
    batch.push_keyed(command, key);
    connection
        .send(op, &batch)
        .await
        .pop()
        .ok_or_else(unexpected_reply)?
}

fn to_integers(value: &Value) -> Result<Vec<i64>> {
    let Value::Array(items) = value else {
        return Err(unexpected_reply());
    };

    let integers = items.iter().map(|item| match item {
        Value::Int(integer) => Some(*integer),
        _ => None,
    });
    integers.collect::<Option<_>>().ok_or_else(unexpected_reply)
}

/// Loads a script on every master. A failure is ignored: the servers then reply again that they do not know
/// the script, and `send_each` sends its text with the requests.
async fn load_script(connection: &RedisConnection, text: &str) {
    let mut load = ::redis::cmd("SCRIPT");
    load.arg("LOAD").arg(text);
    let _ = load.query_async::<Value>(&mut connection.clone()).await;
}
