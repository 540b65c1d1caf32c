//! Turns the bytes of a trace into text. Whoever sent the requests has chosen these bytes, so none may reach a
//! terminal as a command.

use std::borrow::Cow;

use bench::format::grouped;

/// The most characters of a key or a line that are shown.
const MAX_SHOWN: usize = 60;

/// Reads UTF-8, or else Windows-1252. Unlike a replacement character, that keeps different bytes apart.
pub(crate) fn decode(bytes: &[u8]) -> Cow<'_, str> {
    match str::from_utf8(bytes) {
        Ok(text) => Cow::Borrowed(text),
        Err(_) => encoding_rs::WINDOWS_1252.decode_without_bom_handling(bytes).0,
    }
}

/// The text with escapes for control and invisible characters. A long text loses its middle, since URLs and
/// tokens often differ only at their end.
pub(crate) fn printable(bytes: &[u8]) -> String {
    let mut shown = Vec::new();
    for character in decode(bytes).chars() {
        match character {
            '\\' | '\'' | '"' => shown.push(character),
            _ => shown.extend(character.escape_debug()),
        }
    }

    if shown.len() > MAX_SHOWN {
        shown.splice(MAX_SHOWN / 2..shown.len() - MAX_SHOWN / 2 + 3, ['.'; 3]);
    }
    shown.into_iter().collect()
}

/// [`printable`], in quotes.
pub(crate) fn quoted(bytes: &[u8]) -> String {
    format!("\"{}\"", printable(bytes))
}

/// `1 line`, or `1,200 lines`.
pub(crate) fn counted(count: u64, noun: &str) -> String {
    let plural = if count == 1 { "" } else { "s" };
    format!("{} {noun}{plural}", grouped(count))
}

/// Removes the padding of a cell: white space, no-break spaces and zero-width spaces.
pub(crate) fn trim(mut cell: &[u8]) -> &[u8] {
    const PADDING: [&[u8]; 2] = ["\u{a0}".as_bytes(), "\u{200b}".as_bytes()];

    loop {
        cell = cell.trim_ascii();
        let without = |padding: &&[u8]| {
            cell.strip_prefix(*padding)
                .or_else(|| cell.strip_suffix(*padding))
        };
        match PADDING.iter().find_map(without) {
            Some(shorter) => cell = shorter,
            None => return cell,
        }
    }
}
