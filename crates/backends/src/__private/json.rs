//! JSON serialization that detects values that cannot be read back. Requires the `json` feature.
//!
//! Every crate in the workspace serializes user values through this module. On its own, `serde_json` writes NaN
//! and infinity as `null`, so you would see the problem only when reading the value, long after the write was
//! acknowledged.

use std::cell::Cell;

use serde::{Serialize, de::DeserializeOwned, ser::Error as _};
/// Serializes a value as JSON, writing `null` for NaN and infinity.
pub use serde_json::to_vec as to_vec_lenient;
pub use serde_json::{Error, from_slice};

use self::strict::Strict;

mod strict;

/// Appends `value` to `out` as JSON. Use this for values that are read as another type or by another program.
///
/// # Errors
///
/// Fails if the value cannot be represented in JSON, because it contains NaN, infinity, or a map whose keys are
/// structs. `out` is left unchanged.
pub fn write<T: Serialize + ?Sized>(out: &mut Vec<u8>, value: &T) -> Result<(), Error> {
    write_counting(out, value).map(drop)
}

/// Returns `value` as JSON.
///
/// # Errors
///
/// Fails in the same cases as [`write()`].
pub fn to_vec<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>, Error> {
    let mut json = Vec::with_capacity(INITIAL_CAPACITY);
    write(&mut json, value)?;
    Ok(json)
}

/// Appends `value` as JSON to `out`, and checks that it can be read as a `T` again. A `Some` whose content is
/// null may be read as `None`.
///
/// # Errors
///
/// Fails in the same cases as [`write()`], and if `T` cannot deserialize its own JSON, for example because a
/// field has `skip_serializing_if` but no default. `out` is left unchanged.
pub fn write_readable<T: Serialize + DeserializeOwned>(out: &mut Vec<u8>, value: &T) -> Result<(), Error> {
    let start = out.len();
    write(out, value)?;
    check_readable::<T>(&out[start..], 0).inspect_err(|_| out.truncate(start))
}

/// Appends `value` as JSON to `out`, and checks that it is read as the same `T` again.
///
/// # Errors
///
/// Fails in the same cases as [`write_readable`], and if a `Some` would be read back as `None`. `out` is left
/// unchanged.
pub fn write_checked<T: Serialize + DeserializeOwned>(out: &mut Vec<u8>, value: &T) -> Result<(), Error> {
    let start = out.len();
    let null_somes = write_counting(out, value)?;
    check_readable::<T>(&out[start..], null_somes).inspect_err(|_| out.truncate(start))
}

/// Returns `value` as JSON, after checking that it can be read back as a `T`.
///
/// # Errors
///
/// Fails in the same cases as [`write_checked`].
pub fn to_vec_checked<T: Serialize + DeserializeOwned>(value: &T) -> Result<Vec<u8>, Error> {
    let mut json = Vec::with_capacity(INITIAL_CAPACITY);
    write_checked(&mut json, value)?;
    Ok(json)
}

/// Most values fit, and need one allocation.
const INITIAL_CAPACITY: usize = 128;

/// Appends `value` to `out`, and returns how many of its `Some` were written as `null`.
fn write_counting<T: Serialize + ?Sized>(out: &mut Vec<u8>, value: &T) -> Result<usize, Error> {
    let start = out.len();
    let null_somes = Cell::new(0);

    serde_json::to_writer(&mut *out, &Strict::new(value, &null_somes))
        .inspect_err(|_| out.truncate(start))?;
    Ok(null_somes.get())
}

fn check_readable<T: Serialize + DeserializeOwned>(json: &[u8], null_somes: usize) -> Result<(), Error> {
    let read: T = from_slice(json)
        .map_err(|error| Error::custom(format_args!("the value cannot be read back: {error}")))?;

    // `Some(None)` is not refused outright, since a field with a deserializer of its own may tell it from
    // `None`.
    if null_somes > 0 && write_counting(&mut Vec::new(), &read)? < null_somes {
        return Err(Error::custom(
            "the value has a `Some` whose content is null, which would be read back as `None`",
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests;
