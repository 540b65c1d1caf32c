//! Measures the minimum cost of the same changes: balances in locked tables, without events, rules or read
//! models.

use bench::{Keys, Rng};
use binkit::Part;
use hashbrown::HashMap;
use parking_lot::Mutex;

use crate::decimal_key;

/// As many locks as `cqrs::Aggregates` has.
const SHARDS: u64 = 64;

pub(crate) struct BareBalances {
    shards: Vec<Mutex<HashMap<String, i64>>>,
    keys: Keys,
}

impl BareBalances {
    pub(crate) fn new(keys: &Keys) -> Self {
        Self {
            shards: (0..SHARDS).map(|_| Mutex::default()).collect(),
            keys: keys.clone(),
        }
    }
}

impl Part for BareBalances {
    type Input = u64;

    fn input(&self, rng: &mut Rng) -> u64 {
        self.keys.choose(rng)
    }

    async fn op(&self, account: &u64) -> bool {
        let mut key = String::new();
        decimal_key::write(&mut key, *account);
        *self.shards[(account % SHARDS) as usize]
            .lock()
            .entry(key)
            .or_default() += 1;
        true
    }
}
