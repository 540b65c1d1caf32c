//! The addresses of a recipient, as a service posts and reads them.

use backends::Result;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use service::{quote, trim_name};

use super::json::{bare_message, parse_members};
use crate::{
    address::Address,
    invalid,
    notification::Channel,
    profile::{Profile, Subscription},
    quiet::Quiet,
    zone::Zone,
};

/// The addresses and the quiet hours of a recipient, as a service posts them.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ContactDetails {
    /// The e-mail address, like `ada@example.com` or `Ada <ada@example.com>`.
    pub email: Option<Box<str>>,
    /// The phone number, with the code of its country, like `+493012345678` or `+49 30 12345678`.
    pub phone: Option<Box<str>>,
    /// What `PushSubscription.toJSON()` returns in a browser.
    pub push: Option<PushSubscription>,
    /// A time zone like `Europe/Berlin`.
    pub zone: Option<Box<str>>,
    /// The quiet hours, by the clocks of `zone`.
    pub quiet: Option<QuietHours>,
}

/// The push subscription of a browser.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PushSubscription {
    /// The address at the push service.
    pub endpoint: Box<str>,
    /// The keys of the browser.
    pub keys: PushKeys,
}

/// The keys of a [`PushSubscription`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PushKeys {
    /// The public key, in base64url.
    pub p256dh: Box<str>,
    /// The secret that the browser shares with senders, in base64url.
    pub auth: Box<str>,
}

/// Quiet hours, from one time of the day to another.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct QuietHours {
    /// The start, like `22:00`.
    pub from: Box<str>,
    /// The end, like `07:00`.
    pub to: Box<str>,
}

/// Replaces the keys of a push subscription in responses, since those are secret.
const HIDDEN: &str = "..";

/// The name and the profile with which a recipient is added. The name is trimmed. One that is an address is
/// normalized, and is the first address of the profile.
pub(super) fn new_recipient(name: &str) -> (String, Profile) {
    let name = trim_name(name);
    let mut profile = Profile::default();
    let Some(address) = Address::from_name(name) else {
        return (name.to_owned(), profile);
    };

    profile.set_address(&address);
    (address.text, profile)
}

/// Reads an e-mail address or a phone number from a request.
pub(super) fn parse_address(channel: Channel, text: &str) -> Result<Address> {
    Address::parse(channel, text).map_err(|cause| {
        let expected = match channel {
            Channel::Sms => "a phone number like +493012345678",
            _ => "an e-mail address like ada@example.com",
        };
        invalid("read", format!("{} is not {expected}: {cause}", quote(text)))
    })
}

/// Says which addresses of `profile` are not valid, and why.
pub(super) fn warnings(profile: &Profile) -> Vec<String> {
    let consequences = [
        (Channel::Email, "no mail will be sent to this address"),
        (
            Channel::Sms,
            "the number is passed to the SMS gateway unchanged, so messages may not be delivered",
        ),
    ];

    consequences
        .into_iter()
        .filter_map(|(channel, consequence)| {
            let error = parse_address(channel, profile.address(channel)?).err()?;
            Some(format!("{}; {consequence}", bare_message(&error)))
        })
        .collect()
}

/// How likely an address is to work.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Form {
    Invalid,
    /// A phone number without a country code, or a mailbox like `ada@home`. Only some servers know what is meant.
    Local,
    Complete,
}

impl Form {
    fn of(channel: Channel, text: &str) -> Self {
        let Ok(address) = Address::parse(channel, text) else {
            let number = Address::from_profile(channel, text);
            let is_national =
                number.is_some_and(|number| number.text.bytes().all(|byte| byte.is_ascii_digit()));
            return if is_national { Self::Local } else { Self::Invalid };
        };

        match address.text.rsplit_once('@') {
            Some((_, domain)) if !domain.contains(['.', '[']) => Self::Local,
            _ => Self::Complete,
        }
    }
}

/// Refuses an address that is less likely to work than the `stored` one, since that is usually a typo.
fn check_replacement(channel: Channel, posted: &str, stored: &str) -> Result<()> {
    if Form::of(channel, posted) >= Form::of(channel, stored) {
        return Ok(());
    }

    let cause = match parse_address(channel, posted) {
        Ok(_) => format!("the domain of {} has no dot", quote(posted)),
        Err(error) => bare_message(&error),
    };
    let text = format!("{cause}; nothing is saved, and the stored address stays unless you remove it first");
    Err(invalid("read", text))
}

