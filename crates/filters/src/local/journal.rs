//! The journal of keys that were added after a filter was stored. Each version of the filter, an *epoch*, has
//! a journal of its own.
//!
//! A header is followed by 12 bytes per key: its hash, and a checksum of 32 bits. The checksum is taken from
//! the XXH3 of the hash, seeded by the epoch and the position. A clean shutdown is marked by a record that
//! contains the number of preceding records, with an inverted checksum. Numbers are little-endian. The header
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
//! | 32 to 39 | number of keys that a static filter takes after its build |
//! | 40 to 47 | XXH3 of the preceding bytes |

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Seek, SeekFrom, Write},
    path::Path,
};

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

const MAGIC: [u8; 5] = *b"PJRN\x02";
const HEADER_LEN: usize = 48;
pub(super) const RECORD_LEN: usize = 12;
/// A journal with more unwritten keys than this is abandoned.
const MAX_UNWRITTEN: usize = 1 << 20;

/// A journal that is open for writing.
#[derive(Debug)]
pub(super) struct Journal {
    file: File,
    epoch: u64,
    /// The number of complete records.
    records: u64,
    /// Keys whose write has failed. The filter contains them, so no caller would add them again.
    unwritten: Vec<u64>,
    /// Whether the journal accepts no more keys, for example because the remains of a failed write could not
    /// be removed.
    is_broken: bool,
    /// The records of the current write, kept to reuse the allocation.
    buffer: Vec<u8>,
}

/// The journal of an earlier process, and its content.
#[derive(Debug)]
pub(super) struct ReopenedJournal {
    pub(super) journal: Journal,
    /// The value in its [header](JournalHeader::late_keys).
    pub(super) late_keys: u64,
    /// The keys in the journal, in order.
    pub(super) hashes: Vec<u64>,
}

/// Identifies a journal; stored in its header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct JournalHeader {
    pub(super) epoch: u64,
    /// The current boot of the system; 0 if unknown.
    pub(super) boot_id: u64,
    /// The fingerprint of the hasher that made the hashes.
    pub(super) hasher: u64,
    /// The size, in keys, of the extra filter that takes the keys added to a static (immutable) filter. The
    /// journal must be read into a filter of this size. Keys that changed no bits of the filter have no
    /// record, and might be missing in a filter of another size.
    pub(super) late_keys: u64,
    /// Whether each record is on disk before it is acknowledged.
    pub(super) synced: bool,
}

impl JournalHeader {
    fn encode(self) -> [u8; HEADER_LEN] {
        let mut encoded = [0; HEADER_LEN];
        encoded[..5].copy_from_slice(&MAGIC);
        encoded[5] = self.synced.into();

        encoded[8..16].copy_from_slice(&self.epoch.to_le_bytes());
        encoded[16..24].copy_from_slice(&self.boot_id.to_le_bytes());
        encoded[24..32].copy_from_slice(&self.hasher.to_le_bytes());
        encoded[32..40].copy_from_slice(&self.late_keys.to_le_bytes());

        let checksum = xxh3_64(&encoded[..HEADER_LEN - 8]);
        encoded[HEADER_LEN - 8..].copy_from_slice(&checksum.to_le_bytes());
        encoded
    }

    /// Parses the output of `encode`. Returns `None` for anything else.
    fn decode(encoded: &[u8; HEADER_LEN]) -> Option<Self> {
        let (words, _) = encoded.as_chunks::<8>();
        let header = Self {
            synced: encoded[5] == 1,
            epoch: u64::from_le_bytes(words[1]),
            boot_id: u64::from_le_bytes(words[2]),
            hasher: u64::from_le_bytes(words[3]),
            late_keys: u64::from_le_bytes(words[4]),
        };

        // Encoding it again verifies the magic bytes, the version and the checksum.
        (header.encode() == *encoded).then_some(header)
    }
}

impl Journal {
    /// Creates a journal.
    pub(super) fn create(path: &Path, header: JournalHeader) -> io::Result<Self> {
        let mut file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .open(path)?;

        file.write_all(&header.encode())?;
        file.sync_all()?;

        Ok(Self {
            file,
            epoch: header.epoch,
            records: 0,
            unwritten: Vec::new(),
            is_broken: false,
            buffer: Vec::new(),
        })
    }

    /// Opens an existing journal, and reads its keys. Returns `None`, and changes nothing, if
    /// keys may be missing. `late_keys` is taken from the journal, not from `header`.
    pub(super) fn open(path: &Path, header: JournalHeader) -> io::Result<Option<ReopenedJournal>> {
        let bytes = fs::read(path)?;
        let file = OpenOptions::new().write(true).open(path)?;

        let Some((header, hashes)) = replay(&bytes, header) else {
            return Ok(None);
        };

        let records = hashes.len() as u64;
        let mut journal = Self {
            file,
            epoch: header.epoch,
            records,
            unwritten: Vec::new(),
            is_broken: false,
            buffer: Vec::new(),
        };

        // Remove a partial record that a killed process left, and the mark of a clean shutdown.
        journal.truncate_to_records()?;
        journal.file.sync_all()?;
        // Rewrite the header with the boot id and the `synced` setting of this process.
        journal.file.seek(SeekFrom::Start(0))?;
        journal.file.write_all(&header.encode())?;
        journal.file.sync_all()?;
        journal.file.seek(SeekFrom::End(0))?;

        Ok(Some(ReopenedJournal {
            journal,
            late_keys: header.late_keys,
            hashes,
        }))
    }

