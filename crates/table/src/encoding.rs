//! Turns the bytes of a file into text. It reads UTF-8, and UTF-16 with a byte order mark.
//!
//! Any other encoding is refused. Its bytes do not say which one it is, and a wrong guess changes names and URLs.

use std::borrow::Cow;

use encoding_rs::{Encoding, UTF_8};

use crate::{LineError, records::count_line_breaks};

/// The first bytes of ZIP files (`.xlsx`, `.ods`), of `.xls` files, and of gzip files.
const BINARY_SIGNATURES: [&[u8]; 3] = [b"PK\x03\x04", b"\xd0\xcf\x11\xe0", b"\x1f\x8b"];

/// Decodes a file. UTF-8 is borrowed.
pub(crate) fn decode(file: &[u8]) -> Result<Cow<'_, str>, LineError> {
    refuse_archive(file)?;
    let (text, encoding, is_malformed) = UTF_8.decode(file);

    // UTF-16 without its mark may be valid UTF-8, but it has zeros.
    let valid = match text.split_once('\0') {
        Some((before, _)) => before.as_bytes(),
        None if !is_malformed => return Ok(text),
        None if encoding == UTF_8 => &file[..Encoding::utf8_valid_up_to(file)],
        None => &text.as_bytes()[..text.find(char::REPLACEMENT_CHARACTER).unwrap_or_default()],
    };
    let message = format!(
        "this line is not text in {}; save the file as UTF-8 (in a spreadsheet, choose \"CSV UTF-8\")",
        encoding.name()
    );
    Err(LineError::new(1 + count_line_breaks(valid), message))
}

/// Refuses a file whose first bytes show that it is no text.
pub(crate) fn refuse_archive(file: &[u8]) -> Result<(), LineError> {
    if BINARY_SIGNATURES
        .iter()
        .any(|signature| file.starts_with(signature))
    {
        let message = "this is a spreadsheet or an archive; save it as CSV, or unpack it";
        return Err(LineError::new(1, message));
    }
    Ok(())
}
