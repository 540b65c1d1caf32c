//! Converts numbers to codes of seven digits in base 62, and back. The conversion is one-to-one, so no two
//! numbers share a code.
//!
//! A number is split into two *halves*: `high` for the first three digits, and `low` for the last four.
//! To *scatter* it is to permute these halves with a secret key, so that consecutive numbers get unrelated
//! codes.

use std::{array, fmt};

use super::Code;

/// How the number of a link becomes its code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Numbering {
    /// `0000000`, `0000001`, and so on. Anyone can enumerate all links.
    Sequential,
    /// The sequential codes, permuted by a secret key. Known codes do not help to find others: that takes
    /// guessing.
    Scattered(Key),
}

/// The secret key of a permutation. A store keeps it as long as its links.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Key([u64; 2]);

const DIGITS: &[u8; 62] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
const NO_DIGIT: u8 = 0xff;
/// The value of each byte as a digit, or `NO_DIGIT`.
const DIGIT_VALUES: [u8; 256] = {
    let mut values = [NO_DIGIT; 256];
    let mut value = 0;
    while value < DIGITS.len() {
        values[DIGITS[value] as usize] = value as u8;
        value += 1;
    }

    values
};

/// The number of combinations of the first three digits.
const HIGH_RANGE: u64 = 62 * 62 * 62;
/// The number of combinations of the last four digits.
const LOW_RANGE: u64 = 62 * HIGH_RANGE;

impl Numbering {
    /// The number of codes: 62^7.
    pub const CODES: u64 = HIGH_RANGE * LOW_RANGE;

    /// The code of `number`; `None` if the codes are used up.
    #[inline]
    #[must_use]
    pub fn code(&self, number: u64) -> Option<Code> {
        if number >= Self::CODES {
            return None;
        }

        let halves = (number / LOW_RANGE, number % LOW_RANGE);
        let (high, low) = match self {
            Self::Sequential => halves,
            Self::Scattered(key) => key.scatter(halves),
        };

        let high = high as u32;
        let low = low as u32;
        let digit = |value: u32| DIGITS[value as usize];

        Some(Code::from_ascii(&[
            digit(high / (62 * 62)),
            digit(high / 62 % 62),
            digit(high % 62),
            digit(low / (62 * 62 * 62)),
            digit(low / (62 * 62) % 62),
            digit(low / 62 % 62),
            digit(low % 62),
        ]))
    }

    /// The number of a code; `None` if the text is not seven digits in base 62.
    #[inline]
    #[must_use]
    pub fn number(&self, code: &Code) -> Option<u64> {
        let [number] = self.numbers_of(array::from_ref(code));
        number
    }

    /// An identifier of the key, which does not reveal the key.
    #[cfg(any(feature = "redis", feature = "scylla", feature = "postgres"))]
    pub(super) fn id(&self) -> u32 {
        match self {
            Self::Sequential => 0,
            // The rounds never hash this input, so its hash says nothing about any code.
            Self::Scattered(key) => {
                let [hash] = key.sip_hash([u64::MAX]);
                (hash >> 32) as u32
            }
        }
    }

    /// Converts `codes` to `numbers`, which must have the same length. This is faster than single calls: a
    /// hash is a long chain of dependent steps, and the CPU can run several chains in parallel.
    #[inline]
    pub(super) fn number_each(&self, codes: &[Code], numbers: &mut [Option<u64>]) {
        let (code_groups, remaining_codes) = codes.as_chunks::<4>();
        let (number_groups, remaining_numbers) = numbers.as_chunks_mut::<4>();
        for (numbers, codes) in number_groups.iter_mut().zip(code_groups) {
            *numbers = self.numbers_of(codes);
        }

        for (number, code) in remaining_numbers.iter_mut().zip(remaining_codes) {
            *number = self.number(code);
        }
    }

    /// The numbers of several codes. Uses plain loops, since `map` and `zip` are not inlined in every build.
    #[inline]
    fn numbers_of<const N: usize>(&self, codes: &[Code; N]) -> [Option<u64>; N] {
        let mut high = [0; N];
        let mut low = [0; N];

        let mut numbers = [None; N];
        for (index, code) in codes.iter().enumerate() {
            if let Some(halves) = parse_halves(code) {
                (high[index], low[index]) = halves;
                // Marks the code as valid; its number follows below.
                numbers[index] = Some(0);
            }
        }

        if let Self::Scattered(key) = self {
            key.unscatter(&mut high, &mut low);
        }

        for (index, number) in numbers.iter_mut().enumerate() {
            if number.is_some() {
                *number = Some(high[index] * LOW_RANGE + low[index]);
            }
        }
        numbers
    }
}

