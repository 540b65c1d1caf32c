//! Seeded inputs for parsers: valid samples with random damage.

use std::{env, panic};

use crate::SplitMix64;

/// The number of inputs, unless the variable `MUTATIONS` has another one.
const DEFAULT_INPUT_COUNT: u64 = 5_000;
/// Bytes that often have a meaning, in text or as the limit of a number.
const SPECIAL_BYTES: &[u8] = b"\0\x01\x7f\x80\xff\r\n \"%,-./019:?@";

/// Calls `check` with each sample, and with thousands of inputs that differ from a sample by a few edits. The
/// inputs are the same in every run.
///
/// Give each parser a property test: a function in its crate's `fuzz.rs` that must pass for any input (for CSV,
/// in `tests/it/properties.rs` of `table`). Pass it as `check`, and add a fuzz target to `fuzz/Cargo.toml`, which
/// says how to run it. If the fuzzer finds a failing input, commit it as a test, without the corpus.
///
/// # Panics
///
/// If `check` panics. The message has the input.
pub fn check_mutations(samples: &[impl AsRef<[u8]>], check: fn(&[u8])) {
    let samples: Vec<&[u8]> = samples.iter().map(AsRef::as_ref).collect();
    for sample in &samples {
        check_one(sample, check);
    }

    let inputs = env::var("MUTATIONS").map_or(DEFAULT_INPUT_COUNT, |text| {
        text.parse().expect("MUTATIONS is a number")
    });
    let mut random = SplitMix64(1);
    for _ in 0..inputs {
        let mut input = random.of(&samples).to_vec();
        for _ in 0..=random.below(3) {
            let other_sample = random.of(&samples);
            edit(&mut input, other_sample, &mut random);
        }
        check_one(&input, check);
    }
}

fn check_one(input: &[u8], check: fn(&[u8])) {
    let outcome = panic::catch_unwind(|| check(input));
    assert!(outcome.is_ok(), "the input was b\"{}\"", input.escape_ascii());
}

/// Changes a few bytes of `input`, or inserts a part of `other_sample`.
fn edit(input: &mut Vec<u8>, other_sample: &[u8], random: &mut SplitMix64) {
    let start = random.below(input.len() as u64 + 1) as usize;
    let end = input.len().min(start + 1 + random.below(8) as usize);

    // The edits: cut off the end, delete a range, overwrite a range, insert a byte, replace a byte, flip a
    // bit, or insert up to 24 bytes of `other_sample`.
    match random.below(8) {
        0 => input.truncate(start),
        1 => drop(input.drain(start..end)),
        2 => input[start..end].fill(random.of(SPECIAL_BYTES)),
        3 => input.insert(start, random.of(SPECIAL_BYTES)),
        4 | 5 if start < end => input[start] = random.of(SPECIAL_BYTES),
        6 if start < end => input[start] ^= 1 << random.below(8),
        _ => {
            let offset = random.below(other_sample.len() as u64) as usize;
            let length = 1 + random.below(24) as usize;
            let part = other_sample.iter().skip(offset).take(length).copied();
            input.splice(start..start, part);
        }
    }
}

#[test]
#[should_panic(expected = "the input was b\"")]
fn an_input_that_a_parser_cannot_take_is_found_and_shown() {
    // This "parser" trusts a length byte, so some mutation of the valid sample makes it panic.
    check_mutations(&[b"\x03abc"], |bytes| {
        if let [length, rest @ ..] = bytes {
            assert!(usize::from(*length) <= rest.len());
        }
    });
}
