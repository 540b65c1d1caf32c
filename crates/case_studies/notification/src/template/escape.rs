//! Writes the values of fields into a template, each escaped for where it stands.
//!
//! A [`Writer`] gets the template piece by piece. From what it has written so far, it knows whether the next
//! value is within a URL, and in HTML also whether it is within a tag or an attribute. A value cannot change
//! that: it never ends an attribute, opens a tag, or adds a parameter to a URL.

use std::fmt::Write;

/// Escapes text for the content of an element, and for an attribute in either kind of quotation marks.
pub(super) fn escape_html(text: &str) -> String {
    // maud leaves `'` alone, since it writes only double quotes itself. A user's template may have single ones.
    maud::html! { (text) }.into_string().replace('\'', "&#39;")
}

/// The part of a message that is being written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    Subject,
    Text,
    Html,
}

#[derive(Debug)]
pub(super) struct Writer {
    format: Format,
    output: String,
    context: HtmlContext,
}

/// Where the output ends within HTML. Other formats stay in `Content`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HtmlContext {
    /// Between tags.
    Content,
    /// In a tag, outside of the values of its attributes.
    Tag,
    /// After the `=` of an attribute.
    BeforeValue { is_url: bool },
    /// In the value of an attribute, which begins at the byte `start` of the output.
    Value {
        is_url: bool,
        quote: Option<char>,
        start: usize,
    },
}

/// The attributes whose value is a URL.
const URL_ATTRIBUTES: [&str; 7] = [
    "href",
    "src",
    "action",
    "formaction",
    "background",
    "poster",
    "cite",
];

/// What a value may begin with if it is the whole target of a link. That excludes scripts.
const SAFE_SCHEMES: [&str; 6] = ["https://", "http://", "mailto:", "tel:", "sms:", "cid:"];

impl Writer {
    pub(super) const fn new(format: Format) -> Self {
        Self {
            format,
            output: String::new(),
            context: HtmlContext::Content,
        }
    }

    pub(super) fn finish(self) -> String {
        self.output
    }

    /// Adds text of the template itself.
    pub(super) fn push_literal(&mut self, literal: &str) {
        if self.format != Format::Html {
            return self.output.push_str(literal);
        }

        for c in literal.chars() {
            self.context = self.context_after(c);
            self.output.push(c);
        }
    }

    /// Whether the next value would be text within HTML, and no part of a URL.
    pub(super) fn is_in_html_content(&self) -> bool {
        self.format == Format::Html && self.context == HtmlContext::Content && self.url_so_far().is_none()
    }

    /// Adds the value of a field. Within a URL, it is percent-encoded, unless `is_url_encoded` says that it
    /// already is.
    pub(super) fn push_value(&mut self, value: &str, is_url_encoded: bool) {
        // Directly after the `=` of an attribute, the field begins a value without quotation marks.
        if let HtmlContext::BeforeValue { is_url } = self.context {
            self.context = HtmlContext::Value {
                is_url,
                quote: None,
                start: self.output.len(),
            };
        }

        let mut value = match self.url_so_far() {
            // The value is the start of a link's target, and so decides its scheme. With an unsafe one, such
            // as `javascript:`, the link leads to `#` instead.
            Some("") if !has_safe_scheme(value.trim()) => "#".to_owned(),
            Some("") => value.trim().to_owned(),
            Some(url) if !is_url_encoded => encode_for_url(url, value),
            _ => value.to_owned(),
        };

        // Control characters are removed. A subject keeps them for now, because the caller replaces them by
        // spaces.
        if self.format != Format::Subject {
            value.retain(|c| !c.is_control() || matches!(c, '\n' | '\t'));
        }

        if self.format == Format::Html {
            self.push_html_escaped(&value);
        } else {
            self.output.push_str(&value);
        }
    }

