//! The records of the Kafka topic that stores the leaderboards, and the boards that follow from them. Each
//! process reads all records in order, and applies them to its own copy of the boards.
//!
//! The key of a record says what it is, and its value has a command or a part of a snapshot.
//!
//! # Compaction
//!
//! A process writes a mark, then a snapshot of all boards as of the mark, in parts, and then a record that
//! the snapshot is complete. After that, it deletes all records before the mark. Other processes write
//! meanwhile. A reader that finds records deleted (a *gap*) sets commands aside until it has read a complete
//! snapshot, and continues from its mark: it gets the same boards as all others, since the snapshot has the
//! effect of exactly the commands before the mark. An incomplete snapshot is ignored, and nothing was deleted
//! for it.
//!
//! # Calls
//!
//! A *call* of this process stores a record with a random number in its key, and waits until that record is
//! read back. The number finds the call in `Log::waiting`.

use std::{collections::BTreeMap, mem};

use hashbrown::HashMap;
use tokio::sync::oneshot;

use crate::named::state::{Outcome, State};

/// The key of a record: a byte for the kind, and two numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Key {
    /// A command. The call with this number waits for its outcome.
    Command { call: u64 },
    /// A snapshot of the boards as of this record follows. The call with this number gets it.
    Mark { call: u64 },
    /// A part of the snapshot for the mark with this offset. Parts are counted from 0.
    Part { mark: u64, number: u64 },
    /// The snapshot has this number of parts, and is complete.
    Complete { mark: u64, parts: u64 },
}

/// What a call gets once its record was applied.
#[derive(Debug)]
pub(super) enum Response {
    Outcome(Outcome),
    /// The boards as of the mark with this offset.
    Snapshot {
        mark: u64,
        boards: Vec<u8>,
    },
}

/// What this process has read of the topic.
#[derive(Debug, Default)]
pub(super) struct Log {
    /// The boards after all records that were applied.
    pub(super) boards: State,
    /// The calls that wait for their records, by their numbers.
    pub(super) waiting: HashMap<u64, oneshot::Sender<Response>>,
    /// The offset of the next record.
    next_offset: u64,
    gap: Option<Gap>,
    /// The bytes of the commands since the beginning, or since the mark of the last complete snapshot.
    command_bytes: u64,
    /// The last mark, while its snapshot is not complete.
    open_mark: Option<OpenMark>,
    /// The bytes of the last snapshot.
    snapshot_bytes: u64,
}

/// The records after a gap, until they contain a complete snapshot.
#[derive(Debug)]
struct Gap {
    /// The offset of the first record after the gap.
    first: u64,
    /// The incomplete snapshots, by the offset of their mark.
    snapshots: BTreeMap<u64, PartialSnapshot>,
    /// The commands and marks since the first mark.
    deferred: Vec<DeferredRecord>,
}

#[derive(Debug, Default)]
struct PartialSnapshot {
    /// The number of parts so far.
    parts: u64,
    bytes: Vec<u8>,
}

#[derive(Debug)]
struct DeferredRecord {
    offset: u64,
    key: Key,
    value: Box<[u8]>,
}

#[derive(Debug)]
struct OpenMark {
    offset: u64,
    /// `Log::command_bytes` at the mark.
    command_bytes: u64,
}

/// How far the topic has been read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Progress {
    /// All records before this offset have been read.
    pub(super) next_offset: u64,
    /// The first offset after a gap, if no complete snapshot has followed yet.
    pub(super) gap: Option<u64>,
}

/// A snapshot is due whenever this many more bytes of commands have been added. It is skipped unless the last
/// snapshot is smaller than the commands since then.
const SNAPSHOT_INTERVAL_BYTES: u64 = 64 << 20;
/// The approximate overhead of a record in the topic.
const RECORD_OVERHEAD_BYTES: u64 = 40;
const UNREADABLE: &str = "is corrupt, or from a newer version";

impl Log {
    pub(super) fn progress(&self) -> Progress {
        Progress {
            next_offset: self.next_offset,
            gap: self.gap.as_ref().map(|gap| gap.first),
        }
    }

