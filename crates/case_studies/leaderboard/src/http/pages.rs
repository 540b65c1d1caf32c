//! The pages. They work without JavaScript; the script only brings the leaders up to date.

use std::fmt::Write;

use axum::{
    extract::{Request, State},
    http::{StatusCode, Uri, header},
    response::{IntoResponse, Response},
};
use serde::Serialize;
use service::{
    Problem,
    page::{FOLLOW, Text, grouped},
    request::{Names, parameter},
    response,
    response::{Answer, answer},
};

use super::{
    App, Service,
    api::{timestamp, title},
    body, finish, negotiated, problem as refused,
};
use crate::{BoardInfo, Row, Scoring, Settings};

const SCRIPT: &str = include_str!("script.js");

/// Allows a page to run and load only what this service provides.
const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; script-src 'self'; connect-src 'self'; img-src data:; \
                      form-action 'self'; base-uri 'self'; frame-ancestors 'none'";

/// The number of rows on a page.
const ROWS: usize = 50;
/// The number of rows before and after a participant who was looked for.
const NEAR: usize = 5;
/// The number of boards on a page.
const BOARDS: usize = 100;

/// The lengths of seasons to choose from, in seconds.
const LENGTHS: [(&str, &str); 4] = [
    ("", "no end"),
    ("86400", "a day"),
    ("604800", "a week"),
    ("2592000", "30 days"),
];

/// What open pages get.
#[derive(Serialize)]
pub(super) struct PageUpdate {
    season: u32,
    participants: String,
    rows: String,
    more: String,
}

pub(super) async fn script() -> Response {
    negotiated(answer(
        StatusCode::OK,
        "text/javascript; charset=utf-8",
        format!("{FOLLOW}{SCRIPT}").into(),
    ))
}

pub(super) async fn events(State(app): State<App>, Names(name): Names<String>) -> Answer {
    Ok(app.follow(&app.board(&name).await?))
}

pub(super) async fn state(app: &Service, board: &BoardInfo) -> backends::Result<PageUpdate> {
    let season = board.season.number;
    let rows = app.boards.rows(&board.name, season, 0, ROWS).await?;

    Ok(PageUpdate {
        season,
        participants: grouped(board.participants),
        more: more(board, season, 0, &rows),
        rows: table(&rows, None),
    })
}

pub(super) async fn home(State(app): State<App>, uri: Uri) -> Response {
    let after = parameter(&uri, "after").unwrap_or_default();
    let answer = list(&app, &after, "").await;
    finish(true, &app, answer)
}

async fn list(app: &Service, after: &str, note: &str) -> Answer {
    let boards = app
        .boards
        .boards(after, BOARDS, app.now())
        .await
        .map_err(refused)?;

    let mut html = "<header><h1>Leaderboards</h1></header>\n".to_owned();
    if !boards.is_empty() {
        html += "<section class=\"card\"><div class=\"scroll\"><table>\n<tr><th>Board</th><th class=\"number\">Participants</th>\
                 <th>Season</th><th>Ends</th></tr>\n";

        for board in &boards {
            let _ = writeln!(
                html,
                "<tr><td><a href=\"boards/{}\">{}</a></td><td class=\"number\">{}</td><td>{}</td><td>{}</td></tr>",
                board.name,
                Text(title(board)),
                grouped(board.participants),
                board.season.number,
                ends(board),
            );
        }

        html += "</table></div>";

        if let Some(last) = boards.last().filter(|_| boards.len() == BOARDS) {
            let _ = write!(
                html,
                "<p><a href=\"boards?after={}\">More boards</a></p>",
                last.name
            );
        }

        html += "</section>\n";
    }

    let options: String = LENGTHS
        .iter()
        .map(|(seconds, name)| format!("<option value=\"{seconds}\">{name}</option>"))
        .collect();
    let url = Text(app.access.public_url());

    let _ = write!(
        html,
        "<div class=\"cards\">\n<form class=\"card\" method=\"post\" action=\"./\">\n<h2>New board</h2>\n{note}\
         <label for=\"name\">Name in the URL</label>\
         <input id=\"name\" name=\"name\" required maxlength=\"64\" pattern=\"[A-Za-z0-9][A-Za-z0-9._\\-]*\" autocomplete=\"off\">\n\
         <label for=\"title\">Title</label><input id=\"title\" name=\"title\" maxlength=\"100\" autocomplete=\"off\">\n\
         <label for=\"scoring\">Points of a participant</label><select id=\"scoring\" name=\"scoring\">\
         <option value=\"highest\">the highest count</option><option value=\"sum\">are added up</option></select>\n\
         <label for=\"length\">Seasons last</label><select id=\"length\" name=\"length\">{options}</select>\n\
         <p><button>Create</button></p>\n</form>\n\
         <section class=\"card\"><h2>From a program</h2>\n<pre class=\"scroll\">curl -X PUT {url}/boards/game\n\
         curl {url}/boards/game/points \\\n  -d 'id=ann&amp;points=300'\ncurl {url}/boards/game</pre>\n\
         <p><a href=\"openapi.json\">Description of the API</a></p></section>\n</div>"
    );

    Ok(page(app, "Leaderboards", &html))
}

