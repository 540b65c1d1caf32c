//! Decisions for many keys in one call of a Lua script, so that the server parses the arguments, reads the
//! clock and replies once for all of them.
//!
//! This needs a single server. On a cluster, the keys of a call would have to be in one slot.

use backends::{
    __private::redis::{
        Batch, KeyedCommand, RedisConnection, Reply, is_unknown_script, resend, unknown_script_indices,
    },
    Result, Retry,
};

use super::{
    client::{Client, parse, unexpected_reply},
    script::{self, Operation},
};
use crate::{Limit, Request, Response};

/// The maximum number of keys in a call. Other clients of the server wait while it decides on them, which
/// takes about 0.2 ms.
pub(super) const MAX_KEYS: usize = 64;

/// The keys that share a call of the script. Their requests are equal.
pub(super) type Call<'a> = &'a [(&'a [u8], Request)];

/// How a call refers to the script.
#[derive(Clone, Copy)]
enum SendScript {
    ByHash,
    /// The first call of the batch has the text, so that the server knows the hash for the others.
    TextFirst,
}

/// Decides on all `requests`, and returns their results in order. A key that the server refuses fails alone.
pub(super) async fn decide(
    client: &Client,
    connection: &RedisConnection,
    limit: &Limit,
    requests: &[(&[u8], Request)],
) -> Vec<Result<Response>> {
    let calls = split_into_calls(requests);
    let Ok(batch) = encode(client, limit, &calls, SendScript::ByHash) else {
        // Some of the requests are not valid.
        return client.decide_each(connection, limit, requests).await;
    };

    let mut replies = connection.send("acquire", &batch).await;
    resend_with_script(client, connection, limit, &calls, &mut replies).await;

    let mut results = Vec::with_capacity(requests.len());
    let mut undecided = Vec::new();
    for (call, reply) in calls.into_iter().zip(replies) {
        let end = results.len() + call.len();
        push_results(&mut results, call, reply);

        // Keys from the first refused one on have no result yet. They get placeholders, which are replaced
        // below.
        undecided.extend(results.len()..end);
        results.resize_with(end, || Err(unexpected_reply()));
    }

    if !undecided.is_empty() {
        // The server has changed nothing for these keys. Each gets a call of its own, so that only the faulty
        // ones fail.
        let remaining: Vec<_> = undecided.iter().map(|index| requests[*index]).collect();
        let single_results = client.decide_each(connection, limit, &remaining).await;
        for (index, result) in undecided.into_iter().zip(single_results) {
            results[index] = result;
        }
    }

    results
}

/// Groups neighbours with equal requests, at most [`MAX_KEYS`] of them.
pub(super) fn split_into_calls<'a>(requests: &'a [(&'a [u8], Request)]) -> Vec<Call<'a>> {
    requests
        .chunk_by(|(_, request), (_, next)| request == next)
        .flat_map(|equal| equal.chunks(MAX_KEYS))
        .collect()
}

/// Appends the results of `call`, up to the first key that the server has refused.
fn push_results(results: &mut Vec<Result<Response>>, call: Call<'_>, reply: Result<Reply>) {
    match reply {
        Ok(reply) => match parse(&reply, script::parse_responses) {
            Ok(responses) if responses.len() <= call.len() => results.extend(responses.into_iter().map(Ok)),
            _ => results.extend(call.iter().map(|_| Err(unexpected_reply()))),
        },
        // The server has refused the whole call, perhaps because of one key.
        Err(error) if error.retry() == Retry::Never || is_unknown_script(&error) => {}
        // The call may have been executed, so it must not be repeated.
        Err(error) => results.extend(call.iter().map(|_| Err(error.clone()))),
    }
}

/// Repeats the calls for which the server did not know the script, and replaces their `replies`.
///
/// It does not use `SCRIPT LOAD`, which needs another permission, and at which a proxy may close the
/// connection.
async fn resend_with_script(
    client: &Client,
    connection: &RedisConnection,
    limit: &Limit,
    calls: &[Call<'_>],
    replies: &mut [Result<Reply>],
) {
    let unknown = unknown_script_indices(replies);
    if unknown.is_empty() {
        return;
    }

    let calls: Vec<_> = unknown.iter().map(|index| calls[*index]).collect();
    if let Ok(batch) = encode(client, limit, &calls, SendScript::TextFirst) {
        resend(connection, "acquire", &batch, &unknown, replies).await;
    }
}

/// Encodes one command for each call.
fn encode(client: &Client, limit: &Limit, calls: &[Call<'_>], send_script: SendScript) -> Result<Batch> {
    let script = client.scripts.for_many(limit);
    let mut batch = Batch::with_capacity(calls.len());
    // One buffer for all keys: `write_redis_key` replaces its content.
    let mut redis_key = Vec::new();

    for (index, call) in calls.iter().enumerate() {
        let [(first_key, request), other_requests @ ..] = call else {
            continue;
        };

        let key_count = call.len().to_string();
        let mut command = match send_script {
            SendScript::TextFirst if index == 0 => KeyedCommand::new(["EVAL", script.text, &key_count]),
            _ => KeyedCommand::new(["EVALSHA", &script.hash, &key_count]),
        };

        for (key, _) in other_requests {
            client.write_redis_key(&mut redis_key, key, limit);
            command.arg(&redis_key);
        }
        for argument in client.arguments(limit, Operation::Ask(*request))? {
            command.number(argument);
        }

        // The batch inserts the first key before the others.
        client.write_redis_key(&mut redis_key, first_key, limit);
        batch.push_keyed(&command, &redis_key);
    }

    Ok(batch)
}
