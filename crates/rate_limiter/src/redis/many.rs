//! Decisions for many keys in one call of a script, so that the server parses the arguments, reads the clock
//! and replies once for all of them.

use backends::{
    Result, Retry,
    redis_1::{Batch, KeyedCommand, RedisConnection, Reply, Wait, is_unknown_script},
};

use super::{
    RedisStore, integers, load,
    script::{self, Request, Source},
    unlike,
};
use crate::{Answer, Ask, Limit};

/// The most keys in a call. Other clients of the server wait while it decides on them, which takes about 0.2
/// ms.
const KEYS: usize = 64;

/// Requests for the same cost, which share a call.
type Alike<'a> = &'a [(&'a [u8], Ask)];

/// Asks a single server. On a cluster, the keys of a call would have to be in one slot.
pub(super) async fn ask(
    store: &RedisStore,
    connection: &RedisConnection,
    limit: &Limit,
    asks: &[(&[u8], Ask)],
) -> Vec<Result<Answer>> {
    let calls = calls(asks);
    let Ok(batch) = encode(store, limit, &calls) else {
        // Some of the requests are not valid.
        return store.ask_each(connection, limit, asks).await;
    };

    let replies = send(connection, store.scripts.for_many(limit), &batch).await;
    let mut answers = Vec::with_capacity(asks.len());

    let mut unanswered = Vec::new();
    for (alike, reply) in calls.into_iter().zip(replies) {
        let end = answers.len() + alike.len();
        match reply.map(|reply| read(&reply)) {
            Ok(Ok(first)) if first.len() <= alike.len() => answers.extend(first.into_iter().map(Ok)),
            Ok(_) => answers.extend(alike.iter().map(|_| Err(unlike()))),
            Err(error) if error.retry() == Retry::Never || is_unknown_script(&error) => {}
            Err(error) => answers.extend(alike.iter().map(|_| Err(error.for_another()))),
        }

        unanswered.extend(answers.len()..end);
        answers.resize_with(end, || Err(unlike()));
    }

    if !unanswered.is_empty() {
        // The server has refused the call, or one of its keys, and has changed nothing for these. Each gets a
        // reply of its own.
        let alone: Vec<_> = unanswered.iter().map(|place| asks[*place]).collect();
        for (place, answer) in unanswered
            .into_iter()
            .zip(store.ask_each(connection, limit, &alone).await)
        {
            answers[place] = answer;
        }
    }

    answers
}

/// The same, but each call waits for replicas.
pub(super) async fn ask_waiting(
    store: &RedisStore,
    limit: &Limit,
    asks: &[(&[u8], Ask)],
    wait: Wait,
) -> Vec<Result<Answer>> {
    let mut answers = Vec::with_capacity(asks.len());
    for alike in calls(asks) {
        let first = match call_waiting(store, limit, alike, wait).await {
            Ok(first) => first,
            Err(error) if error.retry() == Retry::Never => Vec::new(),
            Err(error) => alike.iter().map(|_| Err(error.for_another())).collect(),
        };

        // As above, what the server has refused gets a reply of its own.
        let rest = store.ask_in_turn(limit, &alike[first.len()..]).await;
        answers.extend(first.into_iter().chain(rest));
    }

    answers
}

/// Returns the answers up to the first key that the server refuses.
async fn call_waiting(
    store: &RedisStore,
    limit: &Limit,
    alike: Alike<'_>,
    wait: Wait,
) -> Result<Vec<Result<Answer>>> {
    let Some((_, ask)) = alike.first() else {
        return Ok(Vec::new());
    };

    let keys: Vec<_> = alike.iter().map(|(key, _)| store.name(key, limit)).collect();
    let arguments = store.arguments(limit, Request::Ask(*ask))?;

    let (reply, replicas) = store
        .run_waiting(store.scripts.for_many(limit), &keys, &arguments, wait)
        .await?;

    Ok(match script::answers(&reply) {
        Ok(first) if first.len() <= alike.len() => first
            .into_iter()
            .map(|answer| store.require_replicas(answer, replicas))
            .collect(),
        _ => alike.iter().map(|_| Err(unlike())).collect(),
    })
}

fn calls(asks: Alike<'_>) -> Vec<Alike<'_>> {
    asks.chunk_by(|(_, ask), (_, next)| ask == next)
        .flat_map(|alike| alike.chunks(KEYS))
        .collect()
}

fn encode(store: &RedisStore, limit: &Limit, calls: &[Alike<'_>]) -> Result<Batch> {
    let hash = &store.scripts.for_many(limit).hash;
    let mut batch = Batch::with_capacity(calls.len());

    let mut name = Vec::new();
    for alike in calls {
        let [(first, ask), others @ ..] = alike else {
            continue;
        };

        let mut command = KeyedCommand::new(["EVALSHA", hash, &alike.len().to_string()]);
        for (key, _) in others {
            store.write_name(&mut name, key, limit);
            command.arg(&name);
        }

        for argument in store.arguments(limit, Request::Ask(*ask))? {
            command.number(argument);
        }

        store.write_name(&mut name, first, limit);
        batch.push_keyed(&command, &name);
    }

    Ok(batch)
}

/// Sends the calls. A server that does not know the script receives it.
async fn send(connection: &RedisConnection, script: &Source, batch: &Batch) -> Vec<Result<Reply>> {
    let mut replies = connection.send("acquire", batch).await;
    let is_unknown = |place: &usize| replies[*place].as_ref().is_err_and(is_unknown_script);

    let unknown: Vec<usize> = (0..replies.len()).filter(is_unknown).collect();
    if !unknown.is_empty() {
        load(connection, script.text).await;

        for (place, reply) in unknown
            .iter()
            .zip(connection.send("acquire", &batch.select(&unknown)).await)
        {
            replies[*place] = reply;
        }
    }

    replies
}

fn read(reply: &Reply) -> Result<Vec<Answer>> {
    match reply {
        Reply::Integers(integers) => script::answers(integers),
        Reply::Value(value) => script::answers(&integers(value)?),
        _ => Err(unlike()),
    }
}
