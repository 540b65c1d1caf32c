//! Links by which recipients opt out without logging in.
//!
//! The last part of a link is a token in base64url: a version byte, the recipient's number in four bytes, the
//! category, the channel, and an HMAC-SHA256 of these seven bytes.
//!
//! After a restore from a backup, the number of a lost recipient goes to another one. So the link also has a
//! *name tag*: a shortened HMAC of the recipient's name. It is the query parameter `to`, which 0.1.12 ignores.
//!
//! A recipient may have moved to another address by the time a link is used. So the parameter `via` has the address
//! to which the link was sent, encrypted.

use backends::Result;
use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use ring::{hmac, rand::SystemRandom};

use crate::{
    address::Address,
    idn, invalid,
    notification::{Channel, RecipientId},
    queue::Queue,
    recipients::Recipients,
};

mod sealed_address;

/// Makes and reads links to unsubscribe. They are signed, so a link for another recipient cannot be forged.
///
/// ```
/// use notification::{Category, Channel, Links, Recipients};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> backends::Result<()> {
/// # let backend = backends::Backend::open("memory:").await?;
/// let (queue, store) = notification::open(&backend, "main").await?;
/// let recipients = Recipients::open_by_name([Category::new("news")], &[], store).await?;
/// let links = Links::open("https://example.com", &queue).await?;
///
/// let ada = recipients.find_or_add("ada").await?;
/// let link = links.unsubscribe(&recipients, ada, 0, Channel::Email);
/// assert_eq!(links.read(&recipients, &link), Some((ada, 0, Channel::Email)));
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Links {
    base: Box<str>,
    key: hmac::Key,
}

/// The version of the signed format.
const VERSION: u8 = 1;
const SIGNED_LEN: usize = 7;
/// What precedes the name tag in a query.
const NAME_PARAMETER: &str = "to=";
/// What precedes the sealed address.
const ADDRESS_PARAMETER: &str = "via=";

impl Links {
    /// Makes links that begin with `base`, the address at which the service is reached from outside, like
    /// `https://example.com`. International domain names are written in Punycode.
    ///
    /// They are signed with a random secret that `queue` keeps, so they stay valid after a restart, and whichever
    /// process owns the queue. Cancel safe.
    ///
    /// # Errors
    ///
    /// [`Invalid`](backends::ErrorKind::Invalid) if the system cannot provide random numbers; those of
    /// [`Queue::secret`].
    pub async fn open(base: &str, queue: &Queue) -> Result<Self> {
        let new = ring::rand::generate(&SystemRandom::new())
            .map_err(|_| invalid("make a secret", "the system cannot provide random numbers"))?;
        Ok(Self::new(base, queue.secret(new.expose()).await?))
    }

    /// Like [`open`](Self::open), with a random secret that you keep yourself. Another secret makes all earlier
    /// links invalid.
    #[must_use]
    pub fn new(base: &str, secret: [u8; 32]) -> Self {
        let base = idn::url(base).unwrap_or_else(|| idn::escaped(base));
        Self {
            base: base.trim_end_matches('/').into(),
            key: hmac::Key::new(hmac::HMAC_SHA256, &secret),
        }
    }

    /// The link by which `recipient` opts out of `category` on `channel`. If `recipients` has a name for that number,
    /// the link is valid only while the number has that name.
    #[must_use]
    pub fn unsubscribe(
        &self,
        recipients: &Recipients,
        recipient: RecipientId,
        category: u8,
        channel: Channel,
    ) -> String {
        let mut token = vec![VERSION];
        token.extend(recipient.0.to_be_bytes());
        token.extend([category, channel as u8]);

        let tag = hmac::sign(&self.key, &token);
        token.extend_from_slice(tag.as_ref());

        let link = format!(
            "{}/unsubscribe/{}",
            self.base,
            BASE64_URL_SAFE_NO_PAD.encode(token)
        );
        let Some(name_tag) = self.name_tag(recipients, recipient) else {
            return link;
        };

        let link = format!("{link}?{NAME_PARAMETER}{name_tag}");
        match self.sealed_address(recipients, recipient, channel) {
            Some(sealed) => format!("{link}&{ADDRESS_PARAMETER}{sealed}"),
            None => link,
        }
    }

    /// Reads a link, or its end from the last slash on, with its query. Returns the recipient, the category and the
    /// channel. `None` if it was not signed with this secret, or if its recipient was lost in a restore.
    #[must_use]
    pub fn read(&self, recipients: &Recipients, link: &str) -> Option<(RecipientId, u8, Channel)> {
        let (path, query) = link.split_once('?').unwrap_or((link, ""));
        let token = path.rsplit('/').next()?;

        let bytes = BASE64_URL_SAFE_NO_PAD.decode(token).ok()?;
        let (signed, tag) = bytes.split_first_chunk::<SIGNED_LEN>()?;
        hmac::verify(&self.key, signed, tag).ok()?;

        let [VERSION, recipient @ .., category, channel] = *signed else {
            return None;
        };
        let recipient = RecipientId(u32::from_be_bytes(recipient));
        let channel = *Channel::ALL.get(usize::from(channel))?;

        // The links of 0.1.12 have no name tag.
        let name_tag = parameter(query, NAME_PARAMETER);
        if name_tag.is_some() && name_tag != self.name_tag(recipients, recipient).as_deref() {
            return None;
        }
        Some((recipient, category, channel))
    }

