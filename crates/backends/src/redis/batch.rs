//! Sends a batch of independent commands, and returns one result for each.
//!
//! On a cluster, the commands are grouped by node and sent in rounds. A node does not execute a command whose
//! slot has moved, but redirects it; such commands form the next round. `asking` marks one that has to be
//! preceded by `ASKING`, because its slot is still moving to that node.

use std::{ops::Range, sync::Arc};

use redis::{RedisError, Value};
use tokio::time::Instant;

use super::{
    cluster::{Cluster, CommandGroups, NodeCommands, Redirects, RoutedCommand, refusal},
    connection::Server,
    error::{Failure, redis_error},
    multiplexed::{MultiplexedConnection, PendingReply},
    node::ASKING,
    packed::Batch,
    resp::Reply,
    route::{Route, route_of},
};
use crate::{BoxFuture, Error};

/// A larger batch is sent in chunks of this many commands, one chunk after the other.
const MAX_IN_FLIGHT: usize = 16_384;

/// Boxed, so that the body is compiled once, here, and not in each crate that awaits it.
pub(super) fn send_batch<'a>(
    server: &'a Server,
    backend: &'static str,
    op: &'static str,
    batch: &'a Batch,
) -> BoxFuture<'a, Vec<Result<Reply, Error>>> {
    Box::pin(send_in_chunks(server, backend, op, batch))
}

async fn send_in_chunks(
    server: &Server,
    backend: &'static str,
    op: &'static str,
    batch: &Batch,
) -> Vec<Result<Reply, Error>> {
    let to_result = |reply| match reply {
        Reply::Value(Value::ServerError(error)) => Err(redis_error(backend, op, RedisError::from(error))),
        reply => Ok(reply),
    };

    let mut results = Vec::with_capacity(batch.len());
    while results.len() < batch.len() {
        let range = results.len()..batch.len().min(results.len() + MAX_IN_FLIGHT);
        match server {
            Server::Single(node) => {
                let bytes = batch.encoded(range.clone());
                let encode = |out: &mut Vec<u8>| out.extend_from_slice(bytes);
                match node.request(range.len(), node.deadline(), encode).await {
                    Ok(replies) => results.extend(replies.into_iter().map(to_result)),
                    Err(failure) => {
                        results.extend(range.map(|_| Err(failure.clone().into_error(backend, op))));
                    }
                }
            }
            Server::Cluster(cluster) => {
                let replies = on_cluster(cluster, batch, range).await;
                results.extend(replies.into_iter().map(|reply| match reply {
                    Ok(reply) => to_result(reply),
                    Err(failure) => Err(failure.into_error(backend, op)),
                }));
            }
        }
    }

    results
}

/// One entry for each command of a chunk. An error reply of the server is `Ok`; `Err` means that no reply
/// came.
type Replies = Vec<Result<Reply, Failure>>;

/// Sends the commands of `batch` in `range`, round after round, until none is redirected.
async fn on_cluster(cluster: &Arc<Cluster>, batch: &Batch, range: Range<usize>) -> Replies {
    let deadline = Instant::now() + cluster.settings.request_timeout;
    let offset = range.start;

    if let Err(failure) = cluster.ensure_slot_map(deadline).await {
        return range.map(|_| Err(failure.clone())).collect();
    }

    let routes: Vec<_> = range.clone().map(|index| route_of(batch.words(index))).collect();
    // Placeholders, each of which is overwritten.
    let mut replies: Replies = range.map(|_| Ok(Reply::Value(Value::Nil))).collect();

    let CommandGroups {
        mut by_node,
        unserved,
    } = cluster.group(routes.iter().copied());
    for index in unserved {
        replies[index] = Err(Failure::down("no node is known to serve the slot"));
    }

    let mut redirects = Redirects::new();
    while !by_node.is_empty() {
        send_round(&by_node, batch, offset, deadline, &mut replies).await;
        by_node = next_round(cluster, by_node, &routes, &replies, &mut redirects, deadline).await;
    }

    replies
}