/// The first three and the last four digits of a code, as numbers; `None` if the text is not seven digits.
#[inline]
fn parse_halves(code: &Code) -> Option<(u64, u64)> {
    let &[a, b, c, d, e, f, g] = code.as_bytes() else {
        return None;
    };

    let value = |digit: u8| u64::from(DIGIT_VALUES[usize::from(digit)]);
    let a = value(a);
    let b = value(b);
    let c = value(c);
    let d = value(d);
    let e = value(e);
    let f = value(f);
    let g = value(g);

    // One comparison checks all seven: digits are below 64, so their bitwise or is too, and `NO_DIGIT` is
    // not.
    let is_code = (a | b | c | d | e | f | g) < 64;

    let high = (a * 62 + b) * 62 + c;
    let low = ((d * 62 + e) * 62 + f) * 62 + g;
    is_code.then_some((high, low))
}

/// A Feistel network over the first three and the last four digits, like FF1 of NIST SP 800-38G: each round
/// adds a keyed hash of one half to the other. Each sum is taken modulo the range of its half, so every
/// result is a valid code.
impl Key {
    /// There are six rounds, in pairs: round `n` of this list changes `high`, and round `n + 1` changes
    /// `low`.
    const ROUNDS: [u64; 3] = [0, 2, 4];

    /// Creates a key from secret random bytes.
    #[must_use]
    pub const fn from_bytes(bytes: [u8; 16]) -> Self {
        let both = u128::from_le_bytes(bytes);
        Self([both as u64, (both >> 64) as u64])
    }

    /// The bytes of the key, to store it.
    #[must_use]
    pub const fn to_bytes(self) -> [u8; 16] {
        (((self.0[1] as u128) << 64) | self.0[0] as u128).to_le_bytes()
    }

    /// Permutes the two halves of a number.
    #[inline]
    fn scatter(self, (mut high, mut low): (u64, u64)) -> (u64, u64) {
        for round in Self::ROUNDS {
            let [hash_of_low] = self.round_function(round, [low], HIGH_RANGE);
            high = add_modulo(high, hash_of_low, HIGH_RANGE);

            let [hash_of_high] = self.round_function(round + 1, [high], LOW_RANGE);
            low = add_modulo(low, hash_of_high, LOW_RANGE);
        }
        (high, low)
    }

    /// The inverse of [`scatter`](Self::scatter), for several codes.
    #[inline]
    fn unscatter<const N: usize>(self, high: &mut [u64; N], low: &mut [u64; N]) {
        for round in Self::ROUNDS.into_iter().rev() {
            subtract_each(low, self.round_function(round + 1, *high, LOW_RANGE), LOW_RANGE);
            subtract_each(high, self.round_function(round, *low, HIGH_RANGE), HIGH_RANGE);
        }
    }

    /// A keyed hash of each half, below `bound`. The halves are below 2^24.
    #[inline]
    fn round_function<const N: usize>(self, round: u64, mut halves: [u64; N], bound: u64) -> [u64; N] {
        for half in &mut halves {
            // The round is part of the input, so each round has a hash function of its own.
            *half |= round << 32;
        }

        let mut hashes = self.sip_hash(halves);
        // The high half of the product is below `bound`, without a division.
        for hash in &mut hashes {
            *hash = ((u128::from(*hash) * u128::from(bound)) >> 64) as u64;
        }
        hashes
    }

    /// SipHash-1-3 of eight bytes each (Aumasson and Bernstein, 2012).
    #[inline]
    fn sip_hash<const N: usize>(self, mut words: [u64; N]) -> [u64; N] {
        /// The last block of a message of eight bytes: only its length.
        const END: u64 = 8 << 56;

        let [k0, k1] = self.0;
        let state = [
            k0 ^ 0x736f_6d65_7073_6575,
            k1 ^ 0x646f_7261_6e64_6f6d,
            k0 ^ 0x6c79_6765_6e65_7261,
            k1 ^ 0x7465_6462_7974_6573,
        ];

        // Compression: one round for the word, and one for the last block. The constants are those of the
        // paper.
        let mut states = [state; N];
        for (index, state) in states.iter_mut().enumerate() {
            state[3] ^= words[index];
            *state = sip_round(*state);
            state[0] ^= words[index];
            state[3] ^= END;
        }

        for state in &mut states {
            *state = sip_round(*state);
            state[0] ^= END;
            state[2] ^= 0xff;
        }

        // Finalization: three rounds.
        for _ in 0..3 {
            for state in &mut states {
                *state = sip_round(*state);
            }
        }

        for (index, [a, b, c, d]) in states.iter().enumerate() {
            words[index] = a ^ b ^ c ^ d;
        }
        words
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Key(..)")
    }
}

