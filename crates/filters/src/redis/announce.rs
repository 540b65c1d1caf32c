//! Adds (*announces*) keys to the Bloom filter on Redis.
//!
//! The filter is split into segments. Each segment has a head: the record on the server that names its
//! current table, and the one that a rebuild fills. A key is added to both. Its hash is also appended to a
//! *window*, a string of recently announced hashes, which a rebuild carries over.
//!
//! Each call of the script carries one *part*: some hashes of one segment. It also carries the head that this
//! process has cached. If the server has another head, the call changes nothing and is repeated.

use std::{future::poll_fn, ops::Range, pin::Pin, task::Poll};

use ::redis::{Cmd, Value};
use backends::{
    Ack, Error, ErrorKind, Result, Retry,
    redis_1::{Acknowledged, Batch, KeyedCommand, Wait},
};

use super::{
    HostedBloom,
    head::{CachedHead, Table},
    script::Script,
    stats::add,
};
use crate::blocked::rule;

/// The maximum number of arguments that a script unpacks at once. Lua allows about 8,000.
const MAX_SCRIPT_ARGS: usize = 4_000;
/// The number of arguments of `BITFIELD` that set one bit.
const ARGS_PER_BIT: usize = 4;
/// The maximum number of attempts while the head keeps changing. It changes when a rebuild starts or ends.
const MAX_ATTEMPTS: usize = 16;

/// The reply of the script if it has added the keys. Another number means that too many were announced
/// recently.
const ADDED: i64 = 1;

/// A range of the sorted hashes that all belong to one segment.
#[derive(Clone, Debug)]
struct SegmentHashes {
    segment: u16,
    hashes: Range<usize>,
}

/// The result of adding the hashes of one segment.
enum Outcome {
    Done,
    /// The hashes have to be added again: the cached head was outdated, or no acknowledgement covered the
    /// call.
    Outdated,
    /// The head does not exist.
    NoHead,
}

impl HostedBloom {
    /// Adds `hashes` to their segments, and repeats those whose cached head was outdated.
    pub(super) async fn add(&self, hashes: &[u64]) -> Result<()> {
        let mut hashes: Vec<_> = hashes.iter().map(|hash| (self.segment(*hash), *hash)).collect();
        hashes.sort_unstable();
        hashes.dedup();

        // The hashes are sorted by segment, so those of each segment are one range.
        let mut pending = Vec::new();
        let mut first = 0;
        for group in hashes.chunk_by(|one, other| one.0 == other.0) {
            pending.push(SegmentHashes {
                segment: group[0].0,
                hashes: first..first + group.len(),
            });
            first += group.len();
        }

        let hashes: Vec<_> = hashes.into_iter().map(|(_, hash)| hash).collect();
        for attempt in 0..MAX_ATTEMPTS {
            if attempt > 0 {
                add(&self.counters.repeated, pending.len());
            }

            pending = self.add_once(&hashes, &pending).await?;
            if pending.is_empty() {
                add(&self.counters.announced, hashes.len());
                return Ok(());
            }
        }

        let message = "the filter is rebuilt too often: leave more time between rebuilds";
        Err(Error::new(
            ErrorKind::Conflict,
            self.redis.backend(),
            "announce",
            message,
        ))
    }

    /// Makes one attempt to add the `pending` parts. Returns the parts that must be repeated.
    async fn add_once(&self, hashes: &[u64], pending: &[SegmentHashes]) -> Result<Vec<SegmentHashes>> {
        let cached = self.cached.load_full();
        let head_of = |part: &SegmentHashes| cached[usize::from(part.segment)].clone();
        let parts: Vec<_> = pending
            .iter()
            .flat_map(|part| self.split(part, head_of(part).as_deref()))
            .collect();

        let add_arguments = |index: usize, command: &mut Cmd| {
            let part: &SegmentHashes = &parts[index];
            self.append_arguments(
                part.segment,
                head_of(part).as_deref(),
                &hashes[part.hashes.clone()],
                command,
            );
        };

        let results = match Wait::for_ack(self.ack, self.ack_timeout) {
            None => {
                self.scripts
                    .run(&self.redis, Script::Announce, parts.len(), add_arguments)
                    .await?
            }
            Some(wait) => self.run_durably(parts.len(), add_arguments, wait).await?,
        };

        let mut retry = Vec::new();
        let mut orphans = Vec::new();
        for (part, result) in parts.iter().zip(results) {
            match self.outcome(part.segment, result)? {
                Outcome::Done => continue,
                Outcome::Outdated => {}
                Outcome::NoHead => {
                    let cached = head_of(part);
                    let tables = cached
                        .iter()
                        .flat_map(|cached| [&cached.serving, &cached.building]);
                    orphans.extend(tables.flatten().map(|(_, name)| name.clone()));
                }
            }

            retry.push(part.clone());
        }

        self.drop_orphans(orphans).await?;
        Ok(retry)
    }

