//! Properties that hold for any input. Seeded tests check them, and so do the targets in `fuzz/`.

#![allow(
    clippy::missing_panics_doc,
    reason = "each function panics if its property is broken"
)]

use bytes::Bytes;

use crate::backend::frame;

/// A frame is refused, or gives a message that is passed on unchanged.
pub fn frame(bytes: &[u8]) {
    let Some(message) = frame::decode(Bytes::copy_from_slice(bytes)) else {
        return;
    };

    assert!(bytes.ends_with(message.payload()));

    let mut encoded = Vec::new();
    frame::encode(&message, &mut encoded);
    assert_eq!(encoded.len(), frame::len(&message));

    let decoded_again = frame::decode(encoded.into()).expect("an encoded frame is valid");
    assert_eq!(
        (decoded_again.topic(), decoded_again.payload()),
        (message.topic(), message.payload())
    );
    assert_eq!(
        (decoded_again.key(), decoded_again.id(), decoded_again.origin()),
        (message.key(), message.id(), message.origin())
    );
    assert!(decoded_again.headers().iter().eq(message.headers().iter()));
}

#[cfg(test)]
mod tests {
    #[test]
    fn any_frame_is_refused_or_passed_on_unchanged() {
        let samples: [&[u8]; 2] = [
            b"\x01\0\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x02\0\x01apayload",
            b"\x01\x07\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x02\0\x0eorders.created\
              \0\0\0\x03key\0\0\0\x02id\0\0\0\x08\0\x01\0\0\0\x01a1payload",
        ];
        testkit::check_mutations(&samples, super::frame);
    }
}
