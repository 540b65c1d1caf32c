//! HTTP handlers for the addresses and opt-outs of recipients, below `/people/{name}`. If the name is an
//! e-mail address or a phone number, any spelling of it finds the recipient.

use std::collections::BTreeMap;

use axum::{
    body::Bytes,
    extract::{Path, State},
    http::{HeaderMap, StatusCode},
    response::{IntoResponse, Response},
};
use backends::Result;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use service::Role;

use super::{
    contact::{ContactDetails, new_recipient, warnings},
    json::{self, HandlerResult},
    state::AppState,
};
use crate::{
    invalid,
    notification::{Channel, Channels, RecipientId},
    profile::Profile,
    recipients::Recipients,
    zone::Zone,
};

/// The response to `GET`, which `PUT` accepts, too.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct RecipientView {
    name: Box<str>,
    /// How the recipient can be reached.
    reach: ContactDetails,
    opt_outs: OptOuts,
    /// The channels on which the address is blocked. `PUT` ignores it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    blocked: Vec<Channel>,
}

/// The names of categories, by channel.
type OptOuts = BTreeMap<Channel, Vec<Box<str>>>;

/// Opts out of a category on a channel, or in again.
#[derive(Clone, Copy)]
struct OptOutChange {
    category: u8,
    channel: Channel,
    is_opted_out: bool,
}

/// The name of a recipient, the name of a category, and a channel.
type OptOutPath = Path<(String, String, Channel)>;

pub(super) async fn get(State(app): State<AppState>, Path(name): Path<String>) -> HandlerResult {
    let recipients = app.recipients();
    // `find_any_spelling` skips a recipient that release 0.1.0 added under a name like
    // `Ada <ada@example.com>`, without an address. The exact name still finds it.
    let Some(id) = recipients
        .find_any_spelling(&name)
        .or_else(|| recipients.find(&name))
    else {
        return Ok(json::not_found("person"));
    };

    let mut opt_outs = OptOuts::new();
    for channel in Channel::ALL {
        let categories = (0..).zip(recipients.categories());
        let opted_out = categories.filter(|(index, _)| recipients.has_opted_out(id, *index, channel));
        opt_outs.insert(
            channel,
            opted_out.map(|(_, category)| category.name.clone()).collect(),
        );
    }

    let view = RecipientView {
        name: recipients.resolve_name(&name).into(),
        reach: ContactDetails::of(&recipients.profile(id).unwrap_or_default()),
        opt_outs,
        blocked: recipients.blocked_channels(id).iter().collect(),
    };
    Ok(json::response(StatusCode::OK, &view))
}

/// Replaces the profile. The body has the contact details alone, or all that `GET` returns.
pub(super) async fn put(
    State(app): State<AppState>,
    Path(name): Path<String>,
    headers: HeaderMap,
    body: Bytes,
) -> HandlerResult {
    let recipients = app.recipients();
    let members: Map<String, Value> = json::parse(&body)?;

    // Only the response to `GET` has the member `reach`.
    let (details, changes) = if members.contains_key("reach") {
        let view: RecipientView = json::parse(&body)?;
        let existing = recipients.find_any_spelling(&name);
        (view.reach, diff_opt_outs(recipients, existing, &view.opt_outs)?)
    } else {
        (json::parse_members::<ContactDetails>(&members)?, Vec::new())
    };

    // The whole request is checked before the recipient is added or changed.
    let expected = details
        .clone()
        .into_profile(&current_profile(recipients, &name))?;
    if !changes.is_empty() && !app.access.may(&headers, Role::Operate) {
        let text = "changing opt-outs needs a token with the role operate";
        return Ok(json::error(StatusCode::FORBIDDEN, text));
    }

    let id = app.find_or_add(&name).await?;
    let replace = |stored: &Profile| details.clone().into_profile(stored);
    let profile = save_profile(&app, id, expected.zone, expected.channels(), replace).await?;
    for change in changes {
        change.apply(recipients, id).await?;
    }
    Ok(saved(
        json!({ "name": recipients.resolve_name(&name) }),
        &profile,
        recipients.blocked_channels(id),
    ))
}

/// Changes only the members that are named; `null` removes one.
pub(super) async fn patch(
    State(app): State<AppState>,
    Path(name): Path<String>,
    body: Bytes,
) -> HandlerResult {
    const ADDRESS_MEMBERS: [(&str, Channel); 3] = [
        ("email", Channel::Email),
        ("phone", Channel::Sms),
        ("push", Channel::Push),
    ];

    let changes: Map<String, Value> = json::parse(&body)?;

    // A trial run, so that a request that is refused adds no recipient.
    let expected = ContactDetails::patch(&current_profile(app.recipients(), &name), &changes)?;

    // Only an address that the request names is used again after a provider has reported it as gone.
    let named_addresses = ADDRESS_MEMBERS
        .into_iter()
        .filter_map(|(member, channel)| changes.contains_key(member).then_some(channel))
        .collect();

    let id = app.find_or_add(&name).await?;
    // The patch is applied again to the stored profile, which another request may have changed since the
    // trial.
    let change = |stored: &Profile| ContactDetails::patch(stored, &changes);
    let profile = save_profile(&app, id, expected.zone, named_addresses, change).await?;

    let name = app.recipients().resolve_name(&name);
    let response = json!({ "name": name, "reach": ContactDetails::of(&profile) });
    Ok(saved(response, &profile, app.recipients().blocked_channels(id)))
}