    /// Deletes tables whose head was lost. Other processes may still read them, although announcements no
    /// longer update them.
    async fn drop_orphans(&self, mut tables: Vec<String>) -> Result<()> {
        if tables.is_empty() {
            return Ok(());
        }

        tables.dedup();
        let unlink = KeyedCommand::new(["UNLINK"]);

        let mut batch = Batch::with_capacity(tables.len());
        for name in &tables {
            batch.push_keyed(&unlink, name.as_bytes());
        }

        let replies = self.redis.connection()?.send("announce", &batch).await;
        replies.into_iter().try_for_each(|reply| reply.map(drop))
    }

    /// Splits a part so that the `BITFIELD` arguments of each call stay within `MAX_SCRIPT_ARGS` for each
    /// table. A hash sets up to `positions` bits.
    fn split(&self, part: &SegmentHashes, cached: Option<&CachedHead>) -> Vec<SegmentHashes> {
        let positions = cached.map_or(1, |cached| {
            let positions =
                |table: &Option<(Table, String)>| table.as_ref().map_or(1, |(table, _)| table.positions);
            positions(&cached.serving).max(positions(&cached.building))
        });

        let Range { start, end } = part.hashes.clone();
        let max_hashes = MAX_SCRIPT_ARGS / (ARGS_PER_BIT * usize::from(positions));

        let first = (start..end).step_by(max_hashes);
        first
            .map(|first| SegmentHashes {
                segment: part.segment,
                hashes: first..end.min(first + max_hashes),
            })
            .collect()
    }

    /// Appends the keys and arguments of `announce.lua`, which documents their order.
    fn append_arguments(&self, segment: u16, cached: Option<&CachedHead>, hashes: &[u64], command: &mut Cmd) {
        let keys = &self.keys[usize::from(segment)];
        let cached = cached.unwrap_or(&self.empty);
        let tables = [&cached.serving, &cached.building];

        // Redis keys. The head stands in for a table that does not exist.
        command.arg(&keys.head);

        for table in tables {
            command.arg(table.as_ref().map_or(&keys.head, |(_, name)| name));
        }

        command.arg(&keys.recent[0]).arg(&keys.recent[1]);

        // The expected head, and the limits of the window of recent hashes.
        let is_empty = cached.serving.is_none() && cached.building.is_none();
        command.arg(&cached.bytes[..]).arg(u8::from(is_empty));
        command.arg(self.settings.in_doubt_ms).arg(self.window_bytes);

        let packed: Vec<u8> = hashes.iter().flat_map(|hash| hash.to_be_bytes()).collect();
        command.arg(packed);

        for table in tables {
            command.arg(table.as_ref().map_or(0, |(table, _)| table.bytes()));
        }

        // The arguments of `BITFIELD` for both tables, after their counts.
        let bits = tables.map(|table| {
            table
                .as_ref()
                .map_or_else(Vec::new, |(table, _)| bits(table, hashes))
        });

        for bits in &bits {
            command.arg(bits.len() * ARGS_PER_BIT);
        }

        for bit in bits.iter().flatten() {
            command.arg("SET").arg("u1").arg(*bit).arg(1);
        }
    }

    /// Interprets the reply of the script. If the cached head was outdated, the reply is the current one.
    fn outcome(&self, segment: u16, result: Result<Value>) -> Result<Outcome> {
        match result? {
            Value::Int(ADDED) => Ok(Outcome::Done),
            Value::Int(_) => {
                add(&self.counters.overloaded, 1);
                let message = "too many keys were announced lately";

                Err(Error::new(
                    ErrorKind::Overloaded,
                    self.redis.backend(),
                    "announce",
                    message,
                ))
            }
            Value::BulkString(head) => {
                self.update_head(segment, &head)?;
                Ok(if head.is_empty() {
                    Outcome::NoHead
                } else {
                    Outcome::Outdated
                })
            }
            // This comes from `run_durably`, for a call that no acknowledgement covered.
            Value::Nil => Ok(Outcome::Outdated),
            _ => Err(self.unexpected_reply("announce")),
        }
    }

