//! Notifications, from their acceptance to the dead letters.

use axum::{
    body::Bytes,
    extract::{Path, State},
    http::{HeaderMap, StatusCode},
};
use serde_json::json;

use super::{Answer, AppState, answer, error, feed, order, unknown};
use crate::{
    notice::{Channel, Channels},
    queue::State as Progress,
};

pub(super) async fn accept(State(app): State<AppState>, headers: HeaderMap, body: Bytes) -> Answer {
    let (mut order, plan) = order::read(&body)?;
    let key = headers.get("idempotency-key").and_then(|key| key.to_str().ok());
    order.key = order.key.or_else(|| key.map(Into::into));

    let notice = order.notice(plan, &app.site).await?;
    let receipts = app.site.center.send_all(&[notice]).await?;
    let receipt = receipts
        .first()
        .map(|receipt| json!({ "id": receipt.id, "known": receipt.known }));

    Ok(answer(StatusCode::ACCEPTED, &receipt))
}

pub(super) async fn status(State(app): State<AppState>, Path(id): Path<u64>) -> Answer {
    let Some(status) = app.site.center.queue().status(id).await? else {
        return Ok(unknown("notification"));
    };

    let channels = Channel::ALL.into_iter().zip(status.states).zip(status.attempts);
    let asked = channels.filter(|((_, state), _)| *state != Progress::Unasked);
    let channels: serde_json::Map<_, _> = asked
        .map(|((channel, state), attempts)| {
            let failed = attempts - u8::from(state == Progress::Sent && attempts > 0);
            let mut known = json!({ "state": state.as_str(), "failed_attempts": failed });
            if app.site.center.is_recording(channel) {
                // It reached no recipient.
                known["recorded"] = true.into();
            }

            (channel.to_string(), known)
        })
        .collect();

    Ok(answer(StatusCode::OK, &json!({ "id": id, "channels": channels })))
}

pub(super) async fn replace(State(app): State<AppState>, Path(id): Path<u64>, body: Bytes) -> Answer {
    let (order, plan) = order::read(&body)?;
    let notice = order.notice(plan, &app.site).await?;
    if app.site.center.queue().replace(id, &notice).await? {
        return Ok(answer(StatusCode::OK, &json!({ "id": id })));
    }
    Ok(error(StatusCode::CONFLICT, LEFT))
}

const LEFT: &str = "the notification has been sent, or does not exist";

pub(super) async fn cancel(State(app): State<AppState>, Path(id): Path<u64>) -> Answer {
    let stopped: Vec<&str> = names(app.site.center.queue().cancel(id).await?);
    if stopped.is_empty() {
        return Ok(answer(
            StatusCode::CONFLICT,
            &json!({ "id": id, "stopped": stopped, "error": LEFT }),
        ));
    }

    Ok(answer(StatusCode::OK, &json!({ "id": id, "stopped": stopped })))
}

fn names(channels: Channels) -> Vec<&'static str> {
    channels.iter().map(Channel::as_str).collect()
}

pub(super) async fn dead_letters(State(app): State<AppState>) -> Answer {
    const MOST: usize = 1_000;

    let letters = app.site.center.queue().dead_letters(MOST).await?;
    let letters: Vec<_> = letters
        .iter()
        .map(|letter| feed::dead(app.site.center.people(), letter))
        .collect();

    Ok(answer(StatusCode::OK, &letters))
}

pub(super) async fn send_again(
    State(app): State<AppState>,
    Path((id, channel)): Path<(u64, Channel)>,
) -> Answer {
    if app.site.center.queue().send_again(id, channel).await? {
        return Ok(answer(StatusCode::ACCEPTED, &json!({ "id": id })));
    }
    Ok(unknown("dead letter"))
}

pub(super) async fn recurring(State(app): State<AppState>) -> Answer {
    const MOST: usize = 1_000;

    let notices = app.site.center.queue().recurring(MOST).await?;
    let notices: Vec<_> = notices
        .iter()
        .map(|notice| feed::Repeated::of(app.site.center.people(), notice))
        .collect();

    Ok(answer(StatusCode::OK, &notices))
}
