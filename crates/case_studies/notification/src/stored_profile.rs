//! The stored form of a profile, which all stores share.

use crate::{
    profile::{Profile, Subscription},
    quiet::Quiet,
    zone::Zone,
};

/// The zone, the quiet hours, the e-mail address, the phone number, and the three parts of the push
/// subscription.
pub(super) type Texts = [Option<String>; 7];

pub(super) fn encode(profile: &Profile) -> Texts {
    let push = profile.push.as_ref();
    let quiet = profile.quiet.to_text();

    let texts = [
        Some(profile.zone.name()),
        quiet.as_deref(),
        profile.email.as_deref(),
        profile.phone.as_deref(),
        push.map(|push| &*push.endpoint),
        push.map(|push| &*push.p256dh),
        push.map(|push| &*push.auth),
    ];

    texts.map(|text| text.map(String::from))
}

pub(super) fn decode(texts: Texts) -> Profile {
    let [zone, quiet, email, phone, endpoint, p256dh, auth] = texts.map(|text| text.map(Box::<str>::from));
    let push = match (endpoint, p256dh, auth) {
        (Some(endpoint), Some(p256dh), Some(auth)) => Some(Subscription {
            endpoint,
            p256dh,
            auth,
        }),
        _ => None,
    };

    // The time zone may be missing from the database of a later release.
    let zone = zone.and_then(|zone| Zone::named(&zone).ok()).unwrap_or_default();
    Profile {
        email,
        phone,
        push,
        zone,
        quiet: quiet.as_deref().and_then(Quiet::from_text).unwrap_or_default(),
    }
}
