//! Links by which recipients opt out without logging in.
//!
//! The last part of a link is a token in base64url: a version byte, the recipient's number in four bytes, the
//! category, the channel, and an HMAC-SHA256 of these seven bytes.

use backends::Result;
use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use ring::{hmac, rand::SystemRandom};

use crate::{
    idn, invalid,
    notification::{Channel, RecipientId},
};

/// Makes and reads links to unsubscribe. They are signed, so a link for another recipient cannot be forged.
///
/// ```
/// use notification::{Channel, Links, RecipientId};
///
/// let links = Links::new("https://example.com", Links::new_secret()?);
/// assert!(links.unsubscribe(RecipientId(7), 0, Channel::Email).starts_with("https://example.com/unsubscribe/"));
/// # Ok::<(), backends::Error>(())
/// ```
#[derive(Clone, Debug)]
pub struct Links {
    base: Box<str>,
    key: hmac::Key,
}

/// The version of the signed format.
const VERSION: u8 = 1;
const SIGNED_LEN: usize = 7;

impl Links {
    /// Makes links that begin with `base`, the address at which the service is reached from outside, like
    /// `https://example.com`. International domain names are written in Punycode.
    #[must_use]
    pub fn new(base: &str, secret: [u8; 32]) -> Self {
        let base = idn::url(base).unwrap_or_else(|| idn::escaped(base));
        Self {
            base: base.trim_end_matches('/').into(),
            key: hmac::Key::new(hmac::HMAC_SHA256, &secret),
        }
    }

    /// A new random secret.
    ///
    /// # Errors
    ///
    /// [`Invalid`](backends::ErrorKind::Invalid) if the system cannot provide random numbers.
    pub fn new_secret() -> Result<[u8; 32]> {
        match ring::rand::generate(&SystemRandom::new()) {
            Ok(secret) => Ok(secret.expose()),
            Err(_) => Err(invalid(
                "make a secret",
                "the system cannot provide random numbers",
            )),
        }
    }

    /// The link by which `recipient` opts out of `category` on `channel`.
    #[must_use]
    pub fn unsubscribe(&self, recipient: RecipientId, category: u8, channel: Channel) -> String {
        let mut token = vec![VERSION];
        token.extend(recipient.0.to_be_bytes());
        token.extend([category, channel as u8]);

        let tag = hmac::sign(&self.key, &token);
        token.extend_from_slice(tag.as_ref());

        format!(
            "{}/unsubscribe/{}",
            self.base,
            BASE64_URL_SAFE_NO_PAD.encode(token)
        )
    }

    /// Reads the last part of a link: the recipient, the category and the channel. `None` if it was not
    /// signed with this secret.
    #[must_use]
    pub fn read(&self, token: &str) -> Option<(RecipientId, u8, Channel)> {
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(token).ok()?;
        let (signed, tag) = bytes.split_first_chunk::<SIGNED_LEN>()?;
        hmac::verify(&self.key, signed, tag).ok()?;

        let [VERSION, recipient @ .., category, channel] = *signed else {
            return None;
        };
        let recipient = RecipientId(u32::from_be_bytes(recipient));
        let channel = *Channel::ALL.get(usize::from(channel))?;
        Some((recipient, category, channel))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_international_domain_is_written_in_punycode() {
        let link =
            Links::new("https://grüße.example", [7; 32]).unsubscribe(RecipientId(1), 0, Channel::Email);
        assert!(
            link.starts_with("https://xn--gre-6ka8l.example/unsubscribe/"),
            "{link}"
        );
    }

    #[test]
    fn a_token_is_read_back_and_refused_if_changed_or_signed_with_another_secret() {
        let links = Links::new("https://example.com/", [7; 32]);
        let link = links.unsubscribe(RecipientId(70_000), 3, Channel::Email);
        let token = link.strip_prefix("https://example.com/unsubscribe/").unwrap();
        assert_eq!(links.read(token), Some((RecipientId(70_000), 3, Channel::Email)));
        assert_eq!(Links::new("", [8; 32]).read(token), None);

        for index in 0..token.len() {
            let mut other = token.to_owned();
            let replacement = if &token[index..=index] == "A" { "B" } else { "A" };
            other.replace_range(index..=index, replacement);
            assert_eq!(links.read(&other), None, "{other}");
        }

        assert_eq!(links.read(""), None);
    }
}
