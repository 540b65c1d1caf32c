//! Properties that hold for any input. Seeded tests check them, and so do the targets in `fuzz/`.

#![allow(
    clippy::missing_panics_doc,
    reason = "each function panics if its property is broken"
)]

#[cfg(feature = "kafka")]
pub use crate::kafka::fuzz::record;
use crate::{Checkpoint, Metadata, progress::Progress};

/// The stored metadata of an event is refused, or is stored again without a change.
pub fn metadata(bytes: &[u8]) {
    let Ok(metadata) = Metadata::decode(bytes) else {
        return;
    };

    let encoded = metadata.encode();
    assert!(encoded.len() <= bytes.len());
    assert_eq!(Metadata::decode(&encoded), Ok(metadata));
}

/// The stored progress of a reader is refused, or is stored again without a change.
pub fn progress(bytes: &[u8]) {
    let Some((progress, extension)) = Progress::decode(bytes) else {
        return;
    };
    assert_eq!(
        Progress::decode(&progress.encode(&extension)),
        Some((progress, extension))
    );
}

/// A checkpoint from a client is refused, or is read back from its own text.
pub fn token(bytes: &[u8]) {
    let Ok(Ok(token)) = str::from_utf8(bytes).map(str::parse::<Checkpoint>) else {
        return;
    };
    assert!(token.positions().all(|position| position.number <= token.total()));
    assert_eq!(token.to_string().parse().ok(), Some(token));
}

#[cfg(test)]
mod tests {
    use testkit::check_mutations;

    use super::*;

    /// An encoded progress with the checkpoint `0:12,3:7`, and the parked stream `s-1`.
    const STORED: &[u8] = b"\x01\x02\0\0\0\0\0\0\0\x08\0\0\x000:12,3:7\
        \x03\0\0\0s-1\x03\0\0\0bad\x03\0\0\0\x05\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0";

    #[test]
    fn a_truncated_or_damaged_progress_is_refused() {
        assert_eq!(Progress::decode(STORED).unwrap().0.encode(&[]), STORED);

        // Only one prefix is valid: the 21 bytes before the parked stream, which are a progress without any.
        let without_parked = 21;
        for len in 0..STORED.len() {
            assert_eq!(
                Progress::decode(&STORED[..len]).is_some(),
                len == without_parked,
                "{len} bytes"
            );
        }

        // The format, a digit of the checkpoint, and a letter of the stream.
        for (offset, byte) in [(0, 0xff), (13, b'x'), (25, 0xff)] {
            let mut damaged = STORED.to_vec();
            damaged[offset] = byte;
            assert_eq!(Progress::decode(&damaged), None, "at {offset}");
        }
    }

    #[test]
    fn any_progress_is_refused_or_stored_again_without_a_change() {
        let (mut postponed, _) = Progress::decode(STORED).unwrap();
        let position = crate::Position { shard: 0, number: 4 };
        postponed.record_retry("s-2", position, "busy", std::time::Duration::from_secs(9), 3);
        let postponed = postponed.encode(&[1, 0, 255]);

        check_mutations(&[STORED, &postponed], progress);
    }

    #[test]
    fn any_metadata_is_refused_or_stored_again_without_a_change() {
        let sample = Metadata::new().with("user", "Zoë").with("a", "").with("", "b");
        check_mutations(&[sample.encode()], metadata);
    }

    #[test]
    fn any_token_is_refused_or_read_back_from_its_text() {
        check_mutations(&["3:1202,7:99", "0:18446744073709551615,1023:1"], token);
    }
}