pub(super) async fn create(State(app): State<App>, request: Request) -> Response {
    let answer = async {
        let mut name = String::new();
        let mut settings = Settings::default();
        for (field, value) in url::form_urlencoded::parse(&body(request).await?) {
            match &*field {
                "name" => value.trim().clone_into(&mut name),
                "title" => settings.title = value.trim().into(),
                "scoring" if value == "sum" => settings.scoring = Scoring::Sum,
                "length" => {
                    let listed = LENGTHS.iter().any(|(seconds, _)| *seconds == value);
                    let seconds = value.parse().ok().filter(|_| listed);
                    settings.season_length = seconds.map(std::time::Duration::from_secs);
                }
                _ => {}
            }
        }

        let now = app.now();
        if app.boards.board(&name, now).await.map_err(refused)?.is_some() {
            let note = format!("<p class=\"bad\">There is a board {} already.</p>", Text(&name));
            let mut page = list(&app, "", &note).await?;
            *page.status_mut() = StatusCode::CONFLICT;
            return Ok(page);
        }

        app.boards.save(&name, &settings, now).await.map_err(refused)?;
        Ok(redirect(&app, &format!("boards/{name}")))
    };

    let answer = answer.await;
    finish(true, &app, answer)
}

/// The page of a board: its leaders from a place on, or a participant with its neighbours.
pub(super) async fn board(
    app: &Service,
    board: &BoardInfo,
    season: u32,
    after: u64,
    participant: Option<String>,
) -> Answer {
    let name = &*board.name;
    let sought = participant.as_deref().map(str::trim).filter(|id| !id.is_empty());
    let rows = match sought {
        Some(id) => app.boards.around(name, season, id, NEAR).await,
        None => app.boards.rows(name, season, after, ROWS).await,
    };

    let rows = rows.map_err(refused)?;
    let is_present = season == board.season.number;
    let shown = Text(title(board));
    let is_live = is_present && after == 0 && sought.is_none();
    let mut html = format!(
        "<header><h1>{shown}</h1><span id=\"link\" class=\"soft\" role=\"status\"></span><a href=\"./\">All boards</a></header>\n"
    );

    if is_present {
        let _ = writeln!(
            html,
            "<dl class=\"figures\"><div><dt>Participants</dt><dd id=\"participants\">{}</dd></div>\
             <div><dt>Season</dt><dd>{season}</dd></div><div><dt>Ends</dt><dd>{}</dd></div></dl>",
            grouped(board.participants),
            ends(board),
        );
    } else {
        let _ = writeln!(
            html,
            "<p>Final table of season {season}. <a href=\"boards/{name}\">Present season</a></p>"
        );
    }

    let live = if is_live {
        format!(" data-events=\"boards/{name}/events\"")
    } else {
        String::new()
    };

    let heading = if sought.is_some() { "Neighbours" } else { "Leaders" };
    let _ = write!(
        html,
        "<section class=\"card\"><h2>{heading}</h2>\n<div class=\"scroll\"><table>\n<thead><tr><th class=\"number\">Rank</th><th>Name</th>\
         <th class=\"number\">Points</th></tr></thead>\n<tbody id=\"rows\" data-season=\"{season}\"{live}>{}</tbody>\n</table></div>\n",
        table(&rows, sought)
    );

    let more = match sought {
        Some(id) if rows.is_empty() => format!("<p>{} has no points.</p>", Text(id)),
        Some(_) => format!("<a href=\"boards/{name}?season={season}\">First page</a>"),
        None => more(board, season, after, &rows),
    };

    let _ = write!(html, "<div id=\"more\">{more}</div>");
    let _ = write!(
        html,
        "</section>\n<div class=\"cards\">\n<form class=\"card\" action=\"boards/{name}\"><h2>Find a participant</h2>\
         <input type=\"hidden\" name=\"season\" value=\"{season}\">\
         <label for=\"participant\">Id</label><input id=\"participant\" name=\"participant\" required autocomplete=\"off\">\
         <p><button>Find</button></p></form>\n"
    );

    if is_present {
        let _ = writeln!(
            html,
            "<form class=\"card\" method=\"post\" action=\"boards/{name}/points\"><h2>Report points</h2>\
             <label for=\"id\">Id</label><input id=\"id\" name=\"id\" required maxlength=\"128\" autocomplete=\"off\">\
             <label for=\"points\">Points</label><input id=\"points\" name=\"points\" type=\"number\" required>\
             <label for=\"shown\">Name</label><input id=\"shown\" name=\"name\" maxlength=\"100\" autocomplete=\"off\">\
             <p><button>Report</button></p></form>"
        );
    }

    if season > 1 {
        let _ = writeln!(
            html,
            "<section class=\"card\"><h2>Earlier seasons</h2><p><a href=\"boards/{name}?season={0}\">Final table of season {0}</a></p></section>",
            season - 1
        );
    }

    html += "</div>\n<script src=\"boards.js\"></script>";
    Ok(page(app, title(board), &html))
}

