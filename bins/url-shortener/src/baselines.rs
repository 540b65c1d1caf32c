//! The baselines of the load test: what creating and following links costs at least, without any guarantees.
//! The report shows the store beside them.

use bench::Rng;
use binkit::Part;
use hashbrown::HashMap;
use parking_lot::Mutex;

use crate::ledger::{URL_LEN, url};

/// A table in 1,024 shards with URLs as keys; codes would be the values.
pub(crate) struct Table {
    shards: Box<[Mutex<Codes>]>,
}

type Codes = HashMap<Box<str>, u64>;

impl Table {
    pub(crate) fn new() -> Self {
        Self {
            shards: (0..1_024).map(|_| Mutex::default()).collect(),
        }
    }
}

impl Part for Table {
    type Input = ([u8; URL_LEN], u64);

    fn input(&self, rng: &mut Rng) -> Self::Input {
        let number = rng.next_u64();
        (url(0, number), number)
    }

    async fn op(&self, (url, number): &Self::Input) -> bool {
        let url = str::from_utf8(url).unwrap_or_default();
        self.shards[*number as usize % 1_024]
            .lock()
            .insert(url.into(), *number)
            .is_none()
    }
}

/// URLs in an array, read by index.
pub(crate) struct Array(Box<[[u8; URL_LEN]]>);

impl Array {
    pub(crate) fn new(length: usize) -> Self {
        Self((0..length as u64).map(|number| url(0, number)).collect())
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
