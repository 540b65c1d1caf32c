//! The HTTP service of a center: an interface for services, links for recipients, and a page for operators.
//! Feature `http`.
//!
//! | | | role |
//! |---|---|---|
//! | `POST /notifications` | accepts an [`Order`], and answers 202 with its id | write |
//! | `GET`, `PUT`, `DELETE /notifications/{id}` | returns the state of a notification; replaces it or cancels it, as long as it has not left | read; write |
//! | `GET /recurring` | lists the notifications that are sent again and again | read |
//! | `GET`, `PUT`, `PATCH /people/{name}` | returns, replaces or changes the addresses and the quiet hours of a recipient; the answer of `GET` can be written back | read; write |
//! | `PUT`, `DELETE /people/{name}/opt-outs/{category}/{channel}` | opts out, and in again | operate |
//! | `GET /dead-letters`, `POST /dead-letters/{id}/{channel}` | lists the dead letters; sends one again | operate |
//! | `POST /channels/{channel}/test` | sends a test message at once, and answers with the outcome | operate |
//! | `GET`, `POST /unsubscribe/{token}` | the target of links in e-mails: `GET` asks for a confirmation, `POST` opts out at once, as the button of a mail program does | |
//! | `GET /`, `/events` | the page, and its live data | read |
//! | `GET /health`, `/openapi.json` | whether the queue answers; the description of this interface as `OpenAPI` 3.1 | |
//!
//! [`Site::guarded`] checks the roles of tokens. [`Site::router`] has no users: it is meant for a trusted
//! network, or for a place behind a proxy that checks permissions. Only the links to unsubscribe are meant
//! for the public.
//!
//! Beside the members of an [`Order`], a notification may have
//!
//! - `repeat`, which sends it again and again: `daily 09:00`, `weekly mon,thu 09:00`, `monthly 1 09:00` or
//!   `every 6h`, by the clocks of `zone` or of the recipient, from `at` on, and not after `until`;
//! - `digest_s`, which collects notifications to a recipient for so many seconds, and sends them as one.
//!
//! Errors are `application/problem+json` (RFC 9457). Their member `error` has the same text as `detail`.

use std::sync::Arc;

use axum::{
    Extension, Router,
    body::Bytes,
    extract::{DefaultBodyLimit, Request, State},
    http::{StatusCode, header},
    middleware::{Next, from_fn, map_response},
    response::{Html, IntoResponse, Response},
    routing::{get, post, put},
};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::json;
use service::{
    Access, PublicUrl, Role,
    page::{FOLLOW, LOGOUT, document, document_at},
    request::is_reading,
};

use super::{center::Center, invalid, link::Links, template::Templates};

mod errors;
mod feed;
mod notifications;
mod order;
mod people;
mod reach;
mod test_message;
mod unsubscribe;

pub use order::Order;
pub use reach::{PushKeys, PushSubscription, QuietHours, Reach};

/// The parts from which the service is made.
#[derive(Clone, Debug)]
pub struct Site {
    /// The center that sends notifications.
    pub center: Center,
    /// The templates of messages.
    pub templates: Arc<Templates>,
    /// Reads the links to unsubscribe.
    pub links: Links,
}

#[derive(Clone)]
struct AppState {
    site: Arc<Site>,
    live: feed::Feeds,
    /// For the links of pages, which are relative to the page without it.
    public: Option<Arc<PublicUrl>>,
    has_tokens: bool,
}

/// Whether the sender of a request may operate the service.
#[derive(Clone, Copy)]
struct IsOperator(bool);

type Answer<T = Response> = Result<T, errors::ErrorResponse>;

impl Site {
    /// The routes of the service, which anyone who reaches them may use. Needs a Tokio runtime, where a task
    /// updates the page until the routes are dropped.
    pub fn router(self) -> Router {
        self.routes(None, false, |routes, _| {
            routes
                .layer(Extension(IsOperator(true)))
                .layer(from_fn(same_site))
        })
    }

    /// The routes of the service for those whom `access` permits, and the pages `/login` and `/logout`. The
    /// table above says which role a request needs. Otherwise as [`router`](Self::router).
    pub fn guarded(self, access: &Access) -> Router {
        let public = Arc::new(access.public_url().clone());
        let routes = self.routes(Some(public), !access.is_open(), |routes, [reading, changing]| {
            let operators = access.clone();
            let marked = routes.layer(from_fn(move |mut request: Request, next: Next| {
                let is_operator = operators.permit(&request, Role::Operate).is_ok();
                request.extensions_mut().insert(IsOperator(is_operator));
                next.run(request)
            }));
            access.guard(marked, reading, changing)
        });

        routes.merge(access.login("Notifications"))
    }

