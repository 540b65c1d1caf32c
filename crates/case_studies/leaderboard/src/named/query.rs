//! Decides which participants a search finds.

use unicode_normalization::UnicodeNormalization;

/// A text to look for in the names and ids of participants. Case and accents make no difference.
#[derive(Clone, Debug)]
pub struct Query {
    folded: String,
    is_whole: bool,
}

impl Query {
    /// Matches names and ids that contain `text`.
    pub(crate) fn part(text: &str) -> Self {
        Self {
            folded: fold(text.trim()),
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
        // Most names are ASCII, and can be compared without a folded copy.
        if text.is_ascii() {
            self.is_in(text.as_bytes())
        } else {
            self.is_in(fold(text).as_bytes())
        }
    }

    fn is_in(&self, text: &[u8]) -> bool {
        let wanted = self.folded.as_bytes();
        if self.is_whole {
            return text.eq_ignore_ascii_case(wanted);
        }
        let Some(first) = wanted.first() else { return true };

        let mut parts = text.windows(wanted.len());
        parts.any(|part| part[0].to_ascii_uppercase() == *first && part.eq_ignore_ascii_case(wanted))
    }
}

/// Removes accents, and converts to upper case, since in lower case `ß` differs from `ss`, and a Greek sigma has two
/// forms. The marks of other scripts stay, because they are often vowels.
fn fold(text: &str) -> String {
    let is_accent = |c: &char| ('\u{300}'..='\u{36f}').contains(c);
    text.nfd()
        .filter(|c| !is_accent(c))
        .flat_map(char::to_uppercase)
        .collect()
}

#[test]
fn case_and_accents_make_no_difference() {
    for (text, name, is_found) in [
        ("jose", "José", true),
        ("josé", "Jose", true),
        ("jose\u{301}", "JOSÉ Luis", true),
        (" strasse ", "Straße", true),
        ("ΟΔΥΣ", "οδυς", true),
        ("", "Ann", true),
        ("anna", "Ann", false),
        ("joss", "José", false),
        ("कु", "कि", false),
    ] {
        assert_eq!(
            Query::part(text).matches("7", Some(name)),
            is_found,
            "{text} in {name}"
        );
    }
}