    /// Runs `count` calls of the script, waits for replicas or disks, and returns the results in order. A
    /// result is `Nil` if the call ran but its acknowledgement is unknown.
    async fn run_durably(
        &self,
        count: usize,
        add_arguments: impl Fn(usize, &mut Cmd) + Send + Sync,
        wait: Wait,
    ) -> Result<Vec<Result<Value>>> {
        // On a single server, a replica or disk that has the last write has all earlier ones, so only the
        // last call waits. On a cluster, each call may go to another server.
        let first_durable = if self.redis.backend() == "redis" {
            count.saturating_sub(1)
        } else {
            0
        };

        let mut results = if first_durable == 0 {
            Vec::with_capacity(count)
        } else {
            self.scripts
                .run(&self.redis, Script::Announce, first_durable, &add_arguments)
                .await?
        };

        let durable = (first_durable..count).map(|index| {
            let add_arguments = &add_arguments;
            async move {
                let add_arguments = move |command: &mut Cmd| add_arguments(index, command);
                self.scripts
                    .run_durably(&self.redis, Script::Announce, wait, add_arguments)
                    .await
            }
        });

        for acknowledged in join_all(durable).await {
            results.push(match acknowledged {
                Ok(acknowledged) => match missing_ack(self.ack, &acknowledged) {
                    // A call that changed nothing needs no acknowledgement.
                    Some(missing_ack) if acknowledged.value == Value::Int(ADDED) => {
                        add(&self.counters.unacknowledged, 1);
                        let kind = ErrorKind::Unavailable;
                        let backend = self.redis.backend();

                        // An announcement can be repeated safely.
                        Err(Error::new(kind, backend, "announce", missing_ack).with_retry(Retry::Safe))
                    }
                    _ => Ok(acknowledged.value),
                },
                Err(error) => Err(error),
            });
        }

        // If the last call wrote nothing, its wait did not cover the earlier calls, so they must be repeated.
        if !matches!(results.last(), Some(Ok(Value::Int(ADDED)))) {
            for result in &mut results[..first_durable] {
                if matches!(result, Ok(Value::Int(ADDED))) {
                    *result = Ok(Value::Nil);
                }
            }
        }

        Ok(results)
    }
}

/// Returns the bits of `hashes` in `table`, numbered as on a server: from the highest bit of each byte.
fn bits(table: &Table, hashes: &[u64]) -> Vec<u64> {
    let mut bits = Vec::with_capacity(hashes.len() * usize::from(table.positions));
    for hash in hashes {
        let block = table.block(*hash);
        for (word, mut remaining) in (0..).zip(block.bits) {
            while remaining != 0 {
                let bit = u64::from(remaining.trailing_zeros());

                // `^ 7` reverses the order of the bits within a byte.
                bits.push(block.index * rule::BITS + word * 64 + (bit ^ 7));
                remaining &= remaining - 1;
            }
        }
    }

    bits
}

/// Describes which acknowledgement is missing, if any.
fn missing_ack(ack: Ack, acknowledged: &Acknowledged) -> Option<String> {
    let Acknowledged {
        replicas, fsynced, ..
    } = *acknowledged;

    match ack {
        _ if ack.is_satisfied(replicas, fsynced) => None,
        Ack::Fsync {
            local,
            replicas: wanted,
        } => Some(format!(
            "on the disks of {replicas} of {wanted} replicas{}",
            if local && !fsynced {
                ", and not on the master's"
            } else {
                ""
            }
        )),
        _ => Some(format!("received by {replicas} replicas")),
    }
}

/// Runs all futures concurrently, and returns their results in order.
async fn join_all<F: Future>(futures: impl Iterator<Item = F>) -> Vec<F::Output> {
    let mut futures: Vec<Pin<Box<F>>> = futures.map(Box::pin).collect();
    let mut outputs: Vec<Option<F::Output>> = futures.iter().map(|_| None).collect();
    poll_fn(|context| {
        for (future, output) in futures.iter_mut().zip(&mut outputs) {
            if output.is_none()
                && let Poll::Ready(ready) = future.as_mut().poll(context)
            {
                *output = Some(ready);
            }
        }

        if outputs.iter().all(Option::is_some) {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    })
    .await;

    outputs.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bits_are_where_a_server_counts_them() {
        let table = Table {
            epoch: 1,
            token: 1,
            blocks: 10,
            planned: 100,
            positions: 7,
        };

        for hash in (1..100_u64).map(|n| n.wrapping_mul(0x9E37_79B9_7F4A_7C15)) {
            let block = table.block(hash);
            let mut string = vec![0_u8; 640];
            for bit in bits(&table, &[hash]) {
                string[bit as usize / 8] |= 0x80 >> (bit % 8);
            }

            let mut expected = vec![0_u8; 640];
            for (word, bits) in block.bits.iter().enumerate() {
                let offset = block.index as usize * 64 + word * 8;
                expected[offset..offset + 8].copy_from_slice(&bits.to_le_bytes());
            }

            assert_eq!(string, expected);
        }
    }
}
