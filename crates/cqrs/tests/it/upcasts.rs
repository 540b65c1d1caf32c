//! Events of every release can be read, wherever they are stored.

use cqrs::{Event, EventError, EventStore as _, Kind, Memory, NewEvents, StreamId, Upcast, read_event};

/// Version 1 had a string, version 2 a number, and version 3 another name.
#[derive(Debug, PartialEq)]
struct Paid(u64);

impl Event for Paid {
    const UPCASTS: &'static [Upcast] = &[
        Upcast {
            from: ("payed", 2),
            to: ("paid", 3),
            change: |payload| Ok(payload.to_vec()),
        },
        Upcast {
            from: ("payed", 1),
            to: ("payed", 2),
            change: number,
        },
        // A cycle, which must end, too.
        Upcast {
            from: ("round", 1),
            to: ("round", 1),
            change: |payload| Ok(payload.to_vec()),
        },
    ];

    fn kind(&self) -> Kind {
        Kind::new("paid", 3)
    }

    fn encode(&self, payload: &mut Vec<u8>) -> Result<(), EventError> {
        payload.extend(self.0.to_le_bytes());
        Ok(())
    }

    fn decode(name: &str, version: u32, payload: &[u8]) -> Result<Self, EventError> {
        match (name, version, payload.try_into()) {
            ("paid", 3, Ok(bytes)) => Ok(Self(u64::from_le_bytes(bytes))),
            _ => Err(EventError::unknown(name, version)),
        }
    }
}

fn number(payload: &[u8]) -> Result<Vec<u8>, EventError> {
    let text = str::from_utf8(payload).map_err(EventError::new)?;
    text.parse::<u64>()
        .map(|number| number.to_le_bytes().to_vec())
        .map_err(EventError::new)
}

/// An event as an earlier or a later release writes it.
struct Of(&'static str, u32, &'static [u8]);

impl Event for Of {
    fn kind(&self) -> Kind {
        Kind::new(self.0, self.1)
    }

    fn encode(&self, payload: &mut Vec<u8>) -> Result<(), EventError> {
        payload.extend(self.2);
        Ok(())
    }

    fn decode(name: &str, version: u32, _: &[u8]) -> Result<Self, EventError> {
        Err(EventError::unknown(name, version))
    }
}

#[tokio::test]
async fn events_of_every_release_are_read() {
    let store = Memory::new();
    let stream = StreamId::new("bill", "7").unwrap();
    let mut events = NewEvents::new();

    let old = [
        Of("payed", 1, b"42"),
        Of("payed", 2, &[42, 0, 0, 0, 0, 0, 0, 0]),
        Of("paid", 4, b"later"),
    ];

    events.add(&old, None).unwrap();
    events.add(&[Paid(42)], None).unwrap();
    store.append(&stream, 0, &events).await.unwrap();

    let batch = store.read(&stream, 0, 10).await.unwrap();
    let read: Vec<_> = batch.iter().map(|event| event.decode::<Paid>()).collect();
    let later = Err(EventError::unknown("paid", 4));
    assert_eq!(read, [Ok(Paid(42)), Ok(Paid(42)), later, Ok(Paid(42))]);
}

#[test]
fn what_cannot_be_changed_is_an_error() {
    assert!(
        read_event::<Paid>("payed", 1, b"forty-two")
            .unwrap_err()
            .to_string()
            .contains("invalid digit")
    );

    assert!(
        read_event::<Paid>("round", 1, b"")
            .unwrap_err()
            .to_string()
            .contains("\"round\" of version 1")
    );
}
