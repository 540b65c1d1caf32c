//! Detects Redis servers that report a write as on disk before it is.
//!
//! `WAITAOF` should return only after an fsync of the append-only file (AOF). Under `appendfsync everysec`,
//! that happens once a second. So the probe writes and waits several times in a row: replies about a second
//! apart are honest, and many within one second cannot be.

use std::{collections::HashMap, sync::Arc, time::Duration};

use redis::{Cmd, RedisError, Value, cmd};
use tokio::{task::JoinSet, time::Instant};

use super::{
    Redis,
    connection::Server,
    durable::{self, Wait},
    endpoint::Address,
    error::{Failure, redis_error},
    node::Node,
    resp::Reply,
    route::{SLOTS, hash_slot},
};
use crate::{Error, ErrorKind, Result, Retry};

/// A probe takes at most this time plus the request timeout.
const MAX_PROBE_TIME: Duration = Duration::from_secs(5);
/// Under `everysec`, a server synchronizes its disk once per second, possibly once more for a second that has
/// just begun, and once more at the end of a rewrite. This many replies within a second show that it does not
/// wait for its disk.
const TOO_MANY_PER_SECOND: usize = 5;
const SECOND: Duration = Duration::from_secs(1);
/// Consecutive waits on a correct server take one second, minus the resolution of its clock.
const MIN_HONEST_WAIT: Duration = Duration::from_millis(700);
/// The number of such waits that prove a server correct, and the number of shorter ones that a rewrite can
/// explain.
const MIN_SLOW_WAITS: usize = 2;
const MAX_FAST_WAITS: usize = 1;
/// On a cluster, this many keys are hashed in order to find one for each master.
const CANDIDATE_KEYS: u16 = SLOTS;

/// The reliability of a server that reports a write as on disk, as determined by [`Redis::probe_fsync`]. Of
/// several servers, the greatest value applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum FsyncSupport {
    /// It waits for its disk: always, or about as long as `appendfsync everysec` requires.
    Honest,
    /// The result is unclear: there were too few replies, or the policy is unknown.
    Unknown,
    /// It writes an append-only file, but never synchronizes it: `appendfsync no`. It does not report
    /// anything as on disk.
    NoFsync,
    /// It has no append-only file, and refuses to wait for one.
    NoAof,
    /// It replies more often than it can have synchronized its disk, so its reports are worthless.
    AnswersEarly,
}

/// The setting `appendfsync`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Policy {
    Always,
    EverySecond,
    No,
    /// The policy may not be read, or is none of these.
    Unreadable,
}

/// A write and the following wait. Times count from the start of the probe.
#[derive(Clone, Copy, Debug)]
struct Exchange {
    sent: Duration,
    replied: Duration,
    /// Whether the server reported the write as on disk.
    on_disk: bool,
}

impl Redis {
    /// Returns an error unless every master waits for its disk before it reports a write as on disk,
    /// according to [`probe_fsync`](Self::probe_fsync). `trust` is the name of the method that skips this
    /// check, for the error message.
    ///
    /// # Errors
    ///
    /// [`Unsupported`](crate::ErrorKind::Unsupported), for the operation `op`, with the name of the server
    /// and the problem; otherwise the errors of the probe.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: the keys of the probe expire.
    pub async fn require_fsync(&self, op: &'static str, trust: &str) -> Result<()> {
        let problem = match self.probe_fsync().await? {
            FsyncSupport::Honest => return Ok(()),
            FsyncSupport::AnswersEarly => {
                "says that writes are on disk before they are (WAITAOF answers more often than it asks its disk)"
            }
            FsyncSupport::NoAof => "keeps no append-only file (appendonly no)",
            FsyncSupport::NoFsync => "never asks its disk to keep its append-only file (appendfsync no)",
            FsyncSupport::Unknown => "could not be judged: too few answers came, or CONFIG GET is forbidden",
        };

        let name = self
            .server_name()
            .await
            .unwrap_or_else(|| "the server".to_owned());
        let message = format!(
            "Ack::Fsync is not available: {name} {problem}; use Ack::Replicas, appendfsync always, or {trust} to trust the server anyway"
        );

        Err(Error::new(ErrorKind::Unsupported, self.backend(), op, message))
    }

