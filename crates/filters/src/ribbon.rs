//! The Ribbon filter: its construction in layers, its stored form, and the choice of instructions for a
//! look-up.
//!
//! A *layer* is a table of *slots*, each with a value of `bits` bits. Each key is a linear equation: the
//! exclusive or of some slots must equal a *result* that follows from its hash. Equations that contradict
//! others are *bumped* to the next layer. A *mixed* hash is the hash of a key after it was scrambled for a
//! layer. A *group* is 64 slots.
//!
//! The stored table begins with the number of groups in each of 8 layers, as 64-bit numbers, with 0 for an
//! unused layer. The layers follow.

use backends::{Error, ErrorKind, Result};

use crate::{
    Filter, Kind, Plan,
    format::{self, Header},
    plan::invalid,
};

mod banding;
mod equation;
#[macro_use]
mod layer;
mod parity;
pub(crate) mod partition;

use layer::{Layer, LayerAnswer};

/// The maximum number of bits in a result. It gives a false-positive rate of 1 in 65,536.
const MAX_BITS: u32 = 16;
/// The maximum number of layers. Each has about a hundredth of the keys of the previous one, so even billions
/// of keys need only five.
const MAX_LAYERS: usize = 8;
/// The size of the numbers of groups at the start of a stored table.
const GROUP_COUNTS_BYTES: usize = 8 * MAX_LAYERS;
/// The number of seeds to try. The first one works, except for maliciously chosen keys.
const SEEDS: u64 = 4;
/// The number of keys of a batch that are prefetched together.
const BATCH: usize = 32;
/// The table size in bytes from which prefetching pays. Most of a smaller table is in the second-level cache.
const PREFETCH_MIN_BYTES: usize = 512 << 10;
/// The number of slots per key in the first layer. With fewer, more keys are bumped and the build takes
/// longer.
const SLOTS_PER_KEY: f64 = 1.02;

/// An immutable filter (Dillinger and Walzer, 2021) whose size is close to the theoretical minimum of
/// `log2(1 / rate)` bits per key. It needs 7.4 bits per key for a false-positive rate of 0.78 %, whereas
/// [`Bloom`](crate::Bloom) needs 10 for 0.82 %. In return, it takes longer to build.
///
/// ```
/// use filters::{Filter, KeyHasher, Plan, Ribbon, Xxh3};
///
/// let hashes = ["ann", "bob"].map(|name| Xxh3::default().hash(name.as_bytes()));
/// let filter = Ribbon::build(Plan::for_rate(2, 0.01)?, &hashes)?;
/// assert!(filter.contains_hash(hashes[0]));
/// # Ok::<(), filters::Error>(())
/// ```
///
/// The table is the solution of a system of linear equations, one for each key. A key's hash selects some of 32
/// consecutive slots, and a value that is `bits` bits wide. The XOR of the selected slots must equal that value.
/// For an absent key, the equation holds with a probability of `2^-bits`, whatever the table contains.
///
/// An equation that contradicts the others is moved ("bumped") to a second table, together with its
/// neighbours. Equations that conflict in the second table are moved to a third one, and so on, as in Bumped Ribbon
/// (Dillinger, Hübschle-Schneider, Sanders and Walzer, 2022). A byte for each 64 slots records which equations were
/// moved. The build therefore does not have to retry with another seed, no matter how many keys there are.
///
/// # When to use it
///
/// Use it if you know all keys in advance, and there are so many that memory matters. You can choose the
/// false-positive rate: each additional bit per key halves it. [`Fuse8`](crate::Fuse8) answers faster, but needs 9
/// bits per key at 0.39 %, whereas this filter needs 8.4. If you need to add keys later, use a `Bloom` filter.
///
/// A check reads two or three neighbouring cache lines, whatever its result, and takes about 100 instructions. If
/// the table is much larger than the CPU's caches, check keys in batches. With separate calls, the CPU can overlap
/// the memory reads of only four checks.
///
/// # Size
///
/// The filter needs `1.035 * bits + 0.13` bits per key for about 100,000 keys or more, and more for fewer
/// keys. Duplicate hashes count once. The build needs 8 bytes per hash and about 0.5 MiB in addition to the
/// filter itself.
#[derive(Debug)]
pub struct Ribbon {
    layers: Vec<Layer>,
    bits: u32,
    seed: u64,
    /// The number of keys that the plan was made for, or `len` if that is more.
    planned: u64,
    /// The number of distinct hashes.
    len: u64,
}

