//! Shows the text of a trace. Whoever sent the requests has chosen it, so none of it may reach a terminal as a
//! command.

use bench::__private::format::grouped;

/// The most characters of a key or a line that are shown.
const MAX_SHOWN: usize = 60;

/// The text with escapes for control and invisible characters. A long text loses its middle, since URLs and
/// tokens often differ only at their end.
pub(crate) fn printable(text: &str) -> String {
    let mut shown = Vec::new();
    for character in text.chars() {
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
pub(crate) fn quoted(text: &str) -> String {
    format!("\"{}\"", printable(text))
}

/// `1 line`, or `1,200 lines`.
pub(crate) fn counted(count: u64, noun: &str) -> String {
    let plural = if count == 1 { "" } else { "s" };
    format!("{} {noun}{plural}", grouped(count))
}
