//! The content of a notification, from which each channel makes its message.
//!
//! A *digest* is one message that is merged from several notifications, its *items*.

use std::sync::Arc;

/// The name of a template, and the values of its fields. Neither is checked before the message is sent.
///
/// ```
/// use notification::Content;
///
/// let plain = Content::message("Hello", "Your order is on its way.");
/// let from_template = Content { template: "shipped".into(), fields: vec![("name".into(), "Ada".into())] };
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Content {
    /// The name of the template.
    pub template: Box<str>,
    /// The names and values of the fields. A value is plain text, whatever is written in it. The exception is
    /// the name `{{html}}`, which is reserved for digests: its value may become the HTML of the message,
    /// unescaped. So do not take names from untrusted input.
    pub fields: Vec<(Box<str>, Box<str>)>,
}

impl Content {
    /// The built-in template, which consists of a subject and a text.
    pub const MESSAGE: &'static str = "message";

    /// A message that consists of a subject and a text.
    #[must_use]
    pub fn message(subject: &str, text: &str) -> Self {
        let fields = vec![("subject".into(), subject.into()), ("text".into(), text.into())];
        Self {
            template: Self::MESSAGE.into(),
            fields,
        }
    }

    /// The field in which a digest, and each of its items, has its finished HTML. The value is sent
    /// unescaped. Templates cannot refer to this name, and the HTTP service refuses it in requests.
    pub(crate) const RENDERED_HTML: &'static str = "{{html}}";

    /// Merges the items of a digest into one message. Its subject is the first one, with the number of the
    /// others.
    pub(crate) fn digest(items: &[Arc<Self>]) -> Self {
        let first_subject = items.first().map_or("", |item| item.trimmed_field("subject"));
        let subject = format!("{first_subject} (+{})", items.len().saturating_sub(1));

        let texts: Vec<String> = items.iter().map(|item| item.subject_and_text()).collect();
        let mut digest = Self::message(subject.trim(), &texts.join("\n\n* * *\n\n"));

        // If an item has no HTML, that of the whole digest is made from its text.
        let htmls: Option<Vec<String>> = items.iter().map(|item| item.subject_and_html()).collect();
        if let Some(htmls) = htmls {
            digest
                .fields
                .push((Self::RENDERED_HTML.into(), htmls.join("\n<hr>\n").into()));
        }
        digest
    }

    fn subject_and_text(&self) -> String {
        let text = format!(
            "{}\n\n{}",
            self.trimmed_field("subject"),
            self.trimmed_field("text")
        );
        text.trim().to_owned()
    }

    fn subject_and_html(&self) -> Option<String> {
        let html = self.field(Self::RENDERED_HTML)?;
        Some(match self.trimmed_field("subject") {
            "" => html.to_owned(),
            subject => format!(
                "<p><b>{}</b></p>\n{html}",
                subject.replace('&', "&amp;").replace('<', "&lt;")
            ),
        })
    }

    fn trimmed_field(&self, name: &str) -> &str {
        self.field(name).unwrap_or_default().trim()
    }

    /// The length of all values.
    pub(crate) fn text_bytes(&self) -> usize {
        self.fields.iter().map(|(_, value)| value.len()).sum()
    }

    /// About how much memory it takes.
    pub(crate) fn memory_bytes(&self) -> usize {
        /// Two pointers with lengths, and the headers of two allocations.
        const FIELD_OVERHEAD: usize = 64;

        self.fields
            .iter()
            .map(|(name, value)| name.len() + value.len() + FIELD_OVERHEAD)
            .sum()
    }

    /// The value of a field.
    #[must_use]
    pub fn field(&self, name: &str) -> Option<&str> {
        self.fields
            .iter()
            .find(|(known, _)| **known == *name)
            .map(|(_, value)| &**value)
    }
}

/// The stored form: the name of the template, then the name and the value of each field. Each of these texts
/// has its length before it, in four bytes, little-endian.
#[cfg(any(feature = "disk", feature = "redis", feature = "kafka", feature = "postgres"))]
impl Content {
    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let pairs = self.fields.iter().flat_map(|(name, value)| [name, value]);
        let mut bytes = Vec::new();
        for text in [&self.template].into_iter().chain(pairs) {
            bytes.extend(u32::try_from(text.len()).unwrap_or(u32::MAX).to_le_bytes());
            bytes.extend(text.as_bytes());
        }

        bytes
    }

    /// `None` if `bytes` are not the stored form of a content.
    pub(super) fn from_bytes(mut bytes: &[u8]) -> Option<Self> {
        let template = read_text(&mut bytes)?;

        let mut fields = Vec::new();
        while !bytes.is_empty() {
            fields.push((read_text(&mut bytes)?, read_text(&mut bytes)?));
        }
        Some(Self { template, fields })
    }
}

/// Reads a text from the start of `bytes`, and advances them.
#[cfg(any(feature = "disk", feature = "redis", feature = "kafka", feature = "postgres"))]
fn read_text(bytes: &mut &[u8]) -> Option<Box<str>> {
    let (length, rest) = bytes.split_first_chunk()?;
    let (text, rest) = rest.split_at_checked(usize::try_from(u32::from_le_bytes(*length)).ok()?)?;
    *bytes = rest;
    Some(str::from_utf8(text).ok()?.into())
}

#[cfg(all(
    test,
    any(feature = "disk", feature = "redis", feature = "kafka", feature = "postgres")
))]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_round_trips_and_damaged_bytes_are_refused() {
        let content = Content::message("Grüße", "a\r\nb");
        let bytes = content.to_bytes();
        assert_eq!(Content::from_bytes(&bytes).as_ref(), Some(&content));
        assert_eq!(Content::from_bytes(&bytes[..bytes.len() - 1]), None);
        // The first length exceeds the bytes.
        assert_eq!(Content::from_bytes(&[255; 9]), None);
    }
}
