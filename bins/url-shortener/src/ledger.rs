//! The URLs of the load test, and the record of their codes. Links are numbered, and the URL of each follows
//! from its number, so only the codes have to be kept to check the results.

use std::sync::{
    Arc,
    atomic::{
        AtomicU64, AtomicUsize,
        Ordering::{Acquire, Relaxed, Release},
    },
};

use bench::{Check, Label};
use binkit::{count_or_no, part_of};
use url_shortener::Code;

/// The length of a URL in bytes.
pub(crate) const URL_LEN: usize = 40;
/// The length of a generated code in bytes.
const CODE_LEN: usize = 7;
const URL_PREFIX: &[u8; 24] = b"https://www.example.com/";

/// A unique URL for each number.
pub(crate) fn url(seed: u64, number: u64) -> [u8; URL_LEN] {
    let mut url = [0; URL_LEN];
    url[..URL_PREFIX.len()].copy_from_slice(URL_PREFIX);

    // Multiplying by an odd number is reversible, so URLs are unique.
    let mixed = (number ^ seed).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    // Write it as 16 hexadecimal digits, the highest first.
    for (index, byte) in url[URL_PREFIX.len()..].iter_mut().enumerate() {
        let nibble = (mixed >> (60 - 4 * index)) & 0xf;
        *byte = b"0123456789abcdef"[nibble as usize];
    }
    url
}

/// The last eight bytes of a URL, by which the checks recognize it; `None` if its length is wrong.
#[inline]
pub(crate) fn suffix(url: &str) -> Option<u64> {
    if url.len() != URL_LEN {
        return None;
    }
    url.as_bytes().last_chunk().copied().map(u64::from_le_bytes)
}

/// The last eight bytes of the URL with this number.
#[inline]
pub(crate) fn suffix_of(seed: u64, number: u64) -> u64 {
    let [.., a, b, c, d, e, f, g, h] = url(seed, number);
    u64::from_le_bytes([a, b, c, d, e, f, g, h])
}

/// The codes of all URLs, by number. Each code is stored as a number made of its seven bytes; 0 means none.
#[derive(Clone, Debug)]
pub(crate) struct Ledger(Arc<Entries>);

#[derive(Debug)]
struct Entries {
    codes: Box<[AtomicU64]>,
    /// One above the highest URL number with a code.
    end: AtomicUsize,
    /// The number of codes that are not seven letters and digits.
    malformed: AtomicU64,
}

impl Ledger {
    /// Creates a ledger for `length` links. Its memory is zeroed, so the operating system commits it only as
    /// codes are added.
    pub(crate) fn new(length: usize) -> Self {
        let codes = bytemuck::allocation::zeroed_slice_box(length);
        Self(Arc::new(Entries {
            codes,
            end: AtomicUsize::new(0),
            malformed: AtomicU64::new(0),
        }))
    }

    /// Records the code of the link `number`. A code that does not have seven bytes is only counted as
    /// malformed.
    #[inline]
    pub(crate) fn put(&self, number: u64, code: &Code) {
        let Ok(digits) = <[u8; CODE_LEN]>::try_from(code.as_bytes()) else {
            self.0.malformed.fetch_add(1, Relaxed);
            return;
        };

        let is_well_formed = digits.iter().all(u8::is_ascii_alphanumeric);
        self.0.malformed.fetch_add(u64::from(!is_well_formed), Relaxed);

        // A number beyond the capacity of the ledger is not recorded.
        let Some(entry) = usize::try_from(number)
            .ok()
            .and_then(|number| self.0.codes.get(number))
        else {
            return;
        };

        let mut padded = [0; 8];
        padded[..CODE_LEN].copy_from_slice(&digits);
        entry.store(u64::from_le_bytes(padded), Release);

        // Most calls only read, which keeps the cache line shared between threads.
        if self.0.end.load(Relaxed) <= number as usize {
            self.0.end.fetch_max(number as usize + 1, Relaxed);
        }
    }

    #[inline]
    pub(crate) fn get(&self, number: u64) -> Option<Code> {
        let entry = self.0.codes.get(usize::try_from(number).ok()?)?;
        let padded = entry.load(Acquire).to_le_bytes();

        let is_empty = padded[0] == 0;
        if is_empty {
            return None;
        }
        Code::new(str::from_utf8(&padded[..CODE_LEN]).ok()?)
    }

    /// One above the highest URL number with a code.
    pub(crate) fn end(&self) -> usize {
        self.0.end.load(Relaxed)
    }

    /// Checks the invariants of codes, using only their bytes.
    pub(crate) fn check(&self) -> Vec<Check> {
        let mut codes: Vec<u64> = self.0.codes[..self.end()]
            .iter()
            .map(|code| code.load(Acquire))
            .filter(|&code| code != 0)
            .collect();

        let count = codes.len();
        codes.sort_unstable();
        codes.dedup();

        let duplicates = count - codes.len();
        let malformed = self.0.malformed.load(Relaxed);

        vec![
            Check::new(
                Label::new("codes_unique", "no code was given out twice"),
                duplicates == 0,
                format!("{} codes are unique", part_of(codes.len() as u64, count as u64)),
            ),
            Check::new(
                Label::new("codes_well_formed", "every code has seven letters and digits"),
                malformed == 0,
                format!("{} codes are malformed", count_or_no(malformed)),
            ),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_and_malformed_codes_break_the_invariants() {
        let ledger = Ledger::new(10);
        let broken = || {
            ledger
                .check()
                .into_iter()
                .filter(|invariant| !invariant.held)
                .count()
        };

        for (number, code) in [(0, "0000000"), (1, "000000a"), (5, "000000b")] {
            ledger.put(number, &Code::new(code).unwrap());
        }

        assert_eq!((broken(), ledger.end()), (0, 6));
        assert_eq!(ledger.get(1), Code::new("000000a"));
        assert_eq!(ledger.get(2), None);
        // A duplicate breaks the first invariant, and a code of the wrong length then breaks the second.
        ledger.put(6, &Code::new("000000a").unwrap());
        assert_eq!(broken(), 1);
        ledger.put(7, &Code::new("short").unwrap());
        assert_eq!(broken(), 2);
        assert_eq!(
            str::from_utf8(&url(0, 0)).unwrap(),
            "https://www.example.com/0000000000000000"
        );
        assert_ne!(url(1, 1), url(1, 2));
    }
}
