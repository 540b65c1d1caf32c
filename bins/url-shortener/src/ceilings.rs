//! The baselines of the load test: what creating and following links costs at least, without any guarantees.
//! The report shows the store beside them.

use bench::Rng;
use binkit::Part;
use hashbrown::HashMap;
use parking_lot::Mutex;

use crate::ledger::{URL_LEN, url};

const SHARDS: usize = 1_024;
/// The seed of the URLs; any would do.
const SEED: u64 = 0;

/// The baseline of creating links: a sharded hash table from URLs to numbers, which stand for their codes.
pub(crate) struct Table {
    shards: Box<[Mutex<Codes>]>,
}

type Codes = HashMap<Box<str>, u64>;

impl Table {
    pub(crate) fn new() -> Self {
        Self {
            shards: (0..SHARDS).map(|_| Mutex::default()).collect(),
        }
    }
}

impl Part for Table {
    type Input = ([u8; URL_LEN], u64);

    fn input(&self, rng: &mut Rng) -> Self::Input {
        let number = rng.next_u64();
        (url(SEED, number), number)
    }

    async fn op(&self, (url, number): &Self::Input) -> bool {
        let url = str::from_utf8(url).unwrap_or_default();
        let mut shard = self.shards[*number as usize % SHARDS].lock();
        shard.insert(url.into(), *number).is_none()
    }
}

/// The baseline of following links: URLs in an array, read by index.
pub(crate) struct Array(Box<[[u8; URL_LEN]]>);

impl Array {
    pub(crate) fn new(length: usize) -> Self {
        Self((0..length as u64).map(|number| url(SEED, number)).collect())
    }
}

impl Part for Array {
    type Input = u64;

    fn input(&self, rng: &mut Rng) -> u64 {
        rng.below(self.0.len() as u64)
    }

    async fn op(&self, index: &u64) -> bool {
        // Read every byte, as a redirect does.
        self.0[*index as usize].iter().fold(0, |all, byte| all | byte) > 0
    }
}
