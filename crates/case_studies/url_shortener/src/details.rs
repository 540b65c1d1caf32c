//! The details of a link, changes to it, and the search for a text in links.

use std::{borrow::Cow, cell::LazyCell, iter::once_with, sync::Arc};

use percent_encoding::percent_decode_str;
use service::SearchText;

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

/// The words to search for in the codes, titles and URLs of links.
#[derive(Clone, Debug)]
pub(super) struct Pattern {
    text: SearchText,
    /// Whether a word could be part of a code, judging by its characters and its length.
    fits_code: bool,
}

impl Pattern {
    pub(super) fn new(text: &str) -> Self {
        let text = SearchText::new(text);
        let fits_code = text.words().any(|word| Code::new(word).is_some());
        Self { text, fits_code }
    }

    /// The words that the [`index_text`] of a matching link contains.
    #[cfg(feature = "cache")]
    pub(super) fn words(&self) -> impl Iterator<Item = &str> {
        self.text.words()
    }

    /// Whether a link has all words.
    #[cfg(feature = "cache")]
    pub(super) fn matches(&self, DetailedLink { link, details }: &DetailedLink) -> bool {
        self.is_in(&link.url, &details.title, || Some(link.code))
    }

    /// Whether a link with these parts has all words. Computing a code is slow, so `code` is called only if that decides.
    #[inline]
    pub(super) fn is_in(&self, url: &str, title: &str, code: impl FnOnce() -> Option<Code>) -> bool {
        let decoded = decode_url(url);
        let code = LazyCell::new(|| self.fits_code.then(code).flatten());

        let texts = [url, title].into_iter().chain(decoded.as_deref());
        let code = once_with(|| code.as_ref().map(Code::as_str)).flatten();
        self.text.matches(texts.chain(code))
    }
}

/// All that a [`Pattern`] looks at, for many searches. No word spans two links, since it ends with a line break.
#[cfg(feature = "cache")]
pub(super) fn index_text(DetailedLink { link, details }: &DetailedLink) -> String {
    let decoded = decode_url(&link.url);
    let fields = [link.code.as_str(), &details.title, &link.url].into_iter();

    let mut text = String::new();
    for field in fields.chain(decoded.as_deref()) {
        text.push_str(&SearchText::index_text(field));
        text.push('\n');
    }
    text
}

/// The URL as a browser shows it, if it has parts like `%C3%A4`.
fn decode_url(url: &str) -> Option<Cow<'_, str>> {
    url.contains('%')
        .then(|| percent_decode_str(url).decode_utf8_lossy())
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
            let url = "https://example.com/Sale/%C3%84pfel?a=1";
            Pattern::new(text).is_in(url, "Äpfel, Birnen", || Code::new("Summer-24"))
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
            "apfel",
            "summer birnen  sale",
        ] {
            assert!(is_in(text), "{text}");
        }

        for text in ["sales", "?a=11", "summer-244", "summer plums", "öpfel"] {
            assert!(!is_in(text), "{text}");
        }
    }

    #[test]
    fn a_capital_letter_is_found_in_a_percent_encoded_url() {
        for url in ["https://example.com/%C3%84pfel", "https://example.com/%C3%A4pfel"] {
            assert!(Pattern::new("Äpfel").is_in(url, "", || None));
        }
    }

    #[test]
    fn a_title_is_one_line() {
        assert_eq!(normalize_title(" Summer\r\n\tsale\0 "), "Summer sale");
        assert_eq!(normalize_title(&"ä".repeat(600)).chars().count(), MAX_TITLE_CHARS);
    }
}
