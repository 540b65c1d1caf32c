//! The payload of a message. It has a number, which shows a subscriber what is missing before it.
//!
//! The header has five big-endian fields: publisher and topic (4 bytes each), then the number, the scheduled
//! time and the start of the call (8 bytes each). The times are nanoseconds, or 0 if the message is not
//! timed. A fixed pattern of bytes follows, which shows damage.

use bytes::{Buf, Bytes};
use clock::Time;

/// The header of a payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stamp {
    pub(crate) publisher: usize,
    pub(crate) topic: usize,
    /// The number of the message among those of its publisher and topic, from 1.
    pub(crate) number: u64,
    /// Only some messages are timed.
    pub(crate) times: Option<SendTimes>,
}

/// When a message was sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SendTimes {
    /// When `--rate` had scheduled it; zero in a run without that flag.
    pub(crate) scheduled: Time,
    /// When the call that publishes it began.
    pub(crate) started: Time,
}

/// Writes and reads payloads of one length.
#[derive(Debug)]
pub(crate) struct Payloads {
    /// The bytes that follow the header.
    filler: Box<[u8]>,
}

/// The length of the header.
pub(crate) const HEADER_LENGTH: usize = 32;

impl Payloads {
    pub(crate) fn new(length: usize) -> Self {
        let filler = (HEADER_LENGTH..length).map(|index| index as u8).collect();
        Self { filler }
    }

    pub(crate) fn write(&self, stamp: Stamp) -> Bytes {
        let times = stamp.times.unwrap_or_default();
        let mut bytes = Vec::with_capacity(HEADER_LENGTH + self.filler.len());
        bytes.extend_from_slice(&(stamp.publisher as u32).to_be_bytes());
        bytes.extend_from_slice(&(stamp.topic as u32).to_be_bytes());
        bytes.extend_from_slice(&stamp.number.to_be_bytes());
        bytes.extend_from_slice(&times.scheduled.as_nanos().to_be_bytes());
        bytes.extend_from_slice(&times.started.as_nanos().to_be_bytes());
        bytes.extend_from_slice(&self.filler);
        bytes.into()
    }

    /// `None` if the payload is damaged.
    pub(crate) fn read(&self, bytes: &[u8]) -> Option<Stamp> {
        let (header, filler) = bytes.split_first_chunk::<HEADER_LENGTH>()?;
        if *filler != *self.filler {
            return None;
        }

        let mut header = &header[..];
        let publisher = header.get_u32() as usize;
        let topic = header.get_u32() as usize;
        let number = header.get_u64();
        let scheduled = Time::from_nanos(header.get_u64());
        let started = Time::from_nanos(header.get_u64());

        let times = (started > Time::ZERO).then_some(SendTimes { scheduled, started });
        Some(Stamp {
            publisher,
            topic,
            number,
            times,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_payload_round_trips_and_damage_is_detected() {
        let payloads = Payloads::new(100);
        let times = Some(SendTimes {
            scheduled: Time::from_nanos(5),
            started: Time::from_nanos(6),
        });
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
