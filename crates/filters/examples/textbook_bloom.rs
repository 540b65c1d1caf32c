//! A Bloom filter: each key sets a few bits in a table. If any of a key's bits is 0, the key was never added.
//!
//! Run it with `cargo run -p filters --example textbook_bloom`.
#![expect(clippy::print_stdout, reason = "an example")]

use std::{
    f64::consts::LN_2,
    hash::{DefaultHasher, Hash, Hasher},
};

pub(crate) struct Bloom {
    pub(crate) bits: Vec<bool>,
    /// The number of bits that a key sets.
    pub(crate) positions: u32,
}

impl Bloom {
    /// The smallest filter that has this rate of false positives when it holds `keys` keys.
    pub(crate) fn new(keys: u64, rate: f64) -> Self {
        let positions = -rate.log2();
        let bits = keys as f64 * positions / LN_2;
        Self {
            bits: vec![false; bits.ceil() as usize],
            positions: positions.round() as u32,
        }
    }

    pub(crate) fn insert(&mut self, key: &str) {
        for position in 0..self.positions {
            let index = self.index(key, position);
            self.bits[index] = true;
        }
    }

    /// `false` is certain. `true` is wrong if other keys have set all bits of this one.
    pub(crate) fn contains(&self, key: &str) -> bool {
        (0..self.positions).all(|position| self.bits[self.index(key, position)])
    }

    /// Hashing the position with the key gives each position a hash function of its own.
    fn index(&self, key: &str, position: u32) -> usize {
        let mut hasher = DefaultHasher::new();
        (position, key).hash(&mut hasher);
        hasher.finish() as usize % self.bits.len()
    }
}

fn main() {
    let mut users = Bloom::new(1_000, 0.01);
    for number in 0..1_000 {
        users.insert(&format!("user-{number}"));
    }

    let wrong = (0..10_000).filter(|number| users.contains(&format!("stranger-{number}")));
    println!(
        "{} bits, of which a key sets {}",
        users.bits.len(),
        users.positions
    );
    println!("user-7 may be there: {}", users.contains("user-7"));
    println!("{} of 10000 strangers may be there, too", wrong.count());
}
