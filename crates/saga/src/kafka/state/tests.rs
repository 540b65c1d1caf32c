//! Random histories of a log, read from every offset where a reader may start.
//!
//! Several simulated processes write commands to one topic, and compact it: a *mark* record is followed by a
//! snapshot of all sagas, in `Part` records and a final `Complete`. A reader that misses deleted
//! records (a *gap*) must reach the same sagas from such a snapshot.

use testkit::SplitMix64;

use super::*;
use crate::{
    Phase,
    backend::{Append, Lease},
    kafka::snapshot::SnapshotParts,
};

/// The number of writers. Each also reads the topic.
const WRITERS: u64 = 3;

/// A snapshot that a writer has begun. `mark` is the offset of its mark, `count` the number of its sagas,
/// and `parts` has those that are still to be written.
struct SnapshotInProgress {
    mark: u64,
    count: u64,
    parts: std::vec::IntoIter<Vec<u8>>,
}

/// A simulated topic, and the processes that write to it.
struct History {
    random: SplitMix64,
    records: Vec<Vec<u8>>,
    /// Readers that have read everything.
    readers: Vec<State>,
    /// The sagas before each record, and after the last one.
    known: Vec<Sagas>,
    /// For each writer, the snapshot that it is writing.
    in_progress: Vec<Option<SnapshotInProgress>>,
    /// The offsets of the marks whose snapshot is complete.
    whole: Vec<u64>,
}

impl History {
    fn new(seed: u64) -> Self {
        let readers = (0..WRITERS).map(State::new).collect();
        let in_progress = (0..WRITERS).map(|_| None).collect();
        let random = SplitMix64(seed);
        let known = vec![Sagas::default()];

        Self {
            random,
            records: Vec::new(),
            readers,
            known,
            in_progress,
            whole: Vec::new(),
        }
    }

    /// Appends a command to the topic, lets all readers apply it, and checks that they agree. Returns the
    /// response that the writer gets.
    fn write(&mut self, writer: u64, command: &Command<'_>) -> Response {
        let offset = self.records.len() as u64;
        let record = command.write(Ticket {
            writer,
            number: offset,
        });

        let mut all = Responses::new();
        for (reader, number) in self.readers.iter_mut().zip(0..) {
            let mut responses = Responses::new();
            reader.consume(offset, &record, &mut responses).unwrap();

            assert_eq!(
                responses.len(),
                usize::from(number == writer),
                "one writer gets one answer"
            );

            all.extend(responses);
        }

        self.records.push(record);
        let sagas = self.readers[0].sagas().clone();
        assert!(self.readers.iter().all(|reader| *reader.sagas() == sagas));
        self.known.push(sagas);
        // A response is paired with the number of its ticket, which here is the offset.
        assert_eq!(all[0].0, offset);
        all.remove(0).1
    }

    /// Writes a random command, which may be late or repeated.
    fn step(&mut self) {
        let writer = self.random.below(WRITERS);
        let saga = SagaId::from(self.random.below(6));
        // The number itself or one of its neighbours, so that some commands are stale or too early.
        let near = |random: &mut SplitMix64, number: u64| (number + random.below(3)).saturating_sub(1);
        let head = self.readers[0]
            .sagas()
            .get(&saga)
            .map(|stored| stored.head().clone());
        // The saga's current epoch, number of records and end of lease, which commands must name to be
        // accepted.
        let (epoch, length, until) =
            head.map_or((1, 1, 1), |head| (head.epoch, head.length, head.lease.until));
        let epoch = near(&mut self.random, epoch);
        let index = near(&mut self.random, length);

        let at = self.records.len() as u64;
        let lease = Lease {
            owner: writer.to_string().into(),
            until: self.random.below(9),
        };

        // The record of the saga: one digit, repeated up to 59 times.
        let text = self
            .random
            .below(3)
            .to_string()
            .repeat(self.random.below(60) as usize);

        let record = text.as_bytes();
        match self.random.below(12) {
            0..=2 => {
                // With so few different first records, some begins look like repetitions.
                let record = &record[..record.len().min(1)];
                self.write(
                    writer,
                    &Command::Begin {
                        saga,
                        lease,
                        at,
                        record,
                    },
                );
            }
            3..=6 => {
                let phase = [Phase::Running, Phase::Parked, Phase::Ended][self.random.below(3) as usize];
                let record = (self.random.below(4) > 0).then_some(record);
                let until = (self.random.below(2) > 0).then_some(lease.until);

                let append = Append {
                    epoch,
                    index,
                    record,
                    phase,
                    until,
                    at,
                };

                self.write(writer, &Command::Append { saga, append });
            }
            7 => {
                _ = self.write(
                    writer,
                    &Command::Claim {
                        saga,
                        epoch,
                        until,
                        lease,
                    },
                );
            }
            8 => _ = self.write(writer, &Command::Cancel { saga }),
            9 => {
                let sagas = (0..6).map(SagaId::from).collect();
                let before = near(&mut self.random, at);
                self.write(writer, &Command::Forget { before, sagas });
            }
            _ => self.snapshot(writer),
        }
    }

