//! Compares what a user has typed into a search field with names and titles.

use std::borrow::Cow;

use unicode_normalization::UnicodeNormalization;

/// The most words that a search compares. Each costs a pass over every field.
const MAX_WORDS: usize = 32;
/// Begins a label of a domain that stands for other letters than those of ASCII.
const PUNYCODE_PREFIX: &str = "xn--";
/// The max length of such a label, in bytes.
const MAX_LABEL_LENGTH: usize = 63;

/// The words to look for. Their order, case and accents make no difference.
///
/// ```
/// use service::SearchText;
///
/// assert!(SearchText::new("strauss  lukasz").matches(["Łukasz Strauß"]));
/// assert!(SearchText::new("ann bücher").matches(["Ann", "info@xn--bcher-kva.example"]));
/// assert!(!SearchText::new("ann lee").matches(["Ann"]));
/// ```
#[derive(Clone, Debug)]
pub struct SearchText {
    /// The folded words, with one space between them.
    whole: String,
    words: Vec<String>,
}

impl SearchText {
    /// Prepares `text` for many comparisons.
    #[must_use]
    pub fn new(text: &str) -> Self {
        let folded = fold(crate::trim_name(text));
        let words: Vec<&str> = folded.split_whitespace().collect();

        Self {
            whole: words.join(" "),
            words: words.into_iter().take(MAX_WORDS).map(str::to_owned).collect(),
        }
    }

    /// Whether each of the first 32 words is in one of the `fields` of an item. An empty text matches every item.
    ///
    /// Takes no further field once all words are found.
    pub fn matches(&self, fields: impl IntoIterator<Item = impl AsRef<str>>) -> bool {
        // One bit for each word.
        let mut missing = (1_u64 << self.words.len()) - 1;
        let mut fields = fields.into_iter();

        while missing != 0 {
            let Some(field) = fields.next() else { return false };
            let field = comparable(field.as_ref());

            for (index, word) in self.words.iter().enumerate() {
                if missing & (1 << index) != 0 && contains(&field, word) {
                    missing ^= 1 << index;
                }
            }
        }
        true
    }

    /// Whether `field` has the words as a phrase, or consists of just these words in any order. Use it instead of
    /// [`matches`](Self::matches) to select what an action applies to.
    ///
    /// ```
    /// let search = service::SearchText::new("order  1");
    /// assert!(search.is_phrase_in("Your Örder 1 has left") && search.is_phrase_in("1 order"));
    /// assert!(!search.is_phrase_in("Order 21"));
    /// ```
    #[must_use]
    pub fn is_phrase_in(&self, field: &str) -> bool {
        // This rules out most fields without a copy.
        if !self.matches([field]) {
            return false;
        }

        let text = Self::index_text(field);
        let mut found: Vec<&str> = text.split_whitespace().collect();
        if found.join(" ").contains(&self.whole) {
            return true;
        }

        let mut wanted: Vec<&str> = self.whole.split(' ').collect();
        found.sort_unstable();
        wanted.sort_unstable();
        found == wanted
    }

    /// Whether `field` is this text, with its words in the same order.
    #[must_use]
    pub fn is_all_of(&self, field: &str) -> bool {
        if field.is_ascii() && !field.contains(char::is_whitespace) {
            return field.eq_ignore_ascii_case(&self.whole);
        }
        fold(field).split_whitespace().eq(self.whole.split_whitespace())
    }

    /// The words that [`matches`](Self::matches) looks for, in the form that they have in an
    /// [`index_text`](Self::index_text).
    pub fn words(&self) -> impl Iterator<Item = &str> {
        self.words.iter().map(String::as_str)
    }

    /// Prepares a field for many searches: it matches if this text contains all their [`words`](Self::words).
    #[must_use]
    pub fn index_text(field: &str) -> String {
        let mut text = comparable(field).into_owned();
        text.make_ascii_uppercase();
        text
    }
}

/// Whether `field` contains `word`, which is folded. ASCII letters match in both cases.
fn contains(field: &str, word: &str) -> bool {
    let word = word.as_bytes();
    // Comparing the first byte alone rules out most positions quickly.
    let is_word = |part: &[u8]| part[0].to_ascii_uppercase() == word[0] && part.eq_ignore_ascii_case(word);
    field.as_bytes().windows(word.len()).any(is_word)
}

