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
    cluster::Cluster,
    connection::Server,
    durable::{self, Wait},
    endpoint::Address,
    error::{Failure, redis_error},
    memory::info_field,
    node::Node,
    resp::Reply,
    route::{SLOTS, hash_slot},
};
use crate::{__private::compile_once, Error, ErrorKind, Result, Retry};

const OP: &str = "probe_fsync";
/// How long the key of a probe is kept, in milliseconds.
const KEY_TTL_MS: u64 = 60_000;
/// Under `appendfsync no`, a correct server never reports a write as on disk, so a short probe is enough.
const MAX_PROBE_TIME_WITHOUT_FSYNC: Duration = Duration::from_millis(1_500);
/// A probe takes at most this time plus the request timeout.
const MAX_PROBE_TIME: Duration = Duration::from_secs(5);
/// Under `everysec`, a server synchronizes its disk once per second, possibly once more for a second that has
/// just begun, and once more at the end of a rewrite. This many replies within a second show that it does not
/// wait for its disk.
const TOO_MANY_PER_SECOND: usize = 5;
const SECOND: Duration = Duration::from_secs(1);
/// Consecutive waits on a correct server take one second, minus the resolution of its clock.
const MIN_HONEST_WAIT: Duration = Duration::from_millis(700);
/// This many such waits prove a server correct.
const MIN_SLOW_WAITS: usize = 2;
/// A rewrite of the append-only file can explain this many shorter waits.
const MAX_FAST_WAITS: usize = 1;
/// On a cluster, this many keys are hashed in order to find one for each master.
const CANDIDATE_KEYS: u16 = SLOTS;

/// Whether you can trust a server that reports a write as on disk, as determined by [`Redis::probe_fsync`]. The
/// variants are ordered from best to worst, and a cluster gets the worst result of its masters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum FsyncSupport {
    /// The server syncs to disk before it replies. Either it uses `appendfsync always`, or it replies only
    /// about once per second, as expected with `appendfsync everysec`.
    Honest,
    /// The probe was inconclusive, because it got too few replies or could not read the `appendfsync` policy.
    Unknown,
    /// The server writes an append-only file but never syncs it (`appendfsync no`), so it never reports a write
    /// as on disk.
    NoFsync,
    /// The server has no append-only file (`appendonly no`), so it rejects requests to wait until a write is on
    /// disk.
    NoAof,
    /// The server reports a write as on disk before syncing it, so an acknowledged write may be lost.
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
struct Sample {
    sent: Duration,
    replied: Duration,
    /// Whether the server reported the write as on disk.
    on_disk: bool,
}

