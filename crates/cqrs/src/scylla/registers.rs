//! The `CheckpointStore` of a `CqlStore`. A *register* is a named value with a revision, in a row of its
//! own.
//!
//! A write is a lightweight transaction, conditional on the revision. It also stores a random id, by
//! which a writer whose request timed out finds out whether it succeeded.

use std::sync::Arc;

use ::scylla::statement::prepared::PreparedStatement;
use backends::{Error, ErrorKind, Result, Retry};

use super::{BACKEND, tables::Tables};
use crate::{CommandId, backend::Register, memory::revision_conflict};

/// The maximum number of attempts at a write whose outcome is unknown.
const MAX_ATTEMPTS: usize = 4;

/// A register, and the id of its last write.
pub(super) struct RegisterRow {
    pub(super) register: Register,
    write_id: Vec<u8>,
}

pub(super) async fn load(tables: &Tables, name: &str) -> Result<Option<RegisterRow>> {
    read(tables, &tables.statements.read_register, name).await
}

/// Writes the register if it is at `revision`, which is 0 if it does not exist. Returns the new revision.
pub(super) async fn save(tables: &Tables, name: &str, revision: u64, value: Vec<u8>) -> Result<u64> {
    // Identifies this write when the register is read again.
    let write_id = CommandId::unique().0.to_be_bytes().to_vec();
    let new_revision = revision + 1;

    // Set once the outcome of an attempt is unknown. It takes precedence over later errors, since that
    // attempt may have succeeded.
    let mut ambiguous_error: Option<Error> = None;
    for _ in 0..MAX_ATTEMPTS {
        match compare_and_set(tables, name, revision, &write_id, &value).await {
            Ok(true) => return Ok(new_revision),
            Ok(false) => {}
            Err(error) if error.retry() == Retry::Ambiguous => ambiguous_error = Some(error),
            Err(error) => return Err(ambiguous_error.unwrap_or(error)),
        }

        // Not applied, or unknown. A read shows whether an attempt of this call has succeeded.
        let (stored_revision, stored_write_id) = match read_after_write(tables, name, revision).await {
            Ok(Some(row)) => (row.register.revision, row.write_id),
            Ok(None) => (0, Vec::new()),
            Err(error) => {
                ambiguous_error = Some(error.with_retry(Retry::Ambiguous));
                continue;
            }
        };

        if stored_revision == new_revision && stored_write_id == write_id {
            return Ok(new_revision);
        }
        if stored_revision > new_revision && ambiguous_error.is_some() {
            // Later writes have replaced the id, so it stays unknown whether this one succeeded before them.
            break;
        }
        if stored_revision != revision {
            return Err(revision_conflict(BACKEND, name, stored_revision));
        }
        // The register is still at `revision`, so the write is sent again.
    }

    let unknown = || {
        Error::new(
            ErrorKind::Timeout,
            BACKEND,
            "save",
            "the write was not confirmed, so the value may or may not have been saved",
        )
    };
    Err(ambiguous_error.unwrap_or_else(unknown))
}

/// Sends one lightweight transaction, and returns whether it was applied.
async fn compare_and_set(
    tables: &Tables,
    name: &str,
    revision: u64,
    write_id: &[u8],
    value: &[u8],
) -> Result<bool> {
    let Tables {
        cql,
        store,
        statements,
    } = tables;
    let new_revision = (revision + 1).cast_signed();

    if revision == 0 {
        let values = (new_revision, write_id, value, *store, name);
        cql.transact("save", &statements.create_register, values).await
    } else {
        let values = (
            new_revision,
            write_id,
            value,
            *store,
            name,
            revision.cast_signed(),
        );
        cql.transact("save", &statements.update_register, values).await
    }
}

/// Reads the row that decides a write at `revision`.
async fn read_after_write(tables: &Tables, name: &str, revision: u64) -> Result<Option<RegisterRow>> {
    // A serial read competes with the other writers, and can fail as they do. A plain read does not compete.
    // If it finds a later revision, the write is decided.
    let found = read(tables, &tables.statements.read_register_plain, name).await?;
    if found.as_ref().is_some_and(|row| row.register.revision > revision) {
        return Ok(found);
    }

    load(tables, name).await
}

async fn read(tables: &Tables, statement: &PreparedStatement, name: &str) -> Result<Option<RegisterRow>> {
    type Columns = (i64, Vec<u8>, Vec<u8>);

    let found: Option<Columns> = tables.cql.row("load", statement, (tables.store, name)).await?;
    let Some((revision, write_id, value)) = found else {
        return Ok(None);
    };

    let register = Register {
        revision: revision.cast_unsigned(),
        value: Arc::from(value),
    };
    Ok(Some(RegisterRow { register, write_id }))
}
