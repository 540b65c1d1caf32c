//! A web page with live leaders. Feature `http`.
//!
//! | path | what |
//! |---|---|
//! | `/` | the page |
//! | `/events` | its event stream: first all leaders, then the places that changed |
//! | `/participants/NUMBER` | the points and the rank of a participant, as JSON |

use std::sync::Arc;

use axum::{Json, Router, extract::Path, http::StatusCode, response::Html, routing::get};
use parking_lot::Mutex;
use serde::Serialize;
use service::page::{FOLLOW, Live, document};

use super::{Board, Place, Podium, Score, Standing};

/// The content of the page. Clones share it.
#[derive(Clone)]
pub struct Page(Arc<Inner>);

struct Inner {
    live: Live,
    podium: Podium,
    name: Box<Name>,
    /// Serializes updates, so that they are sent in order.
    turn: Mutex<()>,
}

type Name = dyn Fn(u32) -> String + Send + Sync;

/// A figure above the leaders: its label, and its value with the unit.
pub type Figure = (&'static str, String);

/// A leader as the browser gets it.
#[derive(Serialize)]
struct Entry {
    place: usize,
    participant: u32,
    name: String,
    points: u32,
}

#[derive(Serialize)]
struct Snapshot<'a> {
    entries: Vec<Entry>,
    figures: &'a [Figure],
}

#[derive(Serialize)]
struct SearchResult {
    name: String,
    rank: u64,
    points: u32,
}

impl Page {
    /// Creates a page; `name` gives the name of a participant.
    #[must_use]
    pub fn new(name: impl Fn(u32) -> String + Send + Sync + 'static) -> Self {
        let shared = Inner {
            live: Live::new(),
            podium: Podium::default(),
            name: Box::new(name),
            turn: Mutex::default(),
        };
        Self(Arc::new(shared))
    }

    /// Sends the leaders and the figures to all browsers. What has not changed is not sent again.
    ///
    /// # Errors
    ///
    /// Returns an error if they cannot be written as JSON.
    pub fn show(&self, leaders: Vec<Score>, figures: &[Figure]) -> serde_json::Result<()> {
        let shared = &*self.0;
        let _turn = shared.turn.lock();

        let entry = |Place { place, score }: Place| {
            let Score { points, participant } = score;
            Entry {
                place,
                participant,
                name: (shared.name)(participant),
                points,
            }
        };

        let all = leaders
            .iter()
            .enumerate()
            .map(|(place, score)| entry(Place { place, score: *score }))
            .collect();

        let all = Snapshot {
            entries: all,
            figures,
        };
        let changed = shared.podium.show(leaders).into_iter().map(entry).collect();

        shared.live.advance(
            &all,
            &Snapshot {
                entries: changed,
                figures,
            },
        )
    }

    /// The leaders, for other followers.
    #[must_use]
    pub fn podium(&self) -> &Podium {
        &self.0.podium
    }

    /// The router that serves the paths of the page. It looks up single participants on `board`.
    pub fn router(&self, board: impl Board + 'static) -> Router {
        let live = self.0.live.clone();
        let page = self.clone();
        let board = Arc::new(board);
        let html = document(
            "Leaderboard",
            &format!("{BODY}<script>\n{FOLLOW}{SCRIPT}</script>"),
        );

        Router::new()
            .route("/", get(move || async { Html(html) }))
            .route("/events", get(move || async move { live.events() }))
            .route(
                "/participants/{number}",
                get(move |Path(participant): Path<u32>| async move { page.find(&*board, participant).await }),
            )
    }

    async fn find(&self, board: &impl Board, participant: u32) -> Result<Json<SearchResult>, StatusCode> {
        let standing = board
            .standing(participant)
            .await
            .map_err(|_| StatusCode::SERVICE_UNAVAILABLE)?;
        let Standing { rank, points } = standing.ok_or(StatusCode::NOT_FOUND)?;

        Ok(Json(SearchResult {
            name: (self.0.name)(participant),
            rank,
            points,
        }))
    }
}

backends::impl_debug!(Page { live: 0.live });

const BODY: &str = include_str!("page/body.html");
const SCRIPT: &str = include_str!("page/script.js");
