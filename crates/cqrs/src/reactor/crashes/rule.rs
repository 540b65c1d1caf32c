//! Decides which event crashes its process, without I/O and without a clock.
//!
//! A *crash* is the end of an owner that has not released its lease, whatever the cause, unless a former owner takes
//! over. After [`RECORD_AFTER`] of them in a row, each call is recorded before it starts. The events whose calls were running
//! in a further crash become *suspects*, and run one at a time, apart from other calls. An event is cleared as soon as a call
//! for it returns, and refused after [`MAX_CRASHES`].
//!
//! In the stored form, numbers are little-endian, and the sizes in parentheses are bytes:
//!
//! ```text
//! record: format (1), crashes in a row (1), events
//! event:  shard (4), number (8), crashes (1), whether its call is running (1), length of the stream's name (4), that name
//! ```

use std::{collections::BTreeMap, sync::Arc};

use crate::{
    Position,
    parts::take,
    progress::{Progress, put_text, take_text},
};

const FORMAT: u8 = 1;
/// Recording costs a write for each group of calls, which a single failover should not cause.
const RECORD_AFTER: u8 = 2;
/// In the first of these crashes, other calls may have been running too.
const MAX_CRASHES: u8 = 3;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct CrashRecord {
    crashes_in_a_row: u8,
    /// The stream is part of the key, because a restore can give a position to another event.
    events: BTreeMap<(Position, Arc<str>), Entry>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Entry {
    /// How many crashes have happened during calls for the event.
    crashes: u8,
    is_running: bool,
}

/// What has to happen before a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Precaution {
    None,
    /// It has to be recorded.
    Record,
    /// It has to be recorded, and kept apart from other calls.
    RunAlone,
    /// It must not run.
    Refuse,
}

impl CrashRecord {
    /// Updates the record of the previous owner, who has left `progress`.
    pub(super) fn take_over(&mut self, has_crashed: bool, progress: &Progress) {
        self.crashes_in_a_row = if has_crashed {
            self.crashes_in_a_row.saturating_add(1)
        } else {
            0
        };

        self.events.retain(|(position, stream), entry| {
            entry.crashes = entry
                .crashes
                .saturating_add(u8::from(has_crashed && entry.is_running));
            entry.is_running = false;
            entry.crashes > 0 && progress.is_pending(stream, *position)
        });
    }

    pub(super) fn precaution(&self, stream: &str, position: Position) -> Precaution {
        let entry = self.events.get(&(position, stream.into()));
        match entry.map_or(0, |entry| entry.crashes) {
            0 if self.crashes_in_a_row < RECORD_AFTER => Precaution::None,
            0 => Precaution::Record,
            1..MAX_CRASHES => Precaution::RunAlone,
            MAX_CRASHES.. => Precaution::Refuse,
        }
    }

    /// Records that a call is about to start.
    pub(super) fn begin(&mut self, stream: &str, position: Position) {
        self.events
            .entry((position, stream.into()))
            .or_default()
            .is_running = true;
    }

    /// Forgets an event whose call has returned.
    pub(super) fn clear(&mut self, stream: &str, position: Position) {
        self.events.remove(&(position, stream.into()));
    }

    /// Records that a call was dropped, which proves nothing.
    pub(super) fn abandon(&mut self, stream: &str, position: Position) {
        match self.events.get_mut(&(position, stream.into())) {
            Some(entry) if entry.crashes > 0 => entry.is_running = false,
            _ => self.clear(stream, position),
        }
    }

    /// Gives the refused event of `stream` one more call.
    pub(super) fn pardon(&mut self, stream: &str) {
        for (_, entry) in self.events.iter_mut().filter(|((_, name), _)| **name == *stream) {
            entry.crashes = entry.crashes.min(MAX_CRASHES - 1);
        }
    }

    /// Returns the events that one more crash would get refused.
    pub(super) fn prime_suspects(&self) -> Vec<(Position, Arc<str>)> {
        self.events
            .iter()
            .filter(|(_, entry)| entry.crashes == MAX_CRASHES - 1)
            .map(|(event, _)| event.clone())
            .collect()
    }

    /// Stops recording all calls. Suspects stay suspects.
    pub(super) fn end_series(&mut self) {
        self.crashes_in_a_row = 0;
        self.events.retain(|_, entry| entry.crashes > 0);
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut value = vec![FORMAT, self.crashes_in_a_row];
        for ((position, stream), entry) in &self.events {
            value.extend(position.shard.to_le_bytes());
            value.extend(position.number.to_le_bytes());
            value.extend([entry.crashes, entry.is_running.into()]);
            put_text(&mut value, stream);
        }
        value
    }

    /// Returns `None` for another format.
    pub(super) fn decode(value: &[u8]) -> Option<Self> {
        let mut value = value.strip_prefix(&[FORMAT])?;
        let [crashes_in_a_row] = take(&mut value)?;

        let mut events = BTreeMap::new();
        while !value.is_empty() {
            let position = Position {
                shard: take(&mut value).map(u32::from_le_bytes)?,
                number: take(&mut value).map(u64::from_le_bytes)?,
            };
            let [crashes, is_running] = take(&mut value)?;
            let entry = Entry {
                crashes,
                is_running: is_running != 0,
            };
            events.insert((position, take_text(&mut value)?.into()), entry);
        }

        Some(Self {
            crashes_in_a_row,
            events,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EVENT: Position = Position { shard: 3, number: 7 };

    /// A record in which a crash has happened during a call for `EVENT`.
    fn with_suspect() -> CrashRecord {
        let mut record = CrashRecord::default();
        record.begin("account-ann", EVENT);
        record.take_over(true, &Progress::default());
        record
    }

    #[test]
    fn the_stored_form_does_not_change() {
        let mut record = with_suspect();
        record.begin("account-ann", EVENT);

        let stored = b"\x01\x01\x03\0\0\0\x07\0\0\0\0\0\0\0\x01\x01\x0b\0\0\0account-ann";
        assert_eq!(record.encode(), stored);
        assert_eq!(CrashRecord::decode(stored), Some(record));
        assert!((3..stored.len()).all(|end| CrashRecord::decode(&stored[..end]).is_none()));
    }

    #[test]
    fn a_call_that_a_deployment_has_aborted_counts_as_no_crash() {
        let mut record = with_suspect();
        for _ in 0..10 {
            record.begin("account-ann", EVENT);
            record.take_over(false, &Progress::default());
        }
        assert_eq!(record.precaution("account-ann", EVENT), Precaution::RunAlone);
    }

    #[test]
    fn an_event_that_takes_the_position_of_a_lost_suspect_is_none() {
        assert_eq!(with_suspect().precaution("account-bob", EVENT), Precaution::None);
    }

    #[test]
    fn a_suspect_is_forgotten_once_the_progress_has_passed_it() {
        let mut record = with_suspect();
        record.take_over(false, &Progress::at([EVENT].into_iter().collect()));
        assert_eq!(record, CrashRecord::default());
    }
}
