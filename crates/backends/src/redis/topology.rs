//! Reads from the nodes of a Redis Cluster which node serves which hash slots.
//!
//! `CLUSTER SLOTS` returns a list of ranges, each `[first, last, master, replica..]`. A node is
//! `[host, port, id, metadata]`.

use std::sync::Arc;

use redis::Value;
use tokio::{task::JoinSet, time::Instant};

use super::{endpoint::Address, error::Failure, node::Node, packed::command, resp::Reply, route::SLOTS};
use crate::{ErrorKind, Retry};

/// Sent by a cluster in place of a missing host name.
pub(super) const NAMELESS: &str = "?";

/// A range of slots and the node that serves it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Range {
    pub(super) first: u16,
    pub(super) last: u16,
    pub(super) master: Address,
    pub(super) replicas: Vec<Address>,
}

/// The slot map of the first node that replies, or the most useful error. A node that has lost its cluster
/// returns an outdated map, which is used only if there is no other.
pub(super) async fn fetch_slot_ranges(
    nodes: Vec<Arc<Node>>,
    deadline: Instant,
) -> Result<Vec<Range>, Failure> {
    let mut requests = JoinSet::new();
    for node in nodes {
        requests.spawn(async move { fetch_from_node(&node, deadline).await });
    }

    let mut outdated = None;
    let mut best_failure: Option<Failure> = None;
    while let Some(result) = requests.join_next().await {
        // The flag says whether the node is in contact with its cluster.
        match result.unwrap_or_else(|_| Err(Failure::broken())) {
            Ok((ranges, true)) => return Ok(ranges),
            Ok((ranges, false)) => outdated = Some(ranges),
            Err(failure) => {
                // A wrong password is more useful to report than a node that is down.
                if best_failure
                    .as_ref()
                    .is_none_or(|best| best.retry() != Retry::Never)
                {
                    best_failure = Some(failure);
                }
            }
        }
    }

    outdated.ok_or_else(|| best_failure.unwrap_or_else(|| Failure::down("no node of the cluster is known")))
}

/// The slot map of one node, and whether that node is in contact with the cluster.
async fn fetch_from_node(node: &Arc<Node>, deadline: Instant) -> Result<(Vec<Range>, bool), Failure> {
    let replies = node.request(2, deadline, |out| {
        command(out, &[b"CLUSTER", b"INFO"]);
        command(out, &[b"CLUSTER", b"SLOTS"]);
    });
    let mut replies = replies.await?.into_iter().map(Reply::into_value);
    let is_cluster_down = |info: &[u8]| info.windows(18).any(|part| part == b"cluster_state:fail");
    let is_in_contact = !matches!(replies.next(), Some(Value::BulkString(info)) if is_cluster_down(&info));

    match replies.next().unwrap_or(Value::Nil) {
        Value::ServerError(error) => Err(match Failure::from_server(&error.into()) {
            failure if failure.kind() == ErrorKind::Invalid => Failure::new(
                ErrorKind::Config,
                Retry::Never,
                "the server is not part of a cluster",
            ),
            failure => failure,
        }),
        reply => Ok((parse(&reply, &node.address)?, is_in_contact)),
    }
}

/// Parses the reply of the node at `source`.
fn parse(reply: &Value, source: &Address) -> Result<Vec<Range>, Failure> {
    let Value::Array(ranges) = reply else {
        return Err(malformed_reply());
    };

    if ranges.is_empty() {
        return Err(Failure::down(format!("{source} knows of no slots")));
    }

    ranges
        .iter()
        .map(|range| parse_range(range, source).ok_or_else(malformed_reply))
        .collect()
}

fn parse_range(range: &Value, source: &Address) -> Option<Range> {
    let Value::Array(fields) = range else { return None };
    let [Value::Int(first), Value::Int(last), nodes @ ..] = fields.as_slice() else {
        return None;
    };

    let mut nodes = nodes.iter().map(|node| parse_node(node, source));
    let range = Range {
        first: u16::try_from(*first).ok()?,
        last: u16::try_from(*last).ok().filter(|last| *last < SLOTS)?,
        master: nodes.next()??,
        replicas: nodes.collect::<Option<_>>()?,
    };
    (range.first <= range.last).then_some(range)
}

