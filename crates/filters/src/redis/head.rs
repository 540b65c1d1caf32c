//! The head of a segment of the Bloom filter on Redis: the record that says which tables of bits the segment
//! has. One table *serves* checks, and during a rebuild another one is being *built*.
//!
//! The head has 84 bytes. Numbers are big-endian:
//!
//! | bytes | what |
//! |---|---|
//! | 0, 1 | 194, with which no text begins; version of the format, 1 |
//! | 2, 3 | number of segments |
//! | 4 to 7 | how long announced keys are remembered, in milliseconds |
//! | 8 to 15 | fingerprint of the hasher |
//! | 16 to 49 | the table in use; zeros if there is none |
//! | 50 to 83 | the table being built; zeros if there is none |
//!
//! A table is described by its epoch, its token, its number of blocks and the planned number of keys of the
//! whole filter, with 8 bytes each, and its number of positions with 2 bytes. Heads are compared as bytes, so
//! each has exactly one encoding.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use backends::{Error, ErrorKind, Result};

use super::origin::Confirmations;
use crate::{
    Plan,
    blocked::rule::{self, Block},
};

const MAGIC: u8 = 194;
const VERSION: u8 = 1;
const TABLE_LEN: usize = 34;
/// The number of bytes before the first table.
const SETTINGS_LEN: usize = 16;
const HEAD_LEN: usize = SETTINGS_LEN + 2 * TABLE_LEN;

/// The number of bytes in a block.
pub(super) const BLOCK_BYTES: u64 = rule::BITS / 8;
/// The maximum length of a string on a server.
const MAX_TABLE_BYTES: u64 = 512 << 20;

/// The settings that all segments of a filter share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FilterSettings {
    pub(super) segments: u16,
    /// How long newly added keys are remembered, so that a rebuild can carry them over.
    pub(super) in_doubt_ms: u32,
    /// The fingerprint of the hasher.
    pub(super) hasher: u64,
}

/// The bits of one segment in one epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Table {
    /// The number of the rebuild that created the table, counted from 1.
    pub(super) epoch: u64,
    /// A random number that distinguishes this table from every other one with the same epoch.
    pub(super) token: u64,
    /// The size of the table in blocks of 512 bits. All bits of a key lie in one block.
    pub(super) blocks: u64,
    /// The planned number of keys of the whole filter, not of this segment.
    pub(super) planned: u64,
    /// The number of bits that a key sets.
    pub(super) positions: u16,
}

/// The record of a segment, decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Head {
    pub(super) settings: FilterSettings,
    pub(super) serving: Option<Table>,
    pub(super) building: Option<Table>,
}

impl Table {
    /// Creates the table that each segment has under `plan`, if all segments together have `bits` bits.
    /// Returns `None` if it would exceed the maximum length of a string.
    pub(super) fn new(plan: Plan, bits: u64, segments: u16, epoch: u64, token: u64) -> Option<Self> {
        let blocks = bits.div_ceil(rule::BITS * u64::from(segments)).max(1);
        let positions = u16::try_from(plan.positions()).ok()?;

        let table = Self {
            epoch,
            token,
            blocks,
            planned: plan.items(),
            positions,
        };
        (table.bytes() <= MAX_TABLE_BYTES).then_some(table)
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.blocks * BLOCK_BYTES
    }

    /// Returns the block of a key, and the bits that the key sets in it.
    pub(super) fn block(&self, hash: u64) -> Block {
        rule::block(hash, self.blocks, self.positions.into())
    }

    fn encode(table: Option<Self>, out: &mut Vec<u8>) {
        let Some(Self {
            epoch,
            token,
            blocks,
            planned,
            positions,
        }) = table
        else {
            out.extend_from_slice(&[0; TABLE_LEN]);
            return;
        };

        for number in [epoch, token, blocks, planned] {
            out.extend_from_slice(&number.to_be_bytes());
        }
        out.extend_from_slice(&positions.to_be_bytes());
    }

    /// Returns `Ok(None)` for zeros, which mean that there is no table, and `Err` for invalid bytes.
    fn decode(bytes: &[u8]) -> Result<Option<Self>, ()> {
        if bytes.iter().all(|byte| *byte == 0) {
            return Ok(None);
        }

        let table = Self {
            epoch: read_u64(bytes, 0),
            token: read_u64(bytes, 8),
            blocks: read_u64(bytes, 16),
            planned: read_u64(bytes, 24),
            positions: u16::from_be_bytes([bytes[32], bytes[33]]),
        };

        if table.is_valid() {
            Ok(Some(table))
        } else {
            Err(())
        }
    }

    fn is_valid(&self) -> bool {
        let has_valid_size = (1..=MAX_TABLE_BYTES / BLOCK_BYTES).contains(&self.blocks);
        let has_valid_positions = (1..=crate::MAX_POSITIONS).contains(&self.positions.into());
        self.epoch > 0 && has_valid_size && has_valid_positions
    }
}

