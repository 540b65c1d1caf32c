//! The keys and the values of rows. Keys lie in three ranges: initial rows from 0, rows that the run inserts
//! from `FIRST_INSERTED_KEY`, and keys without a row from `FIRST_ABSENT_KEY`.

use bytes::Bytes;

/// A value begins with its key, followed by filler bytes.
pub(crate) const MIN_PAYLOAD: usize = 8;
/// The keys of initial rows are below this.
pub(crate) const MAX_ITEMS: u64 = 1 << 32;
/// The keys of inserted rows begin here.
pub(crate) const FIRST_INSERTED_KEY: u64 = 1 << 40;
/// Keys from here on are always absent.
pub(crate) const FIRST_ABSENT_KEY: u64 = 1 << 62;
/// The number of absent keys to choose from: so many that hardly any is requested twice.
pub(crate) const ABSENT_KEY_COUNT: u64 = 1 << 48;

/// The value of the row of `key`.
pub(crate) fn value(key: u64, payload: usize) -> Bytes {
    let mut bytes = Vec::with_capacity(payload);
    bytes.extend_from_slice(&key.to_be_bytes());
    bytes.resize(payload.max(MIN_PAYLOAD), filler(key));
    bytes.into()
}

/// Whether `value` is the complete value of `key`.
pub(crate) fn is_value_of(value: &[u8], key: u64) -> bool {
    let filler = filler(key);
    let Some((key_bytes, filler_bytes)) = value.split_first_chunk() else {
        return false;
    };

    u64::from_be_bytes(*key_bytes) == key && filler_bytes.iter().all(|byte| *byte == filler)
}

/// Returns the byte that pads the value of `key`. It varies with the key, so that mixed-up values show.
const fn filler(key: u64) -> u8 {
    // The cast keeps only the low byte, so `key >> 40` tells an inserted key from the initial key with the
    // same low bits.
    key.wrapping_mul(31).wrapping_add(key >> 40) as u8
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_is_known_by_its_key_and_every_byte() {
        let row = value(7, 100);
        assert_eq!(row.len(), 100);
        assert!(is_value_of(&row, 7) && !is_value_of(&row, 8) && !is_value_of(&row[..7], 7));
        let mut damaged = row.to_vec();
        damaged[99] ^= 1;
        assert!(!is_value_of(&damaged, 7));
    }

    #[test]
    fn present_inserted_and_absent_keys_are_apart() {
        const {
            assert!(
                MAX_ITEMS <= FIRST_INSERTED_KEY
                    && FIRST_INSERTED_KEY * 2 <= FIRST_ABSENT_KEY
                    && FIRST_ABSENT_KEY.checked_add(ABSENT_KEY_COUNT).is_some()
            );
        };
    }
}
