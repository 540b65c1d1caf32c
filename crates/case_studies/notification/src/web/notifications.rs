//! HTTP handlers for notifications, from their acceptance until they leave.

use axum::{
    body::Bytes,
    extract::{Path, State},
    http::{HeaderMap, StatusCode},
};
use backends::Result;
use serde_json::{Map, Value, json};

use super::{
    idempotency::send_once,
    json::{self, HandlerResult},
    new_notification::{Addressed, Posted},
    state::AppState,
};
use crate::{
    invalid,
    notification::{Channel, Notification},
    queue::{Receipt, State as DeliveryState},
};

const KEY_REUSED: &str =
    "this key was used for another notification, so this one is not sent; give each one a key of its own";
const TOO_LATE: &str = "the notification has already been sent, or does not exist";

/// `POST /notifications`. The notifications of a list of recipients are accepted together or not at all.
pub(super) async fn accept(State(app): State<AppState>, headers: HeaderMap, body: Bytes) -> HandlerResult {
    let mut posted = Posted::parse(&body)?;
    // An idempotency key in the body goes before one in the header.
    if posted.members.key.is_none() {
        posted.members.key = idempotency_key(&headers)?;
    }
    // An empty key is usually a variable that was not set, and all such requests would share it.
    if posted.members.key.as_deref() == Some("") {
        return Err(invalid(
            "read",
            "the idempotency key is empty; give each notification its own, or send none",
        )
        .into());
    }

    // While this is held, no recipient changes the time zone. Such a change moves the recipient's waiting
    // notifications, and would miss this one.
    let _zone_guard = if posted.timing.has_local_times() {
        Some(app.zone_lock.read().await)
    } else {
        None
    };
    // One notification for each recipient. New recipients are added. With `usize::MAX`, only the general
    // limit of `to_notifications` applies to their number.
    let addressed = posted.to_notifications(&app, usize::MAX).await?;
    let mut notifications: Vec<_> = addressed
        .iter()
        .map(|addressed| addressed.notification.clone())
        .collect();

    let receipts = match &posted.members.key {
        Some(key) => send_once(&app.center, &posted, key, &mut notifications).await?,
        None => Some(app.center.send_all(&notifications).await?),
    };
    let Some(receipts) = receipts else {
        return Ok(json::error(StatusCode::UNPROCESSABLE_ENTITY, KEY_REUSED));
    };

    let mut described = Vec::with_capacity(receipts.len());
    for (receipt, addressed) in receipts.into_iter().zip(&addressed) {
        described.push(describe_receipt(&app, receipt, addressed));
    }

    // Clients that send to one recipient expect the members of its receipt at the top level.
    let mut response = described.first().cloned().unwrap_or_default();
    if posted.is_list || described.len() > 1 {
        for (receipt, notification) in described.iter_mut().zip(&notifications) {
            receipt["to"] = app.recipients().name(notification.to).as_deref().into();
        }
        response["notifications"] = described.into();
    }
    Ok(json::response(StatusCode::ACCEPTED, &response))
}

fn idempotency_key(headers: &HeaderMap) -> Result<Option<Box<str>>> {
    let key = headers
        .get("idempotency-key")
        .map(|key| str::from_utf8(key.as_bytes()));
    let key = key
        .transpose()
        .map_err(|_| invalid("read", "the Idempotency-Key is not UTF-8"))?;
    Ok(key.map(Box::from))
}

/// A receipt as JSON. `known` says that the idempotency key was accepted before, `blocked` on which channels
/// the address is blocked, `opted_out` on which the recipient does not want the category, and `unreachable` that no
/// channel can reach the recipient at present.
fn describe_receipt(app: &AppState, receipt: Receipt, addressed: &Addressed) -> Value {
    let Notification {
        to, category, route, ..
    } = addressed.notification;
    let opted_out: Vec<Channel> = route
        .order()
        .filter(|channel| app.recipients().has_opted_out(to, category, *channel))
        .collect();

    let mut described = json!({ "id": receipt.id, "known": receipt.known });
    if addressed.is_unreachable {
        described["unreachable"] = true.into();
    }
    if !addressed.blocked.is_empty() {
        described["blocked"] = addressed.blocked.iter().map(Channel::as_str).collect();
    }
    if !opted_out.is_empty() {
        described["opted_out"] = json!(opted_out);
    }
    described
}

/// `GET /notifications/{id}`.
pub(super) async fn status(State(app): State<AppState>, Path(id): Path<u64>) -> HandlerResult {
    let Some(status) = app.center.queue().status(id).await? else {
        return Ok(json::not_found("notification"));
    };

    let mut channels = Map::new();
    for channel in Channel::ALL {
        let index = channel as usize;
        let state = status.states[index];
        let is_channel_unused = state == DeliveryState::Unasked;
        if is_channel_unused {
            continue;
        }

        // The last attempt of a message that was sent has not failed.
        let successful_attempts = u8::from(state == DeliveryState::Sent);
        let failed_attempts = status.attempts[index].saturating_sub(successful_attempts);
        let mut described = json!({ "state": state.as_str(), "failed_attempts": failed_attempts });

        // "Recorded" means that no server was configured, so the message reached nobody. That may have
        // changed since it left, so the current configuration counts only if the queue does not know.
        if status.was_recorded[index].unwrap_or_else(|| app.center.is_recording(channel)) {
            described["recorded"] = true.into();
        }
        channels.insert(channel.to_string(), described);
    }

    Ok(json::response(
        StatusCode::OK,
        &json!({ "id": id, "channels": channels }),
    ))
}

/// `PUT /notifications/{id}`.
pub(super) async fn replace(State(app): State<AppState>, Path(id): Path<u64>, body: Bytes) -> HandlerResult {
    let posted = Posted::parse(&body)?;

    // While this is held, no recipient moves to another time zone. A replacement has one recipient.
    let _zone_guard = app.zone_lock.read().await;
    for addressed in posted.to_notifications(&app, 1).await? {
        if !app.center.replace(id, addressed.notification).await? {
            return Ok(json::error(StatusCode::CONFLICT, TOO_LATE));
        }
    }
    Ok(json::response(StatusCode::OK, &json!({ "id": id })))
}

/// `DELETE /notifications/{id}`.
pub(super) async fn cancel(State(app): State<AppState>, Path(id): Path<u64>, body: Bytes) -> HandlerResult {
    // This request takes no settings, so a body with members is refused rather than ignored.
    json::refuse_members(&body)?;
    let stopped: Vec<Channel> = app.center.queue().cancel(id).await?.iter().collect();

    Ok(if stopped.is_empty() {
        json::response(
            StatusCode::CONFLICT,
            &json!({ "id": id, "stopped": stopped, "error": TOO_LATE }),
        )
    } else {
        json::response(StatusCode::OK, &json!({ "id": id, "stopped": stopped }))
    })
}
