//! Keeps error messages short, however long the input is that they repeat.

use std::fmt;

/// How many characters of its input [`quote`] shows.
const MAX_QUOTED_CHARS: usize = 60;
/// How many characters of one word [`shorten`] keeps.
#[cfg(any(feature = "http", feature = "table"))]
const MAX_WORD_CHARS: usize = 200;

/// Displays input in a message: in quotation marks, with control characters escaped, and cut after 60
/// characters.
///
/// ```
/// assert_eq!(format!("there is no board {}", service::quote("a\tb")), r#"there is no board "a\tb""#);
/// ```
#[must_use]
pub fn quote(text: &str) -> impl fmt::Display {
    match text.char_indices().nth(MAX_QUOTED_CHARS) {
        Some((end, _)) => format!("{:?}", format!("{}…", &text[..end])),
        None => format!("{text:?}"),
    }
}

/// Cuts very long words, and then the middle of a message that has more than `max_length` bytes. Its
/// beginning says what is wrong, and its end often what to do.
#[cfg(any(feature = "http", feature = "table"))]
pub(crate) fn shorten(message: Box<str>, max_length: usize) -> Box<str> {
    if message.len() <= max_length.min(MAX_WORD_CHARS) {
        return message;
    }

    let mut short = String::new();
    let mut word_chars = 0;
    for c in message.chars() {
        word_chars = if c.is_whitespace() { 0 } else { word_chars + 1 };
        if word_chars <= MAX_WORD_CHARS {
            short.push(c);
        } else if word_chars == MAX_WORD_CHARS + 1 {
            short.push('…');
        }
    }

    if short.len() > max_length {
        let half = (max_length - '…'.len_utf8()) / 2;
        let is_boundary = |offset: &usize| short.is_char_boundary(*offset);
        let start = (0..=half).rfind(is_boundary).unwrap_or_default();
        let end = (short.len() - half..short.len())
            .find(is_boundary)
            .unwrap_or(short.len());
        short.replace_range(start..end, "…");
    }

    short.into()
}
