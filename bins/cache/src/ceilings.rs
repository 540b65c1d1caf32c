//! Measures the minimum cost of a read: the version of a row in a plain array.

use std::{
    hint::black_box,
    sync::atomic::{AtomicU64, Ordering},
};

use bench::{Keys, Rng};
use binkit::Part;

/// The version of each row, without a cache or a database. Its [`Part`] is the read of one version.
pub(crate) struct Versions {
    versions: Box<[AtomicU64]>,
    keys: Keys,
}

impl Versions {
    pub(crate) fn of(keys: &Keys) -> Self {
        Self {
            versions: (0..keys.count()).map(|_| AtomicU64::new(1)).collect(),
            keys: keys.clone(),
        }
    }
}

impl Part for Versions {
    type Input = u64;

    fn input(&self, rng: &mut Rng) -> u64 {
        self.keys.choose(rng)
    }

    async fn op(&self, key: &u64) -> bool {
        let version = usize::try_from(*key).ok().and_then(|key| self.versions.get(key));
        black_box(version.map(|version| version.load(Ordering::Acquire))).is_some()
    }
}
