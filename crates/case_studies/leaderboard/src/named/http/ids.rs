//! Finds the participant whom a typed id means.
//!
//! The spaces around an id are dropped, unless a participant has exactly this id. A season starts empty, so the
//! participants of the one before count too.

use std::{collections::HashSet, sync::Arc};

use axum::http::StatusCode;
use backends::Result;
use service::{Problem, SearchText, quote, resolve_name, trim_name};
use tokio::task::JoinSet;

use super::{Service, problems::from_store};
use crate::{Batch, BoardInfo, DynStore, Entry, Row, backend::Query, named::search::find};

/// The ids that are looked up at the same time.
const MAX_CONCURRENT_LOOKUPS: usize = 100;
/// The participants that a refusal offers.
const MAX_OFFERED: usize = 5;

/// Returns `batch` with the ids that are meant. It asks the store only if an id has spaces around it.
pub(super) async fn resolve(service: &Service, board: &str, batch: Batch) -> Result<Batch, Problem> {
    let ids = batch.iter().map(|entry| entry.id);
    let padded: HashSet<&str> = ids.filter(|id| trim_name(id) != *id).collect();
    if padded.is_empty() {
        return Ok(batch);
    }

    let board = Arc::new(service.board(board).await?);
    let mut stored = HashSet::new();
    for ids in Vec::from_iter(padded).chunks(MAX_CONCURRENT_LOOKUPS) {
        let mut lookups = JoinSet::new();
        for id in ids {
            let (boards, board, id) = (Arc::clone(&service.boards), Arc::clone(&board), (*id).to_owned());
            lookups.spawn(async move { (is_known(&*boards, &board, &id).await, id) });
        }
        for (is_known, id) in lookups.join_all().await {
            stored.extend(is_known.map_err(from_store)?.then_some(id));
        }
    }

    let mut resolved = Batch::with_decimals(batch.decimals());
    for entry in batch.iter() {
        let id = resolve_name(entry.id, |id| stored.contains(id));
        resolved.push(Entry { id, ..entry }).map_err(from_store)?;
    }
    Ok(resolved)
}

/// The id that `typed` means in the table of one season.
pub(super) async fn resolve_in_season<'a>(
    service: &Service,
    board: &str,
    season: u32,
    typed: &'a str,
) -> Result<&'a str> {
    let is_stored = trim_name(typed) != typed && has_points(&*service.boards, board, season, typed).await?;
    Ok(resolve_name(typed, |_| is_stored))
}

/// Refuses a new id that is the name of another participant, or looks like their id, since a person who types it
/// most likely means that one. A different name in the entry shows that a new participant is meant.
pub(super) async fn refuse_lookalike(
    service: &Service,
    board: &str,
    entry: Entry<'_>,
) -> Result<(), Problem> {
    let has_own_name = entry
        .name
        .is_some_and(|name| !SearchText::new(entry.id).is_all_of(name));
    if has_own_name {
        return Ok(());
    }

    let board = service.board(board).await?;
    let others = lookalikes(&*service.boards, &board, entry.id)
        .await
        .map_err(from_store)?;
    if others.is_empty() {
        return Ok(());
    }

    let describe = |row: &Row| match &row.name {
        Some(name) => format!("{name} has the id {}", quote(&row.id)),
        None => format!("there is the id {}", quote(&row.id)),
    };
    let others: Vec<String> = others.iter().map(describe).collect();
    let detail = format!(
        "Nothing was reported. Nobody has the id {}, but {}. Enter that id, or give a new participant another name.",
        quote(entry.id),
        others.join(", and ")
    );
    Err(Problem::new(StatusCode::UNPROCESSABLE_ENTITY, detail))
}

/// The participants whose name or id is `id`, apart from case and accents. Empty if one has exactly this id.
async fn lookalikes(boards: &dyn DynStore, board: &BoardInfo, id: &str) -> Result<Vec<Row>> {
    if is_known(boards, board, id).await? {
        return Ok(Vec::new());
    }

    for season in recent_seasons(board) {
        let found = find(boards, &board.name, season, &Query::whole(id), 0, MAX_OFFERED).await?;
        if !found.rows.is_empty() {
            return Ok(found.rows);
        }
    }
    Ok(Vec::new())
}

async fn is_known(boards: &dyn DynStore, board: &BoardInfo, id: &str) -> Result<bool> {
    for season in recent_seasons(board) {
        if has_points(boards, &board.name, season, id).await? {
            return Ok(true);
        }
    }
    Ok(false)
}

async fn has_points(boards: &dyn DynStore, board: &str, season: u32, id: &str) -> Result<bool> {
    Ok(!boards.around(board, season, id, 0).await?.is_empty())
}

/// The present season, and the one before it.
fn recent_seasons(board: &BoardInfo) -> impl Iterator<Item = u32> + use<> {
    (1..=board.season.number).rev().take(2)
}
