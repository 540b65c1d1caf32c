//! Keeps error messages short, however long the input is that they repeat.

/// Returns the text of an error of the JSON parser, with at most 100 characters of the input.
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
