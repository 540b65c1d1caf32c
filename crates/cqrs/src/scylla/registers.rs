//! Registers. Each is a row, and each write is a transaction.

use std::sync::Arc;

use backends::{Error, ErrorKind, Result, Retry};

use super::{BACKEND, tables::Tables};
use crate::{CommandId, Register, memory::revision_conflict};

/// The most attempts at a write whose outcome is unknown.
const ATTEMPTS: usize = 4;

/// A register, and the id of its last write.
type Found = (Register, Vec<u8>);

pub(super) async fn load(tables: &Tables, name: &str) -> Result<Option<Found>> {
    type Columns = (i64, Vec<u8>, Vec<u8>);

    let found: Option<Columns> = tables
        .cql
        .row("load", &tables.by.register, (tables.store, name))
        .await?;

    let register = |revision: i64, value| Register {
        revision: revision.cast_unsigned(),
        value: Arc::from(value),
    };
    Ok(found.map(|(revision, writer, value)| (register(revision, value), writer)))
}

pub(super) async fn save(tables: &Tables, name: &str, revision: u64, value: Vec<u8>) -> Result<u64> {
    // Identifies this write when the register is read again.
    let writer = CommandId::unique().0.to_be_bytes().to_vec();
    let next = revision + 1;

    let mut doubt: Option<Error> = None;
    for _ in 0..ATTEMPTS {
        let values = (next.cast_signed(), &writer, &value, tables.store, name);
        let decided = match revision {
            0 => tables.cql.transact("save", &tables.by.first_save, values).await,
            _ => {
                let (next, writer, value, store, name) = values;
                let values = (next, writer, value, store, name, revision.cast_signed());
                tables.cql.transact("save", &tables.by.save, values).await
            }
        };

        match decided {
            Ok(true) => return Ok(next),
            Ok(false) => {}
            Err(error) if error.retry() == Retry::Ambiguous => doubt = Some(error),
            Err(error) => return Err(doubt.unwrap_or(error)),
        }

        let (found, last) = match load(tables, name).await {
            Ok(Some((register, last))) => (register.revision, last),
            Ok(None) => (0, Vec::new()),
            Err(error) => {
                doubt = Some(error.with_retry(Retry::Ambiguous));
                continue;
            }
        };

        match (found == next, &doubt) {
            (true, _) if last == writer => return Ok(next),
            // This write may have succeeded before others followed.
            (false, Some(_)) if found > next => break,
            _ if found != revision => return Err(revision_conflict(BACKEND, name, found)),
            _ => {}
        }
    }

    let unknown = || Error::new(ErrorKind::Timeout, BACKEND, "save", "no attempt was decided");
    Err(doubt.unwrap_or_else(unknown))
}
