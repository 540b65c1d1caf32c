//! The requests that a board has counted.

use std::collections::VecDeque;

use clock::Time;
use hashbrown::HashMap;

use super::command::{Reader, RequestId, Writer};

/// The requests of the last day, and at most a million.
#[derive(Debug, Default)]
pub(super) struct Requests {
    contents: HashMap<u128, u64>,
    /// The oldest first.
    by_time: VecDeque<(Time, u128)>,
}

const MOST: usize = 1_000_000;
const DAY: u64 = 86_400_000_000_000;

impl Requests {
    /// Whether the request with this id has the same content; `None` if there was none.
    pub(super) fn find(&self, request: &RequestId) -> Option<bool> {
        self.contents
            .get(&request.id)
            .map(|content| *content == request.content)
    }

    /// Adds a request that is not there yet.
    pub(super) fn add(&mut self, RequestId { id, content }: RequestId, now: Time) {
        while let Some((at, old)) = self.by_time.front().copied()
            && (self.by_time.len() >= MOST || now.as_nanos().saturating_sub(at.as_nanos()) >= DAY)
        {
            self.by_time.pop_front();
            self.contents.remove(&old);
        }

        self.contents.insert(id, content);
        self.by_time.push_back((now, id));
    }

    pub(super) fn write(&self, writer: &mut Writer) {
        writer.number(self.by_time.len() as u64);

        for (at, id) in &self.by_time {
            writer.number(at.as_nanos());
            writer.request(RequestId {
                id: *id,
                content: self.contents.get(id).copied().unwrap_or_default(),
            });
        }
    }

    pub(super) fn read(reader: &mut Reader<'_>) -> Option<Self> {
        let mut requests = Self::default();
        for _ in 0..reader.number()? {
            let at = Time::from_nanos(reader.number()?);
            requests.add(reader.request()?, at);
        }
        Some(requests)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_remembered_for_a_day() {
        let mut requests = Requests::default();
        let request = |id| RequestId { id, content: 7 };
        requests.add(request(1), Time::from_nanos(0));
        requests.add(request(2), Time::from_nanos(DAY - 1));
        assert_eq!(requests.find(&request(1)), Some(true));
        assert_eq!(requests.find(&RequestId { id: 1, content: 8 }), Some(false));
        requests.add(request(3), Time::from_nanos(DAY));
        assert_eq!(
            [1, 2, 3].map(|id| requests.find(&request(id)).is_some()),
            [false, true, true]
        );

        let mut writer = Writer::default();
        requests.write(&mut writer);
        let read = Requests::read(&mut Reader(&writer.bytes)).unwrap();
        assert_eq!(
            [1, 2, 3].map(|id| read.find(&request(id)).is_some()),
            [false, true, true]
        );
    }
}
