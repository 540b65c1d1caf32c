//! Compares stored filters with those of earlier releases, byte for byte.

use std::{fs, path::Path};

use filters::{AnyFilter, Filter, Kind, Plan};

use crate::common::hash;

/// The kinds with a file `tests/golden/KIND.bin`. Each file has 500 keys, planned with 10 bits per key.
const KINDS: &[Kind] = Kind::all();
const KEYS: u64 = 500;
const HASHER: u64 = 0x0123_4567_89AB_CDEF;

/// For a new kind without a file, this writes the expected content and prints its path. For an existing kind,
/// a difference means that stored filters of users cannot be read, or give wrong answers.
#[test]
fn what_was_stored_is_read_and_made_again() {
    let mut begun = Vec::new();
    for &kind in KINDS {
        let hashes: Vec<u64> = (0..KEYS).map(hash).collect();
        let made = AnyFilter::build(kind, Plan::for_bits(KEYS, 10.0).unwrap(), &hashes)
            .unwrap()
            .encode(HASHER);

        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/golden/{kind}.bin"));
        let Ok(golden) = fs::read(&path) else {
            let fresh = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("{kind}.bin"));
            fs::write(&fresh, made).unwrap();
            begun.push(format!("cp {} {}", fresh.display(), path.display()));
            continue;
        };

        let filter = AnyFilter::decode(&golden, HASHER).unwrap();
        assert_eq!((filter.kind(), filter.planned()), (kind, KEYS));
        assert!(hashes.iter().all(|hash| filter.contains_hash(*hash)), "{kind}");
        assert!(
            filter.encode(HASHER) == golden,
            "{kind} is stored in another way than it was read"
        );
        assert!(
            made == golden,
            "{kind} is made in another way than in earlier releases"
        );
    }

    assert!(begun.is_empty(), "to begin kinds:\n{}", begun.join("\n"));
}