    /// The address on `channel` to which a link with this query was sent. `None` if the link does not have it, like
    /// those of 0.1.12, or if that part is damaged.
    pub(crate) fn read_address(&self, query: &str, channel: Channel) -> Option<Address> {
        let sealed = parameter(query, ADDRESS_PARAMETER)?;
        Address::from_profile(channel, &sealed_address::open(&self.key, sealed)?)
    }

    /// `None` without an address that can keep opt-outs, which a push subscription cannot.
    fn sealed_address(
        &self,
        recipients: &Recipients,
        recipient: RecipientId,
        channel: Channel,
    ) -> Option<String> {
        let profile = recipients.profile(recipient)?;
        let address = profile.address(channel).filter(|_| channel != Channel::Push)?;
        sealed_address::seal(&self.key, address)
    }

    /// `None` for a number without a name.
    fn name_tag(&self, recipients: &Recipients, recipient: RecipientId) -> Option<String> {
        /// The tag only tells two names apart. The token is what grants the opt-out.
        const TAG_LEN: usize = 9;

        // The signed bytes of a token begin with its version instead, so no tag can stand in for its HMAC.
        let signed = format!("name {}", recipients.name(recipient)?);
        let tag = hmac::sign(&self.key, signed.as_bytes());
        Some(BASE64_URL_SAFE_NO_PAD.encode(&tag.as_ref()[..TAG_LEN]))
    }
}

/// The value that follows `prefix` in a query. Mail services add parameters of their own, some with a second `?`.
fn parameter<'a>(query: &'a str, prefix: &str) -> Option<&'a str> {
    query.split(['&', '?']).find_map(|pair| pair.strip_prefix(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Category;

    async fn recipients(names: &[&str]) -> Recipients {
        let recipients = Recipients::new([Category::new("news")]).unwrap();
        for name in names {
            recipients.find_or_add(name).await.unwrap();
        }
        recipients
    }

    #[tokio::test]
    async fn an_international_domain_is_written_in_punycode() {
        let links = Links::new("https://grüße.example", [7; 32]);
        let link = links.unsubscribe(&recipients(&[]).await, RecipientId(1), 0, Channel::Email);
        assert!(
            link.starts_with("https://xn--gre-6ka8l.example/unsubscribe/"),
            "{link}"
        );
    }

    #[tokio::test]
    async fn a_token_is_read_back_and_refused_if_changed_or_signed_with_another_secret() {
        let nobody = recipients(&[]).await;
        let links = Links::new("https://example.com/", [7; 32]);
        let link = links.unsubscribe(&nobody, RecipientId(70_000), 3, Channel::Email);
        let token = link.strip_prefix("https://example.com/unsubscribe/").unwrap();
        assert_eq!(
            links.read(&nobody, token),
            Some((RecipientId(70_000), 3, Channel::Email))
        );
        assert_eq!(Links::new("", [8; 32]).read(&nobody, token), None);

        for index in 0..token.len() {
            let mut other = token.to_owned();
            let replacement = if &token[index..=index] == "A" { "B" } else { "A" };
            other.replace_range(index..=index, replacement);
            assert_eq!(links.read(&nobody, &other), None, "{other}");
        }

        assert_eq!(links.read(&nobody, ""), None);
    }

    #[tokio::test]
    async fn a_link_is_valid_only_while_its_number_has_the_same_name() {
        let links = Links::new("https://example.com", [7; 32]);
        let before = recipients(&["ada", "ben"]).await;
        let [of_ada, of_ben] =
            [0, 1].map(|number| links.unsubscribe(&before, RecipientId(number), 0, Channel::Email));

        for restored in [recipients(&["ada"]).await, recipients(&["ada", "cid"]).await] {
            for link in [of_ada.clone(), format!("{of_ada}&utm_source=a/b")] {
                assert_eq!(
                    links.read(&restored, &link),
                    Some((RecipientId(0), 0, Channel::Email))
                );
            }
            assert_eq!(links.read(&restored, &of_ben), None);
            assert_eq!(
                links.read(&restored, &of_ben.replace('?', "?utm_source=a&")),
                None
            );
        }

        let (without_name_tag, _) = of_ben.split_once('?').unwrap();
        assert!(links.read(&before, without_name_tag).is_some());
    }
}