    /// Applies the record at this offset, or sets it aside after a gap. Returns whether this process has to
    /// make a snapshot.
    ///
    /// # Errors
    ///
    /// Says what is wrong with the record.
    pub(super) fn read_record(
        &mut self,
        offset: u64,
        key: Option<&[u8]>,
        value: &[u8],
    ) -> Result<bool, &'static str> {
        if offset < self.next_offset {
            return Err(
                "comes again after it was already read: the topic was deleted and created again, or has \
                 lost records",
            );
        }

        let key = key.and_then(Key::read).ok_or(UNREADABLE)?;
        // Offsets were skipped, so records were deleted before this process read them.
        if offset > self.next_offset {
            self.gap = Some(Gap {
                first: offset,
                snapshots: BTreeMap::new(),
                deferred: Vec::new(),
            });
        }

        self.next_offset = offset + 1;
        let Some(gap) = &mut self.gap else {
            return self.apply(offset, key, value);
        };

        let Some((mark, snapshot)) = gap.set_aside(offset, key, value) else {
            return Ok(false);
        };

        // A snapshot is complete and ends the gap. The records after its mark are applied on top of it.
        let deferred = mem::take(&mut gap.deferred);
        self.gap = None;
        self.boards = State::from_snapshot(&snapshot).ok_or(UNREADABLE)?;
        self.command_bytes = 0;
        self.open_mark = None;
        self.snapshot_bytes = snapshot.len() as u64;

        let mut needs_snapshot = false;
        for record in deferred.into_iter().filter(|record| record.offset > mark) {
            needs_snapshot |= self.apply(record.offset, record.key, &record.value)?;
        }
        Ok(needs_snapshot)
    }

    /// Applies a record that follows no gap. Returns whether this process has to make a snapshot.
    fn apply(&mut self, offset: u64, key: Key, value: &[u8]) -> Result<bool, &'static str> {
        match key {
            Key::Command { call } => return self.apply_command(offset, call, value),
            Key::Mark { call } => {
                self.open_mark = Some(OpenMark {
                    offset,
                    command_bytes: self.command_bytes,
                });

                // Only the process that wrote the mark has a call waiting for it, and makes the snapshot.
                if let Some(caller) = self.waiting.remove(&call) {
                    // The caller may be gone.
                    let _ = caller.send(Response::Snapshot {
                        mark: offset,
                        boards: self.boards.snapshot(),
                    });
                }
            }
            // Without a gap, the boards are up to date, so only the size of the snapshot is of interest.
            Key::Part { number, .. } => {
                if number == 0 {
                    self.snapshot_bytes = 0;
                }
                self.snapshot_bytes += value.len() as u64;
            }
            // The commands before the mark are deleted next, and no longer count.
            Key::Complete { mark, .. } => {
                if let Some(completed) = self.open_mark.take_if(|open| open.offset == mark) {
                    self.command_bytes -= completed.command_bytes;
                }
            }
        }

        Ok(false)
    }

    /// Applies a command, and wakes its call. Returns whether this process has to make a snapshot.
    fn apply_command(&mut self, offset: u64, call: u64, command: &[u8]) -> Result<bool, &'static str> {
        let intervals_before = self.command_bytes / SNAPSHOT_INTERVAL_BYTES;
        self.command_bytes += command.len() as u64 + RECORD_OVERHEAD_BYTES;

        let outcome = self.boards.apply(offset, command).map_err(|_| UNREADABLE)?;
        // Snapshots have all boards, so the state need not remember removals.
        self.boards.mark_saved(offset);

        // Only the process that wrote this command has a call waiting for it. So exactly one process makes
        // the snapshot.
        let Some(caller) = self.waiting.remove(&call) else {
            return Ok(false);
        };
        // The caller may be gone.
        let _ = caller.send(Response::Outcome(outcome));

        let ends_interval = self.command_bytes / SNAPSHOT_INTERVAL_BYTES > intervals_before;
        let snapshot_is_smaller = self.snapshot_bytes < self.command_bytes;
        Ok(ends_interval && snapshot_is_smaller)
    }
}