    /// Writes the next record of a snapshot. Some snapshots are never completed.
    fn snapshot(&mut self, writer: u64) {
        match self.in_progress[writer as usize].take() {
            Some(mut in_progress) => match in_progress.parts.next() {
                Some(sagas) => {
                    self.write(
                        writer,
                        &Command::Part {
                            mark: in_progress.mark,
                            sagas: &sagas,
                        },
                    );

                    self.in_progress[writer as usize] = Some(in_progress);
                }
                None => {
                    self.write(
                        writer,
                        &Command::Complete {
                            mark: in_progress.mark,
                            saga_count: in_progress.count,
                        },
                    );

                    self.whole.push(in_progress.mark);
                }
            },
            None => {
                let Response::Marked(mark, stored) = self.write(writer, &Command::Mark) else {
                    panic!("no mark")
                };

                // Parts of about 100 bytes, so that a snapshot has several.
                let parts: Vec<_> = SnapshotParts::of(&stored, 100).collect();
                let in_progress = SnapshotInProgress {
                    mark,
                    count: stored.len() as u64,
                    parts: parts.into_iter(),
                };
                // One snapshot in five is abandoned after its mark.
                self.in_progress[writer as usize] = (self.random.below(5) > 0).then_some(in_progress);
            }
        }
    }

    /// Reads from the first offset in `begins`, and jumps to each later one as if the records before it had
    /// been deleted. After every record, the reader must have exactly the sagas at the offset that it
    /// reports.
    fn read_from(&self, begins: &[u64]) -> Progress {
        // `WRITERS` is the id of no writer, so this process only reads.
        let mut reader = State::new(WRITERS);
        let mut next = begins[0];
        for (n, begin) in begins.iter().enumerate() {
            next = next.max(*begin);
            // The reader gets halfway to the next offset in `begins` before the deletion makes it jump there.
            let until = begins
                .get(n + 1)
                .map_or(self.records.len() as u64, |later| (begin + later) / 2);

            while next < until {
                reader
                    .consume(next, &self.records[next as usize], &mut Responses::new())
                    .unwrap();
                next += 1;

                let applied = reader.progress().applied;
                assert_eq!(
                    *reader.sagas(),
                    self.known[applied as usize],
                    "at {next}, {begins:?}"
                );
            }
        }

        reader.progress()
    }
}

#[test]
fn a_reader_that_begins_after_a_deletion_has_the_same_state_as_others() {
    // Counts the snapshots that were tried, so that the test cannot pass without any.
    let mut begins = 0;
    for seed in 0..60 {
        let mut history = History::new(seed);
        for _ in 0..200 {
            history.step();
        }
        let read = history.records.len() as u64;

        let all = Progress {
            read,
            applied: read,
            gap: None,
        };

        history.whole.sort_unstable();

        for (n, mark) in history.whole.clone().into_iter().enumerate() {
            // A broker that is killed may forget a deletion, and keep some of the older files.
            let earlier = history.random.below(mark + 1);
            let later = &history.whole[n..];
            // The reader starts at the mark, or before it. Or it jumps from mark to mark, starting at this
            // one or at 0.
            for begins in [&[mark][..], &[earlier], later, &[&[0], later].concat()] {
                assert_eq!(history.read_from(begins), all, "seed {seed}, from {begins:?}");
            }

            begins += 1;
        }

        // Without a snapshot, the reader reports the gap.
        let first = history.whole.last().map_or(1, |mark| mark + 1);
        let lost = Progress {
            read,
            applied: 0,
            gap: Some(first),
        };
        assert_eq!(history.read_from(&[first]), lost, "seed {seed}");
    }

    assert!(begins > 100, "only {begins}");
}

