//! Named boards over HTTP: an API in JSON, and a live page for each board. Feature `http`.
//!
//! `/openapi.json` describes the API. A browser gets a page under the same URL as a program gets JSON.
//!
//! ```
//! use leaderboard::http::Service;
//! use service::{Access, PublicUrl};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> backends::Result<()> {
//! let backend = backends::Backend::open("memory:").await?;
//! let boards = leaderboard::open(&backend, "boards").await?;
//! let access = Access::new(PublicUrl::parse("https://example.com/boards")?, "boards-token");
//! let router: axum::Router = Service::new(boards, access).router();
//! # Ok(())
//! # }
//! ```

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
    time::Duration,
};

use axum::{
    Router,
    extract::Request,
    http::{StatusCode, header},
    response::{IntoResponse, Response},
    routing::{get, post},
};
use backends::{Error, ErrorKind, Result};
use clock::{Clock, Time, WallClock};
use parking_lot::Mutex;
use service::{
    Access, Problem, Role,
    page::Live,
    response::{Answer, with_header},
};

use super::{BoardInfo, DynStore};

mod api;
mod pages;
mod points;

/// The service. Reading needs the role `read`, points need `write`, and all other changes `operate`.
#[derive(Debug)]
pub struct Service {
    boards: Arc<dyn DynStore>,
    access: Access,
    clock: Arc<dyn Clock>,
    /// The pages that browsers have open, by board.
    live: Mutex<HashMap<Box<str>, Live>>,
}

type App = Arc<Service>;

/// The interval at which open pages are brought up to date.
const LIVE: Duration = Duration::from_millis(500);

impl Service {
    /// Serves these boards.
    #[must_use]
    pub fn new(boards: Arc<dyn DynStore>, access: Access) -> Self {
        Self {
            boards,
            access,
            clock: Arc::new(WallClock),
            live: Mutex::default(),
        }
    }

    /// Sets the clock that ends seasons. The default is the wall clock.
    #[must_use]
    pub fn clock(self, clock: impl Clock) -> Self {
        Self {
            clock: Arc::new(clock),
            ..self
        }
    }

    /// The router. It needs the addresses of clients: serve it with
    /// `into_make_service_with_connect_info::<SocketAddr>()`.
    pub fn router(self) -> Router {
        let access = self.access.clone();
        let operated = Router::new()
            .route("/", get(pages::home).post(pages::create))
            .route("/boards", get(api::list))
            .route(
                "/boards/{board}",
                get(api::board).put(api::save).delete(api::remove),
            )
            .route(
                "/boards/{board}/participants/{id}",
                get(api::participant).delete(api::remove_participant),
            )
            .route("/boards/{board}/events", get(pages::events));

        let written = Router::new().route("/boards/{board}/points", post(api::report));
        access
            .guard(operated, Role::Read, Role::Operate)
            .merge(access.guard(written, Role::Read, Role::Write))
            .route("/openapi.json", get(api::describe))
            .route("/boards.js", get(pages::script))
            .merge(access.login("Leaderboards"))
            .fallback(async || Problem::not_found("there is no such page"))
            .method_not_allowed_fallback(async || {
                Problem::new(
                    StatusCode::METHOD_NOT_ALLOWED,
                    "see /openapi.json for the methods of this path",
                )
            })
            .with_state(Arc::new(self))
    }

    fn now(&self) -> Time {
        self.clock.now()
    }

    async fn board(&self, name: &str) -> Result<BoardInfo, Problem> {
        let board = self.boards.board(name, self.now()).await.map_err(problem)?;
        board.ok_or_else(|| no_board(name))
    }

    /// The events of the page of a board. One task serves all browsers that have it open.
    fn follow(self: &Arc<Self>, board: &BoardInfo) -> Response {
        let mut open = self.live.lock();
        if let Some(live) = open.get(&board.name) {
            return live.events();
        }

        let live = Live::new();
        open.insert(board.name.clone(), live.clone());

        // The first browser follows before the task looks for browsers.
        let events = live.events();
        tokio::spawn(keep_live(Arc::downgrade(self), board.name.clone(), live));
        events
    }
}

/// Sends the leaders of a board to its open pages, until no page is open or the service ends.
async fn keep_live(service: Weak<Service>, board: Box<str>, live: Live) {
    let mut shown = String::new();
    loop {
        let Some(service) = service.upgrade() else { return };
        match service.boards.board(&board, service.now()).await {
            Ok(Some(info)) => {
                if let Ok(state) = pages::state(&service, &info).await
                    && let Ok(text) = serde_json::to_string(&state)
                    && shown != text
                    && live.publish(&state).is_ok()
                {
                    shown = text;
                }
            }
            // The browsers ask for the board again, and learn that it is gone.
            Ok(None) => {
                service.live.lock().remove(&board);
                return;
            }
            // The pages resume once the storage answers.
            Err(_) => {}
        }

        {
            let mut open = service.live.lock();
            if live.viewers() == 0 {
                open.remove(&board);
                return;
            }
        }

        drop(service);
        tokio::time::sleep(LIVE).await;
    }
}

/// Reads the body of a request.
async fn body(request: Request) -> Result<axum::body::Bytes, Problem> {
    const MOST: usize = 8 << 20;

    let body = axum::body::to_bytes(request.into_body(), MOST).await;
    body.map_err(|_| {
        Problem::new(
            StatusCode::PAYLOAD_TOO_LARGE,
            "a request has at most 8 MiB, and must arrive completely",
        )
    })
}

fn no_board(name: &str) -> Problem {
    let detail = format!("there is no board {name:?}; PUT /boards/NAME creates one");
    Problem::not_found(detail)
}

/// The response to an error of the boards.
fn problem(error: Error) -> Problem {
    match error.kind() {
        ErrorKind::Invalid => Problem::bad_request(reason(&error)),
        _ => error.into(),
    }
}

/// The text of an error without its kind.
fn reason(error: &Error) -> String {
    let text = error.to_string();
    text.strip_suffix(" (invalid)").map(str::to_owned).unwrap_or(text)
}

/// Says that a response depends on the header `Accept`: the same URL is a page for browsers, and JSON for
/// programs.
fn negotiated(response: Response) -> Response {
    with_header(response, header::VARY, "accept")
}

/// A page for a browser, and `application/problem+json` for a program.
fn finish(is_page: bool, service: &Service, answer: Answer) -> Response {
    answer.unwrap_or_else(|problem| {
        if is_page {
            pages::problem(service, &problem)
        } else {
            problem.into_response()
        }
    })
}
