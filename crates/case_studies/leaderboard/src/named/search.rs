//! Finds participants by a part of their name. It reads the table of a season page by page, so it works on
//! every store, and never blocks reports of new points for long. A *place* is the position of a row in that
//! table, counted from 1.

use backends::Result;

use super::query::Query;
use crate::{DynStore, Row};

/// The rows that are read at once.
const PAGE_ROWS: usize = 1_000;
/// The pages that one call reads at most.
const MAX_PAGES: usize = 100;

/// The result of a [`search`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Matches {
    /// The rows that match, in the order of their places.
    pub rows: Vec<Row>,
    /// The `after` for a further call; `None` if the end of the table was reached.
    pub next: Option<u64>,
}

/// Finds up to `max` participants of a season who have each word of `text` in their name or id, whatever its
/// case and accents are.
///
/// A call examines at most 100,000 rows, from the first one after the place `after`. [`Matches::next`] says
/// where to continue. A participant whose place changes meanwhile may be missed, or found twice.
///
/// Cancel safe.
///
/// # Errors
///
/// Fails if [`Store::rows`](crate::backend::Store::rows) does.
pub async fn search(
    boards: &dyn DynStore,
    board: &str,
    season: u32,
    text: &str,
    after: u64,
    max: usize,
) -> Result<Matches> {
    find(boards, board, season, &Query::part(text), after, max).await
}

pub(crate) async fn find(
    boards: &dyn DynStore,
    board: &str,
    season: u32,
    query: &Query,
    mut after: u64,
    max: usize,
) -> Result<Matches> {
    let mut rows = Vec::new();

    for _ in 0..MAX_PAGES {
        let page = boards
            .matching_rows(board, season, query, after, PAGE_ROWS)
            .await?;

        for row in page.rows {
            // This match is one too many, so the next call has to begin with it.
            if rows.len() == max {
                return Ok(Matches {
                    rows,
                    next: Some(row.position - 1),
                });
            }
            rows.push(row);
        }

        let Some(next) = page.next else {
            return Ok(Matches { rows, next: None });
        };
        after = next;
        // A store in memory never waits, so other tasks would not run.
        tokio::task::yield_now().await;
    }

    Ok(Matches {
        rows,
        next: Some(after),
    })
}
