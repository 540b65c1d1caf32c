//! Bounds the work that a file can cause, before it is parsed.

use super::{LineError, encoding::encoding_of, records::count_line_breaks};

/// 64 bytes for each of the 16,384 cells that a row can have.
const MAX_LINE_BYTES: usize = 1 << 20;

/// Refuses a file with a line that no table has. It reads no further than the limit into that line.
pub(super) fn check_lines(file: &[u8]) -> Result<(), LineError> {
    let mut start = 0;

    while let Some(window) = file.get(start..=start + MAX_LINE_BYTES) {
        let Some(last_break) = window.iter().rposition(|byte| matches!(byte, b'\r' | b'\n')) else {
            let line = 1 + count_line_breaks(&file[..start]);
            return Err(LineError::new(line, "this line is longer than 1 MiB"));
        };
        start += last_break + 1;
    }

    Ok(())
}

/// The number of lines of a file in any encoding, up to the last one with content. Empty lines above it count.
#[must_use]
pub fn count_lines(file: &[u8]) -> u64 {
    // In UTF-16, many letters contain the byte of a line break.
    let (encoding, bom_length) = encoding_of(file);
    let (text, _) = encoding.decode_without_bom_handling(&file[bom_length..]);

    let text = text.as_bytes();
    1 + count_line_breaks(&text[..content_length(text)])
}

/// Cuts off the empty rows at the end. A sheet in which whole columns were formatted is saved with a million of them.
pub(super) fn without_empty_end(text: &str) -> &str {
    let length = content_length(text.as_bytes());
    // The last row keeps its own empty cells.
    let rest_of_row = text[length..].find(['\r', '\n']);
    rest_of_row.map_or(text, |rest| &text[..length + rest])
}

/// The length of a file without the separators, spaces and line breaks at its end.
fn content_length(file: &[u8]) -> usize {
    let is_filler = |byte: &u8| matches!(byte, b',' | b';' | b'|' | b'\t' | b' ' | b'\r' | b'\n');
    file.iter()
        .rposition(|byte| !is_filler(byte))
        .map_or(0, |last| last + 1)
}
