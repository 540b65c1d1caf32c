//! JSON that reads back as the value that was written. Feature `json`.
//!
//! Every crate of the workspace writes the values of its users here. `serde_json` alone writes NaN and the
//! infinities as `null`, and the fault shows only when the value is read, after it was acknowledged.

use std::cell::Cell;

use serde::{Serialize, de::DeserializeOwned, ser::Error as _};
/// Returns a value as JSON, with `null` for NaN and the infinities. This is for messages, whose readers may
/// expect that.
pub use serde_json::to_vec as to_vec_lenient;
pub use serde_json::{Error, from_slice};

use self::strict::Strict;

mod strict;

/// Appends `value` as JSON to `out`. This is for values that another type or program reads.
///
/// # Errors
///
/// If the value has no JSON form: it contains NaN, an infinity, or a map whose keys are structs. `out` is
/// then unchanged.
pub fn write<T: Serialize + ?Sized>(out: &mut Vec<u8>, value: &T) -> Result<(), Error> {
    write_counting(out, value).map(drop)
}

/// Returns `value` as JSON.
///
/// # Errors
///
/// As [`write()`].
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
/// As [`write()`]. Also if `T` refuses its own JSON, as with `skip_serializing_if` on a field without a
/// default. `out` is then unchanged.
pub fn write_readable<T: Serialize + DeserializeOwned>(out: &mut Vec<u8>, value: &T) -> Result<(), Error> {
    let start = out.len();
    write(out, value)?;
    check_readable::<T>(&out[start..], 0).inspect_err(|_| out.truncate(start))
}

/// Appends `value` as JSON to `out`, and checks that it is read as the same `T` again.
///
/// # Errors
///
/// As [`write_readable`]. Also if a `Some` would be read as `None`. `out` is then unchanged.
pub fn write_checked<T: Serialize + DeserializeOwned>(out: &mut Vec<u8>, value: &T) -> Result<(), Error> {
    let start = out.len();
    let null_somes = write_counting(out, value)?;
    check_readable::<T>(&out[start..], null_somes).inspect_err(|_| out.truncate(start))
}

/// Returns `value` as JSON, after a check that it can be read as a `T` again.
///
/// # Errors
///
/// As [`write_checked`].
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
    let read: T =
        from_slice(json).map_err(|error| Error::custom(format_args!("it cannot be read back: {error}")))?;

    // `Some(None)` is not refused outright, since a field with a deserializer of its own may tell it from
    // `None`.
    if null_somes > 0 && write_counting(&mut Vec::new(), &read)? < null_somes {
        return Err(Error::custom(
            "it has a `Some` whose content is null, which would be read back as `None`",
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests;
