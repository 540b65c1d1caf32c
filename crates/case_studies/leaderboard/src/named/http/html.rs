//! The pieces of HTML of which the pages consist. Links are relative to the public URL of the service.
//!
//! The name of a board has no characters that need escaping; all other text goes through [`Text`], which
//! escapes it. A *place* is the position of a row in a table, from 1. The results of `write!` are ignored,
//! because writing to a `String` cannot fail.

use std::fmt::Write;

use service::page::{Text, grouped};
use url::form_urlencoded::byte_serialize;

use super::{
    format::{grouped_points, plain_points, season_end, title},
    points,
};
use crate::{BoardInfo, Row};

/// The number of rows on a page.
pub(super) const PAGE_ROWS: usize = 50;

/// Long names wrap, so that the points stay on the screen of a phone.
pub(super) const STYLE: &str = "<style>td.name { overflow-wrap: anywhere; width: 100%; } \
    td.number { white-space: nowrap; } header form, header .login { margin-left: auto; } \
    @media (max-width: 30rem) { th, td { padding-inline: .3rem; } }</style>\n";

/// The table of all boards.
pub(super) fn board_list(boards: &[BoardInfo], has_more: bool) -> String {
    let Some(last) = boards.last() else {
        return "<p class=\"card soft\">No boards yet.</p>\n".to_owned();
    };

    let mut html = "<section class=\"card\"><div class=\"scroll\"><table>\n<tr><th>Board</th>\
        <th class=\"number\">Participants</th><th>Season</th><th>Ends</th></tr>\n"
        .to_owned();
    for board in boards {
        let _ = writeln!(
            html,
            "<tr><td class=\"name\"><a href=\"boards/{}\">{}</a></td><td class=\"number\">{}</td><td>{}</td>\
             <td style=\"min-width: min(12rem, 15vw)\">{}</td></tr>",
            board.name,
            Text(title(board)),
            grouped(board.participants),
            board.season.number,
            season_end(board),
        );
    }
    html += "</table></div>";

    if has_more {
        let _ = write!(
            html,
            "<p><a href=\"boards?after={}\">More boards</a></p>",
            last.name
        );
    }
    html + "</section>\n"
}

/// The first steps with the API.
pub(super) fn api_card(public_url: impl std::fmt::Display) -> String {
    let url = Text(public_url);
    format!(
        "<section class=\"card\"><h2>From a program</h2>\n<pre class=\"scroll\">curl -X PUT {url}/boards/game\n\
         curl {url}/boards/game/points \\\n  -d 'id=ann&amp;points=300'\ncurl {url}/boards/game</pre>\n\
         <p><a href=\"openapi.json\">Description of the API</a></p></section>\n"
    )
}

/// What stands above the table of a season.
pub(super) fn season_summary(board: &BoardInfo, season: u32) -> String {
    if season != board.season.number {
        let name = &board.name;
        return format!(
            "<p>Final table of season {season}. <a href=\"boards/{name}\">Present season</a></p>\n"
        );
    }

    format!(
        "<dl class=\"figures\"><div><dt>Participants</dt><dd id=\"participants\">{}</dd></div>\
         <div><dt>Season</dt><dd>{season}</dd></div><div><dt>Ends</dt><dd>{}</dd></div></dl>\n",
        grouped(board.participants),
        season_end(board),
    )
}

/// The rows of a table. That of the participant `highlighted` is bold.
pub(super) fn rows(board: &BoardInfo, rows: &[Row], highlighted: Option<&str>) -> String {
    let mut html = String::new();
    for row in rows {
        let mut name = Text(row.name.as_deref().unwrap_or(&row.id)).to_string();
        if highlighted == Some(&*row.id) {
            name = format!("<strong>{name}</strong>");
        }

        let _ = write!(
            html,
            "<tr><td class=\"number\">{}</td><td class=\"name\">{name}</td><td class=\"number\">{}</td></tr>",
            grouped(row.rank),
            grouped_points(row.points, board.options.decimals),
        );
    }

    html
}

/// The text of the warning that these rows seem to come from the wrong columns of a table. It is usually empty.
pub(super) fn warning(rows: &[Row]) -> &'static str {
    points::warning(rows.iter().map(|row| (&*row.id, row.name.as_deref()))).unwrap_or_default()
}

/// What follows the rows after the place `after`: links to other pages, or a note that there are no rows.
pub(super) fn paging(board: &BoardInfo, season: u32, after: u64, rows: &[Row]) -> String {
    let mut html = if after > 0 {
        first_page_link(board, season)
    } else {
        String::new()
    };

    match rows.last() {
        Some(last) if rows.len() == PAGE_ROWS => {
            let path = season_path(board, season);
            let _ = write!(html, "<a href=\"{path}&amp;after={}\">Next page</a>", last.place);
        }
        None if after == 0 => {
            let yet = if season == board.season.number { " yet" } else { "" };
            let _ = write!(html, "<p class=\"soft\">No points{yet}.</p>");
        }
        // The last page has no link to a next one.
        _ => {}
    }

    html
}

pub(super) fn first_page_link(board: &BoardInfo, season: u32) -> String {
    format!("<a href=\"{}\">First page</a> ", season_path(board, season))
}

/// The link that continues a search for `text` after a place.
pub(super) fn search_link(board: &BoardInfo, season: u32, text: &str, after: u64) -> String {
    let path = season_path(board, season);
    let text: String = byte_serialize(text.as_bytes()).collect();
    format!(
        "<a href=\"{path}&amp;q={text}&amp;after={after}\">Search after place {}</a>",
        grouped(after)
    )
}

pub(super) fn search_form(board: &BoardInfo, season: u32) -> String {
    format!(
        "<form class=\"card\" action=\"boards/{}\"><h2>Find a participant</h2>\
         <input type=\"hidden\" name=\"season\" value=\"{season}\">\
         <label for=\"participant\">Name or id</label><input id=\"participant\" name=\"q\" required autocomplete=\"off\">\
         <p><button>Find</button></p></form>\n",
        board.name
    )
}

pub(super) fn report_form(board: &BoardInfo) -> String {
    format!(
        "<form class=\"card\" id=\"report\" method=\"post\" action=\"boards/{}/points\"><h2>Report points</h2>\
         <label for=\"id\">Id</label><input id=\"id\" name=\"id\" required maxlength=\"128\" autocomplete=\"off\">\
         <label for=\"points\">Points</label><input id=\"points\" name=\"points\" type=\"number\" step=\"{}\" required>\
         <label for=\"shown\">Name</label><input id=\"shown\" name=\"name\" maxlength=\"100\" autocomplete=\"off\">\
         <p><button>Report</button></p></form>\n",
        board.name,
        // The `step` of the input: the smallest amount that the board stores, such as 0.01.
        plain_points(1, board.options.decimals),
    )
}

/// The link to the season before `season`.
pub(super) fn earlier_season_card(board: &BoardInfo, season: u32) -> String {
    let earlier = season - 1;
    format!(
        "<section class=\"card\"><h2>Earlier seasons</h2><p><a href=\"{}\">Final table of season {earlier}</a></p></section>\n",
        season_path(board, earlier)
    )
}

fn season_path(board: &BoardInfo, season: u32) -> String {
    format!("boards/{}?season={season}", board.name)
}