impl Ribbon {
    /// Builds a filter that contains `hashes`, which can be in any order. If the plan has a target false-positive
    /// rate, that rate is rounded down to a power of two, such as 1/128. Otherwise, the filter gets the lowest rate
    /// that the plan's bits per key allow.
    ///
    /// # Errors
    ///
    /// [`Invalid`](ErrorKind::Invalid) for a plan with less than 1.17 bits per key or a rate below `2^-16`,
    /// and for 2^32 hashes or more. [`Overloaded`](ErrorKind::Overloaded) if there is not enough memory.
    /// [`Conflict`](ErrorKind::Conflict) if construction fails with every seed, which happens only for maliciously
    /// chosen hashes.
    pub fn build(plan: Plan, hashes: &[u64]) -> Result<Self> {
        Self::build_with_bits(plan.items(), result_bits(plan)?, hashes)
    }

    fn build_with_bits(planned: u64, bits: u32, hashes: &[u64]) -> Result<Self> {
        if u32::try_from(hashes.len()).is_err() {
            return Err(invalid(format!(
                "{} hashes are too many for one Ribbon filter",
                hashes.len()
            )));
        }

        for seed in 0..SEEDS {
            if let Some((layers, len)) = Self::build_layers(hashes, bits, seed)? {
                return Ok(Self {
                    layers,
                    bits,
                    seed,
                    planned: planned.max(len),
                    len,
                });
            }
        }

        let message = format!(
            "cannot build a filter from these {} hashes after trying {SEEDS} seeds",
            hashes.len()
        );
        Err(Error::new(ErrorKind::Conflict, "memory", "build", message))
    }

    /// Returns the layers and the number of distinct hashes, or `None` if too many layers would be needed.
    fn build_layers(hashes: &[u64], bits: u32, seed: u64) -> Result<Option<(Vec<Layer>, u64)>> {
        let mut layers = Vec::new();
        if hashes.is_empty() {
            return Ok(Some((layers, 0)));
        }

        let mix = |hash| equation::mix(hash, seed);
        let mut built = Layer::build(hashes, mix, groups_for(hashes.len()), bits)?;

        // The build finds the duplicates: their equations follow from others, and are counted as `redundant`.
        let distinct = hashes.len() - built.redundant;
        if distinct < hashes.len() / 100 * 95 {
            // More than 5 % were duplicates, so the layer is too large, and is built again.
            built = Layer::build(hashes, mix, groups_for(distinct), bits)?;
        }

        // Each further layer takes the keys that the previous one has bumped, with hashes that are mixed
        // anew.
        let mut redundant = 0;
        loop {
            redundant += built.redundant;
            layers.push(built.layer);

            if built.bumped.is_empty() {
                return Ok(Some((layers, (hashes.len() - redundant) as u64)));
            }

            if layers.len() == MAX_LAYERS {
                return Ok(None);
            }
            built = Layer::build(
                &built.bumped,
                equation::remix,
                groups_for(built.bumped.len()),
                bits,
            )?;
        }
    }

    /// Restores a filter from the output of [`Filter::encode`]. `hasher` is the [`fingerprint`](crate::fingerprint)
    /// of the hasher that you use.
    ///
    /// # Errors
    ///
    /// [`Corrupt`](ErrorKind::Corrupt) if the bytes are corrupt, [`Unsupported`](ErrorKind::Unsupported) if
    /// they have a newer format, and [`Invalid`](ErrorKind::Invalid) if the filter was built with a different
    /// hasher or seed.
    pub fn decode(bytes: &[u8], hasher: u64) -> Result<Self> {
        let (header, table) = Header::decode(bytes, hasher)?;
        // For this kind, the header has the width of a result in place of the number of positions.
        let bits = u32::from(header.positions);

        // The number of groups in each layer. The unused layers at the end have 0.
        let group_counts: Vec<u64> = format::words(table).take(MAX_LAYERS).collect();
        let layer_count = group_counts.iter().take_while(|groups| **groups > 0).count();
        let (used, unused) = group_counts.split_at(layer_count);
        header.check_table(Kind::Ribbon, table, stored_table_len(used, bits))?;

        let damaged = || {
            format::corrupt(
                "the stored ribbon filter is corrupt: its header does not match its data".to_owned(),
            )
        };
        let is_valid = (1..=MAX_BITS).contains(&bits)
            && unused.iter().all(|groups| *groups == 0)
            && used.is_empty() == (header.len == 0)
            && header.len <= header.planned
            && header.size == group_counts.iter().sum::<u64>();

        if !is_valid {
            return Err(damaged());
        }

        let layers = decode_layers(&table[GROUP_COUNTS_BYTES..], used, bits).ok_or_else(damaged)?;
        Ok(Self {
            layers,
            bits,
            seed: header.seed,
            planned: header.planned,
            len: header.len,
        })
    }

