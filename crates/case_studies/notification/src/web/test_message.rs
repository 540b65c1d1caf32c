//! Test messages, by which operators check the server of a channel.

use axum::{
    body::Bytes,
    extract::{Path, State},
    http::StatusCode,
};
use backends::Result;
use serde::Deserialize;
use serde_json::json;

use super::{Answer, AppState, answer, read};
use crate::{
    content::Content,
    invalid,
    notice::{Channel, Person},
    people::{People, Profile},
    provider::Outcome,
};

/// The recipient of a test message: one that is known by name, or an e-mail address or a phone number, which
/// is stored as that of a recipient with the same name.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "snake_case")]
enum TestTo {
    To(Box<str>),
    Address(Box<str>),
}

pub(super) async fn send(State(app): State<AppState>, Path(channel): Path<Channel>, body: Bytes) -> Answer {
    const NO_SERVER: &str = "no server is configured for this channel";

    let center = &app.site.center;
    let people = center.people();
    let to: TestTo = read(&body)?;

    let (outcome, reason) = if center.is_recording(channel) {
        ("recorded", Some(NO_SERVER.into()))
    } else {
        let to = to.recipient(people, channel).await?;
        // Preferably one without an opt-out.
        let category = (0..)
            .zip(people.categories())
            .find(|(_, category)| category.binding);
        let category = category.map_or(0, |(place, _)| place);

        let content = Content::message("Test message", "The notification service can reach you.");
        match center.send_test(channel, to, category, content).await? {
            Outcome::Sent => ("sent", None),
            Outcome::Later { why, .. } => ("failed", Some(why)),
            Outcome::Unknown { why } => ("unknown", Some(why)),
            Outcome::Refused { why } => ("refused", Some(why)),
            Outcome::Gone { why } => ("unreachable", Some(why)),
            Outcome::NoAddress => {
                let has_address = people
                    .profile(to)
                    .is_some_and(|profile| profile.channels().contains(channel));

                let why = if has_address {
                    NO_SERVER
                } else {
                    "the recipient has no address for this channel"
                };

                ("unreachable", Some(why.into()))
            }
        }
    };

    Ok(answer(
        StatusCode::OK,
        &json!({ "channel": channel, "outcome": outcome, "reason": reason }),
    ))
}

impl TestTo {
    async fn recipient(self, people: &People, channel: Channel) -> Result<Person> {
        let address = match self {
            Self::To(name) => {
                let unknown = || invalid("test", format!("there is no recipient called {name:?}"));
                return people.find(&name).ok_or_else(unknown);
            }
            Self::Address(_) if channel == Channel::Push => {
                let text = "a push subscription cannot be typed; name a recipient who has one by \"to\"";
                return Err(invalid("test", text));
            }
            Self::Address(address) => address,
        };

        let who = people.find_or_add(&address).await?;
        let with_address = |stored: &Profile| {
            let mut profile = stored.clone();
            let place = if channel == Channel::Sms {
                &mut profile.phone
            } else {
                &mut profile.email
            };

            *place = Some(address);
            Ok(profile)
        };

        people.change(who, channel.into(), with_address).await?;
        Ok(who)
    }
}