fn read_u64(bytes: &[u8], offset: usize) -> u64 {
    let mut number = [0; 8];
    number.copy_from_slice(&bytes[offset..offset + 8]);
    u64::from_be_bytes(number)
}

impl Head {
    /// Creates the head of a segment without a filter.
    pub(super) const fn empty(settings: FilterSettings) -> Self {
        Self {
            settings,
            serving: None,
            building: None,
        }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let FilterSettings {
            segments,
            in_doubt_ms,
            hasher,
        } = self.settings;

        let mut out = Vec::with_capacity(HEAD_LEN);
        out.extend_from_slice(&[MAGIC, VERSION]);
        out.extend_from_slice(&segments.to_be_bytes());
        out.extend_from_slice(&in_doubt_ms.to_be_bytes());
        out.extend_from_slice(&hasher.to_be_bytes());
        Table::encode(self.serving, &mut out);
        Table::encode(self.building, &mut out);
        out
    }

    /// Decodes a head, which must have been made with `settings`.
    ///
    /// # Errors
    ///
    /// [`Corrupt`](ErrorKind::Corrupt) for bytes that are not a head, [`Unsupported`](ErrorKind::Unsupported)
    /// for the head of a newer release, and [`Config`](ErrorKind::Config) for other settings.
    pub(super) fn decode(bytes: &[u8], settings: FilterSettings, backend: &'static str) -> Result<Self> {
        let error = |kind, message: String| Err(Error::new(kind, backend, "head", message));
        match bytes {
            [MAGIC, VERSION, ..] if bytes.len() == HEAD_LEN => {}
            [MAGIC, version, ..] if *version > VERSION => {
                let message = format!(
                    "unsupported format {version} (this version of the crate reads format {VERSION})"
                );
                return error(ErrorKind::Unsupported, message);
            }
            _ => {
                return error(
                    ErrorKind::Corrupt,
                    "the value stored on the server is not a filter's metadata".to_owned(),
                );
            }
        }

        let stored = FilterSettings {
            segments: u16::from_be_bytes([bytes[2], bytes[3]]),
            in_doubt_ms: u32::from_be_bytes([bytes[4], bytes[5], bytes[6], bytes[7]]),
            hasher: read_u64(bytes, 8),
        };

        if stored.hasher != settings.hasher {
            return error(
                ErrorKind::Config,
                "the filter was built with another hasher or seed".to_owned(),
            );
        }

        if stored != settings {
            let message = format!(
                "the filter was built with {} segments and in_doubt of {} ms, but this handle is configured with {} segments and {} ms",
                stored.segments, stored.in_doubt_ms, settings.segments, settings.in_doubt_ms
            );
            return error(ErrorKind::Config, message);
        }

        let (serving, building) = bytes[SETTINGS_LEN..].split_at(TABLE_LEN);
        match (Table::decode(serving), Table::decode(building)) {
            (Ok(serving), Ok(building)) => Ok(Self {
                settings,
                serving,
                building,
            }),
            _ => error(
                ErrorKind::Corrupt,
                "the filter's metadata is corrupt: a table's version, size or number of positions is out of range"
                    .to_owned(),
            ),
        }
    }
}

/// The names of the keys of a segment.
#[derive(Clone, Debug)]
pub(super) struct SegmentKeys {
    /// `{prefix:segment}:`. The braces put all keys of the segment into one slot of a cluster.
    key_prefix: String,
    pub(super) head: String,
    /// The hashes that were added in the current period of time, and in the one before.
    pub(super) recent: [String; 2],
    /// Temporary strings of the script that fills a table.
    pub(super) scratch: [String; 2],
    /// A bitmap with a bit for each piece (range of bytes) of the new table that a rebuild has sent.
    pub(super) filled: String,
    /// Where the table in use was built. See [`super::origin`].
    pub(super) origin: String,
}

impl SegmentKeys {
    pub(super) fn new(prefix: &str, segment: u16) -> Self {
        let key_prefix = format!("{{{prefix}:{segment}}}:");
        let name = |name: &str| format!("{key_prefix}{name}");

        Self {
            head: name("head"),
            recent: [name("recent:0"), name("recent:1")],
            scratch: [name("scratch:0"), name("scratch:1")],
            filled: name("filled"),
            origin: name("origin"),
            key_prefix,
        }
    }

    /// Returns the name of `table` once it is in use.
    pub(super) fn serving(&self, table: &Table) -> String {
        format!("{}e{}:{:016x}", self.key_prefix, table.epoch, table.token)
    }

    /// Returns the name of `table` while it is being built.
    pub(super) fn building(&self, table: &Table) -> String {
        format!("{}b{}:{:016x}", self.key_prefix, table.epoch, table.token)
    }

    /// Returns the name of `table` as a key of a script. A script takes a fixed number of keys, so the key of
    /// the head is the placeholder for a table that does not exist.
    pub(super) fn name_or_placeholder<'a>(&'a self, table: Option<&'a NamedTable>) -> &'a str {
        match table {
            Some(table) => &table.name,
            None => &self.head,
        }
    }