    /// Returns how many bits of a key's hash the filter compares in a check. With `n` such bits, the false-positive
    /// rate is `2^-n`.
    #[must_use]
    pub const fn result_bits(&self) -> u32 {
        self.bits
    }

    /// Checks a key with the best instructions of this CPU. `BITS` is `self.bits` as a constant.
    #[inline]
    fn contains_with_bits<const BITS: usize>(&self, hash: u64) -> bool {
        #[cfg(all(target_arch = "x86_64", not(miri)))]
        if std::arch::is_x86_feature_detected!("avx2") {
            #[expect(unsafe_code, reason = "vector instructions are chosen at run time")]
            // SAFETY: the CPU has AVX2, which is all that the function requires.
            return unsafe { self.contains_avx2::<BITS>(hash) };
        }

        self.contains_portable::<BITS>(hash)
    }

    /// Checks a key without AVX2. It is not inlined, so that each number of bits has a function of its own.
    /// In a shared function, every look-up would save the CPU registers that only those with many bits need.
    #[inline(never)]
    fn contains_portable<const BITS: usize>(&self, hash: u64) -> bool {
        self.contains_mixed::<BITS>(equation::mix(hash, self.seed), parity::holds::<BITS>)
    }

    #[cfg(all(target_arch = "x86_64", not(miri)))]
    #[inline(never)]
    #[target_feature(enable = "avx2")]
    fn contains_avx2<const BITS: usize>(&self, hash: u64) -> bool {
        self.contains_mixed::<BITS>(
            equation::mix(hash, self.seed),
            |columns, first_mask, second_mask, mixed| {
                parity::avx2::holds::<BITS>(columns, first_mask, second_mask, mixed)
            },
        )
    }

    /// Checks a key by its mixed hash for the first layer.
    ///
    /// `holds` evaluates the equation of the key; it is `parity::holds` or its AVX2 version. Its arguments
    /// are the values of two adjacent blocks of slots, a mask for each block that selects slots, and the
    /// mixed hash.
    #[inline(always)]
    fn contains_mixed<const BITS: usize>(
        &self,
        mixed: u64,
        holds: impl FnOnce(&[u32], u32, u32, u64) -> bool,
    ) -> bool {
        match self.layers.first().map(|layer| layer.find::<BITS>(mixed, holds)) {
            Some(LayerAnswer::Present) => true,
            Some(LayerAnswer::Bumped) => self.contains_bumped::<BITS>(mixed),
            Some(LayerAnswer::Absent) | None => false,
        }
    }

    /// Checks a key that the first layer has bumped. `mixed` is its hash for that layer.
    #[cold]
    fn contains_bumped<const BITS: usize>(&self, mut mixed: u64) -> bool {
        for layer in &self.layers[1..] {
            mixed = equation::remix(mixed);
            match layer.find::<BITS>(mixed, parity::holds::<BITS>) {
                LayerAnswer::Absent => return false,
                LayerAnswer::Present => return true,
                LayerAnswer::Bumped => {}
            }
        }

        false
    }

    /// Checks many keys with the best instructions of this CPU.
    fn contains_all<const BITS: usize>(&self, hashes: &[u64], found: &mut Vec<bool>) {
        #[cfg(all(target_arch = "x86_64", not(miri)))]
        if std::arch::is_x86_feature_detected!("avx2") {
            #[expect(unsafe_code, reason = "vector instructions are chosen at run time")]
            // SAFETY: the CPU has AVX2, which is all that the function requires.
            return unsafe { self.contains_all_avx2::<BITS>(hashes, found) };
        }

        self.contains_batches::<BITS>(hashes, found, parity::holds::<BITS>);
    }

    #[cfg(all(target_arch = "x86_64", not(miri)))]
    #[target_feature(enable = "avx2")]
    fn contains_all_avx2<const BITS: usize>(&self, hashes: &[u64], found: &mut Vec<bool>) {
        self.contains_batches::<BITS>(hashes, found, |columns, first_mask, second_mask, mixed| {
            parity::avx2::holds::<BITS>(columns, first_mask, second_mask, mixed)
        });
    }

