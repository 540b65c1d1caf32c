//! The keys that are requested from the subjects. They are drawn before the measurement.

use bench::{KeyDistribution, Keys, KeysError, Rng};

/// Keys, and for each thread the sequence in which it requests them. All subjects get the same sequences.
#[derive(Debug)]
pub struct Inputs<K> {
    keys: Vec<K>,
    orders: Vec<Vec<u32>>,
}

/// The length of a sequence, a multiple of the size of a block.
const ORDER: u64 = 1 << 18;
const SEED: u64 = 7;

impl Inputs<()> {
    /// Inputs for subjects without keys.
    #[must_use]
    pub fn none(threads: usize) -> Self {
        Self {
            keys: vec![()],
            orders: vec![vec![0; 1 << 12]; threads],
        }
    }
}

impl<K> Inputs<K> {
    /// Draws a sequence from `keys` for each thread.
    ///
    /// # Errors
    ///
    /// If `keys` is empty.
    pub fn new(keys: Vec<K>, distribution: KeyDistribution, threads: usize) -> Result<Self, KeysError> {
        let chooser = Keys::new(keys.len() as u64, distribution)?;
        let order = |thread: usize| {
            let first = thread as u64 * ORDER;
            (first..first + ORDER)
                .map(|index| chooser.choose(&mut Rng::new(SEED, index)) as u32)
                .collect()
        };
        Ok(Self {
            orders: (0..threads).map(order).collect(),
            keys,
        })
    }

    /// All keys.
    #[must_use]
    pub fn keys(&self) -> &[K] {
        &self.keys
    }

    /// The number of threads.
    #[must_use]
    pub const fn threads(&self) -> usize {
        self.orders.len()
    }

    /// The keys that `thread` requests in the block with this number.
    pub fn block(&self, thread: usize, block: usize, size: usize) -> impl Iterator<Item = &K> {
        let order = &self.orders[thread];
        let first = block * size % order.len();
        order[first..first + size]
            .iter()
            .map(|key| &self.keys[*key as usize])
    }
}
