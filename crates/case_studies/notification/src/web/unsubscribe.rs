//! The pages behind the link in each mail by which its recipient opts out. They need no login: the `token`
//! in the link is signed, and names the recipient, the category and the channel.

use axum::{
    extract::{Path, State},
    http::StatusCode,
    response::{IntoResponse, Response},
};
use service::page::Text;

use super::{json::HandlerResult, state::AppState};
use crate::notification::{Channel, RecipientId};

/// What a link opts out of.
struct OptOut {
    recipient: RecipientId,
    category: u8,
    channel: Channel,
    /// What the recipient opts out of, such as `mail about news`.
    description: String,
}

/// Asks for a confirmation. It changes nothing, since programs that scan mail follow every link.
pub(super) async fn confirm(State(app): State<AppState>, Path(token): Path<String>) -> Response {
    let Some(link) = read_link(&app, &token) else {
        return invalid_link(&app);
    };

    let body = format!(
        "<main class=\"card\"><h1>No more {}?</h1><form method=\"post\"><p><button>Unsubscribe</button></p></form></main>",
        Text(link.description)
    );
    app.html("Unsubscribe", &body)
}

pub(super) async fn opt_out(State(app): State<AppState>, Path(token): Path<String>) -> HandlerResult {
    let Some(link) = read_link(&app, &token) else {
        return Ok(invalid_link(&app));
    };
    app.recipients()
        .opt_out(link.recipient, link.category, link.channel.into())
        .await?;

    let body = format!(
        "<main class=\"card\"><h1>Done</h1><p>You get no more {}.</p></main>",
        Text(link.description)
    );
    Ok(app.html("Unsubscribe", &body))
}

/// Returns `None` if the link is not valid.
fn read_link(app: &AppState, token: &str) -> Option<OptOut> {
    let (recipient, category, channel) = app.links.read(token)?;
    let topic = &app.recipients().categories().get(usize::from(category))?.name;
    let medium = match channel {
        Channel::Email => "mail",
        Channel::Sms => "text messages",
        Channel::Push => "push messages",
    };

    Some(OptOut {
        recipient,
        category,
        channel,
        description: format!("{medium} about {topic}"),
    })
}

fn invalid_link(app: &AppState) -> Response {
    let body = "<main class=\"card\"><h1>This link is not valid</h1><p>Perhaps it was cut off.</p></main>";
    (StatusCode::NOT_FOUND, app.html("Unsubscribe", body)).into_response()
}
