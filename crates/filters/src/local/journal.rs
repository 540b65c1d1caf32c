//! The journal of keys that were added after a filter was stored.
//!
//! A header is followed by 12 bytes per key: its hash, and a check of 32 bits. The check is taken from the
//! XXH3 of the hash, seeded by the epoch and the position. A clean shutdown is marked by a record that
//! contains the number of preceding records, with an inverted check. Numbers are little-endian. The header
//! has 48 bytes:
//!
//! | bytes | what |
//! |---|---|
//! | 0 to 3 | `PJRN` |
//! | 4 | version of the format, 2 |
//! | 5 | 1 if each record was on disk before it was acknowledged |
//! | 6, 7 | 0 |
//! | 8 to 15 | epoch |
//! | 16 to 23 | boot id of the system |
//! | 24 to 31 | fingerprint of the hasher |
//! | 32 to 39 | number of late keys for which the filter has room |
//! | 40 to 47 | XXH3 of the preceding bytes |

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Seek, SeekFrom, Write},
    path::Path,
};

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

const MAGIC: [u8; 5] = *b"PJRN\x02";
const HEADER: usize = 48;
pub(super) const RECORD: usize = 12;
/// A journal with more unwritten keys than this is abandoned.
const MOST_OWED: usize = 1 << 20;

/// A journal that is open for writing.
#[derive(Debug)]
pub(super) struct Journal {
    file: File,
    epoch: u64,
    /// The number of complete records.
    records: u64,
    /// Keys whose write has failed. The filter contains them, so no caller would add them again.
    unwritten: Vec<u64>,
    /// Whether the remains of a failed write could not be removed.
    broken: bool,
    buffer: Vec<u8>,
}

/// Identifies a journal; stored in its header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct JournalHeader {
    pub(super) epoch: u64,
    /// The current boot of the system; 0 if unknown.
    pub(super) boot: u64,
    pub(super) hasher: u64,
    /// The journal must be read into a filter of this size. Keys that changed no bits of the filter have no
    /// record, and might be missing in a filter of another size.
    pub(super) late: u64,
    /// Whether each record is on disk before it is acknowledged.
    pub(super) synced: bool,
}

impl JournalHeader {
    fn header(self) -> [u8; HEADER] {
        let mut header = [0; HEADER];
        header[..5].copy_from_slice(&MAGIC);
        header[5] = self.synced.into();

        for (place, number) in [self.epoch, self.boot, self.hasher, self.late]
            .into_iter()
            .enumerate()
        {
            header[8 + place * 8..16 + place * 8].copy_from_slice(&number.to_le_bytes());
        }

        let check = xxh3_64(&header[..HEADER - 8]);
        header[HEADER - 8..].copy_from_slice(&check.to_le_bytes());
        header
    }

    /// Parses the output of `header`. Returns `None` for anything else.
    fn read(header: &[u8; HEADER]) -> Option<Self> {
        let number = |at| header[at..].first_chunk().map(|bytes| u64::from_le_bytes(*bytes));
        let epoch = number(8)?;
        let boot = number(16)?;
        let hasher = number(24)?;
        let late = number(32)?;

        let name = Self {
            epoch,
            boot,
            hasher,
            late,
            synced: header[5] == 1,
        };
        (name.header() == *header).then_some(name)
    }
}

impl Journal {
    /// Creates a journal.
    pub(super) fn create(path: &Path, name: JournalHeader) -> io::Result<Self> {
        let mut file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .open(path)?;

        file.write_all(&name.header())?;
        file.sync_all()?;

        Ok(Self {
            file,
            epoch: name.epoch,
            records: 0,
            unwritten: Vec::new(),
            broken: false,
            buffer: Vec::new(),
        })
    }