/// Subtracts a hash from each half, modulo `bound`.
#[inline]
fn subtract_each<const N: usize>(halves: &mut [u64; N], hashes: [u64; N], bound: u64) {
    for (index, half) in halves.iter_mut().enumerate() {
        *half = add_modulo(*half, bound - hashes[index], bound);
    }
}

/// Adds modulo `bound`. Neither number exceeds `bound`, and at least one is below it.
#[inline]
const fn add_modulo(a: u64, b: u64, bound: u64) -> u64 {
    let sum = a + b;
    if sum >= bound { sum - bound } else { sum }
}

/// One round of `SipHash`.
#[inline]
const fn sip_round([mut a, mut b, mut c, mut d]: [u64; 4]) -> [u64; 4] {
    a = a.wrapping_add(b);
    c = c.wrapping_add(d);
    b = b.rotate_left(13) ^ a;
    d = d.rotate_left(16) ^ c;
    a = a.rotate_left(32).wrapping_add(d);
    c = c.wrapping_add(b);
    b = b.rotate_left(17) ^ c;
    d = d.rotate_left(21) ^ a;
    [a, b, c.rotate_left(32), d]
}

#[cfg(test)]
mod tests {
    use std::{collections::HashSet, hash::Hasher};

    use super::*;

    const KEY: Key = Key::from_bytes(*b"of this test own");

    #[test]
    fn the_hash_is_that_of_the_standard_library() {
        for word in [0, 1, u64::MAX, 0x0123_4567_89ab_cdef] {
            // SipHash-1-3 with a key of zeros.
            let mut hasher = std::hash::DefaultHasher::new();
            hasher.write_u64(word.to_le());
            assert_eq!(Key([0, 0]).sip_hash([word]), [hasher.finish()]);
        }
    }

    #[test]
    fn every_number_has_a_code_of_its_own_and_comes_back() {
        for numbering in [Numbering::Sequential, Numbering::Scattered(KEY)] {
            // The first and the last 20,000 numbers, and then 20,000 that are spread over the whole range.
            let ends = (0..20_000).chain(Numbering::CODES - 20_000..Numbering::CODES);
            let mut seen = HashSet::new();
            for number in ends.chain((0..20_000).map(|step| step * 176_080_727)) {
                let code = numbering.code(number).unwrap();
                assert_eq!(code.as_str().len(), 7);
                assert_eq!(numbering.number(&code), Some(number), "{code}");
                seen.insert(code);
            }

            assert_eq!(seen.len(), 59_999, "zero is there twice");
            assert_eq!(numbering.code(Numbering::CODES), None);

            // `number_each` must agree with single calls: two groups of four, one with an alias, and three
            // more.
            let mut codes: Vec<_> = (0..11).map(|number| numbering.code(number).unwrap()).collect();
            codes[5] = Code::new("an-alias").unwrap();
            let mut numbers = [None; 11];
            numbering.number_each(&codes, &mut numbers);
            assert!(
                codes.iter().map(|code| numbering.number(code)).eq(numbers),
                "{numbers:?}"
            );
            assert_eq!((numbers[5], numbers[10]), (None, Some(10)));
        }
    }

    #[test]
    fn sequential_codes_count_in_base_62_and_invalid_codes_have_no_number() {
        let code = |number| Numbering::Sequential.code(number).unwrap().to_string();
        assert_eq!(
            [code(0), code(61), code(62), code(Numbering::CODES - 1)],
            ["0000000", "000000z", "0000010", "zzzzzzz"]
        );

        for text in ["000000", "00000000", "abc-def", "abc_def"] {
            assert_eq!(
                Numbering::Sequential.number(&Code::new(text).unwrap()),
                None,
                "{text}"
            );
        }
    }

    /// Consecutive codes share digits as often as random ones: about once in 62 for each of the seven digits.
    #[test]
    fn scattered_codes_tell_nothing_of_their_neighbours() {
        let codes: Vec<_> = (0..62_001)
            .map(|number| Numbering::Scattered(KEY).code(number).unwrap())
            .collect();

        for index in 0..7 {
            let same = codes
                .array_windows()
                .filter(|[code, next]| code.as_bytes()[index] == next.as_bytes()[index]);
            let same = same.count();
            assert!((800..1_200).contains(&same), "{same} of 1,000 at index {index}");
        }
    }
}
