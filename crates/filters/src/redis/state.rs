//! Computes the state of the filter from its tables.

use ::redis::{Cmd, Value};
use backends::{Result, redis_1::Batch};

use super::{
    HostedBloom,
    head::{BLOCK, Table},
};
use crate::{State, blocked::rule, rate};

/// The number of bytes in which bits are counted. For a larger filter, only the beginning of each segment is
/// counted.
const COUNTED: u64 = 64 << 20;

impl HostedBloom {
    pub(super) async fn survey(&self) -> Result<State> {
        match self.look_at_tables().await? {
            (state, true) => Ok(state),
            // A table was lost, or was replaced after the heads were read. Try once more.
            (_, false) => self.look_at_tables().await.map(|(state, _)| state),
        }
    }

    /// Returns the state, and whether all tables named by the heads exist.
    async fn look_at_tables(&self) -> Result<(State, bool)> {
        let rebuilding = self.read_heads("state").await?;
        let cached = self.cached.load_full();

        let tables = || {
            cached
                .iter()
                .map(|cached| cached.as_ref().and_then(|cached| cached.serving.as_ref()))
        };

        let most = (COUNTED / u64::from(self.settings.segments)).max(BLOCK);
        let counted = |table: &Table| table.bytes().min(most / BLOCK * BLOCK);
        let mut batch = Batch::with_capacity(self.names.len() * 4);

        let mut command = Cmd::new();
        for (names, table) in self.names.iter().zip(tables()) {
            let (name, last) = table.map_or((&names.head, 0), |(table, name)| (name, counted(table) - 1));
            command.clear();
            batch.push(command.arg("BITCOUNT").arg(name).arg(0).arg(last));

            for name in [name, &names.recent[0], &names.recent[1]] {
                command.clear();
                batch.push(command.arg("STRLEN").arg(name));
            }
        }

        let mut counts = Vec::with_capacity(batch.len());
        for reply in self.redis.connection()?.send("state", &batch).await {
            let Value::Int(count) = reply?.into_value() else {
                return Err(self.unlike("state"));
            };
            counts.push(u64::try_from(count).unwrap_or_default());
        }

        let mut state = State::none();
        let mut is_whole = true;
        let mut len = 0.0;
        let mut rates = 0.0;
        state.rebuilding = rebuilding;

        for (counts, table) in counts.chunks_exact(4).zip(tables()) {
            // Each window has a mark of the same size as a key.
            state.unsettled += counts[2..]
                .iter()
                .map(|bytes| (bytes / 8).saturating_sub(1))
                .sum::<u64>();

            let there = table.filter(|(table, _)| table.bytes() == counts[1]);
            is_whole &= there.is_some() == table.is_some();

            let Some((table, _)) = there else {
                rates += 1.0;
                continue;
            };

            state.epoch = state.epoch.max(table.epoch);
            state.planned = state.planned.max(table.planned);
            state.size_bytes += table.bytes();

            let positions = table.positions.into();
            let keys = keys(counts[0], counted(table) * 8, positions) * table.blocks as f64;
            len += keys;
            rates += rate::blocked(table.blocks, keys.round() as u64, positions);
        }

        state.len = len.round() as u64;
        state.expected_rate = rates / self.names.len() as f64;
        Ok((state, is_whole))
    }

    /// Reads the heads of all segments. Returns whether a rebuild is running.
    pub(super) async fn read_heads(&self, op: &'static str) -> Result<bool> {
        let mut batch = Batch::with_capacity(self.names.len() + 1);
        let mut command = Cmd::new();
        for names in &self.names {
            command.clear();
            batch.push(command.arg("GET").arg(&names.head));
        }

        command.clear();
        batch.push(command.arg("EXISTS").arg(self.names[0].lock()));

        let mut replies = self.redis.connection()?.send(op, &batch).await.into_iter();
        for (segment, reply) in (0..self.settings.segments).zip(replies.by_ref()) {
            match reply?.into_value() {
                Value::Nil => self.learn(segment, &[])?,
                Value::BulkString(head) => self.learn(segment, &head)?,
                _ => return Err(self.unlike(op)),
            }
        }

        match replies
            .next()
            .transpose()?
            .map(backends::redis_1::Reply::into_value)
        {
            Some(Value::Int(exists)) => Ok(exists > 0),
            _ => Err(self.unlike(op)),
        }
    }
}

/// Returns the expected share of a block's bits that one key sets. Several positions may select the same bit.
fn share(positions: u32) -> f64 {
    1.0 - (1.0 - 1.0 / rule::BITS as f64).powf(positions.into())
}

/// Estimates the number of keys in a block from the share of set bits. Keys are distributed over blocks as in
/// a Poisson process, so `e^(-keys * share)` of the bits are zero.
fn keys(set: u64, bits: u64, positions: u32) -> f64 {
    // For a full table, this is the best possible estimate.
    let zero = (bits.saturating_sub(set) as f64).max(0.5) / bits as f64;
    -zero.ln() / share(positions)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_told_from_their_bits() {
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

        let found = keys(set, blocks as u64 * rule::BITS, positions) * blocks as f64;
        assert!((found / 100_000.0 - 1.0).abs() < 0.01, "{found}");

        let strangers = (1..=400_000_u64).map(|n| xxhash_rust::xxh3::xxh3_64(&(n << 32).to_le_bytes()));
        let is_there = |hash: &u64| {
            let block = rule::block(*hash, blocks as u64, positions);
            table[block.index as usize]
                .iter()
                .zip(block.bits)
                .all(|(word, bits)| word & bits == bits)
        };

        let observed = strangers.filter(is_there).count() as f64 / 400_000.0;
        let expected = rate::blocked(blocks as u64, 100_000, positions);
        assert!((observed / expected - 1.0).abs() < 0.06, "{observed} {expected}");
    }

    #[test]
    fn the_empty_and_the_full_have_a_number_of_keys() {
        assert_eq!(keys(0, 512, 7), 0.0);
        let full = keys(512, 512, 7);
        assert!(
            full.is_finite() && rate::blocked(1, full.round() as u64, 7) > 0.9,
            "{full}"
        );
    }
}
