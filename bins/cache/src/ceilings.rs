//! Measures the minimum cost of a read: the version of a row in a plain array.
//!
//! The report shows this throughput as a *ceiling*, which no cache can exceed.

use std::{
    hint::black_box,
    sync::atomic::{AtomicU64, Ordering},
};

use bench::{Keys, Rng};
use binkit::Part;

/// The version of each row, without a cache or a database. As a [`Part`], an operation that is measured
/// alone, it reads one version.
pub(crate) struct Versions {
    versions: Box<[AtomicU64]>,
    keys: Keys,
}

impl Versions {
    pub(crate) fn new(keys: &Keys) -> Self {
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