    /// The name, version and port that the server reports; on a cluster, those of one node.
    async fn server_name(&self) -> Option<String> {
        let mut connection = self.open("verify").ok()?;
        let info: String = cmd("INFO")
            .arg("server")
            .query_async(&mut connection)
            .await
            .ok()?;

        let field = |name: &str| {
            info.lines()
                .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
        };

        let (kind, version) = match field("valkey_version") {
            Some(version) => ("Valkey", version),
            None => ("Redis", field("redis_version")?),
        };

        let port = field("tcp_port")?;
        Some(if self.backend() == "redis" {
            format!("{kind} {version} at port {port}")
        } else {
            format!("a master of the cluster ({kind} {version})")
        })
    }

    /// Checks whether the server waits for its disk before it reports a write as on disk, as `Wait::fsync`
    /// requires. On a cluster, it checks every master and returns the worst result. A service that depends on
    /// this should call it once when it starts.
    ///
    /// The probe writes a small key, which expires after a minute, and waits for the disk, several times in a
    /// row on a dedicated connection. Under `appendfsync everysec`, a correct server can reply about once per
    /// second; one that replies five times within a second replies early. The probe takes about 3 s for a
    /// correct server and less than a second for others, with a maximum of 5 s plus the request timeout.
    /// Under `appendfsync always`, one reply within that time is sufficient, because the server cannot reply
    /// at all before its disk has the data. Disks that report too early are not detected.
    ///
    /// The policy is read by `CONFIG GET`. If that is forbidden, a server that replies at once is `Unknown`,
    /// as its policy may be `always`.
    ///
    /// Cancel safe: the keys expire.
    ///
    /// # Errors
    ///
    /// [`Unsupported`](crate::ErrorKind::Unsupported) for a server older than 7.2, otherwise the errors of a
    /// write. None is ambiguous.
    pub async fn probe_fsync(&self) -> Result<FsyncSupport> {
        let backend = self.backend();
        let connection = self.open(OP)?;
        let nodes = match connection.server() {
            Server::Single(node) => vec![(Arc::clone(node), key(0))],
            Server::Cluster(cluster) => {
                // Finds one key for each master, by trying candidates.
                let mut masters: HashMap<Address, (Arc<Node>, String)> = HashMap::new();
                for key in (0..CANDIDATE_KEYS).map(key) {
                    let node = cluster
                        .owner(hash_slot(key.as_bytes()))
                        .map_err(|failure| failure.into_error(backend, OP))?;
                    masters.entry(node.address.clone()).or_insert((node, key));
                }

                masters.into_values().collect()
            }
        };

        let mut probes = JoinSet::new();
        for (node, key) in nodes {
            probes.spawn(async move { probe(&node, &key, backend).await });
        }

        let mut worst = FsyncSupport::Honest;
        while let Some(probed) = probes.join_next().await {
            let support = probed.unwrap_or_else(|_| Err(Failure::broken().into_error(backend, OP)));
            worst = worst.max(support.map_err(Error::mark_idempotent)?);
        }

        Ok(worst)
    }
}

const OP: &str = "probe_fsync";

fn key(n: u16) -> String {
    format!("patterns.backends.probe_fsync:{n}")
}

