//! Keeps error messages short, however long the input is that they repeat.

/// How many characters of one word [`shorten`] keeps.
const MAX_WORD_CHARS: usize = 200;

/// Returns the text of an error of the JSON parser, with at most 100 characters of the input.
#[cfg(feature = "http")]
#[must_use]
pub fn json_reason(error: &serde_json::Error) -> String {
    let text = error.to_string();

    // Serde repeats the whole input before what it has expected. The messages of our own types have already cut
    // theirs, and go on with an explanation that has to stay.
    if text.contains(", expected ") {
        backends::__private::excerpt(text)
    } else {
        text
    }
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
    let mut start = bytes_per_side;
    while !text.is_char_boundary(start) {
        start -= 1;
    }
    let mut end = text.len() - bytes_per_side;
    while !text.is_char_boundary(end) {
        end += 1;
    }

    text.replace_range(start..end, "…");
}
