//! `POST /channels/{channel}/test`: a message by which an operator checks the server of a channel. It adds, changes,
//! blocks and unblocks no recipient.

use axum::{
    body::Bytes,
    extract::{Path, State},
    http::StatusCode,
};
use backends::Result;
use serde::Deserialize;
use serde_json::json;
use service::quote;

use super::{
    contact::parse_address,
    json::{self, HandlerResult},
    state::AppState,
};
use crate::{
    content::Content,
    invalid,
    notification::{Channel, RecipientId},
    provider::Outcome,
};

const NO_SERVER: &str = "no server is configured for this channel";

/// The body of the request.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "snake_case")]
enum TestRecipient {
    /// The name of a recipient.
    To(Box<str>),
    /// An e-mail address or a phone number.
    Address(Box<str>),
}

/// What became of the test message.
struct TestResult {
    outcome: &'static str,
    /// `None` if it was sent.
    reason: Option<Box<str>>,
}

pub(super) async fn send(
    State(app): State<AppState>,
    Path(channel): Path<Channel>,
    body: Bytes,
) -> HandlerResult {
    let recipient: TestRecipient = json::parse(&body)?;

    // A channel without a server only records its messages, so there is nothing to test.
    let TestResult { outcome, reason } = if app.center.is_recording(channel) {
        TestResult::not_sent("recorded", NO_SERVER)
    } else {
        recipient.send(&app, channel).await?
    };

    let response = json!({ "channel": channel, "outcome": outcome, "reason": reason });
    Ok(json::response(StatusCode::OK, &response))
}

async fn send_to(app: &AppState, to: RecipientId, channel: Channel) -> Result<TestResult> {
    // No opt-out can stop a message of a mandatory category, so one is used if there is any.
    let mandatory = app
        .recipients()
        .categories()
        .iter()
        .position(|category| category.mandatory);
    let category = mandatory.unwrap_or(0) as u8;

    let content = Content::message("Test message", "The notification service can reach you.");
    let outcome = app.center.send_test(channel, to, category, content).await?;

    let has_address = app
        .recipients()
        .profile(to)
        .is_some_and(|profile| profile.channels().contains(channel));
    Ok(match outcome {
        Outcome::Sent => TestResult {
            outcome: "sent",
            reason: None,
        },
        Outcome::Later { why, .. } | Outcome::RecipientDeferred { why, .. } => {
            TestResult::not_sent("failed", why)
        }
        Outcome::Busy => TestResult::not_sent("failed", "the provider is busy"),
        Outcome::Unknown { why, .. } => TestResult::not_sent("unknown", why),
        Outcome::Refused { why } => TestResult::not_sent("refused", why),
        Outcome::Gone { why } => TestResult::not_sent("unreachable", why),
        // The recipient has an address, so what is missing is a provider that can use it.
        Outcome::NoAddress if has_address => TestResult::not_sent("unreachable", NO_SERVER),
        Outcome::NoAddress => {
            TestResult::not_sent("unreachable", "the recipient has no address for this channel")
        }
    })
}

impl TestResult {
    fn not_sent(outcome: &'static str, reason: impl Into<Box<str>>) -> Self {
        Self {
            outcome,
            reason: Some(reason.into()),
        }
    }
}

impl TestRecipient {
    async fn send(self, app: &AppState, channel: Channel) -> Result<TestResult> {
        match self {
            Self::To(name) => {
                let Some(id) = app.recipients().find_any_spelling(&name) else {
                    return Err(invalid(
                        "test",
                        format!("there is no recipient called {}", quote(&name)),
                    ));
                };
                send_to(app, id, channel).await
            }
            Self::Address(_) if channel == Channel::Push => {
                let text = r#"a push subscription cannot be given as an address; set "to" to a recipient who has one"#;
                Err(invalid("test", text))
            }
            Self::Address(text) => {
                let recipient = app.recipients().add_temporary(&parse_address(channel, &text)?);
                send_to(app, recipient.id, channel).await
            }
        }
    }
}
