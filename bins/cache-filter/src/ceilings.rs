//! The filter and the database as parts that are measured alone. The throughput of each is a *ceiling*, with
//! which the report compares the run.

use std::{hint::black_box, sync::Arc};

use bench::{Keys, Rng};
use binkit::Part;
use filters::DynMembership;

use crate::{
    hasher::AnyHasher,
    row::{ABSENT, ABSENT_KEYS},
    table::Table,
};

/// Queries of the filter, with the keys of the run.
pub(crate) struct Queries {
    pub(crate) filter: Arc<dyn DynMembership>,
    pub(crate) hasher: AnyHasher,
    pub(crate) keys: Keys,
    /// The share of the queries that are for existing rows.
    pub(crate) present: f64,
    pub(crate) batch: usize,
}

impl Part for Queries {
    type Input = u64;

    fn input(&self, rng: &mut Rng) -> u64 {
        rng.next_u64()
    }

    async fn op(&self, seed: &u64) -> bool {
        let mut rng = Rng::new(*seed, 0);
        let mut hash = || {
            let key = if rng.unit() < self.present {
                self.keys.choose(&mut rng)
            } else {
                ABSENT + rng.below(ABSENT_KEYS)
            };
            self.hasher.of(key)
        };

        if self.batch == 1 {
            let hash = hash();
            // `look` answers without waiting, or returns `None` if the answer needs a round trip.
            return match black_box(self.filter.look(hash)) {
                Some(_) => true,
                None => self.filter.check(&[hash]).await.is_ok(),
            };
        }

        let hashes: Vec<u64> = (0..self.batch).map(|_| hash()).collect();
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
