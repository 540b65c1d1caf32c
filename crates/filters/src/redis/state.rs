//! Computes the [`State`] of the Bloom filter on Redis. The number of keys is not stored, and is estimated
//! from the number of set bits.
//!
//! The filter is split into segments, each with a *head* that names its *serving* table: the bits that answer
//! checks. A key is *unsettled* from when it is added until the write of its row has ended.

use ::redis::{Cmd, Value};
use backends::{
    __private::redis::{Batch, Reply},
    Result,
};

use super::{
    HostedBloom,
    head::{BLOCK_BYTES, NamedTable, Table},
};
use crate::{State, blocked::rule, rate};

/// The number of bytes in which bits are counted. For a larger filter, only the beginning of each segment is
/// counted.
const MAX_COUNTED_BYTES: u64 = 64 << 20;

/// What a server reports about one segment.
struct SegmentCounts {
    /// The number of set bits in the counted part of the table.
    set_bits: u64,
    /// The actual size of the table; 0 if it is gone.
    table_bytes: u64,
    /// The sizes of the two *windows*, the strings with the recently added hashes.
    window_bytes: [u64; 2],
}

/// The result of one attempt to read the state.
struct StateAttempt {
    state: State,
    /// Whether a head names a table that is gone, is truncated, or may have lost keys.
    has_missing_table: bool,
}

impl HostedBloom {
    pub(super) async fn read_state(&self) -> Result<State> {
        let attempt = self.read_state_once().await?;
        if !attempt.has_missing_table {
            return Ok(attempt.state);
        }

        // A table was lost, or was replaced after the heads were read. Try once more.
        Ok(self.read_state_once().await?.state)
    }

    async fn read_state_once(&self) -> Result<StateAttempt> {
        let mut state = State::none();
        state.rebuilding = self.refresh_heads("state").await?;

        let heads = self.heads.load_full();
        let mut tables: Vec<Option<&NamedTable>> =
            heads.iter().map(|head| head.as_ref()?.serving.as_ref()).collect();
        let mut has_missing_table = self.remove_unconfirmed(&mut tables).await?;
        let counts = self.read_counts(&tables).await?;

        let mut estimated_keys = 0.0;
        let mut rate_sum = 0.0;
        for (counts, table) in counts.iter().zip(tables) {
            // All recently added keys count as unsettled, since the server does not know which writes have
            // ended. A window has 8 bytes for each hash, after a header of the same size.
            for window_bytes in counts.window_bytes {
                state.unsettled += (window_bytes / 8).saturating_sub(1);
            }

            let table = match table {
                Some(NamedTable { table, .. }) if table.bytes() == counts.table_bytes => table,
                _ => {
                    has_missing_table |= table.is_some();
                    // Without a table, every answer is `Maybe`: a false-positive rate of 1.
                    rate_sum += 1.0;
                    continue;
                }
            };

            state.epoch = state.epoch.max(table.epoch);
            state.planned = state.planned.max(table.planned);
            state.size_bytes += table.bytes();

            let positions = table.positions.into();
            // The counted part is a sample, whose density stands for all blocks of the table.
            let keys_per_block = estimate_keys(counts.set_bits, self.counted_bytes(table) * 8, positions);
            let keys_in_segment = keys_per_block * table.blocks as f64;
            estimated_keys += keys_in_segment;
            rate_sum += rate::blocked(table.blocks, keys_in_segment.round() as u64, positions);
        }

        state.len = estimated_keys.round() as u64;
        state.expected_rate = rate_sum / self.segment_keys.len() as f64;
        Ok(StateAttempt {
            state,
            has_missing_table,
        })
    }

    /// Removes those of the segments' `tables` that may have lost keys. Returns whether there were any.
    async fn remove_unconfirmed(&self, tables: &mut [Option<&NamedTable>]) -> Result<bool> {
        let existing: Vec<(u16, Table)> = (0..)
            .zip(&*tables)
            .filter_map(|(segment, named)| Some((segment, (*named)?.table)))
            .collect();

        let confirmed = self.confirm_tables(&existing).await?;
        for ((segment, _), is_confirmed) in existing.iter().zip(&confirmed) {
            if !is_confirmed {
                tables[usize::from(*segment)] = None;
            }
        }
        Ok(confirmed.contains(&false))
    }

