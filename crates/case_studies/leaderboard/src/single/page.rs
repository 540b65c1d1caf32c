//! A web page with the live leaders of a single [`Board`].
//!
//! | path | what |
//! |---|---|
//! | `/` | the page |
//! | `/events` | its event stream: first all leaders, then the places that changed |
//! | `/participants/NUMBER` | the points and the rank of a participant, as JSON |

use std::sync::Arc;

use axum::{Json, Router, extract::Path, http::StatusCode, response, routing::get};
use maud::{Html, html};
use parking_lot::Mutex;
use serde::Serialize;
use service::page::{Live, document, script, style};

use crate::{Board, Podium, Rank, Score, Standing};

/// The content of the page. Clones share it.
#[derive(Clone)]
pub struct Page(Arc<Inner>);

struct Inner {
    /// The event stream of all browsers.
    live: Live,
    /// The leaders that were shown last.
    podium: Podium,
    name_of: Box<NameOf>,
    /// Serializes updates, so that they are sent in order.
    update_lock: Mutex<()>,
}

type NameOf = dyn Fn(u32) -> String + Send + Sync;

/// A figure above the leaders: its label, and its value with the unit.
pub type Figure = (&'static str, String);

/// A leader as the browser gets it.
#[derive(Serialize)]
struct Leader {
    place: usize,
    participant: u32,
    name: String,
    points: u32,
}

/// An event for browsers: all leaders, or those that changed.
#[derive(Serialize)]
struct Snapshot<'a> {
    entries: Vec<Leader>,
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
        let inner = Inner {
            live: Live::new(),
            podium: Podium::default(),
            name_of: Box::new(name),
            update_lock: Mutex::default(),
        };
        Self(Arc::new(inner))
    }

    /// Sends the leaders and the figures to all browsers. What has not changed is not sent again.
    ///
    /// # Errors
    ///
    /// Returns an error if they cannot be written as JSON.
    pub fn show(&self, leaders: Vec<Score>, figures: &[Figure]) -> serde_json::Result<()> {
        let inner = &*self.0;
        let _updating = inner.update_lock.lock();

        let places = leaders.iter().enumerate().map(|(place, score)| Rank {
            rank: place,
            score: *score,
        });
        let state = self.snapshot(places, figures);
        let changed_places = inner.podium.show(leaders);
        let change = self.snapshot(changed_places, figures);

        // A browser gets the whole state first, and then the changes.
        inner.live.advance(&state, &change)
    }

    fn snapshot<'a>(&self, places: impl IntoIterator<Item = Rank>, figures: &'a [Figure]) -> Snapshot<'a> {
        let entries = places.into_iter().map(|Rank { rank: place, score }| Leader {
            place,
            participant: score.participant,
            name: (self.0.name_of)(score.participant),
            points: score.points,
        });

        Snapshot {
            entries: entries.collect(),
            figures,
        }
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
        let html = document("Leaderboard", &body());

        Router::new()
            .route("/", get(move || async { response::Html(html) }))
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
            name: (self.0.name_of)(participant),
            rank,
            points,
        }))
    }
}

backends::impl_debug!(Page { live: 0.live });

/// The script fills it.
fn body() -> Html {
    html! {
        (style(include_str!("page/style.css")))
        header { h1 { "Leaderboard" } span #link .soft role="status" { "connecting" } }
        dl.figures #figures {}
        div.columns {
            section.card { h2 { "In the lead" } ol #board {} }
            section.card {
                h2 { "Find a participant" }
                form #find {
                    div {
                        label for="number" { "Number" }
                        input #number inputmode="numeric" autocomplete="off" required;
                    }
                    button { "Find" }
                }
                p #found role="status" {}
            }
        }
        template #row { li { span.rank {} span.name {} span.move {} span.points {} } }
        (script(&[include_str!("page/script.js")]))
    }
}
