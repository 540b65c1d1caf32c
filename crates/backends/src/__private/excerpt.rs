//! Limits how much of a user's input an error repeats. Errors end up in logs, dead letters and HTTP responses, and
//! the input can have megabytes.

use std::{borrow::Cow, fmt::Display};

/// How many characters of a name, an id or a payload an error quotes.
const MAX_QUOTED_CHARS: usize = 100;
/// How many characters remain of what a parser has expected, which can be a list of all variants of an enum.
const MAX_EXPECTED_CHARS: usize = 300;
/// How many characters of one word [`shorten`] keeps.
const MAX_WORD_CHARS: usize = 200;

/// Returns `text` in quotation marks, with control characters escaped, and cut after 100 characters.
#[must_use]
pub fn quote(text: &str) -> String {
    format!("{:?}", cut(text, MAX_QUOTED_CHARS))
}

/// Returns `text` cut after 100 characters. Use it for input that needs no quotation marks, and for another library's
/// error that may repeat the input.
///
/// An error of `serde` also keeps its end, which says what was expected and where.
#[must_use]
pub fn excerpt(text: impl Display) -> String {
    let text = text.to_string();
    let is_of_serde = text.starts_with("invalid ") || text.starts_with("unknown ");
    let end_of_found = text.rfind(", expected ").filter(|_| is_of_serde);

    let (found, expected) = text.split_at(end_of_found.unwrap_or(text.len()));
    cut(found, MAX_QUOTED_CHARS).into_owned() + &cut(expected, MAX_EXPECTED_CHARS)
}

/// Returns the longest start of `text` that has at most `max_bytes`, for a text that is stored in limited space.
#[must_use]
pub fn truncate(text: &str, max_bytes: usize) -> &str {
    &text[..text.floor_char_boundary(max_bytes)]
}

/// Cuts very long words, and then the middle of a message that has more than `max_length` bytes. Its
/// beginning says what is wrong, and its end often what to do.
#[must_use]
pub fn shorten(message: Box<str>, max_length: usize) -> Box<str> {
    // Such a message is neither too long, nor can it contain a word that is.
    if message.len() <= max_length.min(MAX_WORD_CHARS) {
        return message;
    }

    let mut shortened = cut_long_words(&message);
    if shortened.len() > max_length {
        cut_middle(&mut shortened, max_length);
    }
    shortened.into()
}

/// Replaces the end of each word of more than [`MAX_WORD_CHARS`] characters by an ellipsis.
fn cut_long_words(text: &str) -> String {
    let mut shortened = String::new();
    let mut word_chars = 0;
    for c in text.chars() {
        word_chars = if c.is_whitespace() { 0 } else { word_chars + 1 };
        if word_chars <= MAX_WORD_CHARS {
            shortened.push(c);
        } else if word_chars == MAX_WORD_CHARS + 1 {
            shortened.push('…');
        }
    }

    shortened
}

/// Replaces the middle of a longer text by an ellipsis, so that it has at most `max_length` bytes.
fn cut_middle(text: &mut String, max_length: usize) {
    let bytes_per_side = (max_length - '…'.len_utf8()) / 2;

    // The cut widens until it splits no character.
    let start = text.floor_char_boundary(bytes_per_side);
    let end = text.ceil_char_boundary(text.len() - bytes_per_side);
    text.replace_range(start..end, "…");
}

fn cut(text: &str, max_chars: usize) -> Cow<'_, str> {
    match text.char_indices().nth(max_chars) {
        Some((end, _)) => format!("{}…", &text[..end]).into(),
        None => text.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn input_is_cut_only_after_100_characters() {
        let longest = "é".repeat(100);
        assert_eq!(quote(&longest), format!("\"{longest}\""));
        assert_eq!(excerpt(&longest), longest);

        let too_long = format!("{longest}x");
        assert_eq!(quote(&too_long), format!("\"{longest}…\""));
        assert_eq!(excerpt(&too_long), format!("{longest}…"));
    }

    #[test]
    fn truncating_splits_no_character() {
        assert_eq!(
            [0, 2, 3, 9].map(|max_bytes| truncate("aéb", max_bytes)),
            ["", "a", "aé", "aéb"]
        );
    }

    #[test]
    fn a_quoted_line_break_starts_no_line_in_a_log() {
        assert_eq!(quote("a\nb"), r#""a\nb""#);
    }

    #[test]
    fn an_error_of_a_parser_keeps_what_it_has_expected() {
        let payload = "x".repeat(1 << 20);
        let text = excerpt(format!(
            "invalid type: string {payload:?}, expected u64 at line 1 column 9"
        ));

        assert!(text.starts_with("invalid type: string \"xxx"), "{text}");
        assert!(text.ends_with("x…, expected u64 at line 1 column 9"), "{text}");
        assert!(text.matches('x').count() <= 100, "{text}");
    }
}