impl Redis {
    /// Checks with [`probe_fsync`](Self::probe_fsync) that every master syncs a write before reporting it as on
    /// disk.
    ///
    /// `trust` is the name of the method that lets your users skip this check, for example
    /// `RedisBuilder::trust_fsync`. The error message suggests that method.
    ///
    /// # Errors
    ///
    /// Returns [`Unsupported`](crate::ErrorKind::Unsupported) if a master fails the check, with the server's
    /// name and the problem. Also returns the same errors as the probe. `op` names the operation in errors.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: the keys that the probe writes expire on their own.
    pub async fn require_fsync(&self, op: &'static str, trust: &str) -> Result<()> {
        let problem = match self.probe_fsync().await? {
            FsyncSupport::Honest => return Ok(()),
            FsyncSupport::AnswersEarly => {
                "confirms writes before they are on disk (it replies to WAITAOF more often than it calls fsync)"
            }
            FsyncSupport::NoAof => "keeps no append-only file (appendonly no)",
            FsyncSupport::NoFsync => "never asks its disk to flush the append-only file (appendfsync no)",
            FsyncSupport::Unknown => {
                "could not be checked: too few replies arrived, or CONFIG GET is forbidden"
            }
        };

        let name = self
            .server_name()
            .await
            .unwrap_or_else(|| "the server".to_owned());
        let message = format!(
            "Ack::Fsync is not available: {name} {problem}; use Ack::Replicas, set appendfsync \
             always on the server, or use {trust} to trust the server anyway"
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

        let (product, version) = match info_field(&info, "valkey_version") {
            Some(version) => ("Valkey", version),
            None => ("Redis", info_field(&info, "redis_version")?),
        };

        let port = info_field(&info, "tcp_port")?;
        Some(if self.backend() == "redis" {
            format!("{product} {version} at port {port}")
        } else {
            format!("a master of the cluster ({product} {version})")
        })
    }

    /// Checks whether the server waits for its disk before it reports a write as on disk, as `Wait::fsync`
    /// requires. If your service relies on acknowledged writes being on disk, call this once at startup. On a
    /// cluster, it checks every master and returns the worst result.
    ///
    /// On a dedicated connection, the probe repeatedly writes a small key and waits until the server reports it
    /// as on disk. The key expires after a minute. The probe takes at most 5 s plus the request timeout. It
    /// cannot detect a disk that itself acknowledges writes too early.
    ///
    /// Under `appendfsync everysec`, a correct server can reply only about once per second, so five replies
    /// within a second show that the server replies before syncing. The probe takes about 3 s for a correct
    /// server, and less than a second for one that replies early. Under `appendfsync always`, one reply is
    /// sufficient, because the server cannot reply at all before its disk has the data.
    ///
    /// The probe reads the `appendfsync` policy with `CONFIG GET`. If that command is not permitted and the
    /// server replies immediately, the result is `Unknown`, because the policy may be `always`.
    ///
    /// Cancel safe: the keys that the probe writes expire on their own.
    ///
    /// # Errors
    ///
    /// Returns [`Unsupported`](crate::ErrorKind::Unsupported) if the server is older than 7.2. Also returns the
    /// same errors as any other write, but never with `Retry::Ambiguous`, because the probe is safe to repeat.
    pub async fn probe_fsync(&self) -> Result<FsyncSupport> {
        self.probe_fsync_boxed().await
    }

    fn probe_fsync_boxed(&self) -> impl Future<Output = Result<FsyncSupport>> {
        compile_once(self.probe_each_master())
    }

    async fn probe_each_master(&self) -> Result<FsyncSupport> {
        let backend = self.backend();
        let connection = self.open(OP)?;
        let nodes = match connection.server() {
            Server::Single(node) => vec![(Arc::clone(node), probe_key(0))],
            Server::Cluster(cluster) => {
                let refreshed = cluster.refresh_now().await;
                let masters = refreshed.and_then(|()| key_for_each_master(cluster));
                masters.map_err(|failure| failure.into_error(backend, OP).mark_idempotent())?
            }
        };

        let mut probes = JoinSet::new();
        for (node, key) in nodes {
            probes.spawn(async move { probe(&node, &key, backend).await });
        }

        let mut worst = FsyncSupport::Honest;
        while let Some(result) = probes.join_next().await {
            // Joining fails only if the task has panicked or was cancelled.
            let support = result.unwrap_or_else(|_| Err(Failure::broken().into_error(backend, OP)));
            worst = worst.max(support.map_err(Error::mark_idempotent)?);
        }

        Ok(worst)
    }
}

/// Finds for each master a key in one of its slots, so that the probe's write goes to that master.
fn key_for_each_master(cluster: &Arc<Cluster>) -> Result<Vec<(Arc<Node>, String)>, Failure> {
    let mut masters: HashMap<Address, (Arc<Node>, String)> = HashMap::new();
    for key in (0..CANDIDATE_KEYS).map(probe_key) {
        let master = cluster.owner(hash_slot(key.as_bytes()))?;
        masters.entry(master.address.clone()).or_insert((master, key));
    }

    Ok(masters.into_values().collect())
}

fn probe_key(number: u16) -> String {
    format!("patterns.backends.probe_fsync:{number}")
}

/// Writes `key` and waits for the disk, until there is a verdict or the time is over.
async fn probe(node: &Arc<Node>, key: &str, backend: &'static str) -> Result<FsyncSupport> {
    let policy = read_policy(node)
        .await
        .map_err(|failure| failure.into_error(backend, OP))?;
    let Some(policy) = policy else {
        return Ok(FsyncSupport::NoAof);
    };

    let max_time = match policy {
        Policy::No => MAX_PROBE_TIME_WITHOUT_FSYNC,
        _ => MAX_PROBE_TIME,
    };

    let start = Instant::now();
    let mut samples = Vec::new();
    loop {
        let sent = start.elapsed();
        if let Some(support) = verdict(policy, &samples) {
            return Ok(support);
        }
        if sent >= max_time {
            return Ok(verdict_after_timeout(policy, &samples));
        }

        let Some(on_disk) = write_and_wait(node, key, max_time - sent, backend).await? else {
            return Ok(FsyncSupport::NoAof);
        };

        samples.push(Sample {
            sent,
            replied: start.elapsed(),
            on_disk,
        });
    }
}

/// Writes `key`, and waits for the server's own disk. Returns whether the server reports the write as on
/// disk, or `None` if it has no append-only file.
async fn write_and_wait(
    node: &Arc<Node>,
    key: &str,
    timeout: Duration,
    backend: &'static str,
) -> Result<Option<bool>> {
    let mut set = cmd("SET");
    set.arg(key).arg(0).arg("PX").arg(KEY_TTL_MS);
    // The local disk, and no replica.
    let wait = Wait::fsync(true, 0, timeout);

    let mut replies = send_dedicated(node, &[&set, &wait.command()], timeout)
        .await
        .map_err(|failure| failure.into_error(backend, OP))?;
    let wait_reply = replies.pop().unwrap_or(Value::Nil);
    let set_reply = replies.pop();

    if let Some(Value::ServerError(error)) = set_reply {
        return Err(redis_error(backend, OP, error.into()));
    }

    if let Value::ServerError(error) = wait_reply {
        // A user who may not wait for the disk is in the same position as one whose server has no file.
        let error = RedisError::from(error);
        if durable::lacks_append_only_file(&error) || error.code() == Some("NOPERM") {
            return Ok(None);
        }

        let error = durable::wait_error(backend, OP, error);
        return match error.kind() {
            ErrorKind::Unsupported => Err(error.with_retry(Retry::Never)),
            _ => Err(error),
        };
    }

    match wait.parse_reply(&wait_reply) {
        Some(reply) => Ok(Some(reply.fsynced)),
        None => Err(Error::new(
            ErrorKind::Corrupt,
            backend,
            OP,
            "the reply to WAIT or WAITAOF does not say how many servers have the write",
        )),
    }
}

/// The fsync policy of a server with an append-only file, otherwise `None`.
async fn read_policy(node: &Arc<Node>) -> Result<Option<Policy>, Failure> {
    let mut get = cmd("CONFIG");
    get.arg("GET").arg("append*");

    let reply = send_dedicated(node, &[&get], Duration::ZERO).await?.pop();
    // Any other reply is a refusal, as on hosted servers that disable `CONFIG`.
    let Some(Value::Array(settings)) = reply else {
        return Ok(Some(Policy::Unreadable));
    };

    if find_setting(&settings, "appendonly") == Some(b"no") {
        return Ok(None);
    }

    Ok(Some(match find_setting(&settings, "appendfsync") {
        Some(b"always") => Policy::Always,
        Some(b"everysec") => Policy::EverySecond,
        Some(b"no") => Policy::No,
        _ => Policy::Unreadable,
    }))
}

/// Finds a value in a reply to `CONFIG GET`, in which names and values alternate.
fn find_setting<'a>(settings: &'a [Value], name: &str) -> Option<&'a [u8]> {
    settings.as_chunks::<2>().0.iter().find_map(|pair| match pair {
        [Value::BulkString(key), Value::BulkString(value)] if key == name.as_bytes() => {
            Some(value.as_slice())
        }
        _ => None,
    })
}

