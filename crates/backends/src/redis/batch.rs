//! Batches of independent commands.

use std::{ops::Range, sync::Arc};

use redis::{RedisError, Value};
use tokio::time::Instant;

use super::{
    cluster::{Cluster, CommandGroups, NodeCommands, Redirects, refusal},
    connection::Server,
    error::{Failure, redis_error},
    multiplexed::{MultiplexedConnection, PendingReply},
    node::ASKING,
    packed::Batch,
    resp::Reply,
    route::{Route, route_of},
};
use crate::{BoxFuture, Error};

/// Maximum number of commands in flight.
const TOGETHER: usize = 16_384;

pub(super) fn each<'a>(
    server: &'a Server,
    backend: &'static str,
    op: &'static str,
    batch: &'a Batch,
) -> BoxFuture<'a, Vec<Result<Reply, Error>>> {
    Box::pin(each_in_turn(server, backend, op, batch))
}

async fn each_in_turn(
    server: &Server,
    backend: &'static str,
    op: &'static str,
    batch: &Batch,
) -> Vec<Result<Reply, Error>> {
    let result = |reply| match reply {
        Reply::Value(Value::ServerError(error)) => Err(redis_error(backend, op, RedisError::from(error))),
        reply => Ok(reply),
    };

    let mut results = Vec::with_capacity(batch.len());
    while results.len() < batch.len() {
        let places = results.len()..batch.len().min(results.len() + TOGETHER);
        match server {
            Server::Single(node) => {
                let bytes = batch.encoded(places.clone());
                let encode = |out: &mut Vec<u8>| out.extend_from_slice(bytes);
                match node.request(places.len(), node.deadline(), encode).await {
                    Ok(replies) => results.extend(replies.into_iter().map(result)),
                    Err(failure) => results.extend(places.map(|_| Err(failure.clone().at(backend, op)))),
                }
            }
            Server::Cluster(cluster) => {
                let answers = on_cluster(cluster, batch, places).await;
                results.extend(answers.into_iter().map(|answer| match answer {
                    Ok(reply) => result(reply),
                    Err(failure) => Err(failure.at(backend, op)),
                }));
            }
        }
    }

    results
}

type Answers = Vec<Result<Reply, Failure>>;

async fn on_cluster(cluster: &Arc<Cluster>, batch: &Batch, places: Range<usize>) -> Answers {
    let deadline = Instant::now() + cluster.settings.request_timeout;
    let first = places.start;

    if let Err(failure) = cluster.look(deadline).await {
        return places.map(|_| Err(failure.clone())).collect();
    }

    let routes: Vec<_> = places.clone().map(|place| route_of(batch.words(place))).collect();
    let mut answers: Answers = places.map(|_| Ok(Reply::Value(Value::Nil))).collect();

    let CommandGroups { mut parts, unserved } = cluster.group(routes.iter().copied());
    for index in unserved {
        answers[index] = Err(Failure::down("no node is known to serve the slot"));
    }

    let mut redirects = Redirects::new();
    while !parts.is_empty() {
        send(&parts, batch, first, deadline, &mut answers).await;
        let mut next: Vec<NodeCommands> = Vec::new();

        let mut course_is_open = None;
        for (node, items) in parts {
            let mut is_lost = false;
            for (index, asking) in items {
                let refusal = match &answers[index] {
                    Ok(Reply::Value(value)) => refusal(value),
                    Ok(_) => None,
                    Err(_) => {
                        is_lost = true;
                        continue;
                    }
                };

                let (Some(refusal), Route::Slot(slot)) = (refusal, routes[index]) else {
                    continue;
                };

                // Commands that were refused together share one redirect, and at most one pause.
                let goes_on = match course_is_open {
                    Some(goes_on) => goes_on,
                    None => *course_is_open.insert(redirects.goes_on(&refusal, deadline).await),
                };

                let target = cluster.target(refusal, slot, &node, asking);
                let Some((to, asking)) = target.filter(|_| goes_on) else {
                    continue;
                };

                match next.iter_mut().find(|(node, _)| node.address == to.address) {
                    Some((_, items)) => items.push((index, asking)),
                    None => next.push((to, vec![(index, asking)])),
                }
            }

            if is_lost {
                cluster.refresh_soon();
            }
        }

        parts = next;
    }

    answers
}

/// Sends the commands to all nodes before waiting for the first answer.
async fn send(parts: &[NodeCommands], batch: &Batch, first: usize, deadline: Instant, answers: &mut Answers) {
    let mut pending = Vec::with_capacity(parts.len());
    let mut connecting = Vec::new();
    for part in parts {
        match part.0.ready() {
            Ok(Some(connection)) => pending.push((part, start(connection, part, batch, first))),
            Ok(None) => connecting.push(part),
            Err(failure) => pending.push((part, Err(failure))),
        }
    }

    // All connections are being established by now, so the total time is that of the slowest one.
    for part in connecting {
        let started = match part.0.connection(deadline).await {
            Ok(connection) => start(connection, part, batch, first),
            Err(failure) => Err(failure),
        };
        pending.push((part, started));
    }

    for ((_, items), started) in pending {
        let replies = match started {
            Ok((connection, pending)) => connection.wait(pending, deadline).await,
            Err(failure) => Err(failure),
        };

        match replies {
            Ok(replies) => {
                let mut replies = replies.into_iter();
                for (index, asking) in items {
                    if *asking {
                        replies.next();
                    }
                    answers[*index] = replies.next().ok_or_else(Failure::broken);
                }
            }
            Err(failure) => items
                .iter()
                .for_each(|(index, _)| answers[*index] = Err(failure.clone())),
        }
    }
}

fn start(
    connection: Arc<MultiplexedConnection>,
    (_, items): &NodeCommands,
    batch: &Batch,
    first: usize,
) -> Result<(Arc<MultiplexedConnection>, PendingReply), Failure> {
    let due = items.len() + items.iter().filter(|(_, asking)| *asking).count();
    let pending = connection.send(due, |out| {
        for (index, asking) in items {
            if *asking {
                out.extend_from_slice(ASKING);
            }
            out.extend_from_slice(batch.encoded(first + index..first + index + 1));
        }
    })?;

    Ok((connection, pending))
}
