//! The pieces of HTML of which the pages consist, apart from forms. Links are relative to the public URL of the service.

use maud::{Html, html};
use serde::Serialize;
use service::{PublicUrl, page::grouped};

use super::{
    format::{grouped_points, season_end, title},
    points,
};
use crate::{BoardInfo, Row};

/// The number of rows on a page.
pub(super) const PAGE_ROWS: usize = 50;

/// A row as a page shows it. `script.js` makes the same markup of it as [`table`] does.
#[derive(PartialEq, Serialize)]
pub(super) struct RowView {
    id: Box<str>,
    rank: String,
    name: Box<str>,
    points: String,
    /// Whether another row looks the same, so that only the ids tell them apart.
    shows_id: bool,
}

pub(super) fn row_views(board: &BoardInfo, rows: &[Row]) -> Vec<RowView> {
    fn name(row: &Row) -> &str {
        row.name.as_deref().unwrap_or(&row.id)
    }

    let view = |row: &Row| RowView {
        id: row.id.clone(),
        rank: grouped(row.rank),
        name: name(row).into(),
        points: grouped_points(row.points, board.options.decimals),
        shows_id: rows
            .iter()
            .any(|other| other.id != row.id && name(other) == name(row)),
    };
    rows.iter().map(view).collect()
}

/// The table of a season. The row of the participant `highlighted` is bold. With `shows_ids`, each name has its
/// id beside it.
pub(super) fn table(rows: &[RowView], highlighted: Option<&str>, shows_ids: bool) -> Html {
    html! {
        table {
            thead { tr { th.number { "Rank" } th { "Name" } th.number { "Points" } } }
            tbody #rows {
                @for row in rows {
                    tr data-key=(row.id) {
                        td.number { (row.rank) }
                        td.name {
                            @if highlighted == Some(&row.id) { strong { (row.name) } } @else { (row.name) }
                            @if row.shows_id || (shows_ids && row.name != row.id) { span.soft { " (" (row.id) ")" } }
                        }
                        td.number { (row.points) }
                    }
                }
            }
        }
    }
}

pub(super) fn board_table(boards: &[BoardInfo]) -> Html {
    html! {
        table {
            thead { tr { th { "Board" } th.number { "Participants" } th { "Season" } th { "Ends" } } }
            tbody {
                @for board in boards {
                    tr {
                        td.name { a href={ "boards/" (board.name) } { (title(board)) } }
                        td.number { (grouped(board.participants)) }
                        td { (board.season.number) }
                        td.ends { (season_end(board)) }
                    }
                }
            }
        }
    }
}

/// The first steps with the API.
pub(super) fn api_card(url: &PublicUrl) -> Html {
    html! {
        section.card {
            h2 { "From a program" }
            pre.scroll {
                "curl -X PUT " (url) "/boards/game\n"
                "curl " (url) "/boards/game/points \\\n  -d 'id=ann&points=300'\n"
                "curl " (url) "/boards/game"
            }
            p { a href="openapi.json" { "Description of the API" } }
        }
    }
}

/// What stands above the table of a season.
pub(super) fn season_summary(board: &BoardInfo, season: u32) -> Html {
    html! {
        @if season == board.season.number {
            dl.figures {
                div { dt { "Participants" } dd #participants { (grouped(board.participants)) } }
                div { dt { "Season" } dd #season { (season) } }
                div { dt { "Ends" } dd #ends { (season_end(board)) } }
            }
        } @else {
            p { "Final table of season " (season) ". " a href={ "boards/" (board.name) } { "Present season" } }
        }
    }
}

/// The link to the season before `season`. It is hidden in the first one, until the script shows it.
pub(super) fn earlier_season_card(board: &BoardInfo, season: u32) -> Html {
    let earlier = season.saturating_sub(1);

    html! {
        section.card #earlier hidden[earlier == 0] {
            h2 { "Earlier seasons" }
            p { a href={ "boards/" (board.name) "?season=" (earlier) } { "Final table of season " (earlier) } }
        }
    }
}

/// The text of the warning that these rows seem to come from the wrong columns of a table. It is usually empty.
pub(super) fn warning(rows: &[Row]) -> &'static str {
    points::warning(rows.iter().map(|row| (&*row.id, row.name.as_deref()))).unwrap_or_default()
}