/// Folds a field, apart from the case of ASCII letters. Most fields are ASCII, and need no copy.
fn comparable(field: &str) -> Cow<'_, str> {
    if field.contains(PUNYCODE_PREFIX) {
        // Users may type either form of a domain.
        Cow::Owned(fold(&format!("{field}\n{}", decode_domains(field))))
    } else if field.is_ascii() {
        Cow::Borrowed(field)
    } else {
        Cow::Owned(fold(field))
    }
}

/// Replaces each label like `xn--bcher-kva` by what it stands for.
fn decode_domains(text: &str) -> String {
    let ends_label = |c: char| !c.is_ascii_alphanumeric() && c != '-';
    let mut decoded = String::new();

    for part in text.split_inclusive(ends_label) {
        let label = part.trim_end_matches(ends_label);
        let letters = label
            .strip_prefix(PUNYCODE_PREFIX)
            .filter(|_| label.len() <= MAX_LABEL_LENGTH)
            .and_then(idna::punycode::decode_to_string);

        decoded.push_str(letters.as_deref().unwrap_or(label));
        decoded.push_str(&part[label.len()..]);
    }
    decoded
}

/// Removes accents, and converts to upper case, since in lower case `ß` differs from `ss`, and a Greek sigma has two
/// forms. The marks of other scripts stay, because they are often vowels.
fn fold(text: &str) -> String {
    let is_accent = |c: &char| ('\u{300}'..='\u{36f}').contains(c);
    let mut folded = String::with_capacity(text.len());

    for letter in text.nfd().filter(|c| !is_accent(c)).flat_map(char::to_uppercase) {
        // Unicode does not decompose these.
        match letter {
            'Æ' => folded.push_str("AE"),
            'Đ' | 'Ð' => folded.push('D'),
            'Ħ' => folded.push('H'),
            'Ł' => folded.push('L'),
            'Ø' => folded.push('O'),
            'Œ' => folded.push_str("OE"),
            'ẞ' => folded.push_str("SS"),
            'Ŧ' => folded.push('T'),
            'Þ' => folded.push_str("TH"),
            '’' => folded.push('\''),
            _ => folded.push(letter),
        }
    }
    folded
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn case_accents_and_the_order_of_words_make_no_difference() {
        for (text, name, is_found) in [
            ("jose", "José", true),
            ("josé", "Jose", true),
            ("jose\u{301}", "JOSÉ Luis", true),
            (" strasse ", "Straße", true),
            ("ΟΔΥΣ", "οδυς", true),
            ("cafe", "Café Zürich", true),
            ("zurich  cafe", "Café Zürich", true),
            ("cafe zurich", "Café  Zürich", true),
            ("lukasz strauss", "Łukasz Strauß", true),
            ("soren o'neil", "Søren O’Neil", true),
            ("bücher.example", "https://xn--bcher-kva.example/", true),
            ("xn--bcher", "ann@xn--bcher-kva.example", true),
            ("", "Ann", true),
            ("anna", "Ann", false),
            ("joss", "José", false),
            ("cafe basel", "Café Zürich", false),
            ("bücher", "xn--.xn--99999999999.bcher-kva", false),
            ("कु", "कि", false),
        ] {
            let wanted = SearchText::new(text);
            assert_eq!(wanted.matches([name]), is_found, "{text} in {name}");

            let indexed = SearchText::index_text(name);
            let is_in_index = wanted.words().all(|word| indexed.contains(word));
            assert_eq!(is_in_index, is_found, "{text} in {indexed}");
        }
    }

    #[test]
    fn words_may_be_in_different_fields_but_not_across_them() {
        assert!(SearchText::new("sms ann").matches(["Ann", "sms"]));
        assert!(!SearchText::new("annsms").matches(["Ann", "sms"]));
        assert!(SearchText::new(&"ann ".repeat(100)).matches(["Ann"]));
    }

    #[test]
    fn a_whole_field_has_the_same_words_in_the_same_order() {
        let wanted = SearchText::new("jose  luis");
        assert!(wanted.is_all_of("José Luis "));
        assert!(!wanted.is_all_of("Luis José") && !wanted.is_all_of("José Luisa"));
    }
}
