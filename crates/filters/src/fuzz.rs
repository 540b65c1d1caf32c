//! Properties that hold for any input. Seeded tests check them, and so do the targets in `fuzz/`.

#![allow(
    clippy::missing_panics_doc,
    reason = "each function panics if its property is broken"
)]

use crate::{
    AnyFilter, Filter,
    format::{HEADER_LEN, checksum},
};

/// The fingerprint of the hasher of all filters here.
const HASHER: u64 = 7;

/// A stored filter is refused, or is about as large as its bytes, answers, and is stored again without a
/// change. That holds also if its checksum is made to fit.
pub fn filter(bytes: &[u8]) {
    check(bytes);
    if bytes.len() >= HEADER_LEN {
        check(&sealed(bytes));
    }
}

fn check(bytes: &[u8]) {
    let Ok(filter) = AnyFilter::decode(bytes, HASHER) else {
        return;
    };
    assert!(filter.size_bytes() as u64 <= 2 * bytes.len() as u64 + 2_048);

    let stored = filter.encode(HASHER);
    let again = AnyFilter::decode(&stored, HASHER).expect("an encoded filter is valid");
    assert_eq!(again.encode(HASHER), stored);

    for hash in [0, 1, 1 << 32, 0x9e37_79b9_7f4a_7c15, u64::MAX] {
        assert_eq!(again.contains_hash(hash), filter.contains_hash(hash));
    }
}

/// Corrects the hasher, the length of the table and the checksum, so that the decoder gets past them.
fn sealed(bytes: &[u8]) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    let table_len = (bytes.len() - HEADER_LEN) as u64;
    bytes[8..16].copy_from_slice(&HASHER.to_le_bytes());
    bytes[48..56].copy_from_slice(&table_len.to_le_bytes());

    let checksum = checksum(&bytes);
    bytes[56..HEADER_LEN].copy_from_slice(&checksum.to_le_bytes());
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Kind, Plan};

    #[test]
    fn any_filter_is_refused_or_stored_again_without_a_change() {
        let plan = Plan::for_bits(3, 10.0).unwrap();
        let hashes = [1, 1 << 40, u64::MAX];
        let samples: Vec<_> = Kind::all()
            .iter()
            .map(|kind| AnyFilter::build(*kind, plan, &hashes).unwrap().encode(HASHER))
            .collect();

        assert!(samples.iter().all(|sample| sealed(sample) == *sample));
        testkit::check_mutations(&samples, filter);
    }
}
