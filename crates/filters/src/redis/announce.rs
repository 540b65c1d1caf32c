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
    __private::redis::{Acknowledged, Batch, KeyedCommand, Wait},
    Ack, Error, ErrorKind, Result, Retry,
};

use super::{
    HostedBloom,
    head::{CachedHead, NamedTable, Table},
    script::Script,
    stats::increment,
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
struct Part {
    segment: u16,
    range: Range<usize>,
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
    pub(super) async fn add_hashes(&self, hashes: &[u64]) -> Result<()> {
        let (hashes, mut pending) = self.group_by_segment(hashes);
        self.check_fit(&pending)?;

        for attempt in 0..MAX_ATTEMPTS {
            if attempt > 0 {
                increment(&self.counters.repeated, pending.len());
            }

            pending = self.add_once(&hashes, &pending).await?;
            if pending.is_empty() {
                increment(&self.counters.announced, hashes.len());
                return Ok(());
            }
        }

        let message =
            "cannot add the keys, because the filter is rebuilt too often: leave more time between rebuilds";
        Err(Error::new(
            ErrorKind::Conflict,
            self.redis.backend(),
            "announce",
            message,
        ))
    }

    /// Sorts `hashes` by segment, without duplicates. Returns them, and one part for each of their segments.
    fn group_by_segment(&self, hashes: &[u64]) -> (Vec<u64>, Vec<Part>) {
        let mut pairs: Vec<_> = hashes
            .iter()
            .map(|hash| (self.segment_of(*hash), *hash))
            .collect();
        pairs.sort_unstable();
        pairs.dedup();

        let mut sorted = Vec::with_capacity(pairs.len());
        let mut parts: Vec<Part> = Vec::new();
        for (index, (segment, hash)) in pairs.into_iter().enumerate() {
            sorted.push(hash);
            match parts.last_mut() {
                Some(part) if part.segment == segment => part.range.end += 1,
                _ => parts.push(Part {
                    segment,
                    range: index..index + 1,
                }),
            }
        }

        (sorted, parts)
    }

    /// Refuses parts that not even an empty window holds. The script would fill the window with their first
    /// hashes, and then report an overload that no retry gets past.
    fn check_fit(&self, parts: &[Part]) -> Result<()> {
        // The header of a window takes 8 bytes, as does each hash.
        let capacity = (self.window_bytes / 8).saturating_sub(1);
        let largest = parts.iter().map(|part| part.range.len()).max().unwrap_or(0);
        if largest as u64 <= capacity {
            return Ok(());
        }

        let message = format!(
            "cannot announce {largest} keys to one segment in one call: each segment is limited to its share of max_unsettled, {capacity} keys; announce them in smaller batches"
        );
        Err(Error::new(
            ErrorKind::Invalid,
            self.redis.backend(),
            "announce",
            message,
        ))
    }

    /// Makes one attempt to add the `pending` parts. Returns the parts that must be repeated.
    async fn add_once(&self, hashes: &[u64], pending: &[Part]) -> Result<Vec<Part>> {
        let heads = self.heads.load_full();
        let head_of = |part: &Part| {
            heads[usize::from(part.segment)]
                .as_deref()
                .unwrap_or(&self.empty_head)
        };

        let mut parts = Vec::with_capacity(pending.len());
        for part in pending {
            parts.extend(split_for_script(part, head_of(part)));
        }

        let add_arguments = |index: usize, command: &mut Cmd| {
            let part = &parts[index];
            self.append_arguments(part.segment, head_of(part), &hashes[part.range.clone()], command);
        };

        // `ack` says whether replicas or disks must have the write before it counts.
        let results = match Wait::for_ack(self.ack, self.ack_timeout) {
            None => {
                self.scripts
                    .run(&self.redis, Script::Announce, parts.len(), add_arguments)
                    .await?
            }
            Some(wait) => self.run_durably(parts.len(), add_arguments, wait).await?,
        };

        let mut retry = Vec::new();
        let mut orphaned_tables = Vec::new();
        for (part, result) in parts.iter().zip(results) {
            match self.handle_reply(part.segment, result?)? {
                Outcome::Done => {}
                Outcome::Outdated => retry.push(part.clone()),
                // The cache has no head now, so the repetition lets the script create an empty one.
                Outcome::NoHead => {
                    orphaned_tables.extend(head_of(part).tables().map(|table| table.name.clone()));
                    retry.push(part.clone());
                }
            }
        }

        self.delete_orphaned_tables(orphaned_tables).await?;
        Ok(retry)
    }

    /// Deletes tables whose head was lost. Other processes may still read them, although announcements no
    /// longer update them.
    async fn delete_orphaned_tables(&self, mut tables: Vec<String>) -> Result<()> {
        if tables.is_empty() {
            return Ok(());
        }

        // Several parts of one segment name the same tables.
        tables.dedup();
        let unlink = KeyedCommand::new(["UNLINK"]);

        let mut batch = Batch::with_capacity(tables.len());
        for name in &tables {
            batch.push_keyed(&unlink, name.as_bytes());
        }

        let replies = self.redis.connection()?.send("announce", &batch).await;
        replies.into_iter().try_for_each(|reply| reply.map(drop))
    }

    /// Appends the keys and arguments of `announce.lua`, which documents their order.
    fn append_arguments(&self, segment: u16, head: &CachedHead, hashes: &[u64], command: &mut Cmd) {
        let keys = &self.segment_keys[usize::from(segment)];
        let tables = [head.serving.as_ref(), head.building.as_ref()];

        // The Redis keys.
        command.arg(&keys.head);
        for table in tables {
            command.arg(keys.name_or_placeholder(table));
        }
        command.arg(&keys.recent[0]).arg(&keys.recent[1]);

        // The expected head, and whether the script may create it if the server has none. That is allowed
        // only for a head without tables.
        let has_no_tables = head.serving.is_none() && head.building.is_none();
        command.arg(&head.bytes[..]).arg(u8::from(has_no_tables));

        // The limits of the window, and the hashes to append to it.
        let hash_bytes: Vec<u8> = hashes.iter().flat_map(|hash| hash.to_be_bytes()).collect();
        command.arg(self.settings.in_doubt_ms).arg(self.window_bytes);
        command.arg(hash_bytes);

        // The expected size of each table.
        for table in tables {
            command.arg(table.map_or(0, |named| named.table.bytes()));
        }

        // The number of `BITFIELD` arguments for each table, and then these arguments.
        let offsets_by_table = tables.map(|table| match table {
            Some(NamedTable { table, .. }) => bit_offsets(table, hashes),
            None => Vec::new(),
        });
        for offsets in &offsets_by_table {
            command.arg(offsets.len() * ARGS_PER_BIT);
        }
        for offset in offsets_by_table.iter().flatten() {
            command.arg("SET").arg("u1").arg(*offset).arg(1);
        }
    }

    /// Interprets the reply of the script. If the cached head was outdated, the reply is the current one,
    /// which replaces it in the cache.
    fn handle_reply(&self, segment: u16, reply: Value) -> Result<Outcome> {
        match reply {
            Value::Int(ADDED) => Ok(Outcome::Done),
            Value::Int(_) => {
                increment(&self.counters.overloaded, 1);
                let message = "too many keys were announced recently; retry later, or raise max_unsettled";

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
        let is_single_server = self.redis.backend() == "redis";
        let first_waiting_call = if is_single_server {
            count.saturating_sub(1)
        } else {
            0
        };

        let mut results = if first_waiting_call == 0 {
            Vec::with_capacity(count)
        } else {
            self.scripts
                .run(&self.redis, Script::Announce, first_waiting_call, &add_arguments)
                .await?
        };

        let waiting_calls = (first_waiting_call..count).map(|index| {
            let add_arguments = &add_arguments;
            async move {
                let add_arguments = move |command: &mut Cmd| add_arguments(index, command);
                self.scripts
                    .run_durably(&self.redis, Script::Announce, wait, add_arguments)
                    .await
            }
        });

        for result in join_all(waiting_calls).await {
            results.push(result.and_then(|acknowledged| self.require_ack(acknowledged)));
        }

        // If the last call wrote nothing, its wait did not cover the earlier calls, so they must be repeated.
        let has_last_call_written = matches!(results.last(), Some(Ok(Value::Int(ADDED))));
        if !has_last_call_written {
            for result in &mut results[..first_waiting_call] {
                if matches!(result, Ok(Value::Int(ADDED))) {
                    *result = Ok(Value::Nil);
                }
            }
        }

        Ok(results)
    }

    /// Returns the reply of a call, or an error if too few replicas or disks have its write.
    fn require_ack(&self, acknowledged: Acknowledged) -> Result<Value> {
        // A call that changed nothing needs no acknowledgement.
        if acknowledged.value == Value::Int(ADDED)
            && let Some(message) = missing_ack(self.ack, &acknowledged)
        {
            increment(&self.counters.unacknowledged, 1);
            let error = Error::new(ErrorKind::Unavailable, self.redis.backend(), "announce", message);

            // An announcement can be repeated safely.
            return Err(error.with_retry(Retry::Safe));
        }

        Ok(acknowledged.value)
    }
}

/// Splits a part so that the `BITFIELD` arguments of each call stay within `MAX_SCRIPT_ARGS` for each table.
fn split_for_script(part: &Part, head: &CachedHead) -> impl Iterator<Item = Part> + use<> {
    let bits_per_hash = head
        .tables()
        .map(|named| named.table.positions)
        .max()
        .unwrap_or(1);
    let max_hashes = MAX_SCRIPT_ARGS / (ARGS_PER_BIT * usize::from(bits_per_hash));

    let segment = part.segment;
    let end = part.range.end;
    part.range.clone().step_by(max_hashes).map(move |start| Part {
        segment,
        range: start..end.min(start + max_hashes),
    })
}

/// Returns the offsets of the bits that `hashes` set in `table`, numbered as on a server: from the highest
/// bit of each byte.
fn bit_offsets(table: &Table, hashes: &[u64]) -> Vec<u64> {
    let mut offsets = Vec::with_capacity(hashes.len() * usize::from(table.positions));
    for hash in hashes {
        // All bits of a hash lie in one block, which consists of 64-bit words.
        let block = table.block(*hash);
        for (word_index, mut mask) in (0..).zip(block.bits) {
            let word_offset = block.index * rule::BITS + word_index * 64;

            while mask != 0 {
                let lowest_bit = u64::from(mask.trailing_zeros());
                mask ^= 1 << lowest_bit;

                // `^ 7` reverses the order of the bits within a byte.
                offsets.push(word_offset + (lowest_bit ^ 7));
            }
        }
    }

    offsets
}

/// Describes which acknowledgement is missing, if any.
fn missing_ack(ack: Ack, acknowledged: &Acknowledged) -> Option<String> {
    let Acknowledged {
        replicas, fsynced, ..
    } = *acknowledged;

    if ack.is_satisfied(replicas, fsynced) {
        return None;
    }

    let Ack::Fsync {
        local,
        replicas: required,
    } = ack
    else {
        return Some(format!(
            "too few acknowledgements: the keys were received by {replicas} replicas"
        ));
    };

    let mut message = format!(
        "too few acknowledgements: the keys are on disk on {replicas} of {required} required replicas"
    );
    if local && !fsynced {
        message.push_str(", and not on the primary's disk");
    }
    Some(message)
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
    fn bit_offsets_follow_the_bit_order_of_redis() {
        let table = Table {
            epoch: 1,
            token: 1,
            blocks: 10,
            planned: 100,
            positions: 7,
        };

        for hash in (1..100_u64).map(|n| n.wrapping_mul(0x9E37_79B9_7F4A_7C15)) {
            let block = table.block(hash);
            // Set the bits as Redis does, from the highest bit of each byte, in 10 blocks of 64 bytes.
            let mut string = vec![0_u8; 640];
            for bit in bit_offsets(&table, &[hash]) {
                string[bit as usize / 8] |= 0x80 >> (bit % 8);
            }

            // The result must be the words of the block in little-endian order.
            let mut expected = vec![0_u8; 640];
            for (word, bits) in block.bits.iter().enumerate() {
                let offset = block.index as usize * 64 + word * 8;
                expected[offset..offset + 8].copy_from_slice(&bits.to_le_bytes());
            }

            assert_eq!(string, expected);
        }
    }
}
