//! HTTP handlers for the addresses and opt-outs of recipients.

use std::collections::BTreeMap;

use axum::{
    Extension,
    body::Bytes,
    extract::{Path, State},
    http::StatusCode,
    response::IntoResponse,
};
use backends::Result;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::{Answer, AppState, IsOperator, Reach, answer, error, read, unknown};
use crate::{
    notice::{Channel, Channels, Person},
    people::{People, Profile},
};

pub(super) async fn reach(State(app): State<AppState>, Path(name): Path<String>) -> Answer {
    let people = app.site.center.people();
    let Some((who, profile)) = people
        .find(&name)
        .and_then(|who| Some((who, people.profile(who)?)))
    else {
        return Ok(unknown("person"));
    };

    let out = |channel| {
        let categories = (0..).zip(people.categories());
        let out = categories.filter(|(place, _)| people.choices().has_opted_out(who, *place, channel));
        out.map(|(_, category)| category.name.clone()).collect::<Vec<_>>()
    };

    let out: Map<_, _> = Channel::ALL
        .into_iter()
        .map(|channel| (channel.to_string(), json!(out(channel))))
        .collect();
    Ok(answer(
        StatusCode::OK,
        &json!({ "name": name, "reach": Reach::of(&profile), "opt_outs": out }),
    ))
}

pub(super) async fn update(
    State(app): State<AppState>,
    Extension(IsOperator(is_operator)): Extension<IsOperator>,
    Path(name): Path<String>,
    body: Bytes,
) -> Answer {
    let people = app.site.center.people();
    let is_whole = read::<Value>(&body)?.get("reach").is_some();
    let (reach, opt_outs) = if is_whole {
        let known: Preferences = read(&body)?;
        (known.reach, Some(known.opt_outs))
    } else {
        (read(&body)?, None)
    };

    let known = people.find(&name);
    let profile = reach.profile(known.and_then(|who| people.profile(who)).as_ref())?;
    let mut chosen = opt_outs
        .map(|out| choices(people, &out))
        .transpose()?
        .unwrap_or_default();

    chosen.retain(|&(category, channel, out)| {
        out != known.is_some_and(|who| people.choices().has_opted_out(who, category, channel))
    });

    if !chosen.is_empty() && !is_operator {
        return Ok(error(
            StatusCode::FORBIDDEN,
            "changing opt-outs needs a token with the role operate",
        ));
    }

    let who = people.find_or_add(&name).await?;
    people.update(who, profile).await?;

    for (category, channel, out) in chosen {
        set_choice(people, who, category, channel, out).await?;
    }
    Ok(answer(StatusCode::OK, &json!({ "name": name })))
}

/// Changes only the members that are named; `null` removes one.
pub(super) async fn change(State(app): State<AppState>, Path(name): Path<String>, body: Bytes) -> Answer {
    let people = app.site.center.people();
    let changes: Map<String, Value> = read(&body)?;
    let changed = |stored: &Profile| Reach::of(stored).with(&changes)?.profile(Some(stored));

    // A request that is refused adds no recipient.
    changed(
        &people
            .find(&name)
            .and_then(|who| people.profile(who))
            .unwrap_or_default(),
    )?;

    let saved: Channels = [
        ("email", Channel::Email),
        ("phone", Channel::Sms),
        ("push", Channel::Push),
    ]
    .into_iter()
    .filter_map(|(member, channel)| changes.contains_key(member).then_some(channel))
    .collect();

    let who = people.find_or_add(&name).await?;
    let profile = people.change(who, saved, changed).await?;
    Ok(answer(
        StatusCode::OK,
        &json!({ "name": name, "reach": Reach::of(&profile) }),
    ))
}

/// The answer of `GET /people/{name}`, which `PUT` accepts, too.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Preferences {
    #[serde(rename = "name")]
    _name: Box<str>,
    reach: Reach,
    opt_outs: OptOuts,
}

/// The names of categories, by channel.
type OptOuts = BTreeMap<Channel, Vec<Box<str>>>;

/// For each category and channel, whether the recipient has opted out.
fn choices(people: &People, out: &OptOuts) -> Answer<Vec<(u8, Channel, bool)>> {
    for name in out.values().flatten() {
        people.category(name)?;
    }

    let categories = (0..).zip(people.categories());
    let has = |name, channel| out.get(&channel).is_some_and(|names| names.contains(name));
    let choices = categories.flat_map(|(place, category)| {
        Channel::ALL.map(|channel| (place, channel, has(&category.name, channel)))
    });

    Ok(choices.collect())
}

pub(super) async fn opt_out(State(app): State<AppState>, choice: Path<(String, String, Channel)>) -> Answer {
    choose(&app, choice, true).await
}

pub(super) async fn opt_in(State(app): State<AppState>, choice: Path<(String, String, Channel)>) -> Answer {
    choose(&app, choice, false).await
}

async fn choose(app: &AppState, choice: Path<(String, String, Channel)>, out: bool) -> Answer {
    let Path((name, category, channel)) = choice;
    let people = app.site.center.people();
    let category = people.category(&category)?;
    let who = people.find_or_add(&name).await?;
    set_choice(people, who, category, channel, out).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

async fn set_choice(people: &People, who: Person, category: u8, channel: Channel, out: bool) -> Result<()> {
    if out {
        people.opt_out(who, category, channel.into()).await
    } else {
        people.opt_in(who, category, channel.into()).await
    }
}
