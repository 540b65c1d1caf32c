//! Bounds the work that a file can cause, before it is parsed.

use crate::{LineError, records::count_line_breaks};

/// 64 bytes for each of the 16,384 cells that a row can have. It bounds the memory for a log without line breaks.
pub(crate) const MAX_LINE_BYTES: usize = 1 << 20;

/// Refuses a file with a line that no table has. It reads no further than the limit into that line.
pub(crate) fn check_line_lengths(file: &[u8]) -> Result<(), LineError> {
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

/// Refuses a text with more than `max_lines`, before several passes are spent on it.
pub(crate) fn check_line_count(text: &str, max_lines: u64) -> Result<(), LineError> {
    // Each line takes a byte, so a short text needs no counting.
    if text.len() as u64 > max_lines && count_line_breaks(text.as_bytes()) >= max_lines {
        let message = format!("the file has more than {max_lines} lines, counting empty ones; split it");
        return Err(LineError::new(1, message));
    }
    Ok(())
}

/// Cuts off the empty rows at the end. A sheet in which whole columns were formatted is saved with a million of them.
pub(crate) fn without_empty_end(text: &str) -> &str {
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