/// Processes of different releases that share a log must come to the same result. If this digest changes, the
/// records need a new version.
#[test]
fn commands_give_the_same_sagas_as_in_the_first_release() {
    // FNV-1a.
    let mut digest = 0xcbf2_9ce4_8422_2325_u64;
    for seed in 0..20 {
        let mut history = History::new(seed);
        for _ in 0..200 {
            history.step();
        }

        for sagas in history.known {
            let all: Vec<_> = sagas.iter().cloned().collect();
            for byte in SnapshotParts::of(&all, usize::MAX).flatten() {
                digest = (digest ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
            }
        }
    }

    assert_eq!(digest, 14_448_866_548_046_920_642);
}

#[test]
fn a_reused_offset_and_an_incomplete_snapshot_are_refused() {
    let mut reader = State::new(9);
    let mut take = |offset, command: &Command<'_>| {
        reader.consume(
            offset,
            &command.write(Ticket { writer: 1, number: 1 }),
            &mut Responses::new(),
        )
    };

    // Starting at offset 5 is a gap, so the reader needs the snapshot. First an offset comes twice. Then the
    // snapshot claims one saga, but has no part.
    take(5, &Command::Mark).unwrap();
    assert_eq!(take(5, &Command::Mark), Err(Fault::OffsetReused));
    assert_eq!(
        take(
            6,
            &Command::Complete {
                mark: 5,
                saga_count: 1
            }
        ),
        Err(DAMAGED)
    );
}

/// Obsolete records never take much more space than the sagas.
#[test]
fn compaction_is_due_only_when_most_of_the_topic_is_obsolete() {
    let mut state = State::new(1);
    let mut offset = 0;
    let mut take = |state: &mut State, command: &Command<'_>| {
        let record = command.write(Ticket {
            writer: 1,
            number: offset,
        });
        state.consume(offset, &record, &mut Responses::new()).unwrap();
        offset += 1;
        offset - 1
    };

    let lease = Lease {
        owner: "me".into(),
        until: 1,
    };
    let long = vec![0; 900_000];

    // Each saga takes 900 kB. First 50 begin, then all end, and all but one are forgotten.
    let begin = |n: u64| Command::Begin {
        saga: n.into(),
        lease: lease.clone(),
        at: 1,
        record: &long,
    };

    for n in 0..50 {
        take(&mut state, &begin(n));
    }

    assert!(!state.should_compact(), "all is needed");

    for n in 0..50 {
        let end = Append {
            epoch: 1,
            index: 1,
            record: None,
            phase: Phase::Ended,
            until: None,
            at: 1,
        };

        take(
            &mut state,
            &Command::Append {
                saga: n.into(),
                append: end,
            },
        );
    }

    take(
        &mut state,
        &Command::Forget {
            before: 2,
            sagas: (1..50).map(SagaId::from).collect(),
        },
    );

    assert!(state.should_compact());
    // A compaction that has begun, or has just been completed, makes another one needless.
    let mark = take(&mut state, &Command::Mark);
    assert!(!state.should_compact(), "another process makes room");
    take(&mut state, &Command::Complete { mark, saga_count: 1 });
    assert!(!state.should_compact());

    // New sagas are live data, and marks that are never completed do not make them obsolete.
    for n in 50..70 {
        take(&mut state, &begin(n));
        take(&mut state, &Command::Mark);
    }
    assert!(!state.should_compact());
}
