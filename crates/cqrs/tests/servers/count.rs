//! Counters with a read model, and events of any size.

use std::{collections::BTreeMap, convert::Infallible, time::Duration};

use cqrs::{Aggregate, Event, EventError, Kind, Projection, Recorded};

/// The time limit of everything that the tests wait for.
pub(crate) const SOON: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, Default)]
pub(crate) struct Counter(u64);

#[derive(Debug)]
pub(crate) struct Up;

#[derive(Debug, PartialEq)]
pub(crate) struct Counted(pub(crate) u64);

/// The count of each counter. It rejects an event that does not follow the previous one.
#[derive(Debug, Default)]
pub(crate) struct Counts(pub(crate) BTreeMap<String, u64>);

impl Event for Counted {
    fn kind(&self) -> Kind {
        Kind::new("counted", 1)
    }

    fn encode(&self, payload: &mut Vec<u8>) -> Result<(), EventError> {
        payload.extend(self.0.to_string().as_bytes());
        Ok(())
    }

    fn decode(_name: &str, _version: u32, payload: &[u8]) -> Result<Self, EventError> {
        let text = str::from_utf8(payload).map_err(EventError::new)?;
        text.parse().map(Self).map_err(EventError::new)
    }
}

/// An event of this many bytes.
#[cfg(any(feature = "redis", feature = "scylla", feature = "kafka"))]
pub(crate) struct Zeros(pub(crate) usize);

#[cfg(any(feature = "redis", feature = "scylla", feature = "kafka"))]
impl Event for Zeros {
    fn kind(&self) -> Kind {
        Kind::new("zeros", 1)
    }

    fn encode(&self, payload: &mut Vec<u8>) -> Result<(), EventError> {
        payload.resize(payload.len() + self.0, 0);
        Ok(())
    }

    fn decode(_name: &str, _version: u32, payload: &[u8]) -> Result<Self, EventError> {
        Ok(Self(payload.len()))
    }
}

impl Aggregate for Counter {
    const CATEGORY: &'static str = "counter";
    type Command = Up;
    type Event = Counted;
    type Error = Infallible;

    fn handle(&self, Up: &Up) -> Result<Vec<Counted>, Infallible> {
        Ok(vec![Counted(self.0 + 1)])
    }

    fn apply(&mut self, event: &Counted) {
        self.0 = event.0;
    }
}

impl Projection for Counts {
    fn apply(&mut self, event: &Recorded<'_>) -> Result<(), EventError> {
        let Counted(count) = event.decode()?;
        let last = self.0.insert(event.key().to_owned(), count).unwrap_or(0);
        if last + 1 == count {
            Ok(())
        } else {
            Err(EventError::new(format_args!("{count} after {last}")))
        }
    }
}
