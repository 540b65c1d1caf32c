//! The details of a link, changes to it, and the search for a text in links.

use std::{fmt::Write, sync::Arc};

use super::{Code, Link, Target};

/// What the owner of a link has noted about it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Details {
    /// The title; empty if the link has none.
    pub title: Box<str>,
    /// Whether the query of a request is added to the URL, so that `/CODE?utm_source=mail` leads to
    /// `URL?utm_source=mail`.
    pub passes_query: bool,
}

/// A link with its details.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DetailedLink {
    /// The link.
    pub link: Arc<Link>,
    /// Its details; empty once the link was removed.
    pub details: Details,
}

impl From<Arc<Link>> for DetailedLink {
    fn from(link: Arc<Link>) -> Self {
        Self {
            link,
            details: Details::default(),
        }
    }
}

/// Changes to a link. What is `None` stays as it is.
#[derive(Clone, Copy, Debug, Default)]
pub struct Change<'a> {
    /// The URL that it leads to.
    pub target: Option<&'a Target<'a>>,
    /// The title; an empty one removes it.
    pub title: Option<&'a str>,
    /// Whether the query of a request is added to the URL.
    pub passes_query: Option<bool>,
}

/// A text to search for in links, ignoring case.
#[derive(Clone, Debug)]
pub(super) struct Pattern {
    lowercase: String,
    /// The percent-encoded text, as URLs contain it; empty if the text is ASCII. `Ä` and `ä` have different
    /// encodings, so this has the text in lower case, and as it was typed if that differs.
    encodings: Vec<String>,
}

impl Pattern {
    pub(super) fn new(text: &str) -> Self {
        let lowercase = text.trim().to_lowercase();

        let mut encodings = Vec::new();
        if !lowercase.is_ascii() {
            encodings.push(percent_encode(&lowercase));
            encodings.push(percent_encode(&text.trim().to_ascii_lowercase()));
            encodings.dedup();
        }

        Self { lowercase, encodings }
    }

    /// The texts that a link may contain, in lower case.
    #[cfg(feature = "cache")]
    pub(super) fn texts(&self) -> impl Iterator<Item = &str> {
        std::iter::once(&self.lowercase)
            .chain(&self.encodings)
            .map(String::as_str)
    }

    /// Whether a link contains the text.
    #[cfg(feature = "cache")]
    pub(super) fn matches(&self, DetailedLink { link, details }: &DetailedLink) -> bool {
        self.is_in(&link.url, &details.title) || self.is_in_code(&link.code)
    }

    /// Whether the URL or the title of a link contains the text.
    #[inline]
    pub(super) fn is_in(&self, url: &str, title: &str) -> bool {
        let is_in_url = match self.encodings.as_slice() {
            [] => contains_ignoring_case(url, &self.lowercase),
            encodings => encodings.iter().any(|text| contains_ignoring_case(url, text)),
        };
        if is_in_url {
            return true;
        }

        // Only a title that is not ASCII needs a copy in lower case.
        if title.is_ascii() {
            contains_ignoring_case(title, &self.lowercase)
        } else {
            title.to_lowercase().contains(&self.lowercase)
        }
    }

    /// Whether the code of a link contains the text.
    #[inline]
    pub(super) fn is_in_code(&self, code: &Code) -> bool {
        contains_ignoring_case(code.as_str(), &self.lowercase)
    }

    /// Whether the text could be part of a code, judging by its characters and its length. If not, a search
    /// can skip the codes.
    pub(super) fn fits_code(&self) -> bool {
        self.lowercase.is_empty() || Code::new(&self.lowercase).is_some()
    }
}

/// Encodes the bytes that are not ASCII as URLs do, in lower case.
fn percent_encode(text: &str) -> String {
    let mut encoded = String::new();
    for byte in text.bytes() {
        if byte.is_ascii() {
            encoded.push(char::from(byte));
        } else {
            // Writing to a string cannot fail.
            let _ = write!(encoded, "%{byte:02x}");
        }
    }

    encoded
}

/// Whether `text` contains the text `lowercase`, which is in lower case. Only ASCII letters match in both
/// cases.
fn contains_ignoring_case(text: &str, lowercase: &str) -> bool {
    let needle = lowercase.as_bytes();
    let Some((&first_byte, other_bytes)) = needle.split_first() else {
        return true;
    };

    // Comparing the first byte alone rules out most positions quickly.
    text.as_bytes().windows(needle.len()).any(|window| {
        window[0].to_ascii_lowercase() == first_byte && window[1..].eq_ignore_ascii_case(other_bytes)
    })
}

/// Makes a title one line of at most [`MAX_TITLE_CHARS`] characters.
pub(super) fn normalize_title(text: &str) -> String {
    let words: Vec<&str> = text
        .split(|c: char| c.is_control() || c.is_whitespace())
        .filter(|word| !word.is_empty())
        .collect();
    words.join(" ").chars().take(MAX_TITLE_CHARS).collect()
}

pub(super) const MAX_TITLE_CHARS: usize = 500;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_found_in_any_part_and_any_case() {
        // Searches one link: its URL, its title and its code.
        let is_in = |text: &str| {
            let pattern = Pattern::new(text);
            pattern.is_in("https://example.com/Sale/%C3%84pfel?a=1", "Äpfel, Birnen")
                || pattern.fits_code() && pattern.is_in_code(&Code::new("Summer-24").unwrap())
        };

        for text in [
            "",
            "sale",
            "SALE/",
            "?a=1",
            "https://",
            "äpfel",
            " birnen ",
            "Ä",
            "mer-2",
            "SUMMER-24",
        ] {
            assert!(is_in(text), "{text}");
        }

        for text in ["sales", "?a=11", "summer-244", "apfel", "öpfel"] {
            assert!(!is_in(text), "{text}");
        }
    }

    #[test]
    fn a_capital_letter_is_found_in_a_percent_encoded_url() {
        assert!(Pattern::new("Äpfel").is_in("https://example.com/%C3%84pfel", ""));
        assert!(Pattern::new("Äpfel").is_in("https://example.com/%C3%A4pfel", ""));
    }

    #[test]
    fn a_title_is_one_line() {
        assert_eq!(normalize_title(" Summer\r\n\tsale\0 "), "Summer sale");
        assert_eq!(normalize_title(&"ä".repeat(600)).chars().count(), MAX_TITLE_CHARS);
    }
}