/// Normalizes a posted address; a blank one is none. One that is not valid stays as it is written if
/// `accepts_invalid`, or if the `stored` profile already has it. It never replaces one that works.
fn normalize(
    channel: Channel,
    posted: Option<Box<str>>,
    stored: &Profile,
    accepts_invalid: bool,
) -> Result<Option<Box<str>>> {
    /// The length of the longest valid address.
    const MAX_LEN: usize = 254;

    let Some(posted) = posted.filter(|posted| !posted.trim().is_empty()) else {
        return Ok(None);
    };

    if let Some(stored) = stored.address(channel) {
        check_replacement(channel, &posted, stored)?;
    }

    match parse_address(channel, &posted) {
        Ok(address) => Ok(Some(address.text.into())),
        Err(_) if accepts_invalid && posted.len() <= MAX_LEN => Ok(Some(posted)),
        Err(_) if stored.address(channel) == Some(&*posted) => Ok(Some(posted)),
        Err(error) => Err(error),
    }
}

impl ContactDetails {
    /// Checks the details, and makes the profile that replaces the `stored` one.
    pub(super) fn into_profile(self, stored: &Profile) -> Result<Profile> {
        let zone = match self.zone {
            Some(name) => Zone::named(&name)?,
            None => Zone::UTC,
        };
        let mut quiet = match self.quiet {
            Some(hours) => Quiet::new(&hours.from, &hours.to, zone)?,
            None => Quiet::default(),
        };

        // The stored quiet hours may have a zone of their own, which responses do not show. They are kept if
        // the request changes neither the hours nor the zone, so that posting a response back changes
        // nothing.
        if stored.zone == zone && stored.quiet.hours() == quiet.hours() {
            quiet = stored.quiet;
        }

        // A gateway may understand a national number. An e-mail address that is not valid reaches nobody, but
        // must not keep the other addresses from being stored.
        let phone = normalize(Channel::Sms, self.phone, stored, true)?;
        let push = self.push.map(|push| push.into_subscription(stored)).transpose()?;
        let has_other_address = phone.is_some() || push.is_some();

        Ok(Profile {
            email: normalize(Channel::Email, self.email, stored, has_other_address)?,
            phone,
            push,
            zone,
            quiet,
        })
    }

    /// Applies the members of a `PATCH` to a profile; `null` removes a member.
    pub(super) fn patch(stored: &Profile, changes: &Map<String, Value>) -> Result<Profile> {
        // The changes overwrite members of the current details. The result is then checked like a whole new
        // profile.
        let mut members = json!(Self::of(stored)).as_object().cloned().unwrap_or_default();
        members.extend(changes.clone());
        parse_members::<Self>(&members)?.into_profile(stored)
    }

    /// What is shown of a profile: everything but the keys of the browser.
    pub(super) fn of(profile: &Profile) -> Self {
        let push = profile.push.as_ref().map(|push| PushSubscription {
            endpoint: push.endpoint.clone(),
            keys: PushKeys {
                p256dh: HIDDEN.into(),
                auth: HIDDEN.into(),
            },
        });

        let quiet = profile.quiet.hours();
        Self {
            email: profile.email.clone(),
            phone: profile.phone.clone(),
            push,
            zone: Some(profile.zone.name().into()),
            quiet: quiet.map(|(from, to)| QuietHours {
                from: from.into(),
                to: to.into(),
            }),
        }
    }
}

impl PushSubscription {
    /// Checks the subscription. A client may post back the `HIDDEN` keys of a response: the subscription of
    /// the `stored` profile then stays, if it has the same endpoint.
    fn into_subscription(self, stored: &Profile) -> Result<Subscription> {
        const MAX_ENDPOINT_LEN: usize = 4_096;
        const MAX_KEY_LEN: usize = 200;

        let Self {
            endpoint,
            keys: PushKeys { p256dh, auth },
        } = self;

        if *p256dh == *HIDDEN || *auth == *HIDDEN {
            let text = "\"..\" stands for the stored keys, but no keys are stored for this subscription";
            let known = stored.push.clone().filter(|push| push.endpoint == endpoint);
            return known.ok_or_else(|| invalid("read", text));
        }

        if endpoint.len() > MAX_ENDPOINT_LEN || p256dh.len().max(auth.len()) > MAX_KEY_LEN {
            let text = format!(
                "a push endpoint must be at most {MAX_ENDPOINT_LEN} bytes long, and each key at \
                     most {MAX_KEY_LEN} bytes"
            );
            return Err(invalid("read", text));
        }

        let is_http = url::Url::parse(&endpoint).is_ok_and(|url| matches!(url.scheme(), "https" | "http"));
        if !is_http {
            return Err(invalid(
                "read",
                "the push endpoint is not a URL like https://push.example/1",
            ));
        }
        Ok(Subscription {
            endpoint,
            p256dh,
            auth,
        })
    }
}