    /// Opens an existing journal, and returns its name and keys. Returns `None`, and changes nothing, if keys
    /// may be missing. The room for late keys is taken from the journal, not from `name`.
    pub(super) fn open(
        path: &Path,
        name: JournalHeader,
    ) -> io::Result<Option<(Self, JournalHeader, Vec<u64>)>> {
        let bytes = fs::read(path)?;
        let file = OpenOptions::new().write(true).open(path)?;

        let Some((name, hashes)) = replay(&bytes, name) else {
            return Ok(None);
        };

        let records = hashes.len() as u64;
        let mut journal = Self {
            file,
            epoch: name.epoch,
            records,
            unwritten: Vec::new(),
            broken: false,
            buffer: Vec::new(),
        };

        // Remove a partial record that a killed process left, and the mark of a clean shutdown.
        journal.cut()?;
        journal.file.sync_all()?;
        journal.file.seek(SeekFrom::Start(0))?;
        journal.file.write_all(&name.header())?;
        journal.file.sync_all()?;
        journal.file.seek(SeekFrom::End(0))?;
        Ok(Some((journal, name, hashes)))
    }

    /// Adds keys, including those whose earlier write failed.
    pub(super) fn append(&mut self, hashes: &[u64]) -> io::Result<()> {
        // Continue even without keys: a key that is already in the filter may be one whose write failed.
        self.check_whole()?;
        self.unwritten.extend_from_slice(hashes);

        if self.unwritten.is_empty() {
            return Ok(());
        }

        self.buffer.clear();
        for (place, hash) in (self.records..).zip(&self.unwritten) {
            record(&mut self.buffer, *hash, check(*hash, self.epoch, place));
        }

        self.write()?;
        self.records += self.unwritten.len() as u64;
        self.unwritten.clear();
        Ok(())
    }

    /// Marks a clean shutdown, and waits until it is on disk.
    pub(super) fn close(&mut self) -> io::Result<()> {
        self.append(&[])?;
        self.buffer.clear();

        record(
            &mut self.buffer,
            self.records,
            !check(self.records, self.epoch, self.records),
        );

        self.write()?;
        self.file.sync_all()
    }

    /// Accepts no more keys.
    pub(super) fn give_up(&mut self) {
        self.broken = true;
    }

    /// Returns a file handle for syncing.
    pub(super) fn handle(&self) -> io::Result<File> {
        self.check_whole()?;
        self.file.try_clone()
    }

    fn check_whole(&self) -> io::Result<()> {
        if self.broken {
            return Err(io::Error::other(
                "an earlier write failed, and could not be undone",
            ));
        }
        Ok(())
    }

    fn write(&mut self) -> io::Result<()> {
        let written = self.file.write_all(&self.buffer);
        if written.is_err() {
            self.broken = self.unwritten.len() > MOST_OWED || self.cut().is_err();
        }
        written
    }

    fn cut(&mut self) -> io::Result<()> {
        let end = HEADER as u64 + self.records * RECORD as u64;
        self.file.set_len(end)?;
        self.file.seek(SeekFrom::Start(end)).map(drop)
    }
}

pub(super) fn check(hash: u64, seed: u64, place: u64) -> u32 {
    xxh3_64_with_seed(&hash.to_le_bytes(), seed.rotate_left(40) ^ place) as u32
}

pub(super) fn record(out: &mut Vec<u8>, hash: u64, check: u32) {
    out.extend_from_slice(&hash.to_le_bytes());
    out.extend_from_slice(&check.to_le_bytes());
}

/// Splits a record into its hash and its check.
pub(super) fn split(record: &[u8; RECORD]) -> (u64, u32) {
    let [a, b, c, d, e, f, g, h, check @ ..] = *record;
    (
        u64::from_le_bytes([a, b, c, d, e, f, g, h]),
        u32::from_le_bytes(check),
    )
}