    /// Returns the name of the lock for rebuilds. Only that of segment 0 is used.
    pub(super) fn lock(&self) -> String {
        format!("{}rebuild", self.key_prefix)
    }
}

/// A table, and the Redis key that holds its bits.
#[derive(Debug)]
pub(super) struct NamedTable {
    pub(super) table: Table,
    pub(super) name: String,
}

/// A head that was read from a server, with the names of its tables.
#[derive(Debug)]
pub(super) struct CachedHead {
    pub(super) head: Head,
    /// The encoded `head`, which scripts compare with the one on the server.
    pub(super) bytes: Vec<u8>,
    pub(super) serving: Option<NamedTable>,
    pub(super) building: Option<NamedTable>,
    /// Whether the table in use was found to be missing, or may have lost keys.
    pub(super) is_lost: AtomicBool,
    pub(super) confirmations: Confirmations,
}

impl CachedHead {
    pub(super) fn new(head: Head, keys: &SegmentKeys) -> Self {
        Self {
            head,
            bytes: head.encode(),
            serving: head.serving.map(|table| NamedTable {
                table,
                name: keys.serving(&table),
            }),
            building: head.building.map(|table| NamedTable {
                table,
                name: keys.building(&table),
            }),
            is_lost: AtomicBool::new(false),
            confirmations: Confirmations::default(),
        }
    }

    /// Returns the tables that the segment has: the serving one, then the one being built.
    pub(super) fn tables(&self) -> impl Iterator<Item = &NamedTable> {
        self.serving.iter().chain(&self.building)
    }

    /// Returns the serving table, unless it is lost.
    pub(super) fn usable_table(&self) -> Option<&NamedTable> {
        if self.is_lost.load(Relaxed) {
            return None;
        }

        self.serving.as_ref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SETTINGS: FilterSettings = FilterSettings {
        segments: 64,
        in_doubt_ms: 60_000,
        hasher: 0x0102_0304_0506_0708,
    };

    fn head() -> Head {
        let serving = Table {
            epoch: 7,
            token: u64::MAX,
            blocks: 300,
            planned: 1_000_000,
            positions: 7,
        };

        let building = Table {
            epoch: 8,
            token: 1,
            blocks: 600,
            planned: 2_000_000,
            positions: 9,
        };

        Head {
            settings: SETTINGS,
            serving: Some(serving),
            building: Some(building),
        }
    }

    #[test]
    fn a_head_is_decoded_as_it_was_encoded() {
        for head in [
            head(),
            Head::empty(SETTINGS),
            Head {
                building: None,
                ..head()
            },
            Head {
                serving: None,
                ..head()
            },
        ] {
            let bytes = head.encode();
            assert_eq!(bytes.len(), HEAD_LEN);
            assert_eq!(Head::decode(&bytes, SETTINGS, "redis").unwrap(), head);
        }
    }

    #[test]
    fn invalid_heads_are_refused_with_their_cause() {
        let kind =
            |bytes: &[u8], settings| Head::decode(bytes, settings, "redis").map_err(|error| error.kind());

        let bytes = head().encode();
        for len in 0..bytes.len() {
            assert_eq!(kind(&bytes[..len], SETTINGS), Err(ErrorKind::Corrupt), "{len}");
        }

        let mut newer = bytes.clone();
        // The version of the format.
        newer[1] = 2;
        assert_eq!(kind(&newer, SETTINGS), Err(ErrorKind::Unsupported));

        for settings in [
            FilterSettings {
                segments: 32,
                ..SETTINGS
            },
            FilterSettings {
                hasher: 1,
                ..SETTINGS
            },
            FilterSettings {
                in_doubt_ms: 1,
                ..SETTINGS
            },
        ] {
            assert_eq!(kind(&bytes, settings), Err(ErrorKind::Config));
        }

        // Zero blocks, too many blocks, zero positions, too many positions, and epoch zero.
        for (offset, value) in [(32..40, 0), (32..40, 1), (48..50, 0), (48..50, 255), (16..24, 0)] {
            let mut bytes = bytes.clone();
            bytes[offset.clone()].fill(value);
            assert_eq!(kind(&bytes, SETTINGS), Err(ErrorKind::Corrupt), "{offset:?}");
        }
    }

    #[test]
    fn a_table_must_fit_into_a_redis_string() {
        // 4 GiB of bits: each of 8 segments has exactly the maximum, so 7 are too few.
        let plan = Plan::for_bits(1 << 32, 8.0).unwrap();
        assert_eq!(
            Table::new(plan, plan.total_bits(), 8, 1, 1).unwrap().bytes(),
            MAX_TABLE_BYTES
        );
        assert_eq!(Table::new(plan, plan.total_bits(), 7, 1, 1), None);

        assert_eq!(
            // Even a single bit gives each segment one block.
            Table::new(Plan::for_bits(1, 1.0).unwrap(), 1, 64, 1, 1)
                .unwrap()
                .blocks,
            1
        );
    }
}
