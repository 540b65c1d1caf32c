//! The content of a notice, from which each channel makes its message.

use std::sync::Arc;

/// The name of a template, and the values of its fields. Neither is checked before the message is sent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Content {
    /// The name of the template.
    pub template: Box<str>,
    /// The names and values of the fields. A value is plain text, whatever is written in it.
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

    /// One message with the subjects and texts of several contents. It names the first subject, and the
    /// number of the others.
    pub(super) fn digest(contents: &[Arc<Self>]) -> Self {
        let field = |content: &Self, name| content.field(name).unwrap_or_default().trim().to_owned();
        let texts = contents.iter().map(|content| {
            let parts = [field(content, "subject"), field(content, "text")];
            parts
                .into_iter()
                .filter(|part| !part.is_empty())
                .collect::<Vec<_>>()
                .join("\n\n")
        });

        let texts = texts.collect::<Vec<_>>().join("\n\n* * *\n\n");
        let first = contents
            .first()
            .map(|content| field(content, "subject"))
            .unwrap_or_default();
        let subject = format!("{first} (+{})", contents.len().saturating_sub(1));
        Self::message(subject.trim(), &texts)
    }

    /// The number of bytes of all values.
    pub(super) fn size(&self) -> usize {
        self.fields.iter().map(|(_, value)| value.len()).sum()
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

/// The stored form: the length and the bytes of each text, the template first.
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
        let mut next = || -> Option<Box<str>> {
            let (length, rest) = bytes.split_first_chunk::<4>()?;
            let (text, rest) = rest.split_at_checked(usize::try_from(u32::from_le_bytes(*length)).ok()?)?;
            bytes = rest;
            Some(std::str::from_utf8(text).ok()?.into())
        };

        let template = next()?;
        let mut fields = Vec::new();
        while let Some(name) = next() {
            fields.push((name, next()?));
        }

        bytes.is_empty().then_some(Self { template, fields })
    }
}

#[cfg(all(
    test,
    any(feature = "disk", feature = "redis", feature = "kafka", feature = "postgres")
))]
mod tests {
    use super::*;

    #[test]
    fn what_is_stored_is_read_back_and_damage_is_seen() {
        let content = Content::message("Grüße", "a\r\nb");
        let bytes = content.to_bytes();
        assert_eq!(Content::from_bytes(&bytes).as_ref(), Some(&content));
        assert_eq!(Content::from_bytes(&bytes[..bytes.len() - 1]), None);
        assert_eq!(Content::from_bytes(&[255; 9]), None);
    }
}