    fn push_html_escaped(&mut self, value: &str) {
        if matches!(
            self.context,
            HtmlContext::Content | HtmlContext::Value { quote: Some(_), .. }
        ) {
            self.output.push_str(&escape_html(value));
            return;
        }

        // Without quotation marks, even a space would begin another attribute.
        for c in value.chars() {
            if c.is_alphanumeric() {
                self.output.push(c);
            } else {
                let _ = write!(self.output, "&#{};", u32::from(c));
            }
        }
    }

    /// The beginning of the URL within which the output ends, if it does. That is empty at the start of an
    /// attribute like `href`.
    fn url_so_far(&self) -> Option<&str> {
        if let HtmlContext::Value {
            is_url: true, start, ..
        } = self.context
        {
            return Some(self.output[start..].trim_start());
        }

        // Elsewhere, a URL is recognized by its scheme in the last word of the output.
        let last_word = self.output.rsplit(|c| !is_url_character(c)).next()?;
        let is_url = last_word.contains("://") || last_word.contains("mailto:");
        is_url.then_some(last_word)
    }

    /// The context once `c` is added to the output.
    fn context_after(&self, c: char) -> HtmlContext {
        use HtmlContext::{BeforeValue, Content, Tag, Value};

        let position = self.output.len();
        match self.context {
            Content if c == '<' => Tag,

            // The `<` of `a < b` opens no tag.
            Tag if self.output.ends_with('<') && !can_begin_tag(c) => Content,
            Tag if c == '>' => Content,
            Tag if c == '=' => BeforeValue {
                is_url: self.ends_with_url_attribute(),
            },

            BeforeValue { .. } if c == '>' => Content,
            BeforeValue { is_url } if matches!(c, '"' | '\'') => Value {
                is_url,
                quote: Some(c),
                start: position + 1,
            },
            BeforeValue { is_url } if !c.is_whitespace() => Value {
                is_url,
                quote: None,
                start: position,
            },

            Value { quote, .. } if quote == Some(c) => Tag,
            Value { quote: None, .. } if c == '>' => Content,
            Value { quote: None, .. } if c.is_whitespace() => Tag,

            unchanged => unchanged,
        }
    }

    /// Whether the last word of the output is one of `URL_ATTRIBUTES`.
    fn ends_with_url_attribute(&self) -> bool {
        let name = self
            .output
            .trim_end()
            .rsplit(|c: char| !c.is_ascii_alphabetic())
            .next();
        name.is_some_and(|name| {
            URL_ATTRIBUTES
                .iter()
                .any(|known| known.eq_ignore_ascii_case(name))
        })
    }
}

/// Whether `c` after a `<` makes that a tag, an end tag or a comment.
const fn can_begin_tag(c: char) -> bool {
    c.is_ascii_alphabetic() || matches!(c, '/' | '!')
}

fn is_url_character(c: char) -> bool {
    let is_visible = c.is_ascii_graphic() || c.is_alphanumeric();
    is_visible && !matches!(c, '<' | '>' | '"')
}

fn has_safe_scheme(url: &str) -> bool {
    SAFE_SCHEMES.iter().any(|scheme| {
        url.get(..scheme.len())
            .is_some_and(|start| start.eq_ignore_ascii_case(scheme))
    })
}

/// Percent-encodes a value that continues `url`.
fn encode_for_url(url: &str, value: &str) -> String {
    let is_in_host = url.split_once("://").is_some_and(|(_, rest)| !rest.contains('/'));

    // The characters that stay as they are, beside letters and digits.
    let unencoded = if url.contains(['?', '#']) {
        // A query or a fragment.
        "-._~"
    } else if is_in_host {
        // The value is a host, or all the rest of the URL.
        "-._~/@+,=:?#&%;"
    } else {
        // A path, or the address after `mailto:` or `tel:`.
        "-._~/@+,="
    };

    let mut encoded = String::with_capacity(value.len());
    for byte in value.bytes() {
        if byte.is_ascii_alphanumeric() || unencoded.as_bytes().contains(&byte) {
            encoded.push(char::from(byte));
        } else {
            // Writing to a string does not fail.
            let _ = write!(encoded, "%{byte:02X}");
        }
    }
    encoded
}