/// Sends commands on a dedicated connection, which they may block for `wait`.
async fn send_dedicated(node: &Arc<Node>, commands: &[&Cmd], wait: Duration) -> Result<Vec<Value>, Failure> {
    let timeout = node.settings.request_timeout + wait;
    let encode = |out: &mut Vec<u8>| {
        for command in commands {
            command.write_packed_command(out);
        }
    };

    let replies = node.request_dedicated(commands.len(), timeout, encode).await?;
    Ok(replies.into_iter().map(Reply::into_value).collect())
}

/// The result after some samples, each of which was sent after the previous reply. `None` if more are
/// needed.
fn verdict(policy: Policy, samples: &[Sample]) -> Option<FsyncSupport> {
    let any_on_disk = samples.iter().any(|sample| sample.on_disk);

    match policy {
        // Such a server sends no reply before all earlier writes are on disk.
        Policy::Always if any_on_disk => Some(FsyncSupport::Honest),
        // Such a server never calls fsync, so its report is false.
        Policy::No if any_on_disk => Some(FsyncSupport::AnswersEarly),
        Policy::Always | Policy::No => None,

        Policy::EverySecond if replies_too_often(samples) => Some(FsyncSupport::AnswersEarly),
        // An unreadable policy may be `always`, under which fast replies are honest.
        Policy::Unreadable if replies_too_often(samples) => Some(FsyncSupport::Unknown),
        // The remaining arms are for `EverySecond` and `Unreadable`.
        _ if any_on_disk && waits_about_a_second(samples) => Some(FsyncSupport::Honest),
        _ => None,
    }
}