    /// Reads the counts of all segments. `tables` has the serving table of each.
    async fn read_counts(&self, tables: &[Option<&NamedTable>]) -> Result<Vec<SegmentCounts>> {
        const COMMANDS_PER_SEGMENT: usize = 4;

        let mut batch = Batch::with_capacity(tables.len() * COMMANDS_PER_SEGMENT);
        let mut command = Cmd::new();
        for (keys, table) in self.segment_keys.iter().zip(tables) {
            // A segment without a table sends the same commands, so that all have as many replies.
            let (name, last_byte) = match table {
                Some(NamedTable { table, name }) => (name, self.counted_bytes(table) - 1),
                None => (&keys.head, 0),
            };

            command.clear();
            batch.push(command.arg("BITCOUNT").arg(name).arg(0).arg(last_byte));

            for key in [name, &keys.recent[0], &keys.recent[1]] {
                command.clear();
                batch.push(command.arg("STRLEN").arg(key));
            }
        }

        let mut numbers = Vec::with_capacity(batch.len());
        for reply in self.redis.connection()?.send("state", &batch).await {
            let Value::Int(number) = reply?.into_value() else {
                return Err(self.unexpected_reply("state"));
            };
            numbers.push(u64::try_from(number).unwrap_or_default());
        }

        let (segments, _) = numbers.as_chunks::<COMMANDS_PER_SEGMENT>();
        let counts = segments
            .iter()
            .map(|&[set_bits, table_bytes, window_bytes @ ..]| SegmentCounts {
                set_bits,
                table_bytes,
                window_bytes,
            });
        Ok(counts.collect())
    }

    /// Returns the number of bytes at the start of `table` in which bits are counted: whole blocks, and at
    /// least one.
    fn counted_bytes(&self, table: &Table) -> u64 {
        let max_bytes = MAX_COUNTED_BYTES / u64::from(self.settings.segments);
        let max_blocks = (max_bytes / BLOCK_BYTES).max(1);
        table.bytes().min(max_blocks * BLOCK_BYTES)
    }

    /// Reads and caches the heads of all segments. Returns whether a rebuild holds its lock.
    pub(super) async fn refresh_heads(&self, op: &'static str) -> Result<bool> {
        let mut batch = Batch::with_capacity(self.segment_keys.len() + 1);
        let mut command = Cmd::new();
        for keys in &self.segment_keys {
            command.clear();
            batch.push(command.arg("GET").arg(&keys.head));
        }

        command.clear();
        batch.push(command.arg("EXISTS").arg(self.segment_keys[0].lock()));

        let mut replies = self.redis.connection()?.send(op, &batch).await.into_iter();
        for (segment, reply) in (0..self.settings.segments).zip(replies.by_ref()) {
            match reply?.into_value() {
                Value::Nil => self.update_head(segment, &[])?,
                Value::BulkString(head) => self.update_head(segment, &head)?,
                _ => return Err(self.unexpected_reply(op)),
            }
        }

        let lock_reply = replies.next().transpose()?;
        match lock_reply.map(Reply::into_value) {
            Some(Value::Int(exists)) => Ok(exists > 0),
            _ => Err(self.unexpected_reply(op)),
        }
    }
}

/// Estimates the number of keys in a block from the share of set bits.
fn estimate_keys(set_bits: u64, total_bits: u64, positions: u32) -> f64 {
    rate::keys_from_bits(set_bits, total_bits, rate::bits_per_blocked_key(positions)) * rule::BITS as f64
        / total_bits as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_of_keys_is_estimated_from_the_bits() {
        let blocks = 2_000;
        let positions = 7;

        // A table in memory, filled with 100,000 keys by the same rule as on the server.
        let mut table = vec![[0_u64; rule::WORDS]; blocks];
        for hash in (1..=100_000_u64).map(|n| xxhash_rust::xxh3::xxh3_64(&n.to_le_bytes())) {
            let block = rule::block(hash, blocks as u64, positions);
            let words = &mut table[block.index as usize];
            words
                .iter_mut()
                .zip(block.bits)
                .for_each(|(word, bits)| *word |= bits);
        }

        let set: u64 = table
            .iter()
            .flatten()
            .map(|word| u64::from(word.count_ones()))
            .sum();

        let found = estimate_keys(set, blocks as u64 * rule::BITS, positions) * blocks as f64;
        assert!((found / 100_000.0 - 1.0).abs() < 0.01, "{found}");

        // The predicted false-positive rate must also match the one that absent keys show.
        let absent_keys = (1..=400_000_u64).map(|n| xxhash_rust::xxh3::xxh3_64(&(n << 32).to_le_bytes()));
        let is_there = |hash: &u64| {
            let block = rule::block(*hash, blocks as u64, positions);
            table[block.index as usize]
                .iter()
                .zip(block.bits)
                .all(|(word, bits)| word & bits == bits)
        };

        let observed = absent_keys.filter(is_there).count() as f64 / 400_000.0;
        let expected = rate::blocked(blocks as u64, 100_000, positions);
        assert!((observed / expected - 1.0).abs() < 0.06, "{observed} {expected}");
    }

    #[test]
    fn the_estimate_is_finite_for_an_empty_and_a_full_table() {
        assert_eq!(estimate_keys(0, 512, 7), 0.0);
        let full = estimate_keys(512, 512, 7);
        assert!(
            full.is_finite() && rate::blocked(1, full.round() as u64, 7) > 0.9,
            "{full}"
        );
    }
}
