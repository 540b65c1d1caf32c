//! Named boards over HTTP: an API in JSON, and a live page for each board.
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
//! let access = Access::new(PublicUrl::parse("http://127.0.0.1:8090")?, "boards-token");
//! let router: axum::Router = Service::new(boards, access).router();
//! # Ok(())
//! # }
//! ```
//!
//! # Tables of points
//!
//! A table may have any common encoding, separator and number format, and titles above its header. The columns
//! `id`, `points` and `name` are found by their labels, including synonyms such as `Player` and `Score`. Without
//! a header, they must be in that order. The response lists the used and ignored columns, or all invalid lines.
//! The limits are 200 columns, 1 MiB per line, and 100,000 lines. Plain lines like `ann,300` are the fastest format.
//!
//! If a table has no header and all its names are dates, times or numbers, or all its ids are dates beside a third
//! column, its points are counted and the response has a `warning`. To read `Ann,7,3000` by its third column, add
//! `?columns=id:1,points:3`. A board's page shows the same warning to viewers who may report points, as long as its
//! leaders look like that, however they were reported.
//!
//! The wrong id column would give a plausible but wrong board, so an ambiguous table is rejected with a list of
//! the choices:
//!
//! | table | is read |
//! |---|---|
//! | `Name,Points`, `Name,Team,Points` | with the names as ids |
//! | `id,player,score` | with `player` as the name, because two participants may share a name. If `id` only numbers the rows, add `?columns=id:player` |
//! | `Group,Team,Played,Points`, `Team ID,Name,Points`, `Team,Points,Top scorer` | by team. If an unknown label follows `Team` and each team has one row, that is so even if the column holds members |
//! | `Driver,Team,Points`, `id,driver_id,points`, `Team,Name,Points`, `Player,Score,Total` | only if you choose a column: `?columns=id:Driver`, `?columns=points:Total` |
//! | `ann,"58,214"` on a board with three or more decimals, `ann,12.000` on one with fewer | only if another cell in the column shows the decimal mark |

use std::{collections::HashMap, sync::Arc};

use axum::{
    Router,
    http::StatusCode,
    middleware::from_fn_with_state,
    routing::{delete, get, post},
};
use clock::{Clock, Time, WallClock};
use parking_lot::Mutex;
use service::{
    Access, Problem, Role,
    list::{self, Listing},
    openapi::refuse_misleading_parameters,
    page::Live,
};

use crate::{BoardInfo, DynStore, Matches};

mod api;
mod changes;
mod format;
mod forms;
mod html;
mod ids;
mod json;
mod live;
mod pages;
mod points;
mod problems;

/// The OpenAPI description.
const DESCRIPTION: &str = include_str!("http/api.json");

/// The service. Reading needs the role `read`, points need `write`, and all other changes `operate`.
///
/// With [`Access::public_reading`], reading needs no token, and the scripts of any site may do it.
#[derive(Debug)]
pub struct Service {
    boards: Arc<dyn DynStore>,
    access: Access,
    clock: Arc<dyn Clock>,
    /// The event streams of the pages that browsers have open, by board.
    live: Mutex<HashMap<Box<str>, Live>>,
    /// Held while settings are read, changed and saved, so that one change does not undo another.
    settings_lock: tokio::sync::Mutex<()>,
}

impl Service {
    /// Serves these boards.
    #[must_use]
    pub fn new(boards: Arc<dyn DynStore>, access: Access) -> Self {
        Self {
            boards,
            access,
            clock: Arc::new(WallClock),
            live: Mutex::default(),
            settings_lock: tokio::sync::Mutex::default(),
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
        let service = Arc::new(self);
        let access = &service.access;

        let board_routes = Router::new()
            .route("/", get(pages::home).post(pages::create))
            .route("/boards", get(api::list))
            .route(
                "/boards/{board}",
                get(api::board)
                    .put(api::put)
                    .patch(api::patch)
                    .delete(api::remove),
            )
            .route("/boards/{board}/events", get(live::events))
            .route("/boards/{board}/seasons/{season}", delete(api::remove_season))
            .route("/boards/{board}/seasons/{season}/end", post(api::end_season))
            .route(
                "/boards/{board}/participants/{id}",
                get(api::participant).delete(api::remove_participant),
            )
            .route("/participants/{id}", delete(api::remove_everywhere));
        let point_routes = Router::new().route("/boards/{board}/points", post(api::report));

        // `guard` takes the role that reading needs, and the role that a change needs.
        let guarded = access
            .guard(board_routes, Role::Read, Role::Operate)
            .merge(access.guard(point_routes, Role::Read, Role::Write))
            // Outside of the guard, so that it can turn the 401 for a browser's form into the login page.
            .layer(from_fn_with_state(
                Arc::clone(&service),
                pages::login_after_expired_form,
            ));

        let router = guarded
            .route("/openapi.json", get(api::describe))
            .route("/boards.js", get(pages::script))
            .merge(access.login("Leaderboards"))
            .fallback(async || Problem::not_found("there is no such page"))
            .method_not_allowed_fallback(async || {
                Problem::new(
                    StatusCode::METHOD_NOT_ALLOWED,
                    "see /openapi.json for the methods of this path",
                )
            });

        let router = refuse_misleading_parameters(router, DESCRIPTION).with_state(Arc::clone(&service));
        access.show_problems(router)
    }

    fn now(&self) -> Time {
        self.clock.now()
    }

    /// The board with this name, or a 404.
    async fn board(&self, name: &str) -> Result<BoardInfo, Problem> {
        let board = self.boards.board(name, self.now()).await;
        board
            .map_err(problems::from_store)?
            .ok_or_else(|| problems::no_board(name))
    }

    /// A page of the boards whose name or title matches. It examines at most 10,000 boards.
    async fn find_boards(&self, query: &list::Query) -> Result<Listing<BoardInfo, Box<str>>, Problem> {
        const MAX_EXAMINED: usize = 10_000;

        // One more than the limit shows whether there is a next page.
        let step = if query.text.is_empty() {
            query.limit + 1
        } else {
            500
        };
        let mut after: Box<str> = query.after.as_deref().unwrap_or_default().into();
        let mut found = Vec::new();

        for _ in 0..MAX_EXAMINED / step {
            let boards = self.boards.boards(&after, step, self.now()).await;
            let boards = boards.map_err(problems::from_store)?;
            let last = boards.get(step - 1).map(|board| board.name.clone());
            found.extend(
                boards
                    .into_iter()
                    .filter(|board| query.matches([&board.name, &board.title])),
            );

            match last {
                Some(last) if found.len() <= query.limit => after = last,
                _ => return Ok(Listing::cut(found, query.limit, |board| board.name.clone())),
            }
        }

        Ok(Listing {
            items: found,
            next: Some(after),
            total: None,
        })
    }

    /// A page of rows, and the `after` of the next page if there is one.
    async fn read_rows(
        &self,
        board: &str,
        season: u32,
        after: u64,
        limit: usize,
    ) -> backends::Result<Matches> {
        // One more row shows whether there is a next page.
        let mut rows = self.boards.rows(board, season, after, limit + 1).await?;
        let next = (rows.len() > limit).then_some(after + limit as u64);
        rows.truncate(limit);
        Ok(Matches { rows, next })
    }

    /// Waits until this process has read the changes of all others, which on Kafka arrive a moment later. A
    /// change that depends on what it reads calls this first.
    async fn catch_up(&self) -> Result<(), Problem> {
        if self.boards.capability().shared {
            // The health check of the store on Kafka returns only when it has applied all that the brokers
            // have.
            self.boards.health().await?;
        }
        Ok(())
    }
}