/// Reads the name and the keys from `bytes`. Returns `None` if they are damaged, belong to another journal
/// than `name`, or may lack keys at the end.
fn replay(bytes: &[u8], name: JournalHeader) -> Option<(JournalHeader, Vec<u64>)> {
    let (header, rest) = bytes.split_first_chunk()?;
    let written = JournalHeader::read(header)?;
    if (written.epoch, written.hasher) != (name.epoch, name.hasher) {
        return None;
    }

    let (records, _) = rest.as_chunks::<RECORD>();
    let mut hashes = Vec::with_capacity(records.len());

    let mut closed = false;
    for (place, record) in (0..).zip(records) {
        let (hash, found) = split(record);
        let right = check(hash, name.epoch, place);
        let is_last = place + 1 == records.len() as u64;

        if found == right {
            hashes.push(hash);
        } else if found == !right && hash == place && is_last {
            closed = true;
        } else {
            return None;
        }
    }

    let same_boot = written.boot == name.boot && name.boot != 0;
    (closed || same_boot || written.synced).then_some((
        JournalHeader {
            late: written.late,
            ..name
        },
        hashes,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAME: JournalHeader = JournalHeader {
        epoch: 3,
        boot: 5,
        hasher: 7,
        late: 9,
        synced: false,
    };

    fn replayed(bytes: &[u8], name: JournalHeader) -> Option<Vec<u64>> {
        replay(bytes, name).map(|(name, hashes)| {
            assert_eq!(name.late, 9);
            hashes
        })
    }

    fn written(hashes: &[u64], name: JournalHeader, close: bool) -> Vec<u8> {
        let scratch = testkit::Scratch::new().unwrap();
        let path = scratch.path().join("journal");
        let mut journal = Journal::create(&path, name).unwrap();
        journal.append(hashes).unwrap();

        if close {
            journal.close().unwrap();
        }
        fs::read(&path).unwrap()
    }

    #[test]
    fn what_was_written_comes_back() {
        let hashes = vec![1, u64::MAX, 3];
        let later = JournalHeader { boot: 6, ..NAME };
        let open = written(&hashes, NAME, false);
        assert_eq!(replayed(&open, NAME), Some(hashes.clone()));

        assert_eq!(
            replayed(&open, later),
            None,
            "after another boot, what the disk never got may be missing"
        );

        assert_eq!(
            replayed(&written(&hashes, NAME, true), later),
            Some(hashes.clone()),
            "a clean end"
        );

        let synced = JournalHeader { synced: true, ..NAME };
        assert_eq!(replayed(&written(&hashes, synced, false), later), Some(hashes));
        assert_eq!(replayed(&open, JournalHeader { epoch: 4, ..NAME }), None);
        assert_eq!(replayed(&open, JournalHeader { hasher: 8, ..NAME }), None);

        let other_room = JournalHeader { late: 1, ..NAME };
        assert_eq!(
            replayed(&open, other_room),
            Some(vec![1, u64::MAX, 3]),
            "the room is that of the journal"
        );
    }

    #[test]
    fn a_journal_that_lost_keys_takes_no_more() {
        let scratch = testkit::Scratch::new().unwrap();
        let mut journal = Journal::create(&scratch.path().join("journal"), NAME).unwrap();
        journal.append(&[1]).unwrap();
        journal.give_up();

        // The filter contains key 1, so announcing it again adds nothing.
        assert!(journal.append(&[]).is_err() && journal.append(&[2]).is_err());
        assert!(
            journal.handle().is_err(),
            "nor does the disk have what it was waited for"
        );
        assert!(journal.close().is_err());
    }

    /// It lacks the room for late keys, which is needed to interpret the keys.
    #[test]
    fn a_journal_of_the_first_format_is_not_believed() {
        let mut bytes = b"PJRN\x01\0\0\0".to_vec();
        [NAME.epoch, NAME.boot, NAME.hasher]
            .iter()
            .for_each(|number| bytes.extend(number.to_le_bytes()));

        for place in 0..3 {
            record(&mut bytes, 40 + place, check(40 + place, NAME.epoch, place));
        }
        assert_eq!(replayed(&bytes, NAME), None);
    }

    #[test]
    fn a_torn_end_is_dropped_and_damage_is_not_believed() {
        let bytes = written(&[1, 2, 3], NAME, false);
        assert_eq!(replayed(&bytes[..bytes.len() - 5], NAME), Some(vec![1, 2]));

        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 4;
            assert_eq!(replayed(&damaged, NAME), None, "byte {at}");
        }
    }

    #[test]
    fn a_journal_goes_on_where_it_ended() {
        let scratch = testkit::Scratch::new().unwrap();
        let path = scratch.path().join("journal");
        let mut journal = Journal::create(&path, NAME).unwrap();
        journal.append(&[1, 2]).unwrap();
        journal.close().unwrap();

        let later = JournalHeader { boot: 6, ..NAME };
        let (mut journal, _, hashes) = Journal::open(&path, later).unwrap().unwrap();
        assert_eq!(hashes, [1, 2]);
        journal.append(&[3]).unwrap();
        drop(journal);

        let (_, _, hashes) = Journal::open(&path, later).unwrap().unwrap();
        assert_eq!(hashes, [1, 2, 3]);
    }
}
