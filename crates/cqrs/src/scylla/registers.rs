//! The `CheckpointStore` of a `CqlStore`. A *register* is a named value with a revision, in a row of its
//! own.
//!
//! A write is a lightweight transaction, conditional on the revision. It also stores a random id, by
//! which a writer whose request timed out finds out whether it succeeded.

use std::sync::Arc;

use backends::{Error, ErrorKind, Result, Retry};

use super::{BACKEND, tables::Tables};
use crate::{CommandId, Register, memory::revision_conflict};

/// The maximum number of attempts at a write whose outcome is unknown.
const MAX_ATTEMPTS: usize = 4;

/// A register, and the id of its last write.
type Found = (Register, Vec<u8>);

pub(super) async fn load(tables: &Tables, name: &str) -> Result<Option<Found>> {
    type Columns = (i64, Vec<u8>, Vec<u8>);

    let found: Option<Columns> = tables
        .cql
        .row("load", &tables.statements.register, (tables.store, name))
        .await?;

    let register = |revision: i64, value| Register {
        revision: revision.cast_unsigned(),
        value: Arc::from(value),
    };
    Ok(found.map(|(revision, write_id, value)| (register(revision, value), write_id)))
}

/// Writes the register if it is at `revision`, which is 0 if it does not exist. Returns the new revision.
pub(super) async fn save(tables: &Tables, name: &str, revision: u64, value: Vec<u8>) -> Result<u64> {
    // Identifies this write when the register is read again.
    let write_id = CommandId::unique().0.to_be_bytes().to_vec();
    let next = revision + 1;

    // Set once the outcome of an attempt is unknown. It takes precedence over later errors, since that
    // attempt may have succeeded.
    let mut ambiguous_error: Option<Error> = None;
    for _ in 0..MAX_ATTEMPTS {
        let values = (next.cast_signed(), &write_id, &value, tables.store, name);
        let applied = match revision {
            0 => {
                tables
                    .cql
                    .transact("save", &tables.statements.first_save, values)
                    .await
            }
            _ => {
                let (next, write_id, value, store, name) = values;
                let values = (next, write_id, value, store, name, revision.cast_signed());
                tables.cql.transact("save", &tables.statements.save, values).await
            }
        };

        match applied {
            Ok(true) => return Ok(next),
            Ok(false) => {}
            Err(error) if error.retry() == Retry::Ambiguous => ambiguous_error = Some(error),
            Err(error) => return Err(ambiguous_error.unwrap_or(error)),
        }

        // Not applied, or unknown. A read shows whether an attempt of this call has succeeded.
        let (found, last_writer) = match load(tables, name).await {
            Ok(Some((register, last_writer))) => (register.revision, last_writer),
            Ok(None) => (0, Vec::new()),
            Err(error) => {
                ambiguous_error = Some(error.with_retry(Retry::Ambiguous));
                continue;
            }
        };

        match (found == next, &ambiguous_error) {
            (true, _) if last_writer == write_id => return Ok(next),
            // Later writes have replaced the id, so it stays unknown whether this one succeeded before them.
            (false, Some(_)) if found > next => break,
            _ if found != revision => return Err(revision_conflict(BACKEND, name, found)),
            // The register is still at `revision`, so the write is sent again.
            _ => {}
        }
    }

    let unknown = || Error::new(ErrorKind::Timeout, BACKEND, "save", "no attempt was decided");
    Err(ambiguous_error.unwrap_or_else(unknown))
}
