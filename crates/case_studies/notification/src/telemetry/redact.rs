//! Removes personal data from the reason that a provider gives for a failure, before that is logged. Servers
//! often repeat the address or a part of the text.

use hashbrown::HashSet;

use crate::{provider::OutgoingMessage, recipients::Recipients};

/// Replaces words that are left out.
const HIDDEN: &str = "..";

/// The reason that a provider gave, without words that may be part of an address or of the message.
pub(super) fn reason(recipients: &Recipients, message: &OutgoingMessage, text: &str) -> String {
    let profile = recipients.profile(message.to).unwrap_or_default();
    let push = profile.push.as_ref().map(|push| &*push.endpoint);
    let addresses = [profile.email.as_deref(), profile.phone.as_deref(), push];

    let content = message
        .content
        .iter()
        .flat_map(|content| &content.fields)
        .map(|(_, value)| &**value);
    redact(addresses.into_iter().flatten(), content, text)
}

/// Hides the words of `text` that may come from the `addresses` or from the `content` of the message.
fn redact<'a>(
    addresses: impl Iterator<Item = &'a str>,
    content: impl Iterator<Item = &'a str>,
    text: &str,
) -> String {
    /// Servers may give long reasons.
    const MAX_WORDS: usize = 50;

    let mut private: HashSet<String> = addresses.flat_map(alphanumeric_runs).collect();
    private.extend(
        content
            .flat_map(alphanumeric_runs)
            .filter(|run| is_revealing(run)),
    );

    let words = text
        .split(|c: char| c.is_whitespace() || c.is_control())
        .filter(|word| !word.is_empty());

    let mut redacted = String::new();

    // The first word that looks like a status stays, even if the message has the same number.
    let mut has_status = false;
    for word in words.take(MAX_WORDS) {
        let is_status = !has_status && looks_like_status(word);
        has_status |= is_status;

        let word = if is_status || !is_private(word, &private) {
            word
        } else {
            HIDDEN
        };

        // Several hidden words in a row get one mark.
        if word == HIDDEN && redacted.ends_with(HIDDEN) {
            continue;
        }

        if !redacted.is_empty() {
            redacted.push(' ');
        }
        redacted.push_str(word);
    }

    redacted
}

/// Whether a word is three digits with at most some punctuation, like `(550):` or `5.1.1`.
fn looks_like_status(word: &str) -> bool {
    count_digits(word) == 3 && !word.contains(|c: char| c.is_alphabetic() || c == '@')
}

/// Short words of a message reveal nothing, and a reason without its "not" would say the opposite.
fn is_revealing(run: &str) -> bool {
    const MAX_HARMLESS_LEN: usize = 3;

    run.len() > MAX_HARMLESS_LEN || count_digits(run) > 0
}

/// Whether a word looks like an address or a long number, or has one of the `private` runs.
fn is_private(word: &str, private: &HashSet<String>) -> bool {
    word.contains('@')
        || word.contains("://")
        || count_digits(word) > 4
        || alphanumeric_runs(word).any(|run| private.contains(&run))
}

fn count_digits(word: &str) -> usize {
    word.bytes().filter(u8::is_ascii_digit).count()
}

/// The sequences of letters and digits in a text, in lower case.
fn alphanumeric_runs(text: &str) -> impl Iterator<Item = String> {
    text.split(|c: char| !c.is_alphanumeric())
        .filter(|part| !part.is_empty())
        .map(str::to_lowercase)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_repeats_neither_addresses_nor_texts() {
        let addresses = ["ada.lovelace@example.com", "+49 30 1234"];
        let content = ["Your code", "It is 3141, and not for others."];

        for (text, expected) in [
            (
                "permanent error (550): 5.7.1 relay not permitted",
                "permanent error (550): 5.7.1 relay not permitted",
            ),
            (
                "permanent error (550): 5.1.1 <ada.lovelace>: user unknown",
                "permanent error (550): 5.1.1 .. user unknown",
            ),
            (
                "HTTP 422: bob@example.org has no text \"It is 3141\"",
                "HTTP 422: .. has no text \"It is ..",
            ),
            (
                "HTTP 400: +49 30 1234 or\r\n+4930999999\u{1b}[0m",
                "HTTP 400: .. or .. [0m",
            ),
            ("unknown user bob123@example.com", "unknown user .."),
            ("no answer within 30s", "no answer within 30s"),
        ] {
            assert_eq!(redact(addresses.into_iter(), content.into_iter(), text), expected);
        }
    }
}