/// What follows the rows after the place `after`: links to other pages, or a note that there are none.
fn more(board: &BoardInfo, season: u32, after: u64, rows: &[Row]) -> String {
    let mut html = String::new();
    let name = &board.name;

    if after > 0 {
        let _ = write!(html, "<a href=\"boards/{name}?season={season}\">First page</a> ");
    }

    match rows.last() {
        Some(last) if rows.len() == ROWS => {
            let _ = write!(
                html,
                "<a href=\"boards/{name}?season={season}&amp;after={}\">Next page</a>",
                last.place
            );
        }
        None if after == 0 => {
            let yet = if season == board.season.number { " yet" } else { "" };
            let _ = write!(html, "<p class=\"soft\">No points{yet}.</p>");
        }
        _ => {}
    }

    html
}

/// The rows of a table, as HTML.
fn table(rows: &[Row], sought: Option<&str>) -> String {
    let mut html = String::new();
    for Row {
        rank,
        id,
        name,
        points,
        ..
    } in rows
    {
        let (open, close) = if sought == Some(&**id) {
            ("<strong>", "</strong>")
        } else {
            ("", "")
        };

        let _ = write!(
            html,
            "<tr><td class=\"number\">{}</td><td>{open}{}{close}</td><td class=\"number\">{}</td></tr>",
            grouped(*rank),
            Text(name.as_deref().unwrap_or(id)),
            grouped(*points),
        );
    }

    html
}

fn ends(board: &BoardInfo) -> String {
    board.season.ends.map_or_else(
        || "never".to_owned(),
        |ends| timestamp(ends).strftime("%-d %b %Y, %H:%M UTC").to_string(),
    )
}

pub(super) fn problem(app: &Service, problem: &Problem) -> Response {
    let body = format!(
        "<header><h1>{}</h1></header>\n<p class=\"card\">{}</p>\n<p><a href=\"./\">All boards</a></p>",
        problem.title(),
        Text(problem)
    );
    problem.finish(page(app, problem.title(), &body))
}

fn page(app: &Service, title: &str, body: &str) -> Response {
    negotiated(response::html(app.access.public_url(), POLICY, title, body))
}

/// Redirects to a page after a form, so that the page can be reloaded. `path` is relative to the public URL.
pub(super) fn redirect(app: &Service, path: &str) -> Response {
    let location = format!("{}{path}", app.access.public_url().base());
    (StatusCode::SEE_OTHER, [(header::LOCATION, location)]).into_response()
}
