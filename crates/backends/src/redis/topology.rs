//! Reads from the nodes of a Redis Cluster which node serves which hash slots.
//!
//! `CLUSTER SLOTS` returns a list of ranges, each `[first, last, master, replica..]`. A node is
//! `[host, port, id, metadata]`.

use std::{collections::HashSet, pin::pin, sync::Arc};

use redis::Value;
use tokio::{select, task::JoinSet, time::Instant};

use super::{
    endpoint::Address,
    error::{Failure, is_unknown_reply},
    node::Node,
    packed::write_command,
    replies::field,
    resp::Reply,
    route::SLOTS,
};
use crate::{ErrorKind, Retry};

/// Sent by a cluster in place of a missing host name.
pub(super) const UNKNOWN_HOST: &str = "?";

/// A range of slots and the node that serves it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct SlotRange {
    pub(super) first: u16,
    pub(super) last: u16,
    pub(super) master: Address,
    pub(super) replicas: Vec<Address>,
}

/// What one node knows about the cluster.
pub(super) struct NodeView {
    pub(super) ranges: Vec<SlotRange>,
    pub(super) node_ids: HashSet<Vec<u8>>,
    /// Whether it reports that the cluster is down, or lacks the address of a master. It may have lost
    /// contact with the other nodes.
    pub(super) is_cluster_down: bool,
}

/// The view of the first node that replies, or the most useful error. A node that has lost its cluster
/// returns an outdated map, which is used only if there is no other.
///
/// Once `give_up` returns, the result is that of the nodes that have replied by then.
pub(super) async fn fetch_view(
    nodes: Vec<Arc<Node>>,
    deadline: Instant,
    give_up: impl Future<Output = ()>,
) -> Result<NodeView, Failure> {
    let mut requests = JoinSet::new();
    for node in nodes {
        requests.spawn(async move { fetch_from_node(&node, deadline).await });
    }

    let mut outdated = None;
    let mut best_failure: Option<Failure> = None;
    let mut give_up = pin!(give_up);
    loop {
        let next = select! {
            biased;
            next = requests.join_next() => next,
            () = &mut give_up => None,
        };
        let Some(result) = next else { break };

        match result.unwrap_or_else(|_| Err(Failure::broken())) {
            Ok(view) if view.is_cluster_down => outdated = Some(view),
            Ok(view) => return Ok(view),
            Err(failure) => best_failure = Some(failure.or_more_useful(best_failure)),
        }
    }

    match (outdated, best_failure) {
        (Some(view), _) => Ok(view),
        (None, Some(failure)) => Err(failure),
        (None, None) => Err(Failure::down("no node of the cluster has replied")),
    }
}

/// Whether this reply to `CLUSTER INFO` says that slots have no master, or that the node has lost the others.
pub(super) fn reports_cluster_down(info: &[u8]) -> bool {
    info_contains(info, "cluster_state:fail")
}

/// Whether this reply to `CLUSTER INFO` says that all is well.
pub(super) fn reports_cluster_up(info: &[u8]) -> bool {
    info_contains(info, "cluster_state:ok")
}

/// Whether this reply to `INFO replication` says that the node is a replica.
pub(super) fn reports_replica(info: &[u8]) -> bool {
    info_contains(info, "role:slave")
}

/// The ids of all nodes in a reply to `CLUSTER SLOTS`.
pub(super) fn node_ids(reply: &Value) -> HashSet<Vec<u8>> {
    let ranges = reply.as_sequence().unwrap_or_default();
    let nodes = ranges.iter().filter_map(Value::as_sequence).flatten();

    nodes
        .filter_map(|node| match node.as_sequence()? {
            [_, _, Value::BulkString(id), ..] => Some(id.clone()),
            _ => None,
        })
        .collect()
}

/// Whether a cluster has lost the address of this node. That happens when a node with another id replies
/// there.
pub(super) fn is_lost(address: &Address) -> bool {
    address.port == 0
}

fn info_contains(info: &[u8], text: &str) -> bool {
    info.windows(text.len()).any(|part| part == text.as_bytes())
}

async fn fetch_from_node(node: &Arc<Node>, deadline: Instant) -> Result<NodeView, Failure> {
    let request = node.request(2, deadline, |out| {
        write_command(out, &[b"CLUSTER", b"INFO"]);
        write_command(out, &[b"CLUSTER", b"SLOTS"]);
    });

    let mut replies = request.await?.into_iter().map(Reply::into_value);
    let info_reply = replies.next();
    let slots_reply = replies.next().unwrap_or(Value::Nil);

    if let Value::ServerError(error) = slots_reply {
        let error = error.into();
        // A server without cluster support refuses the command.
        if is_unknown_reply(&error) {
            let text = "the server is not part of a cluster";
            return Err(Failure::new(ErrorKind::Config, Retry::Never, text));
        }
        return Err(Failure::from_server(&error));
    }

    // The node may have joined another cluster since the connection was opened.
    if let Some(members) = node.settings.members() {
        members.check(&node.address, &slots_reply)?;
    }

    let ranges = parse_ranges(&slots_reply, &node.address)?;
    let reports_down = matches!(info_reply, Some(Value::BulkString(info)) if reports_cluster_down(&info));
    Ok(NodeView {
        is_cluster_down: reports_down || ranges.iter().any(|range| is_lost(&range.master)),
        ranges,
        node_ids: node_ids(&slots_reply),
    })
}