/// The response to a change of a profile: `members`, and a warning for each address that is not valid or is
/// `blocked`.
fn saved(mut members: Value, profile: &Profile, blocked: Channels) -> Response {
    let mut warnings = warnings(profile);
    for channel in blocked
        .iter()
        .filter(|channel| profile.channels().contains(*channel))
    {
        warnings.push(format!("the address for {channel} is blocked, because a provider has reported it as gone; save it again to use it"));
    }

    if !warnings.is_empty() {
        members["warnings"] = warnings.into();
    }
    json::response(StatusCode::OK, &members)
}

pub(super) async fn opt_out(State(app): State<AppState>, path: OptOutPath, body: Bytes) -> HandlerResult {
    set_opt_out(&app, path, &body, true).await
}

pub(super) async fn opt_in(State(app): State<AppState>, path: OptOutPath, body: Bytes) -> HandlerResult {
    set_opt_out(&app, path, &body, false).await
}

/// Opts the recipient in the path out, or in again. A recipient who is new is added.
async fn set_opt_out(app: &AppState, path: OptOutPath, body: &[u8], is_opted_out: bool) -> HandlerResult {
    json::refuse_members(body)?;
    let Path((name, category, channel)) = path;

    let category = app.recipients().category(&category)?;
    let change = OptOutChange {
        category,
        channel,
        is_opted_out,
    };
    change.check(app.recipients())?;

    change
        .apply(app.recipients(), app.find_or_add(&name).await?)
        .await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// The profile of the recipient with this name, or the one with which that recipient would be added.
fn current_profile(recipients: &Recipients, name: &str) -> Profile {
    let stored = recipients
        .find_any_spelling(name)
        .and_then(|id| recipients.profile(id));
    stored.unwrap_or_else(|| {
        let (_normalized_name, profile) = new_recipient(name);
        profile
    })
}

/// Changes a profile, and moves the recipient's waiting notifications if `new_zone` is another time zone. The
/// addresses on `revalidated` are used again, even if a provider has reported them as gone.
async fn save_profile(
    app: &AppState,
    id: RecipientId,
    new_zone: Zone,
    revalidated: Channels,
    change: impl Fn(&Profile) -> Result<Profile>,
) -> Result<Profile> {
    let recipients = app.recipients();
    let stored_zone = || recipients.profile(id).unwrap_or_default().zone;
    if stored_zone() == new_zone {
        return recipients.modify(id, revalidated, change).await;
    }

    // The lock keeps new notifications from being scheduled in the old zone meanwhile.
    //
    // The notifications move before the profile changes. If the process dies in between, the request that is
    // sent again still finds the old zone in the profile, and completes the move.
    let _moving = app.zone_lock.write().await;
    app.center
        .queue()
        .change_zone(id, stored_zone(), new_zone)
        .await?;
    recipients.modify(id, revalidated, change).await
}

/// The changes by which the `wanted` opt-outs differ from those that the recipient has.
fn diff_opt_outs(
    recipients: &Recipients,
    id: Option<RecipientId>,
    wanted: &OptOuts,
) -> Result<Vec<OptOutChange>> {
    // Refuses unknown categories.
    for name in wanted.values().flatten() {
        recipients.category(name)?;
    }

    let mut changes = Vec::new();
    for (category, definition) in (0..).zip(recipients.categories()) {
        for channel in Channel::ALL {
            let is_opted_out = wanted
                .get(&channel)
                .is_some_and(|names| names.contains(&definition.name));
            let was_opted_out = id.is_some_and(|id| recipients.has_opted_out(id, category, channel));

            if is_opted_out != was_opted_out {
                let change = OptOutChange {
                    category,
                    channel,
                    is_opted_out,
                };
                change.check(recipients)?;
                changes.push(change);
            }
        }
    }
    Ok(changes)
}

impl OptOutChange {
    /// Refuses an opt-out of a mandatory category.
    fn check(self, recipients: &Recipients) -> Result<()> {
        let category = &recipients.categories()[usize::from(self.category)];
        if self.is_opted_out && category.mandatory {
            return Err(invalid(
                "opt out",
                format!("recipients cannot opt out of {}", category.name),
            ));
        }
        Ok(())
    }

    async fn apply(self, recipients: &Recipients, id: RecipientId) -> Result<()> {
        if self.is_opted_out {
            recipients.opt_out(id, self.category, self.channel.into()).await
        } else {
            recipients.opt_in(id, self.category, self.channel.into()).await
        }
    }
}
