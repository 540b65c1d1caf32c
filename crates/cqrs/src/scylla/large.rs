//! Batches that are too large for a row of the log. They are stored in pieces, and the row refers to them.

use backends::{Result, Retry};
use futures_util::future::try_join_all;

use super::{rows::damaged, tables::Tables};

/// The largest batch that is stored in its row, in bytes.
pub(super) const INLINE: usize = 32 << 10;
/// The size of a piece in bytes.
const PIECE: usize = 512 << 10;
/// The name of the pieces in the index. It cannot be the name of a stream.
const NAME: &str = "large";
/// The number of pieces that are written or read at a time.
const TOGETHER: usize = 16;
/// The first byte of a row that refers to pieces. The id of the batch follows, and the number of its pieces
/// in 4 bytes.
const ELSEWHERE: u8 = 2;

/// Writes the pieces of a large batch, and returns the content of its row.
pub(super) async fn put(tables: &Tables, id: u128, batch: Vec<u8>) -> Result<Vec<u8>> {
    if batch.len() <= INLINE {
        return Ok(batch);
    }

    let id = id.to_le_bytes();
    let pieces: Vec<_> = (0_i64..).zip(batch.chunks(PIECE)).collect();
    for pieces in pieces.chunks(TOGETHER) {
        let add = |&(piece, bytes): &(i64, &[u8])| {
            let values = (tables.store, NAME, id.to_vec(), piece, 0_i64, bytes.to_vec());
            tables.cql.write("append", &tables.by.add_entry, values)
        };

        // Nothing refers to the pieces yet, so the append can be repeated.
        try_join_all(pieces.iter().map(add))
            .await
            .map_err(|error| error.with_retry(Retry::Safe))?;
    }

    let count = (pieces.len() as u32).to_le_bytes();
    Ok([&[ELSEWHERE][..], &id, &count].concat())
}

/// Returns the batch of a row, and reads its pieces if necessary.
pub(super) async fn get(tables: &Tables, row: Vec<u8>) -> Result<Vec<u8>> {
    let Some((id, count)) = elsewhere(&row) else {
        return Ok(row);
    };

    let mut batch = Vec::new();
    for first in (0..i64::from(count)).step_by(TOGETHER) {
        let values = (tables.store, NAME, id.to_vec(), first, TOGETHER as i32);
        let pieces = tables
            .cql
            .rows::<(i64, i64, Vec<u8>)>("read", &tables.by.entries, values)
            .await?;

        if pieces.len() != (count as usize - first as usize).min(TOGETHER) {
            return Err(damaged());
        }
        pieces.iter().for_each(|(_, _, bytes)| batch.extend(bytes));
    }

    Ok(batch)
}

/// Deletes the pieces of a batch that did not get into the log. If that fails, they only take space.
pub(super) async fn discard(tables: &Tables, row: &[u8]) {
    if let Some((id, _)) = elsewhere(row) {
        let _ = tables
            .cql
            .write(
                "append",
                &tables.by.drop_entries,
                (tables.store, NAME, id.to_vec()),
            )
            .await;
    }
}

/// Returns whether the row refers to pieces.
pub(super) fn is_elsewhere(row: &[u8]) -> bool {
    elsewhere(row).is_some()
}

fn elsewhere(row: &[u8]) -> Option<([u8; 16], u32)> {
    let (id, count) = row.strip_prefix(&[ELSEWHERE])?.split_first_chunk()?;
    Some((*id, u32::from_le_bytes(count.try_into().ok()?)))
}