/// Parses the reply of the node at `source`.
pub(super) fn parse_ranges(reply: &Value, source: &Address) -> Result<Vec<SlotRange>, Failure> {
    let Value::Array(ranges) = reply else {
        return Err(malformed_reply());
    };

    if ranges.is_empty() {
        return Err(Failure::down(format!(
            "the cluster is not set up: {source} knows of no slots assigned to any node"
        )));
    }

    ranges
        .iter()
        .map(|range| parse_range(range, source).ok_or_else(malformed_reply))
        .collect()
}

fn parse_range(range: &Value, source: &Address) -> Option<SlotRange> {
    let Value::Array(fields) = range else { return None };
    let [Value::Int(first), Value::Int(last), master, replicas @ ..] = fields.as_slice() else {
        return None;
    };

    let first = u16::try_from(*first).ok()?;
    let last = u16::try_from(*last).ok()?;
    if first > last || last >= SLOTS {
        return None;
    }

    Some(SlotRange {
        first,
        last,
        master: parse_node(master, source)?,
        replicas: replicas
            .iter()
            .map(|replica| parse_node(replica, source))
            .collect::<Option<_>>()?,
    })
}

fn parse_node(node: &Value, source: &Address) -> Option<Address> {
    let Value::Array(fields) = node else { return None };
    let [host, Value::Int(port), id_and_metadata @ ..] = fields.as_slice() else {
        return None;
    };

    let host = match host {
        // The cluster uses host names, and this node has none. Its metadata may have an IP address.
        Value::BulkString(host) if host == UNKNOWN_HOST.as_bytes() => {
            let metadata = id_and_metadata.get(1);
            match metadata.and_then(|metadata| field(metadata, "ip")) {
                Some(ip) if !ip.is_empty() => Arc::from(ip),
                _ => Arc::clone(&source.host),
            }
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

fn malformed_reply() -> Failure {
    Failure::new(
        ErrorKind::Corrupt,
        Retry::Safe,
        "the reply to CLUSTER SLOTS cannot be read".to_owned(),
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
    fn a_node_without_a_host_gets_the_host_of_the_node_that_replied() {
        // Two ranges. The replica of the first has an empty host, and the master of the second a null one.
        let reply = "*2\r\n*4\r\n:0\r\n:5460\r\n*3\r\n$4\r\nhost\r\n:7000\r\n$2\r\nid\r\n*2\r\n$0\r\n\r\n:7001\r\n\
            *3\r\n:5461\r\n:16383\r\n*2\r\n$-1\r\n:7002\r\n";
        let reply = redis::parse_redis_value(reply.as_bytes()).unwrap();

        let source = at("asked", 1);
        let [first, second] = &parse_ranges(&reply, &source).unwrap()[..] else {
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
    fn a_node_with_an_unknown_host_name_gets_the_ip_of_its_metadata() {
        // The host is `?`, and the metadata has an IP address.
        let reply = "*1\r\n*3\r\n:0\r\n:16383\r\n*4\r\n$1\r\n?\r\n:7000\r\n$2\r\nid\r\n\
            *2\r\n$2\r\nip\r\n$8\r\n10.0.0.7\r\n";
        let reply = redis::parse_redis_value(reply.as_bytes()).unwrap();
        assert_eq!(
            parse_ranges(&reply, &at("asked", 1)).unwrap()[0].master,
            at("10.0.0.7", 7000)
        );
    }

    #[test]
    fn an_invalid_slot_map_is_an_error() {
        let source = at("asked", 1);
        for reply in [
            // No list, a range that is no list, and a range whose first slot is after its last.
            "+OK\r\n",
            "*1\r\n:1\r\n",
            "*1\r\n*3\r\n:5\r\n:4\r\n*2\r\n$1\r\nh\r\n:1\r\n",
        ] {
            let reply = redis::parse_redis_value(reply.as_bytes()).unwrap();
            assert_eq!(
                parse_ranges(&reply, &source).unwrap_err().kind(),
                ErrorKind::Corrupt,
                "{reply:?}"
            );
        }

        assert_eq!(
            parse_ranges(&Value::Array(vec![]), &source).unwrap_err().kind(),
            ErrorKind::Unavailable
        );
    }
}