    #[inline(always)]
    fn contains_batches<const BITS: usize>(
        &self,
        hashes: &[u64],
        found: &mut Vec<bool>,
        holds: impl Fn(&[u32], u32, u32, u64) -> bool + Copy,
    ) {
        // In a large table, first read the cache lines of a whole batch, so that their misses overlap. Only
        // the first layer is worth it, because few keys reach the others.
        let layer_to_preload = self
            .layers
            .first()
            .filter(|_| self.size_bytes() > PREFETCH_MIN_BYTES);
        let mut mixed_batch = [0; BATCH];
        for batch in hashes.chunks(BATCH) {
            let mut preloaded = 0;
            for (mixed, hash) in mixed_batch.iter_mut().zip(batch) {
                *mixed = equation::mix(*hash, self.seed);
                preloaded ^= layer_to_preload.map_or(0, |layer| layer.preload::<BITS>(*mixed));
            }

            // The reads above only load cache lines. Keep the compiler from removing them.
            std::hint::black_box(preloaded);

            found.extend(
                mixed_batch[..batch.len()]
                    .iter()
                    .map(|mixed| self.contains_mixed::<BITS>(*mixed, holds)),
            );
        }
    }
}

/// Returns the size in bytes of a stored table whose layers have these numbers of groups, or `None` on
/// overflow.
fn stored_table_len(group_counts: &[u64], bits: u32) -> Option<u64> {
    let mut len = GROUP_COUNTS_BYTES as u64;
    for &groups in group_counts {
        len = len.checked_add(Layer::stored_bytes(groups, bits)?)?;
    }

    Some(len)
}

/// Decodes consecutive layers with these numbers of groups. Returns `None` if `bytes` is too short.
fn decode_layers(mut bytes: &[u8], group_counts: &[u64], bits: u32) -> Option<Vec<Layer>> {
    let mut layers = Vec::with_capacity(group_counts.len());
    for &groups in group_counts {
        let len = usize::try_from(Layer::stored_bytes(groups, bits)?).ok()?;
        let (layer_bytes, remaining) = bytes.split_at_checked(len)?;
        layers.push(Layer::decode(layer_bytes, groups)?);
        bytes = remaining;
    }

    Some(layers)
}

/// Returns the number of groups of slots for `keys` keys. A small set gets extra slots for random variation.
fn groups_for(keys: usize) -> u64 {
    let keys = keys as f64;
    let slots = keys * SLOTS_PER_KEY + 3.0 * keys.sqrt() + 16.0;
    (slots as u64).div_ceil(equation::GROUP as u64)
}

/// Returns the number of bits in a result that `plan` requires or allows.
fn result_bits(plan: Plan) -> Result<u32> {
    let bits = match plan.rate() {
        // Allow for rounding, so that a power of one half keeps its exponent.
        Some(rate) => (-rate.log2() - 1e-9).ceil(),
        // The inverse of the size formula, `1.035 * bits + 0.13` bits per key.
        None => ((plan.bits() - 0.13) / 1.035).floor().min(f64::from(MAX_BITS)),
    };

    if (1.0..=f64::from(MAX_BITS)).contains(&bits) {
        Ok(bits as u32)
    } else {
        Err(invalid(format!(
            "a Ribbon filter can store 1 to {MAX_BITS} bits of each key's hash, but this plan would store {bits}; change the plan's rate or bits per key"
        )))
    }
}

impl Filter for Ribbon {
    fn kind(&self) -> Kind {
        Kind::Ribbon
    }

    #[inline]
    fn contains_hash(&self, hash: u64) -> bool {
        // `with_bits!` turns the run-time number of bits into the constant `BITS`.
        with_bits!(self.bits, BITS => self.contains_with_bits::<BITS>(hash))
    }

    fn contains_hashes(&self, hashes: &[u64], found: &mut Vec<bool>) {
        found.clear();
        with_bits!(self.bits, BITS => self.contains_all::<BITS>(hashes, found));
    }

    fn len(&self) -> u64 {
        self.len
    }

    fn planned(&self) -> u64 {
        self.planned
    }

    fn size_bytes(&self) -> usize {
        self.layers.iter().map(Layer::size_bytes).sum()
    }

    fn expected_rate(&self) -> f64 {
        if self.layers.is_empty() {
            0.0
        } else {
            0.5f64.powi(self.bits as i32)
        }
    }

    fn encode(&self, hasher: u64) -> Vec<u8> {
        let groups = || (0..MAX_LAYERS).map(|layer| self.layers.get(layer).map_or(0, Layer::groups));
        let header = Header {
            seed: self.seed,
            ..Header::of(self, hasher, self.bits as u16, groups().sum())
        };

        header.encode_with(GROUP_COUNTS_BYTES + self.size_bytes(), |out| {
            for count in groups() {
                out.extend_from_slice(&count.to_le_bytes());
            }
            for layer in &self.layers {
                layer.encode(out);
            }
        })
    }
}
