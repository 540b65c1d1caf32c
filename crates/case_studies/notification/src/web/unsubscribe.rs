//! The pages behind the link in each mail by which its recipient opts out. They need no login: the `token`
//! in the link is signed, and names the recipient, the category and the channel.

use axum::{
    extract::State,
    http::{StatusCode, Uri},
    response::{IntoResponse, Response},
};
use maud::{Html, html};

use super::{json::HandlerResult, state::AppState};
use crate::{
    address::Address,
    idn,
    notification::{Channel, RecipientId},
};

/// What a link opts out of.
struct OptOut {
    recipient: RecipientId,
    category: u8,
    channel: Channel,
    /// Where the link was sent, if it says so. The address in the profile may be a later one, which whoever has
    /// the link must not learn.
    address: Option<Address>,
    /// What the recipient opts out of, such as `mail about news`.
    description: String,
}

/// Asks for a confirmation. It changes nothing, since programs that scan mail follow every link.
pub(super) async fn confirm(State(app): State<AppState>, uri: Uri) -> Response {
    let Some(link) = read_link(&app, &uri) else {
        return invalid_link(&app);
    };

    let body = html! {
        main.card {
            h1 { "No more " (link.description) "?" }
            (parties(&app, &link))
            form method="post" { p { button { "Unsubscribe" } } }
        }
    };
    app.html("Unsubscribe", &body)
}

pub(super) async fn opt_out(State(app): State<AppState>, uri: Uri) -> HandlerResult {
    let Some(link) = read_link(&app, &uri) else {
        return Ok(invalid_link(&app));
    };
    app.recipients()
        .opt_out(link.recipient, link.category, link.channel.into())
        .await?;
    if let Some(address) = link.address.clone() {
        app.recipients()
            .opt_out_former_address(link.recipient, link.category, address)
            .await?;
    }

    let body = html! {
        main.card { h1 { "Done" } p { "You get no more " (link.description) "." } (parties(&app, &link)) }
    };
    Ok(app.html("Unsubscribe", &body))
}

/// Names the sender and the address, since a person may get mail from many senders, at several addresses.
fn parties(app: &AppState, link: &OptOut) -> Html {
    let sender = app.center.sender(link.channel);
    let sender = sender.unwrap_or_else(|| app.access.public_url().as_str().to_owned());

    html! {
        p #sender { span.soft { "From: " } (sender) }
        @if let Some(address) = &link.address {
            p #address { span.soft { "To: " } (idn::readable_address(&address.text)) }
        }
    }
}

/// Returns `None` if the link is not valid.
fn read_link(app: &AppState, uri: &Uri) -> Option<OptOut> {
    let (recipient, category, channel) = app.links.read(app.recipients(), uri.path_and_query()?.as_str())?;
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
        address: app.links.read_address(uri.query().unwrap_or_default(), channel),
        description: format!("{medium} about {topic}"),
    })
}

fn invalid_link(app: &AppState) -> Response {
    let body = html! {
        main.card { h1 { "This link is not valid" } p { "Perhaps it was cut off." } }
    };
    (StatusCode::NOT_FOUND, app.html("Unsubscribe", &body)).into_response()
}
