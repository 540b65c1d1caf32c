//! Turns the bytes of a file into text, whichever usual encoding it has.

use std::borrow::Cow;

use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE, WINDOWS_1252};

use super::{LineError, records::count_line_breaks};

/// The first bytes of ZIP files (`.xlsx`, `.ods`), of `.xls` files, and of gzip files.
const BINARY_SIGNATURES: [&[u8]; 3] = [b"PK\x03\x04", b"\xd0\xcf\x11\xe0", b"\x1f\x8b"];

/// Decodes a file. UTF-8 is borrowed.
pub(super) fn decode(file: &[u8]) -> Result<Cow<'_, str>, LineError> {
    if BINARY_SIGNATURES
        .iter()
        .any(|signature| file.starts_with(signature))
    {
        return Err(LineError::new(
            1,
            "this is a spreadsheet or an archive; save it as CSV",
        ));
    }

    let (encoding, bom_length) = encoding_of(file);
    let (text, is_malformed) = encoding.decode_without_bom_handling(&file[bom_length..]);

    if let Some(offset) = text.find('\0') {
        let message = "this is not text; save the file as CSV in UTF-8";
        return Err(LineError::new(
            1 + count_line_breaks(&text.as_bytes()[..offset]),
            message,
        ));
    }
    if is_malformed {
        let offset = text.find(char::REPLACEMENT_CHARACTER).unwrap_or_default();
        let message = format!(
            "the file is in {}, but this line is not; save it as CSV in UTF-8",
            encoding.name()
        );
        return Err(LineError::new(
            1 + count_line_breaks(&text.as_bytes()[..offset]),
            message,
        ));
    }

    Ok(text)
}

/// The encoding of a file, and the length of its byte order mark.
#[must_use]
pub fn encoding_of(file: &[u8]) -> (&'static Encoding, usize) {
    Encoding::for_bom(file).unwrap_or_else(|| match file {
        // In UTF-16, one of the two bytes of a Latin letter is zero.
        [1..=255, 0, ..] => (UTF_16LE, 0),
        [0, 1..=255, ..] => (UTF_16BE, 0),
        _ if is_mostly_utf8(file) => (UTF_8, 0),
        _ => (WINDOWS_1252, 0),
    })
}

/// Whether at least half of the characters beyond ASCII are valid UTF-8. Such a file is damaged if the rest
/// is not: to read it as Windows-1252 would garble the valid ones.
fn is_mostly_utf8(file: &[u8]) -> bool {
    let mut valid = 0;
    let mut invalid = 0;
    for chunk in file.utf8_chunks() {
        valid += chunk.valid().chars().filter(|c| !c.is_ascii()).count();
        invalid += chunk.invalid().len();
    }

    valid >= invalid
}