impl Gap {
    /// Keeps a record. If it completes a snapshot, returns the offset of its mark and its bytes.
    fn set_aside(&mut self, offset: u64, key: Key, value: &[u8]) -> Option<(u64, Vec<u8>)> {
        match key {
            Key::Command { .. } => {}
            Key::Mark { .. } => {
                self.snapshots.insert(offset, PartialSnapshot::default());
            }
            Key::Part { mark, number } => {
                // Only the next part is taken. So a snapshot that lacks one never becomes complete.
                let snapshot = self.snapshots.get_mut(&mark)?;
                if number == snapshot.parts {
                    snapshot.parts += 1;
                    snapshot.bytes.extend_from_slice(value);
                }
                return None;
            }
            Key::Complete { mark, parts } => {
                let snapshot = self.snapshots.remove(&mark)?;
                return (snapshot.parts == parts).then_some((mark, snapshot.bytes));
            }
        }

        // Commands before the first mark are in every snapshot.
        if !self.snapshots.is_empty() {
            self.deferred.push(DeferredRecord {
                offset,
                key,
                value: value.into(),
            });
        }
        None
    }
}

impl Key {
    // The kinds.
    const COMMAND: u8 = 0;
    const MARK: u8 = 1;
    const PART: u8 = 2;
    const COMPLETE: u8 = 3;

    pub(super) fn write(self) -> [u8; 17] {
        let (kind, first, second) = match self {
            Self::Command { call } => (Self::COMMAND, call, 0),
            Self::Mark { call } => (Self::MARK, call, 0),
            Self::Part { mark, number } => (Self::PART, mark, number),
            Self::Complete { mark, parts } => (Self::COMPLETE, mark, parts),
        };

        let mut key = [0; 17];
        key[0] = kind;
        key[1..9].copy_from_slice(&first.to_le_bytes());
        key[9..].copy_from_slice(&second.to_le_bytes());
        key
    }

