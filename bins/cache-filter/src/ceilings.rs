//! The filter and the database as parts that are measured alone. The throughput of each is a *ceiling*, with
//! which the report compares the run.

use std::{hint::black_box, sync::Arc};

use bench::{Keys, Rng};
use binkit::Part;
use filters::DynMembership;

use crate::{
    hasher::AnyHasher,
    row::{ABSENT_KEY_COUNT, FIRST_ABSENT_KEY},
    table::Table,
};

/// Queries of the filter, with the keys of the run.
pub(crate) struct Queries {
    pub(crate) filter: Arc<dyn DynMembership>,
    pub(crate) hasher: AnyHasher,
    pub(crate) keys: Keys,
    /// The share of the queries that are for existing rows.
    pub(crate) present_share: f64,
    pub(crate) batch: usize,
}

// The input of an operation is the seed from which it draws its keys. `op` returns whether it succeeded.
impl Part for Queries {
    type Input = u64;

    fn input(&self, rng: &mut Rng) -> u64 {
        rng.next_u64()
    }

    async fn op(&self, seed: &u64) -> bool {
        let mut rng = Rng::new(*seed, 0);
        let mut next_hash = || {
            let key = if rng.unit() < self.present_share {
                self.keys.choose(&mut rng)
            } else {
                FIRST_ABSENT_KEY + rng.below(ABSENT_KEY_COUNT)
            };
            self.hasher.hash_key(key)
        };

        if self.batch == 1 {
            let hash = next_hash();
            // `look` answers without waiting, or returns `None` if the answer needs a round trip.
            return match black_box(self.filter.look(hash)) {
                Some(_) => true,
                None => self.filter.check(&[hash]).await.is_ok(),
            };
        }

        let hashes: Vec<u64> = (0..self.batch).map(|_| next_hash()).collect();
        self.filter.check(&hashes).await.is_ok()
    }
}

/// Loads from the table in memory.
pub(crate) struct Loads {
    pub(crate) table: Arc<Table>,
    pub(crate) keys: Keys,
    pub(crate) batch: usize,
}

impl Part for Loads {
    type Input = u64;

    fn input(&self, rng: &mut Rng) -> u64 {
        rng.next_u64()
    }

    async fn op(&self, seed: &u64) -> bool {
        let mut rng = Rng::new(*seed, 0);
        for _ in 0..self.batch {
            black_box(self.table.load(self.keys.choose(&mut rng)).await);
        }
        true
    }
}
