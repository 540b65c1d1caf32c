//! Splits fields of a fixed size off the front of stored bytes, for the decoders of this crate.

/// Returns `None` if there are too few bytes.
pub(crate) fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*first)
}
