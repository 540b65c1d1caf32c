//! Properties that hold for any input. Seeded tests check them, and so do the targets in `fuzz/`.

#![allow(
    clippy::missing_panics_doc,
    reason = "each function panics if its property is broken"
)]

use bytes::Bytes;

use crate::{Record, algorithm::progress::Progress, backend::Assignor, record::headers};

/// Decodes the bytes as a group's progress. If they are accepted, its first unhandled entry must survive
/// another encoding, and marking that entry as done must move the progress on.
pub fn progress(bytes: &[u8]) {
    let Some(mut progress) = Progress::decode(bytes) else {
        return;
    };

    let low_watermark = progress.low_watermark();
    assert_eq!(
        Progress::decode(&progress.encode()).map(|decoded| decoded.low_watermark()),
        Some(low_watermark)
    );

    assert!(progress.mark_done(low_watermark), "the first open entry was done");
    assert!(progress.low_watermark() > low_watermark);
}

/// Decodes the bytes as a group's members. If they are accepted, they must survive another encoding
/// unchanged.
pub fn share(bytes: &[u8]) {
    let Some(assignor) = Assignor::decode(bytes) else {
        return;
    };
    assert_eq!(Assignor::decode(&assignor.encode()), Some(assignor));
}

/// The headers that are read from any bytes are stored again without a change.
pub fn headers(bytes: &[u8]) {
    let record = headers::decode(Record::new(""), &Bytes::copy_from_slice(bytes));
    let decoded = headers::decode(Record::new(""), &headers::encode(&record).into());
    assert!(decoded.headers().eq(record.headers()));
}

#[cfg(test)]
mod tests {
    use testkit::check_mutations;

    use super::*;

    #[test]
    fn any_progress_is_refused_or_continues_at_an_open_entry() {
        let mut sample = Progress::new(127);
        sample.mark_done(200);
        sample.record_redelivery(130, 2);

        // Encoded by hand: the version, the flag for a clean stop, the base offset (8 bytes), the number of
        // words in the bitmap of done entries, and these words. The first sample has a base near the largest
        // `u64`. In the second, the first word is full.
        let at_the_end = b"\x01\x01\xff\xff\xff\xff\xff\xff\xff\xc0\x01\xff\xff\xff\xff\xff\xff\xff\xff";
        let full_word = b"\x01\x01\0\0\0\0\0\0\0\0\x02\xff\xff\xff\xff\xff\xff\xff\xff\0\0\0\0\0\0\0\x01";
        check_mutations(&[&sample.encode()[..], at_the_end, full_word], progress);
    }

    #[test]
    fn any_members_are_refused_or_stored_again_without_a_change() {
        let mut sample = Assignor::new(3);
        // Members 1 and 2 join at the times 5 and 6, with leases of length 10.
        sample.heartbeat(5, 1, 10, &[]);
        sample.heartbeat(6, 2, 10, &[]);
        check_mutations(&[sample.encode()], share);
    }

    #[test]
    fn any_headers_are_stored_again_without_a_change() {
        let sample = Record::new("").with_header("trace", "1").with_header("", "");
        check_mutations(&[headers::encode(&sample)], headers);
    }
}
