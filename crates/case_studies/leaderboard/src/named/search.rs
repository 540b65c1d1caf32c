//! Finds participants by a part of their name. It reads the table of a season page by page, so it works on
//! every store, and never blocks reports of new points for long. A *place* is the position of a row in that
//! table, counted from 1.

use backends::Result;

use crate::{DynStore, Row};

/// The rows that are read at once.
const PAGE_ROWS: usize = 1_000;
/// The pages that one call reads at most.
const MAX_PAGES: usize = 100;

/// The result of a [`search`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Matches {
    /// The rows that match, in the order of their places.
    pub rows: Vec<Row>,
    /// The `after` for a further call; `None` if the end of the table was reached.
    pub next: Option<u64>,
}

/// Finds up to `max` participants of a season whose name or id contains `text`, in upper or lower case.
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
    mut after: u64,
    max: usize,
) -> Result<Matches> {
    let text = fold_case(text.trim());
    let mut rows = Vec::new();

    for _ in 0..MAX_PAGES {
        let page = boards.rows(board, season, after, PAGE_ROWS).await?;
        let is_last_page = page.len() < PAGE_ROWS;
        after += page.len() as u64;

        for row in page.into_iter().filter(|row| is_match(row, &text)) {
            // This match is one too many, so the next call has to begin with it.
            if rows.len() == max {
                return Ok(Matches {
                    rows,
                    next: Some(row.place - 1),
                });
            }
            rows.push(row);
        }

        if is_last_page {
            return Ok(Matches { rows, next: None });
        }
        // A store in memory never waits, so other tasks would not run.
        tokio::task::yield_now().await;
    }

    Ok(Matches {
        rows,
        next: Some(after),
    })
}

fn is_match(row: &Row, text: &str) -> bool {
    let name = row.name.as_deref().unwrap_or_default();
    fold_case(name).contains(text) || fold_case(&row.id).contains(text)
}

/// Upper case, since in lower case `ß` differs from `ss`, and a Greek sigma has two forms.
fn fold_case(text: &str) -> String {
    text.to_uppercase()
}
