//! The HTTP service of a `Center`, which sends the notifications: an interface for services, links for
//! recipients, and a page for operators.
//!
//! | request | effect | role |
//! |---|---|---|
//! | `POST /notifications` | accepts a [`NewNotification`], and responds with 202 and its id | write |
//! | `GET`, `PUT`, `DELETE /notifications/{id}` | returns the state of a notification; replaces it or cancels it, as long as it has not left | read; write |
//! | `GET /recurring` | lists the notifications that are sent again and again | read |
//! | `GET`, `PUT`, `PATCH /people/{name}` | returns, replaces or changes the [`ContactDetails`] of a recipient; the response to `GET` can be written back | read; write |
//! | `PUT`, `DELETE /people/{name}/opt-outs/{category}/{channel}` | opts out, and in again | operate |
//! | `GET /dead-letters` | lists the dead letters | operate |
//! | `POST /dead-letters/{id}/{channel}`, `/dead-letters/resend` | sends one again; sends all again that a filter selects. A letter that cannot leave stays | operate |
//! | `GET /dead-letters/resend` | counts the letters that a `POST` would send again | operate |
//! | `POST /dead-letters/discard` | deletes all that a filter selects | operate |
//! | `GET /blocked`, `DELETE /blocked/{name}` | lists the recipients whose address a provider has reported as gone; sends to one of them again | operate |
//! | `POST /channels/{channel}/test` | sends a test message at once, and responds with the outcome; it adds and changes no recipient | operate |
//! | `GET`, `POST /unsubscribe/{token}` | the target of links in e-mails: `GET` asks for a confirmation, `POST` opts out at once, as the button of a mail program does | |
//! | `GET /`, `/events` | the page, and its live data | read |
//! | `GET /health`, `/openapi.json` | whether the queue responds; the description of this interface as OpenAPI 3.1 | |
//!
//! A list takes a search text as `q`. If it is longer than `limit`, the header `Link` leads to its next page.
//!
//! [`Site::router`] checks the roles of tokens. Without tokens, it serves [only this machine](Access::new). The links to
//! unsubscribe are public either way.
//!
//! Errors are `application/problem+json` (RFC 9457). Their member `error` has the same text as `detail`. A browser
//! that opens a URL gets a page instead.

use std::sync::Arc;

use axum::{
    Router,
    extract::{DefaultBodyLimit, State},
    http::{StatusCode, header},
    middleware::map_response,
    response::{IntoResponse, Response},
    routing::{delete, get, post, put},
};
use serde_json::json;
use service::{Access, Role, openapi::refuse_misleading_parameters};

use crate::{center::Center, link::Links, template::Templates};

mod contact;
mod feed;
mod idempotency;
mod json;
mod lists;
mod new_notification;
mod notifications;
mod page;
mod recipients;
mod state;
mod test_message;
mod timing;
mod unsubscribe;
mod views;

pub use contact::{ContactDetails, PushKeys, PushSubscription, QuietHours};
use json::HandlerResult;
pub(crate) use json::bare_message;
pub use new_notification::NewNotification;
use state::AppState;
use views::{BlockedView, DeadLetterView, RecurringView};

const OPENAPI: &str = include_str!("web/api.json");
const MAX_BODY_BYTES: usize = 64 << 10;

/// The parts from which the service is made.
///
/// ```no_run
/// # use std::sync::Arc;
/// # async fn example(center: notification::Center, queue: notification::Queue) -> Result<(), Box<dyn std::error::Error>> {
/// use notification::{Links, Templates, web::Site};
/// use service::{Access, PublicUrl};
///
/// let site = Site {
///     links: Links::open("http://127.0.0.1:8090", &queue).await?,
///     templates: Arc::new(Templates::new([])?),
///     center,
/// };
/// let access = Access::new(PublicUrl::parse("http://127.0.0.1:8090")?, "notifications");
/// axum::serve(tokio::net::TcpListener::bind("127.0.0.1:8090").await?, site.router(&access)).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Site {
    /// The center that sends notifications.
    pub center: Center,
    /// The templates of messages.
    pub templates: Arc<Templates>,
    /// Reads the links to unsubscribe.
    pub links: Links,
}

impl Site {
    /// The routes of the service for those whom `access` permits, and the pages `/login` and `/logout`. The
    /// table above says which role a request needs. Needs a Tokio runtime, where a task updates the page until the
    /// routes are dropped.
    pub fn router(self, access: &Access) -> Router {
        let app = AppState::new(self.center, self.templates, self.links, access.clone());
        // This task updates the live data. Its reference is weak, so it ends when the routes are dropped.
        tokio::spawn(feed::publish_until_dropped(
            Arc::downgrade(&app.center),
            app.live.clone(),
        ));

        let for_senders = Router::new()
            .route("/", get(page::show))
            .route("/events", get(events))
            .route("/notifications", post(notifications::accept))
            .route(
                "/notifications/{id}",
                get(notifications::status)
                    .put(notifications::replace)
                    .delete(notifications::cancel),
            )
            .route("/recurring", get(lists::page::<RecurringView>))
            .route(
                "/people/{name}",
                get(recipients::get).put(recipients::put).patch(recipients::patch),
            );

        let for_operators = Router::new()
            .route("/channels/{channel}/test", post(test_message::send))
            .route(
                "/people/{name}/opt-outs/{category}/{channel}",
                put(recipients::opt_out).delete(recipients::opt_in),
            )
            .route("/dead-letters", get(lists::page::<DeadLetterView>))
            .route(
                "/dead-letters/resend",
                get(lists::preview_send_all_again).post(lists::send_all_again),
            )
            .route("/dead-letters/discard", post(lists::discard))
            .route("/dead-letters/{id}/{channel}", post(lists::send_again))
            .route("/blocked", get(lists::page::<BlockedView>))
            .route("/blocked/{name}", delete(lists::unblock));

        let protect =
            |routes, read, write| access.guard(refuse_misleading_parameters(routes, OPENAPI), read, write);
        let routes = Router::new()
            .route("/health", get(health))
            .route("/openapi.json", get(openapi))
            .route(
                "/unsubscribe/{token}",
                get(unsubscribe::confirm).post(unsubscribe::opt_out),
            )
            .merge(protect(for_senders, Role::Read, Role::Write))
            .merge(protect(for_operators, Role::Operate, Role::Operate))
            .fallback(async || json::not_found("page; check that the link is complete"))
            .layer(DefaultBodyLimit::max(MAX_BODY_BYTES))
            .layer(map_response(json::as_problem))
            .with_state(app)
            .merge(access.login("Notifications"));
        access.show_problems(routes)
    }
}

async fn events(State(app): State<AppState>) -> Response {
    app.live.events()
}

async fn openapi() -> Response {
    ([(header::CONTENT_TYPE, "application/json")], OPENAPI).into_response()
}

async fn health(State(app): State<AppState>) -> HandlerResult {
    // The counts are not needed: the call only shows that the queue responds.
    app.center.queue().counts().await?;
    Ok(json::response(StatusCode::OK, &json!({ "status": "ok" })))
}