/// Whether more writes were reported as on disk within a second than `everysec` allows. Each needs its own
/// fsync, because it was sent after the previous reply.
fn replies_too_often(samples: &[Sample]) -> bool {
    samples.windows(TOO_MANY_PER_SECOND).any(|series| {
        let duration = series[TOO_MANY_PER_SECOND - 1].replied - series[0].sent;
        duration < SECOND && series.iter().all(|sample| sample.on_disk)
    })
}

/// Whether the waits take as long as they must under `everysec`.
fn waits_about_a_second(samples: &[Sample]) -> bool {
    // The first write may have come just before an fsync, so its duration says nothing.
    let later_samples = samples.get(1..).unwrap_or_default();

    let slow_count = later_samples
        .iter()
        .filter(|sample| sample.replied - sample.sent >= MIN_HONEST_WAIT)
        .count();
    let fast_count = later_samples.len() - slow_count;

    slow_count >= MIN_SLOW_WAITS && fast_count <= MAX_FAST_WAITS
}

/// The result when the time is over.
fn verdict_after_timeout(policy: Policy, samples: &[Sample]) -> FsyncSupport {
    let any_on_disk = samples.iter().any(|sample| sample.on_disk);
    if policy == Policy::No && !any_on_disk {
        FsyncSupport::NoFsync
    } else {
        FsyncSupport::Unknown
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Consecutive samples with these durations in milliseconds.
    fn took(milliseconds: &[u64]) -> Vec<Sample> {
        let mut now = Duration::ZERO;
        let sample = |&took: &u64| {
            let sent = now;
            now += Duration::from_millis(took);

            Sample {
                sent,
                replied: now,
                on_disk: true,
            }
        };

        milliseconds.iter().map(sample).collect()
    }

    /// Checks the verdicts for waits of these lengths: under `everysec`, and under a policy that cannot be
    /// read. `None` means that more samples are needed.
    fn check(milliseconds: &[u64], of_every_second: Option<FsyncSupport>, of_hidden: Option<FsyncSupport>) {
        let samples = took(milliseconds);
        assert_eq!(
            verdict(Policy::EverySecond, &samples),
            of_every_second,
            "{milliseconds:?}"
        );

        assert_eq!(
            verdict(Policy::Unreadable, &samples),
            of_hidden,
            "{milliseconds:?}"
        );
    }

    #[test]
    fn replies_a_second_apart_are_honest_and_five_in_a_second_are_early() {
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
    fn policies_always_and_no_are_judged_by_one_reply_or_by_the_timeout() {
        assert_eq!(verdict(Policy::Always, &took(&[1])), Some(FsyncSupport::Honest));
        assert_eq!(verdict(Policy::No, &took(&[1])), Some(FsyncSupport::AnswersEarly));
        assert_eq!(verdict_after_timeout(Policy::No, &[]), FsyncSupport::NoFsync);
        assert_eq!(verdict_after_timeout(Policy::Always, &[]), FsyncSupport::Unknown);
    }
}
