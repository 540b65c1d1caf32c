//! Decides which participants a search finds.

use service::__private::SearchText;

/// A text to look for in the names and ids of participants. Case and accents make no difference.
#[derive(Clone, Debug)]
pub struct Query {
    text: SearchText,
    is_whole: bool,
}

impl Query {
    /// Matches names and ids that contain `text`.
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
        self.matches_text(id) || name.is_some_and(|name| self.matches_text(name))
    }

    fn matches_text(&self, text: &str) -> bool {
        if self.is_whole {
            self.text.is_all_of(text)
        } else {
            self.text.is_in(text)
        }
    }
}
