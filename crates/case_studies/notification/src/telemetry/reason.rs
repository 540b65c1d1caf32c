//! The reason of a failure, for a log.

use hashbrown::HashSet;

use crate::{people::People, provider::Letter};

/// Replaces words that are left out.
const HIDDEN: &str = "..";

/// The reason that a provider gave, without words that may be part of an address or of the message.
pub(super) fn of(people: &People, letter: &Letter, why: &str) -> String {
    let profile = people.profile(letter.to).unwrap_or_default();
    let push = profile.push.as_ref().map(|push| &*push.endpoint);
    let addresses = [profile.email.as_deref(), profile.phone.as_deref(), push];

    let content = letter
        .content
        .iter()
        .flat_map(|content| &content.fields)
        .map(|(_, value)| &**value);
    without(addresses.into_iter().flatten(), content, why)
}

fn without<'a>(
    addresses: impl Iterator<Item = &'a str>,
    content: impl Iterator<Item = &'a str>,
    why: &str,
) -> String {
    /// The most words of a reason, since servers may send long ones.
    const MOST: usize = 50;

    let mut private: HashSet<String> = addresses.flat_map(parts).collect();
    // Short words reveal nothing, and a reason without its "not" would say the opposite.
    private.extend(
        content
            .flat_map(parts)
            .filter(|part| part.len() > 3 || part.bytes().any(|b| b.is_ascii_digit())),
    );

    let is_private = |word: &str| {
        let digits = word.bytes().filter(u8::is_ascii_digit).count();
        word.contains('@')
            || word.contains("://")
            || digits > 4
            || parts(word).any(|part| private.contains(&part))
    };

    let words = why
        .split(|c: char| c.is_whitespace() || c.is_control())
        .filter(|word| !word.is_empty());
    let mut reason = String::new();

    // The status of an answer is its first number. It stays, even if the message has the same number.
    let mut has_status = false;
    for word in words.take(MOST) {
        let is_status = !has_status && word.bytes().filter(u8::is_ascii_digit).count() == 3;
        has_status |= is_status;

        let word = if is_status || !is_private(word) {
            word
        } else {
            HIDDEN
        };

        if word == HIDDEN && reason.ends_with(HIDDEN) {
            continue;
        }

        if !reason.is_empty() {
            reason.push(' ');
        }
        reason.push_str(word);
    }

    reason
}

/// The sequences of letters and digits in a text, in lower case.
fn parts(text: &str) -> impl Iterator<Item = String> {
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

        for (why, expected) in [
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
            ("no answer within 30s", "no answer within 30s"),
        ] {
            assert_eq!(without(addresses.into_iter(), content.into_iter(), why), expected);
        }
    }
}