/// Groups the commands that were refused in the last round by the node to try next.
async fn next_round(
    cluster: &Arc<Cluster>,
    sent: Vec<NodeCommands>,
    routes: &[Route],
    replies: &Replies,
    redirects: &mut Redirects,
    deadline: Instant,
) -> Vec<NodeCommands> {
    let mut next: Vec<NodeCommands> = Vec::new();
    // Decided at the first refusal, so that a round counts as one redirect and pauses at most once.
    let mut decision = None;

    for NodeCommands { node, commands } in sent {
        if commands.iter().any(|command| replies[command.index].is_err()) {
            // The node did not reply, and may have been replaced.
            cluster.refresh_soon();
        }

        for RoutedCommand { index, asking } in commands {
            let Ok(Reply::Value(value)) = &replies[index] else {
                continue;
            };
            let (Some(refusal), Route::Slot(slot)) = (refusal(value), routes[index]) else {
                continue;
            };

            let may_retry = match decision {
                Some(may_retry) => may_retry,
                None => *decision.insert(redirects.may_retry(&refusal, deadline).await),
            };
            // `target` is called even if there is no retry, because it updates the slot map.
            let target = cluster.target(refusal, slot, &node, asking);
            let Some((target, asking)) = target.filter(|_| may_retry) else {
                continue;
            };

            let command = RoutedCommand { index, asking };
            match next.iter_mut().find(|group| group.node.address == target.address) {
                Some(group) => group.commands.push(command),
                None => next.push(NodeCommands {
                    node: target,
                    commands: vec![command],
                }),
            }
        }
    }

    next
}

/// Sends the commands to all nodes before waiting for the first reply. Their indices count from `offset` in
/// `batch`, and from 0 in `replies`.
async fn send_round(
    groups: &[NodeCommands],
    batch: &Batch,
    offset: usize,
    deadline: Instant,
    replies: &mut Replies,
) {
    // First the nodes that are connected. For the others, `ready` starts to connect in the background.
    let mut in_flight = Vec::with_capacity(groups.len());
    let mut connecting = Vec::new();
    for group in groups {
        match group.node.ready() {
            Ok(Some(connection)) => {
                in_flight.push((group, enqueue(connection, &group.commands, batch, offset)));
            }
            Ok(None) => connecting.push(group),
            Err(failure) => in_flight.push((group, Err(failure))),
        }
    }

    // All connections are being established by now, so the total time is that of the slowest one.
    for group in connecting {
        let connection = group.node.connection(deadline).await;
        let enqueued = connection.and_then(|connection| enqueue(connection, &group.commands, batch, offset));
        in_flight.push((group, enqueued));
    }

    for (group, enqueued) in in_flight {
        let received = match enqueued {
            Ok((connection, pending)) => connection.wait(pending, deadline).await,
            Err(failure) => Err(failure),
        };
        store_replies(&group.commands, received, replies);
    }
}

/// Stores what one node has replied, or its failure, at the indices of its commands.
fn store_replies(commands: &[RoutedCommand], received: Result<Vec<Reply>, Failure>, replies: &mut Replies) {
    match received {
        Ok(received) => {
            let mut received = received.into_iter();
            for command in commands {
                if command.asking {
                    // The reply to `ASKING` itself.
                    received.next();
                }
                replies[command.index] = received.next().ok_or_else(Failure::broken);
            }
        }
        Err(failure) => {
            for command in commands {
                replies[command.index] = Err(failure.clone());
            }
        }
    }
}

/// Appends the commands of one node to the write buffer of its connection.
fn enqueue(
    connection: Arc<MultiplexedConnection>,
    commands: &[RoutedCommand],
    batch: &Batch,
    offset: usize,
) -> Result<(Arc<MultiplexedConnection>, PendingReply), Failure> {
    let reply_count = commands.len() + commands.iter().filter(|command| command.asking).count();
    let pending = connection.send(reply_count, |out| {
        for command in commands {
            if command.asking {
                out.extend_from_slice(ASKING);
            }
            let index = offset + command.index;
            out.extend_from_slice(batch.encoded(index..index + 1));
        }
    })?;

    Ok((connection, pending))
}