    /// `protect` gets routes, and the roles that they need for reading and for changes.
    fn routes(
        self,
        public: Option<Arc<PublicUrl>>,
        has_tokens: bool,
        protect: impl Fn(Router<AppState>, [Role; 2]) -> Router<AppState>,
    ) -> Router {
        let site = Arc::new(self);
        let live = feed::Feeds::default();
        tokio::spawn(feed::follow(Arc::downgrade(&site), live.clone()));

        let senders = Router::new()
            .route("/", get(page))
            .route("/events", get(events))
            .route("/notifications", post(notifications::accept))
            .route(
                "/notifications/{id}",
                get(notifications::status)
                    .put(notifications::replace)
                    .delete(notifications::cancel),
            )
            .route("/recurring", get(notifications::recurring))
            .route(
                "/people/{name}",
                get(people::reach).put(people::update).patch(people::change),
            );

        let operators = Router::new()
            .route("/channels/{channel}/test", post(test_message::send))
            .route(
                "/people/{name}/opt-outs/{category}/{channel}",
                put(people::opt_out).delete(people::opt_in),
            )
            .route("/dead-letters", get(notifications::dead_letters))
            .route("/dead-letters/{id}/{channel}", post(notifications::send_again));

        Router::new()
            .route("/health", get(health))
            .route("/openapi.json", get(describe))
            .route(
                "/unsubscribe/{token}",
                get(unsubscribe::ask).post(unsubscribe::opt_out),
            )
            .merge(protect(senders, [Role::Read, Role::Write]))
            .merge(protect(operators, [Role::Operate; 2]))
            .fallback(async || unknown("page"))
            .layer(DefaultBodyLimit::max(64 << 10))
            .layer(map_response(errors::in_one_form))
            .with_state(AppState {
                site,
                live,
                public,
                has_tokens,
            })
    }
}

/// Refuses changes that a page of another site asks a browser for.
async fn same_site(request: Request, next: Next) -> Response {
    if is_foreign(&request) {
        return error(StatusCode::FORBIDDEN, "another site may not change anything here");
    }
    next.run(request).await
}

fn is_foreign(request: &Request) -> bool {
    let text = |name: &str| request.headers().get(name).and_then(|value| value.to_str().ok());
    let is_foreign = match (text("sec-fetch-site"), text("origin")) {
        (Some(site), _) => !matches!(site, "same-origin" | "none"),
        (None, Some(origin)) => origin.split_once("://").map(|(_, host)| host) != text("host"),
        (None, None) => false,
    };

    is_foreign && !is_reading(request.method())
}

fn answer(status: StatusCode, body: &impl Serialize) -> Response {
    let json = serde_json::to_string(body).unwrap_or_default();
    (status, [(header::CONTENT_TYPE, "application/json")], json).into_response()
}

/// An error response, which [`errors::in_one_form`] completes.
fn error(status: StatusCode, text: &str) -> Response {
    answer(status, &json!({ "error": text }))
}

fn read<T: DeserializeOwned>(body: &Bytes) -> Answer<T> {
    serde_json::from_slice(body).map_err(|error| invalid("read", error.to_string()).into())
}

fn html(app: &AppState, title: &str, body: &str) -> Response {
    const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'; img-src data:; \
                          connect-src 'self'; form-action 'self'; base-uri 'self'; frame-ancestors 'none'";

    let headers = [
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::REFERRER_POLICY, "no-referrer"),
    ];

    let page = match &app.public {
        Some(public) => document_at(public, title, body),
        None => document(title, body),
    };
    (headers, Html(page)).into_response()
}

async fn page(State(app): State<AppState>) -> Response {
    let page = include_str!("web/page.html");
    let page = page.replace("{{logout}}", if app.has_tokens { LOGOUT } else { "" });
    let body = format!("<script>\n{FOLLOW}</script>\n{page}");
    html(&app, "Notifications", &body)
}

async fn events(
    State(app): State<AppState>,
    Extension(IsOperator(is_operator)): Extension<IsOperator>,
) -> Response {
    app.live.events(is_operator)
}

async fn describe() -> Response {
    (
        [(header::CONTENT_TYPE, "application/json")],
        include_str!("web/api.json"),
    )
        .into_response()
}

async fn health(State(app): State<AppState>) -> Answer {
    app.site.center.queue().counts().await?;
    Ok(answer(StatusCode::OK, &json!({ "status": "ok" })))
}

fn unknown(what: &str) -> Response {
    error(StatusCode::NOT_FOUND, &format!("there is no such {what}"))
}