/// Writes `key` and waits for the disk, until there is a verdict or the time is over.
async fn probe(node: &Arc<Node>, key: &str, backend: &'static str) -> Result<FsyncSupport> {
    let Some(policy) = policy(node)
        .await
        .map_err(|failure| failure.into_error(backend, OP))?
    else {
        return Ok(FsyncSupport::NoAof);
    };

    let mut set = cmd("SET");
    set.arg(key).arg(0).arg("PX").arg(60_000);
    let start = Instant::now();

    let mut exchanges = Vec::new();
    loop {
        let sent = start.elapsed();
        if let Some(support) = verdict(policy, &exchanges) {
            return Ok(support);
        }

        // Under `appendfsync no`, a correct server never reports a write as on disk, so a short wait is
        // enough.
        let max_time = if policy == Policy::No {
            SECOND + SECOND / 2
        } else {
            MAX_PROBE_TIME
        };

        if sent >= max_time {
            return Ok(verdict_after_timeout(policy, &exchanges));
        }

        // Waits for the server's own disk, and for no replica.
        let wait = Wait::fsync(true, 0, max_time - sent);
        let mut replies = exchange(node, &[&set, &wait.command()], wait.timeout())
            .await
            .map_err(|failure| failure.into_error(backend, OP))?;
        let wait_reply = replies.pop();

        let set_reply = replies.pop();
        if let Some(Value::ServerError(error)) = set_reply {
            return Err(redis_error(backend, OP, error.into()));
        }

        let on_disk = match wait_reply {
            Some(Value::ServerError(error)) => {
                let error = durable::wait_error(backend, OP, RedisError::from(error));
                return match error.kind() {
                    ErrorKind::Config => Ok(FsyncSupport::NoAof),
                    ErrorKind::Unsupported => Err(error.with_retry(Retry::Never)),
                    _ => Err(error),
                };
            }
            Some(reply) => wait.parse_reply(&reply).map(|(local, _)| local),
            None => None,
        };

        let Some(on_disk) = on_disk else {
            let text = "the reply to the wait has no counts";
            return Err(Error::new(ErrorKind::Corrupt, backend, OP, text));
        };

        exchanges.push(Exchange {
            sent,
            replied: start.elapsed(),
            on_disk,
        });
    }
}

/// The fsync policy of a server with an append-only file, otherwise `None`.
async fn policy(node: &Arc<Node>) -> Result<Option<Policy>, Failure> {
    let mut get = cmd("CONFIG");
    get.arg("GET").arg("append*");

    let reply = exchange(node, &[&get], Duration::ZERO).await?.pop();
    let Some(Value::Array(words)) = reply else {
        return Ok(Some(Policy::Unreadable));
    };

    let field = |name: &str| {
        words.chunks_exact(2).find_map(|pair| match pair {
            [Value::BulkString(key), Value::BulkString(value)] if key == name.as_bytes() => Some(&**value),
            _ => None,
        })
    };

    if field("appendonly") == Some(b"no") {
        return Ok(None);
    }

    Ok(Some(match field("appendfsync") {
        Some(b"always") => Policy::Always,
        Some(b"everysec") => Policy::EverySecond,
        Some(b"no") => Policy::No,
        _ => Policy::Unreadable,
    }))
}

/// Sends commands on a dedicated connection, which they may block for `wait`.
async fn exchange(node: &Arc<Node>, commands: &[&Cmd], wait: Duration) -> Result<Vec<Value>, Failure> {
    let timeout = node.settings.request_timeout + wait;
    let encode = |out: &mut Vec<u8>| {
        for command in commands {
            command.write_packed_command(out);
        }
    };

    let replies = node.request_dedicated(commands.len(), timeout, encode).await?;
    Ok(replies.into_iter().map(Reply::into_value).collect())
}