    fn read(key: &[u8]) -> Option<Self> {
        let (kind, numbers) = key.split_first()?;
        let (first, second) = numbers.split_first_chunk()?;
        let first = u64::from_le_bytes(*first);
        let second = u64::from_le_bytes(second.try_into().ok()?);

        Some(match *kind {
            Self::COMMAND => Self::Command { call: first },
            Self::MARK => Self::Mark { call: first },
            Self::PART => Self::Part {
                mark: first,
                number: second,
            },
            Self::COMPLETE => Self::Complete {
                mark: first,
                parts: second,
            },
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use clock::Time;

    use super::*;
    use crate::{
        Batch, Entry, Options, Scoring, Settings,
        named::{
            command::{Command, Report},
            requests::RequestId,
        },
    };

    const NOW: Time = Time::from_nanos(1);

    /// Points for `entries` participants. Their ids and names are long, which makes the command large.
    fn batch(entries: usize, points: i64) -> Batch {
        let mut batch = Batch::default();
        for number in 0..entries {
            let id = format!("{number:0128}");
            let name = "n".repeat(200);

            batch
                .push(Entry {
                    id: &id,
                    points,
                    name: Some(&name),
                })
                .unwrap();
        }

        batch
    }

    /// The command that adds `points` for each of three participants, with the id `request`.
    fn report(request: &str, points: i64) -> Vec<u8> {
        let points = batch(3, points);
        let request = Some(RequestId::new(request, &points));

        Command::Report(Report {
            request,
            decimals: 0,
            entries: points.as_bytes(),
        })
        .write("game", NOW)
    }

    /// The command that creates the board.
    fn save(scoring: Scoring) -> Vec<u8> {
        Command::Save(
            Settings {
                scoring,
                ..Settings::default()
            },
            Options::default(),
        )
        .write("game", NOW)
    }

    /// The records of a topic with one board. The mark has the offset 3, the parts of its snapshot have 4 and
    /// 6, and the snapshot is complete at 7.
    fn records() -> Vec<(Key, Vec<u8>)> {
        let command = |value| (Key::Command { call: 0 }, value);
        let mut log = Log::default();
        let (caller, mut snapshot) = oneshot::channel();
        log.waiting.insert(7, caller);

        // A log reads the records up to the mark, only to produce the snapshot for call 7.
        let mut records = vec![
            command(save(Scoring::Sum)),
            command(report("a", 5)),
            command(report("b", 6)),
            (Key::Mark { call: 7 }, Vec::new()),
        ];

        for (offset, (key, value)) in (0..).zip(&records) {
            assert_eq!(log.read_record(offset, Some(&key.write()), value), Ok(false));
        }

        let Ok(Response::Snapshot { mark: 3, boards }) = snapshot.try_recv() else {
            panic!("no snapshot")
        };

        let (one, other) = boards.split_at(boards.len() / 2);
        records.extend([
            (Key::Part { mark: 3, number: 0 }, one.to_vec()),
            command(report("c", 7)),
            (Key::Part { mark: 3, number: 1 }, other.to_vec()),
            (Key::Complete { mark: 3, parts: 2 }, Vec::new()),
            // A repeat of a request that the snapshot remembers, so it must not count again.
            command(report("a", 5)),
            command(report("d", 8)),
        ]);

        records
    }

    #[test]
    fn a_reader_from_any_record_before_the_snapshot_has_the_same_boards() {
        let records = records();
        for first in 0..=3 {
            let mut log = Log::default();
            for (offset, (key, value)) in (0..).zip(&records).skip(first) {
                assert_eq!(log.read_record(offset, Some(&key.write()), value), Ok(false));
                let is_gap = first > 0 && offset < 7;
                assert_eq!(log.progress().gap, is_gap.then_some(first as u64), "{offset}");
            }

            // Each of the three participants has 5 + 6 + 7 + 8 points.
            let rows = log.boards.rows("game", 1, 0, 9);
            assert_eq!(
                rows.iter().map(|row| row.points).collect::<Vec<_>>(),
                [26; 3],
                "from {first}"
            );
        }
    }

    #[test]
    fn an_incomplete_snapshot_is_ignored() {
        // A command takes the place of one of the two parts. The reader starts at 1, behind a gap that then
        // never ends.
        for lost in [4, 6] {
            let mut log = Log::default();
            for (offset, (key, value)) in (0..).zip(&records()).skip(1) {
                let key = if offset == lost {
                    Key::Command { call: 0 }
                } else {
                    *key
                };

                let value = if offset == lost { &report("x", 1) } else { value };
                assert_eq!(log.read_record(offset, Some(&key.write()), value), Ok(false));
            }

            assert_eq!(log.progress().gap, Some(1));
        }
    }

    #[test]
    fn unknown_records_and_a_new_topic_are_refused() {
        let key = Key::Command { call: 0 }.write();
        let mut log = Log::default();

        // A key of the unknown kind 4.
        let later = [4; 17];
        for key in [None, Some(&[][..]), Some(&key[..16]), Some(&later[..])] {
            assert_eq!(log.read_record(0, key, &save(Scoring::Sum)), Err(UNREADABLE));
        }

        assert_eq!(
            // The key is valid, but the command is not. Offset 0 counts as read now, so it is refused below.
            log.read_record(0, Some(&key), b"\x02 of a later release"),
            Err(UNREADABLE)
        );

        assert!(
            log.read_record(0, Some(&key), &save(Scoring::Sum))
                .unwrap_err()
                .contains("comes again")
        );
    }

    #[test]
    fn the_writer_of_the_last_command_compacts_when_the_topic_is_long() {
        let mut logs = [Log::default(), Log::default()];
        let points = batch(Batch::MAX_LEN, 1);

        let command = Command::Report(Report {
            request: None,
            decimals: 0,
            entries: points.as_bytes(),
        })
        .write("game", NOW);

        let mut snapshots = Vec::new();
        for offset in 0..50 {
            // Two processes take turns to write a command, and both read all of them.
            let writer = offset as usize % 2;
            let (caller, _response) = oneshot::channel();
            logs[writer].waiting.insert(offset, caller);

            let key = Key::Command { call: offset }.write();
            let snapshot = logs
                .each_mut()
                .map(|log| log.read_record(offset, Some(&key), &command).unwrap());

            if snapshot != [false; 2] {
                assert!(snapshot[writer] && !snapshot[1 - writer]);
                snapshots.push(offset);
            }
        }

        // Each command has 3.4 MB, so every 20th one ends an interval of 64 MiB.
        assert_eq!(snapshots, [19, 39]);
    }
}
