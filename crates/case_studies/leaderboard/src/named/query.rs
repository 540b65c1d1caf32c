//! Decides which participants a search finds.

use service::SearchText;

/// A text to look for in the names and ids of participants. Case and accents make no difference.
#[derive(Clone, Debug)]
pub struct Query {
    text: SearchText,
    is_whole: bool,
}

impl Query {
    /// Matches participants who have each word of `text` in their name or id.
    pub(crate) fn part(text: &str) -> Self {
        Self {
            text: SearchText::new(text),
            is_whole: false,
        }
    }

    /// Matches names and ids that are `text`.
    #[cfg(feature = "http")]
    pub(crate) fn whole(text: &str) -> Self {
        Self {
            is_whole: true,
            ..Self::part(text)
        }
    }

    /// Whether a participant with this id and name is found.
    #[must_use]
    pub fn matches(&self, id: &str, name: Option<&str>) -> bool {
        let mut fields = [id].into_iter().chain(name);
        if self.is_whole {
            fields.any(|field| self.text.is_all_of(field))
        } else {
            self.text.matches(fields)
        }
    }
}