    /// Adds keys, including those whose earlier write failed.
    pub(super) fn append(&mut self, hashes: &[u64]) -> io::Result<()> {
        // Do not return early if `hashes` is empty. The caller leaves out keys that the filter has already,
        // but the write of such a key may have failed, and has to be repeated or reported.
        self.check_intact()?;
        self.unwritten.extend_from_slice(hashes);

        if self.unwritten.is_empty() {
            return Ok(());
        }

        self.buffer.clear();
        for (index, hash) in (self.records..).zip(&self.unwritten) {
            push_record(&mut self.buffer, *hash, checksum(*hash, self.epoch, index));
        }

        self.write_buffer()?;
        self.records += self.unwritten.len() as u64;
        self.unwritten.clear();
        Ok(())
    }

    /// Marks a clean shutdown, and waits until it is on disk.
    pub(super) fn close(&mut self) -> io::Result<()> {
        // The mark says that no key is missing, so keys whose write has failed are written first.
        self.append(&[])?;
        self.buffer.clear();

        let inverted_checksum = !checksum(self.records, self.epoch, self.records);
        push_record(&mut self.buffer, self.records, inverted_checksum);

        self.write_buffer()?;
        self.file.sync_all()
    }

    /// Accepts no more keys.
    pub(super) fn mark_broken(&mut self) {
        self.is_broken = true;
    }

    /// Returns a file handle for syncing.
    pub(super) fn sync_handle(&self) -> io::Result<File> {
        self.check_intact()?;
        self.file.try_clone()
    }

    fn check_intact(&self) -> io::Result<()> {
        if self.is_broken {
            return Err(io::Error::other(
                "the filter's journal is unusable: an earlier write failed, and could not be undone",
            ));
        }
        Ok(())
    }

    /// Writes `buffer` to the file. After a failure, it removes what was written of it, so that the keys can
    /// be written again.
    fn write_buffer(&mut self) -> io::Result<()> {
        let result = self.file.write_all(&self.buffer);
        if result.is_err() {
            self.is_broken = self.unwritten.len() > MAX_UNWRITTEN || self.truncate_to_records().is_err();
        }
        result
    }

    /// Removes everything after the last complete record.
    fn truncate_to_records(&mut self) -> io::Result<()> {
        let end = HEADER_LEN as u64 + self.records * RECORD_LEN as u64;
        self.file.set_len(end)?;
        self.file.seek(SeekFrom::Start(end)).map(drop)
    }
}

/// Returns the checksum of the record at `index`, which counts from 0. `seed` is the epoch in a journal, and
/// the fingerprint of the hasher in the ledger.
pub(super) fn checksum(hash: u64, seed: u64, index: u64) -> u32 {
    xxh3_64_with_seed(&hash.to_le_bytes(), seed.rotate_left(40) ^ index) as u32
}

pub(super) fn push_record(out: &mut Vec<u8>, hash: u64, checksum: u32) {
    out.extend_from_slice(&hash.to_le_bytes());
    out.extend_from_slice(&checksum.to_le_bytes());
}

/// Splits a record into its hash and its checksum.
pub(super) fn decode_record(record: &[u8; RECORD_LEN]) -> (u64, u32) {
    let [a, b, c, d, e, f, g, h, checksum @ ..] = *record;
    (
        u64::from_le_bytes([a, b, c, d, e, f, g, h]),
        u32::from_le_bytes(checksum),
    )
}

