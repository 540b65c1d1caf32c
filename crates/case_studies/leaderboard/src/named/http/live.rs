//! Keeps the open pages of a board up to date, by server-sent events.
//!
//! One task for each board that is being watched reads its leaders regularly, and sends them to all its
//! browsers when they have changed. Otherwise it sends an empty change now and then, by which a page knows that it
//! is up to date.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use axum::extract::State;
use serde::Serialize;
use service::{page::Live, request::Names, response::HandlerResult};

use super::{
    Service,
    format::{season_end, title},
    html::{self, RowView},
};

const REFRESH_INTERVAL: Duration = Duration::from_millis(500);
/// After this many refreshes without a change, an empty one is sent. `script.js` relies on that time.
const MAX_SILENT_REFRESHES: u32 = 4;

/// What `script.js` puts into an open page.
#[derive(PartialEq, Serialize)]
struct Update {
    title: String,
    season: u32,
    ends: String,
    participants: u64,
    rows: Vec<RowView>,
    warning: &'static str,
}

/// `GET /boards/NAME/events`
pub(super) async fn events(State(service): State<Arc<Service>>, Names(name): Names<String>) -> HandlerResult {
    let name = service.board(&name).await?.name;

    let mut streams = service.live.lock();
    if let Some(live) = streams.get(&name) {
        return Ok(live.events());
    }

    let live = Live::new();
    streams.insert(name.clone(), live.clone());

    // This browser subscribes first, since the task ends as soon as it finds no viewers.
    let events = live.events();
    tokio::spawn(refresh(Arc::downgrade(&service), name, live));
    Ok(events)
}

/// Sends the leaders of a board to its open pages, until no page is open or the service ends.
async fn refresh(service: Weak<Service>, board: Box<str>, live: Live) {
    // The last update that was published. An equal one is not sent again.
    let mut last_sent = None;
    let mut silent_refreshes = 0;

    while let Some(service) = service.upgrade() {
        let update = read_update(&service, &board).await;
        let is_removed = matches!(update, Ok(None));

        // After an error of the store, the pages stay as they are until it responds again.
        if let Ok(Some(update)) = update {
            silent_refreshes += 1;
            let result = if last_sent.as_ref() == Some(&update) {
                (silent_refreshes >= MAX_SILENT_REFRESHES).then(|| live.advance(&update, &()))
            } else {
                Some(live.publish(&update))
            };

            // After a failure, the next round tries again.
            if let Some(Ok(())) = result {
                last_sent = Some(update);
                silent_refreshes = 0;
            }
        }

        {
            // Under the lock, so that no browser joins a stream that is about to end.
            let mut streams = service.live.lock();
            if is_removed || live.viewers() == 0 {
                streams.remove(&board);
                return;
            }
        }

        // The sleeping task must not keep the service alive.
        drop(service);
        tokio::time::sleep(REFRESH_INTERVAL).await;
    }
}

/// `None` if the board does not exist.
async fn read_update(service: &Service, name: &str) -> backends::Result<Option<Update>> {
    let Some(board) = service.boards.board(name, service.now()).await? else {
        return Ok(None);
    };
    let season = board.season.number;
    let rows = service.boards.rows(name, season, 0, html::PAGE_ROWS).await?;

    Ok(Some(Update {
        title: title(&board).to_owned(),
        season,
        ends: season_end(&board),
        participants: board.participants,
        rows: html::row_views(&board, &rows),
        warning: html::warning(&rows),
    }))
}
