//! Batches that are too large for a row of the log. They are stored in pieces, and the row refers to them.
//!
//! A *batch* is the appends of one transaction. Its pieces are rows of the index table, which are written
//! before the row of the log.
//!
//! The reference is the byte `REFERENCE`, the id of the batch (16 bytes) and the count of pieces (4 bytes),
//! little-endian. A batch that is stored in its row begins with another byte.

use backends::{Result, Retry};

use super::{damaged, tables::Tables};

/// The largest batch that is stored in its row, in bytes.
pub(super) const MAX_INLINE_BYTES: usize = 32 << 10;
/// The size of a piece in bytes.
const PIECE_BYTES: usize = 512 << 10;
/// The name of the pieces in the index. It cannot be the name of a stream.
const INDEX_NAME: &str = "large";
/// The number of pieces that are written or read at a time.
const CONCURRENCY: usize = 16;
/// The first byte of a row that refers to pieces. The id of the batch follows, and the number of its pieces
/// in 4 bytes.
const REFERENCE: u8 = 2;

/// Writes the pieces of a large batch, and returns the content of its row.
pub(super) async fn put(tables: &Tables, id: u128, batch: Vec<u8>) -> Result<Vec<u8>> {
    if batch.len() <= MAX_INLINE_BYTES {
        return Ok(batch);
    }

    let id = id.to_le_bytes();
    let pieces: Vec<_> = (0_i64..).zip(batch.chunks(PIECE_BYTES)).collect();
    for group in pieces.chunks(CONCURRENCY) {
        let to_row = |&(piece, bytes): &(i64, &[u8])| {
            // The pieces count from 0. They do not use the column `number`, which gets 0.
            (
                tables.store,
                INDEX_NAME,
                id.to_vec(),
                piece,
                0_i64,
                bytes.to_vec(),
            )
        };

        // Nothing refers to the pieces yet, so the append can be repeated.
        tables
            .add_entries(group.iter().map(to_row).collect())
            .await
            .map_err(|error| error.with_retry(Retry::Safe))?;
    }

    let count = (pieces.len() as u32).to_le_bytes();
    Ok([&[REFERENCE][..], &id, &count].concat())
}

/// Returns the batch of a row, and reads its pieces if necessary.
pub(super) async fn get(tables: &Tables, row: Vec<u8>) -> Result<Vec<u8>> {
    let Some((id, count)) = parse_reference(&row) else {
        return Ok(row);
    };

    let mut batch = Vec::new();
    for first in (0..i64::from(count)).step_by(CONCURRENCY) {
        // Reads up to `CONCURRENCY` pieces from the index `first` on.
        let values = (tables.store, INDEX_NAME, id.to_vec(), first, CONCURRENCY as i32);
        let pieces = tables
            .cql
            .rows::<(i64, i64, Vec<u8>)>("read", &tables.statements.entries, values)
            .await?;

        let remaining = count as usize - first as usize;
        if pieces.len() != remaining.min(CONCURRENCY) {
            return Err(damaged());
        }
        // A row has the index of the piece, the unused `number`, and the bytes.
        for (_, _, bytes) in &pieces {
            batch.extend(bytes);
        }
    }

    Ok(batch)
}

/// Deletes the pieces of a batch that did not get into the log. If that fails, they only take space.
pub(super) async fn discard(tables: &Tables, row: &[u8]) {
    if let Some((id, _)) = parse_reference(row) {
        let values = (tables.store, INDEX_NAME, id.to_vec());
        if let Err(error) = tables
            .cql
            .write("append", &tables.statements.drop_entries, values)
            .await
        {
            crate::telemetry::upkeep_failed("discard", "the pieces of an append", &error);
        }
    }
}

/// Returns whether the row refers to pieces.
pub(super) fn is_reference(row: &[u8]) -> bool {
    parse_reference(row).is_some()
}

fn parse_reference(row: &[u8]) -> Option<([u8; 16], u32)> {
    let (id, count) = row.strip_prefix(&[REFERENCE])?.split_first_chunk()?;
    Some((*id, u32::from_le_bytes(count.try_into().ok()?)))
}