/// The result after some exchanges, each of which was sent after the previous reply. `None` if more are
/// needed.
fn verdict(policy: Policy, exchanges: &[Exchange]) -> Option<FsyncSupport> {
    let on_disk_count = exchanges.iter().filter(|exchange| exchange.on_disk).count();
    match policy {
        // Such a server sends no reply before all earlier writes are on disk.
        Policy::Always => return (on_disk_count > 0).then_some(FsyncSupport::Honest),
        Policy::No => return (on_disk_count > 0).then_some(FsyncSupport::AnswersEarly),
        Policy::EverySecond | Policy::Unreadable => {}
    }

    // On a correct server, each exchange needs its own fsync, so this many do not fit into a second.
    let is_early = exchanges.windows(TOO_MANY_PER_SECOND).any(|many| {
        many.iter().all(|exchange| exchange.on_disk)
            && many[TOO_MANY_PER_SECOND - 1].replied - many[0].sent < SECOND
    });

    if is_early {
        // An unreadable policy may be `always`, under which fast replies are honest.
        let is_known = policy == Policy::EverySecond;
        return Some(if is_known {
            FsyncSupport::AnswersEarly
        } else {
            FsyncSupport::Unknown
        });
    }

    // The first exchange is left out: its write may have come just before an fsync, so its duration says
    // nothing.
    let rest = exchanges.get(1..).unwrap_or_default();
    let slow = rest
        .iter()
        .filter(|exchange| exchange.replied - exchange.sent >= MIN_HONEST_WAIT)
        .count();
    let is_honest = on_disk_count > 0 && slow >= MIN_SLOW_WAITS && rest.len() - slow <= MAX_FAST_WAITS;
    is_honest.then_some(FsyncSupport::Honest)
}

/// The result when the time is over.
fn verdict_after_timeout(policy: Policy, exchanges: &[Exchange]) -> FsyncSupport {
    let is_silent = exchanges.iter().all(|exchange| !exchange.on_disk);
    if policy == Policy::No && is_silent {
        FsyncSupport::NoFsync
    } else {
        FsyncSupport::Unknown
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Consecutive exchanges with these durations in milliseconds.
    fn took(milliseconds: &[u64]) -> Vec<Exchange> {
        let mut now = Duration::ZERO;
        let exchange = |&took: &u64| {
            let sent = now;
            now += Duration::from_millis(took);

            Exchange {
                sent,
                replied: now,
                on_disk: true,
            }
        };

        milliseconds.iter().map(exchange).collect()
    }

    fn check(milliseconds: &[u64], of_every_second: Option<FsyncSupport>, of_hidden: Option<FsyncSupport>) {
        let exchanges = took(milliseconds);
        assert_eq!(
            verdict(Policy::EverySecond, &exchanges),
            of_every_second,
            "{milliseconds:?}"
        );

        assert_eq!(
            verdict(Policy::Unreadable, &exchanges),
            of_hidden,
            "{milliseconds:?}"
        );
    }

    #[test]
    fn a_second_apart_is_honest_and_five_in_a_second_are_early() {
        use FsyncSupport::{AnswersEarly, Honest, Unknown};

        check(&[], None, None);
        check(&[0, 1_000], None, None);

        // Measured on Redis 8.2 and Valkey 9.1.
        check(&[659, 1_005, 1_009], Some(Honest), Some(Honest));
        check(&[64, 100, 100, 101], None, None);
        check(&[64, 100, 100, 101, 201], Some(AnswersEarly), Some(Unknown));
        check(&[500, 1, 1, 1, 1, 1], Some(AnswersEarly), Some(Unknown));

        // A rewrite that ends between two seconds, and a server that matches neither pattern.
        check(&[900, 100, 1_000, 1_000], Some(Honest), Some(Honest));
        check(&[1, 300, 300, 300, 300, 800, 800], None, None);
    }

    #[test]
    fn other_policies_need_one_answer() {
        assert_eq!(verdict(Policy::Always, &took(&[1])), Some(FsyncSupport::Honest));
        assert_eq!(verdict(Policy::No, &took(&[1])), Some(FsyncSupport::AnswersEarly));
        assert_eq!(verdict_after_timeout(Policy::No, &[]), FsyncSupport::NoFsync);
        assert_eq!(verdict_after_timeout(Policy::Always, &[]), FsyncSupport::Unknown);
    }
}
