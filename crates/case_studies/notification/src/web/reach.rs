//! The addresses of a recipient, as a service posts and reads them.

use backends::Result;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::{
    invalid,
    people::{Profile, Subscription},
    quiet::Quiet,
    zone::Zone,
};

/// The addresses and the quiet hours of a recipient, as a service posts them.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Reach {
    /// The e-mail address, like `ada@example.com`.
    pub email: Option<Box<str>>,
    /// The phone number, like `+493012345678`.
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

/// The profile of a new recipient, whose name may be an address.
pub(super) fn profile_of(name: &str) -> Profile {
    let is_phone = |number: &str| number.len() >= 7 && number.bytes().all(|byte| byte.is_ascii_digit());
    let is_email = name.split_once('@').is_some_and(|(user, domain)| {
        !user.is_empty()
            && domain.contains('.')
            && !name.contains(char::is_whitespace)
            && !domain.contains('@')
    });

    Profile {
        email: is_email.then(|| name.into()),
        phone: name.strip_prefix('+').is_some_and(is_phone).then(|| name.into()),
        ..Profile::default()
    }
}

/// Replaces the keys of a browser, which are secret.
const HIDDEN: &str = "..";

impl Reach {
    /// The profile that was posted. Hidden keys stand for those of the `known` profile.
    pub(super) fn profile(self, known: Option<&Profile>) -> Result<Profile> {
        let zone = self.zone.map_or(Ok(Zone::UTC), |zone| Zone::named(&zone))?;
        let quiet = self.quiet.map_or(Ok(Quiet::default()), |quiet| {
            Quiet::new(&quiet.from, &quiet.to, zone)
        })?;
        let push = self.push.map(|push| push.subscription(known)).transpose()?;

        // The known quiet hours may be in another time zone, which is not shown.
        let same = known.filter(|known| known.zone == zone && known.quiet.hours() == quiet.hours());
        let quiet = same.map_or(quiet, |known| known.quiet);

        Ok(Profile {
            email: self.email,
            phone: self.phone,
            push,
            zone,
            quiet,
        })
    }

    /// The same with some other members.
    pub(super) fn with(self, changes: &Map<String, Value>) -> Result<Self> {
        let mut reach = json!(self);
        for (member, value) in changes {
            reach[member] = value.clone();
        }
        serde_json::from_value(reach).map_err(|error| invalid("read", error.to_string()))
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
    fn subscription(self, known: Option<&Profile>) -> Result<Subscription> {
        let Self {
            endpoint,
            keys: PushKeys { p256dh, auth },
        } = self;

        if *p256dh != *HIDDEN && *auth != *HIDDEN {
            return Ok(Subscription {
                endpoint,
                p256dh,
                auth,
            });
        }

        let known = known
            .and_then(|known| known.push.clone())
            .filter(|push| push.endpoint == endpoint);
        known.ok_or_else(|| {
            let text = "\"..\" stands for keys that are known here, and those of this subscription are not";
            invalid("read", text)
        })
    }
}
