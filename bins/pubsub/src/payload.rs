//! The payload of a message. It has a number, which shows a subscriber what is missing before it.
//!
//! The header has five big-endian fields: publisher and topic (4 bytes each), then the number, the due time
//! and the start of the call (8 bytes each). The times are nanoseconds, or 0 if the message is not timed. A
//! fixed pattern of bytes follows, which shows damage.

use bytes::Bytes;
use clock::Time;

/// The header of a payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stamp {
    pub(crate) publisher: usize,
    pub(crate) topic: usize,
    /// The number of the message among those of its publisher and topic, from 1.
    pub(crate) number: u64,
    /// When publishing was due, and when the call began; only some messages are timed.
    pub(crate) times: Option<(Time, Time)>,
}

/// Writes and reads payloads of one length. It holds the bytes that follow the header.
#[derive(Debug)]
pub(crate) struct Payloads(Box<[u8]>);

/// The length of the header.
pub(crate) const HEADER_LENGTH: usize = 32;

impl Payloads {
    pub(crate) fn new(length: usize) -> Self {
        Self((HEADER_LENGTH..length).map(|index| index as u8).collect())
    }

    pub(crate) fn write(&self, stamp: Stamp) -> Bytes {
        let (due, began) = stamp.times.unwrap_or_default();
        let mut bytes = Vec::with_capacity(HEADER_LENGTH + self.0.len());
        bytes.extend_from_slice(&(stamp.publisher as u32).to_be_bytes());
        bytes.extend_from_slice(&(stamp.topic as u32).to_be_bytes());
        bytes.extend_from_slice(&stamp.number.to_be_bytes());
        bytes.extend_from_slice(&due.as_nanos().to_be_bytes());
        bytes.extend_from_slice(&began.as_nanos().to_be_bytes());
        bytes.extend_from_slice(&self.0);
        bytes.into()
    }

    /// `None` if the payload is damaged.
    pub(crate) fn read(&self, bytes: &[u8]) -> Option<Stamp> {
        let (head, rest) = bytes.split_first_chunk::<HEADER_LENGTH>()?;
        let word = |at: usize| head[at..at + 8].try_into().map_or(0, u64::from_be_bytes);
        let publisher_and_topic = word(0);
        let times = (Time::from_nanos(word(16)), Time::from_nanos(word(24)));

        (rest == &*self.0).then_some(Stamp {
            publisher: (publisher_and_topic >> 32) as usize,
            topic: (publisher_and_topic & u64::from(u32::MAX)) as usize,
            number: word(8),
            times: (times.1 > Time::ZERO).then_some(times),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_written_is_read_and_what_is_damaged_is_not() {
        let payloads = Payloads::new(100);
        let times = Some((Time::from_nanos(5), Time::from_nanos(6)));
        for times in [None, times] {
            let stamp = Stamp {
                publisher: 3,
                topic: 70_000,
                number: 1 << 40,
                times,
            };

            let bytes = payloads.write(stamp);
            assert_eq!(bytes.len(), 100);
            assert_eq!(payloads.read(&bytes), Some(stamp));
            assert_eq!(payloads.read(&bytes[..99]), None);

            let mut damaged = bytes.to_vec();
            damaged[80] ^= 1;
            assert_eq!(payloads.read(&damaged), None);
        }
    }
}