fn parse_node(node: &Value, source: &Address) -> Option<Address> {
    let Value::Array(fields) = node else { return None };
    let [host, Value::Int(port), rest @ ..] = fields.as_slice() else {
        return None;
    };

    let host = match host {
        // The cluster uses host names, and this node has none: its other addresses follow after its id.
        Value::BulkString(host) if host == NAMELESS.as_bytes() => {
            let address = rest.get(1).and_then(ip_of).filter(|address| !address.is_empty());
            address.map_or_else(|| Arc::clone(&source.host), Arc::from)
        }
        Value::BulkString(host) if !host.is_empty() => Arc::from(str::from_utf8(host).ok()?),
        // The node does not know its own host name, so that of the node that sent the reply is used.
        _ => Arc::clone(&source.host),
    };

    Some(Address {
        host,
        port: u16::try_from(*port).ok()?,
    })
}

/// The value of `ip` in a list of names and values.
fn ip_of(known: &Value) -> Option<&str> {
    let Value::Array(known) = known else { return None };
    known.chunks_exact(2).find_map(|pair| match pair {
        [Value::BulkString(name), Value::BulkString(value)] if name == b"ip" => str::from_utf8(value).ok(),
        _ => None,
    })
}

fn malformed_reply() -> Failure {
    Failure::new(
        ErrorKind::Corrupt,
        Retry::Safe,
        "the answer to CLUSTER SLOTS cannot be read".to_owned(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(host: &str, port: u16) -> Address {
        Address {
            host: host.into(),
            port,
        }
    }

    #[test]
    fn slots_are_read_and_a_node_without_a_name_is_the_one_asked() {
        let reply = "*2\r\n*4\r\n:0\r\n:5460\r\n*3\r\n$4\r\nhost\r\n:7000\r\n$2\r\nid\r\n*2\r\n$0\r\n\r\n:7001\r\n\
            *3\r\n:5461\r\n:16383\r\n*2\r\n$-1\r\n:7002\r\n";
        let reply = redis::parse_redis_value(reply.as_bytes()).unwrap();

        let source = at("asked", 1);
        let [first, second] = &parse(&reply, &source).unwrap()[..] else {
            panic!("two ranges")
        };

        assert_eq!((first.first, first.last), (0, 5460));
        assert_eq!(
            (&first.master, &first.replicas[..]),
            (&at("host", 7000), &[at("asked", 7001)][..])
        );
        assert_eq!((second.last, &second.master), (16_383, &at("asked", 7002)));
    }

    #[test]
    fn a_node_without_the_name_that_it_should_have_is_known_by_its_address() {
        let reply = "*1\r\n*3\r\n:0\r\n:16383\r\n*4\r\n$1\r\n?\r\n:7000\r\n$2\r\nid\r\n\
            *2\r\n$2\r\nip\r\n$8\r\n10.0.0.7\r\n";
        let reply = redis::parse_redis_value(reply.as_bytes()).unwrap();
        assert_eq!(
            parse(&reply, &at("asked", 1)).unwrap()[0].master,
            at("10.0.0.7", 7000)
        );
    }

    #[test]
    fn what_is_no_map_of_slots_is_told() {
        let source = at("asked", 1);
        for reply in [
            "+OK\r\n",
            "*1\r\n:1\r\n",
            "*1\r\n*3\r\n:5\r\n:4\r\n*2\r\n$1\r\nh\r\n:1\r\n",
        ] {
            let reply = redis::parse_redis_value(reply.as_bytes()).unwrap();
            assert_eq!(
                parse(&reply, &source).unwrap_err().kind(),
                ErrorKind::Corrupt,
                "{reply:?}"
            );
        }

        assert_eq!(
            parse(&Value::Array(vec![]), &source).unwrap_err().kind(),
            ErrorKind::Unavailable
        );
    }
}
