//! Computes the [`State`] of the Bloom filter on Redis. The number of keys is not stored, and is estimated
//! from the number of set bits.
//!
//! The filter is split into segments, each with a *head* that names its table of bits.

use ::redis::{Cmd, Value};
use backends::{Result, redis_1::Batch};

use super::{
    HostedBloom,
    head::{BLOCK_BYTES, Table},
};
use crate::{State, blocked::rule, rate};

/// The number of bytes in which bits are counted. For a larger filter, only the beginning of each segment is
/// counted.
const MAX_COUNTED_BYTES: u64 = 64 << 20;

impl HostedBloom {
    pub(super) async fn read_state(&self) -> Result<State> {
        match self.read_state_once().await? {
            (state, true) => Ok(state),
            // A table was lost, or was replaced after the heads were read. Try once more.
            (_, false) => self.read_state_once().await.map(|(state, _)| state),
        }
    }

    /// Returns the state, and whether all tables named by the heads exist.
    async fn read_state_once(&self) -> Result<(State, bool)> {
        let rebuilding = self.read_heads("state").await?;
        let cached = self.cached.load_full();

        let tables = || {
            cached
                .iter()
                .map(|cached| cached.as_ref().and_then(|cached| cached.serving.as_ref()))
        };

        let max_per_segment = (MAX_COUNTED_BYTES / u64::from(self.settings.segments)).max(BLOCK_BYTES);
        // The number of bytes to count in a table, in whole blocks.
        let counted = |table: &Table| table.bytes().min(max_per_segment / BLOCK_BYTES * BLOCK_BYTES);
        let mut batch = Batch::with_capacity(self.keys.len() * 4);

        // Four numbers for each segment: the set bits, the size of the table, and the sizes of both windows.
        let mut command = Cmd::new();
        for (keys, table) in self.keys.iter().zip(tables()) {
            // A segment without a table uses its head as a placeholder, so that every segment has four
            // replies.
            let (name, last) = table.map_or((&keys.head, 0), |(table, name)| (name, counted(table) - 1));
            command.clear();
            batch.push(command.arg("BITCOUNT").arg(name).arg(0).arg(last));

            for name in [name, &keys.recent[0], &keys.recent[1]] {
                command.clear();
                batch.push(command.arg("STRLEN").arg(name));
            }
        }

        let mut counts = Vec::with_capacity(batch.len());
        for reply in self.redis.connection()?.send("state", &batch).await {
            let Value::Int(count) = reply?.into_value() else {
                return Err(self.unexpected_reply("state"));
            };
            counts.push(u64::try_from(count).unwrap_or_default());
        }

        let mut state = State::none();
        let mut all_exist = true;
        let mut len = 0.0;
        let mut rate_sum = 0.0;
        state.rebuilding = rebuilding;

        for ([set_bits, table_bytes, windows @ ..], table) in counts.as_chunks::<4>().0.iter().zip(tables()) {
            // A window of recently announced keys has 8 bytes for each, and a mark of the same size.
            for window_bytes in windows {
                state.unsettled += (window_bytes / 8).saturating_sub(1);
            }

            let existing = table.filter(|(table, _)| table.bytes() == *table_bytes);
            all_exist &= existing.is_some() == table.is_some();

            let Some((table, _)) = existing else {
                // Without a table, every answer is `Maybe`.
                rate_sum += 1.0;
                continue;
            };

            state.epoch = state.epoch.max(table.epoch);
            state.planned = state.planned.max(table.planned);
            state.size_bytes += table.bytes();

            let positions = table.positions.into();
            let segment_keys = estimate_keys(*set_bits, counted(table) * 8, positions) * table.blocks as f64;
            len += segment_keys;
            rate_sum += rate::blocked(table.blocks, segment_keys.round() as u64, positions);
        }

        state.len = len.round() as u64;
        state.expected_rate = rate_sum / self.keys.len() as f64;
        Ok((state, all_exist))
    }

    /// Reads the heads of all segments. Returns whether a rebuild is running.
    pub(super) async fn read_heads(&self, op: &'static str) -> Result<bool> {
        let mut batch = Batch::with_capacity(self.keys.len() + 1);
        let mut command = Cmd::new();
        for keys in &self.keys {
            command.clear();
            batch.push(command.arg("GET").arg(&keys.head));
        }

        command.clear();
        batch.push(command.arg("EXISTS").arg(self.keys[0].lock()));

        let mut replies = self.redis.connection()?.send(op, &batch).await.into_iter();
        for (segment, reply) in (0..self.settings.segments).zip(replies.by_ref()) {
            match reply?.into_value() {
                Value::Nil => self.update_head(segment, &[])?,
                Value::BulkString(head) => self.update_head(segment, &head)?,
                _ => return Err(self.unexpected_reply(op)),
            }
        }

        match replies
            .next()
            .transpose()?
            .map(backends::redis_1::Reply::into_value)
        {
            Some(Value::Int(exists)) => Ok(exists > 0),
            _ => Err(self.unexpected_reply(op)),
        }
    }
}

/// Returns the expected share of a block's bits that one key sets. Several positions may select the same bit.
fn set_ratio_per_key(positions: u32) -> f64 {
    1.0 - (1.0 - 1.0 / rule::BITS as f64).powf(positions.into())
}

/// Estimates the number of keys in a block from the share of set bits. Keys are distributed over blocks as in
/// a Poisson process, so `e^(-keys * set_ratio_per_key)` of the bits are zero.
fn estimate_keys(set: u64, bits: u64, positions: u32) -> f64 {
    // A full table counts as having half a zero bit, which keeps the logarithm finite.
    let zero = (bits.saturating_sub(set) as f64).max(0.5) / bits as f64;
    -zero.ln() / set_ratio_per_key(positions)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_of_keys_is_estimated_from_the_bits() {
        let blocks = 2_000;
        let positions = 7;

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
    fn the_empty_and_the_full_have_a_number_of_keys() {
        assert_eq!(estimate_keys(0, 512, 7), 0.0);
        let full = estimate_keys(512, 512, 7);
        assert!(
            full.is_finite() && rate::blocked(1, full.round() as u64, 7) > 0.9,
            "{full}"
        );
    }
}