/// Reads the header and the keys from `bytes`. Returns `None` if they are damaged, belong to another journal
/// than `header`, or may lack keys at the end.
fn replay(bytes: &[u8], header: JournalHeader) -> Option<(JournalHeader, Vec<u64>)> {
    let (encoded, body) = bytes.split_first_chunk()?;
    let stored = JournalHeader::decode(encoded)?;
    if stored.epoch != header.epoch || stored.hasher != header.hasher {
        return None;
    }

    let (records, _) = body.as_chunks::<RECORD_LEN>();
    let mut hashes = Vec::with_capacity(records.len());

    let mut was_closed = false;
    for (index, record) in (0..).zip(records) {
        let (hash, stored_checksum) = decode_record(record);
        let expected = checksum(hash, header.epoch, index);
        let is_last = index + 1 == records.len() as u64;
        let is_shutdown_mark = stored_checksum == !expected && hash == index;

        if stored_checksum == expected {
            hashes.push(hash);
        } else if is_shutdown_mark && is_last {
            was_closed = true;
        } else {
            return None;
        }
    }

    // Without a clean end or syncs, the last records may have been only in the page cache, which survives a
    // process but not a reboot.
    let is_same_boot = stored.boot_id == header.boot_id && header.boot_id != 0;
    let is_complete = was_closed || is_same_boot || stored.synced;
    if !is_complete {
        return None;
    }

    let header = JournalHeader {
        late_keys: stored.late_keys,
        ..header
    };
    Some((header, hashes))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADER: JournalHeader = JournalHeader {
        epoch: 3,
        boot_id: 5,
        hasher: 7,
        late_keys: 9,
        synced: false,
    };

    /// The keys that `replay` reads. Also checks that `late_keys` comes from the stored header.
    fn replayed(bytes: &[u8], header: JournalHeader) -> Option<Vec<u64>> {
        replay(bytes, header).map(|(header, hashes)| {
            assert_eq!(header.late_keys, 9);
            hashes
        })
    }

    /// The bytes of a journal with these keys, with the mark of a clean shutdown if `close` is set.
    fn written(hashes: &[u64], header: JournalHeader, close: bool) -> Vec<u8> {
        let scratch = testkit::Scratch::new().unwrap();
        let path = scratch.path().join("journal");
        let mut journal = Journal::create(&path, header).unwrap();
        journal.append(hashes).unwrap();

        if close {
            journal.close().unwrap();
        }
        fs::read(&path).unwrap()
    }

    #[test]
    fn a_journal_is_replayed_only_if_it_is_complete_and_its_header_matches() {
        let hashes = vec![1, u64::MAX, 3];
        // The header of a process after a reboot.
        let later = JournalHeader { boot_id: 6, ..HEADER };
        let open = written(&hashes, HEADER, false);
        assert_eq!(replayed(&open, HEADER), Some(hashes.clone()));

        assert_eq!(
            replayed(&open, later),
            None,
            "after another boot, what the disk never got may be missing"
        );

        assert_eq!(
            replayed(&written(&hashes, HEADER, true), later),
            Some(hashes.clone()),
            "a clean end"
        );

        let synced = JournalHeader {
            synced: true,
            ..HEADER
        };
        assert_eq!(replayed(&written(&hashes, synced, false), later), Some(hashes));
        assert_eq!(replayed(&open, JournalHeader { epoch: 4, ..HEADER }), None);
        assert_eq!(replayed(&open, JournalHeader { hasher: 8, ..HEADER }), None);

        let other_capacity = JournalHeader {
            late_keys: 1,
            ..HEADER
        };
        assert_eq!(
            replayed(&open, other_capacity),
            Some(vec![1, u64::MAX, 3]),
            "the capacity is that of the journal"
        );
    }

    #[test]
    fn a_journal_that_lost_keys_takes_no_more() {
        let scratch = testkit::Scratch::new().unwrap();
        let mut journal = Journal::create(&scratch.path().join("journal"), HEADER).unwrap();
        journal.append(&[1]).unwrap();
        journal.mark_broken();

        // An append without keys must fail too: that is the call for a key that the filter has already.
        assert!(journal.append(&[]).is_err() && journal.append(&[2]).is_err());
        assert!(
            journal.sync_handle().is_err(),
            "nor does the disk have what it was waited for"
        );
        assert!(journal.close().is_err());
    }

    /// Version 1 of the header lacks `late_keys`, without which the keys cannot be read into the right
    /// filter.
    #[test]
    fn a_journal_of_format_version_1_is_rejected() {
        let mut bytes = b"PJRN\x01\0\0\0".to_vec();
        [HEADER.epoch, HEADER.boot_id, HEADER.hasher]
            .iter()
            .for_each(|number| bytes.extend(number.to_le_bytes()));

        for index in 0..3 {
            push_record(&mut bytes, 40 + index, checksum(40 + index, HEADER.epoch, index));
        }
        assert_eq!(replayed(&bytes, HEADER), None);
    }

    #[test]
    fn a_torn_last_record_is_dropped_and_a_damaged_journal_is_rejected() {
        let bytes = written(&[1, 2, 3], HEADER, false);
        assert_eq!(replayed(&bytes[..bytes.len() - 5], HEADER), Some(vec![1, 2]));

        for offset in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[offset] ^= 4;
            assert_eq!(replayed(&damaged, HEADER), None, "byte {offset}");
        }
    }

    #[test]
    fn a_journal_goes_on_where_it_ended() {
        let scratch = testkit::Scratch::new().unwrap();
        let path = scratch.path().join("journal");
        let mut journal = Journal::create(&path, HEADER).unwrap();
        journal.append(&[1, 2]).unwrap();
        journal.close().unwrap();

        let later = JournalHeader { boot_id: 6, ..HEADER };
        let ReopenedJournal {
            mut journal, hashes, ..
        } = Journal::open(&path, later).unwrap().unwrap();
        assert_eq!(hashes, [1, 2]);
        journal.append(&[3]).unwrap();
        drop(journal);

        let ReopenedJournal { hashes, .. } = Journal::open(&path, later).unwrap().unwrap();
        assert_eq!(hashes, [1, 2, 3]);
    }
}
