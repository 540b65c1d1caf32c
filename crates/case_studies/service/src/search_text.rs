//! Compares what a user has typed into a search field with names and titles.

use std::borrow::Cow;

use unicode_normalization::UnicodeNormalization;

/// A text to look for. Case, accents and the spaces around it make no difference.
#[derive(Clone, Debug)]
pub struct SearchText {
    folded: String,
}

impl SearchText {
    /// Prepares `text` for many comparisons.
    #[must_use]
    pub fn new(text: &str) -> Self {
        Self {
            folded: fold(text.trim()),
        }
    }

    /// Whether `field` contains this text. An empty text is in every field.
    #[must_use]
    pub fn is_in(&self, field: &str) -> bool {
        let wanted = self.folded.as_bytes();
        let Some(first) = wanted.first() else { return true };

        let is_wanted =
            |part: &[u8]| part[0].to_ascii_uppercase() == *first && part.eq_ignore_ascii_case(wanted);
        comparable(field).as_bytes().windows(wanted.len()).any(is_wanted)
    }

    /// Whether `field` is this text.
    #[must_use]
    pub fn is_all_of(&self, field: &str) -> bool {
        comparable(field).eq_ignore_ascii_case(&self.folded)
    }
}

/// Folds a field, apart from the case of ASCII letters. Most fields are ASCII, and need no copy.
fn comparable(field: &str) -> Cow<'_, str> {
    if field.is_ascii() {
        Cow::Borrowed(field)
    } else {
        Cow::Owned(fold(field))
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
        assert_eq!(SearchText::new(text).is_in(name), is_found, "{text} in {name}");
    }
}
