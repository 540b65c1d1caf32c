//! Measures the minimum cost of links without any guarantees: a locked table and an array.

use bench::Rng;
use binkit::Part;
use hashbrown::HashMap;
use parking_lot::Mutex;

use crate::ledger::{LENGTH, url};

/// A table in 1,024 parts with URLs as keys; codes would be the values.
pub(crate) struct Table {
    parts: Box<[Mutex<Codes>]>,
}

type Codes = HashMap<Box<str>, u64>;

impl Table {
    pub(crate) fn new() -> Self {
        Self {
            parts: (0..1_024).map(|_| Mutex::default()).collect(),
        }
    }
}

impl Part for Table {
    type Input = ([u8; LENGTH], u64);

    fn input(&self, rng: &mut Rng) -> Self::Input {
        let number = rng.next_u64();
        (url(0, number), number)
    }

    async fn op(&self, (url, number): &Self::Input) -> bool {
        let url = str::from_utf8(url).unwrap_or_default();
        self.parts[*number as usize % 1_024]
            .lock()
            .insert(url.into(), *number)
            .is_none()
    }
}

/// URLs in an array, read by index.
pub(crate) struct Array(Box<[[u8; LENGTH]]>);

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

    async fn op(&self, place: &u64) -> bool {
        self.0[*place as usize].iter().fold(0, |all, byte| all | byte) > 0
    }
}
