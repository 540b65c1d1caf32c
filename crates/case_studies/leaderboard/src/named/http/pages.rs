//! The pages and their forms. They work without JavaScript; the script only keeps the leaders up to date.
//!
//! A page shows only the forms that the roles of its viewer permit. A board has a table for each of its
//! numbered *seasons*, and a *place* is the position of a row in a table. [`Text`] escapes HTML.

use std::{collections::HashMap, sync::Arc};

use axum::{
    extract::{Request, State},
    http::{HeaderMap, Method, StatusCode, Uri, header},
    middleware::Next,
    response::{IntoResponse, Response},
};
use serde_json::{Map, Value};
use service::{
    Problem, Role,
    page::{FOLLOW, LOGOUT, Text},
    request::{self, parameter, wants_page},
    response::{self, HandlerResult, typed, with_header},
};

use super::{Service, changes::Changes, format::title, html, problems::from_store};
use crate::{BoardInfo, Row, search};

const SCRIPT: &str = include_str!("script.js");
const NEW_BOARD_FORM: &str = include_str!("new_board.html");
const NEW_BOARD_FIELDS: [&str; 7] = [
    "name",
    "title",
    "scoring",
    "decimals",
    "ties",
    "length",
    "time_zone",
];
const MAX_FORM_BYTES: usize = 16 << 10;

/// Allows a page to run and load only what this service provides.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; script-src 'self'; connect-src 'self'; \
                      img-src data:; form-action 'self'; base-uri 'self'; frame-ancestors 'none'";

/// The number of rows before and after a participant who was found.
const NEIGHBOURS: usize = 5;
const BOARDS_PER_PAGE: usize = 100;

/// The rows that the page of a board shows.
pub(super) enum Selection {
    /// The rows after a place.
    Leaders { after: u64 },
    /// The participant with this id, between the neighbours.
    Participant(String),
    /// The participants after a place whose name or id contains a text.
    Search { text: String, after: u64 },
}

/// The table on the page of a board.
struct Listing {
    heading: &'static str,
    rows: Vec<Row>,
    highlighted_id: Option<String>,
    /// The HTML below the rows.
    footer: String,
}

/// `GET /boards.js`
pub(super) async fn script() -> Response {
    typed(
        StatusCode::OK,
        "text/javascript; charset=utf-8",
        // `FOLLOW` is the code for following server-sent events, which the services share.
        format!("{FOLLOW}{SCRIPT}").into(),
    )
}

/// `GET /`
pub(super) async fn home(State(service): State<Arc<Service>>, headers: HeaderMap, uri: Uri) -> Response {
    let after = parameter(&uri, "after").unwrap_or_default();
    let result = service
        .boards
        .boards(&after, BOARDS_PER_PAGE, service.now())
        .await;
    let boards = match result {
        Ok(boards) => boards,
        Err(error) => return error_page(&service, &from_store(error)),
    };

    let session = session_control(&service, &headers);
    let may_have_more = boards.len() == BOARDS_PER_PAGE;
    let list = html::board_list(&boards, may_have_more);
    let form = if service.access.may(&headers, Role::Operate) {
        NEW_BOARD_FORM
    } else {
        ""
    };
    let api = html::api_card(service.access.public_url());

    let body = format!(
        "<header><h1>Leaderboards</h1>{session}</header>\n{list}<div class=\"cards\">\n{form}{api}</div>\n\
         <script src=\"boards.js\"></script>"
    );
    page(&service, "Leaderboards", &body)
}

/// `POST /`: the form for a new board.
pub(super) async fn create(State(service): State<Arc<Service>>, request: Request) -> Response {
    match create_board(&service, request).await {
        Ok(name) => redirect_to_board(&service, &name),
        Err(problem) => error_page(&service, &problem),
    }
}

/// Returns the name of the new board.
async fn create_board(service: &Service, request: Request) -> Result<String, Problem> {
    let body = request::body(request, MAX_FORM_BYTES).await?;
    let mut fields = request::form(&body, &NEW_BOARD_FIELDS)?;
    // A missing name becomes the empty one, which is refused below as invalid.
    let name = fields.remove("name").unwrap_or_default().trim().to_owned();
    let changes = Changes::parse(form_as_json(fields).as_bytes())?;

    // Saving would overwrite a board of the same name. The lock keeps other requests of this process from
    // creating one between the check and the save. `catch_up` waits until this process has read the boards
    // that other processes have created.
    let _settings_guard = service.settings_lock.lock().await;
    service.catch_up().await?;
    let now = service.now();

    let existing = service.boards.board(&name, now).await.map_err(from_store)?;
    if existing.is_some() {
        return Err(Problem::new(
            StatusCode::CONFLICT,
            format!("There is a board {name} already."),
        ));
    }

    let (settings, options) = changes.apply(&name, None, now)?;
    service
        .boards
        .save_with_options(&name, &settings, &options, now)
        .await
        .map_err(from_store)?;
    Ok(name)
}

/// Translates the form for a new board into the body of a `PUT`, so that both follow the same rules.
fn form_as_json(fields: HashMap<String, String>) -> String {
    let mut members = Map::new();
    for (field, value) in fields {
        let value = value.trim();
        if value.is_empty() {
            continue;
        }

        // The field `length` has either seconds, or a period of the calendar such as `week`.
        let (member, value) = match (&*field, value.parse::<u64>()) {
            ("length", Ok(seconds)) => ("season_length", Value::from(seconds)),
            ("length", Err(_)) => ("season_period", Value::from(value)),
            ("decimals", Ok(decimals)) => ("decimals", Value::from(decimals)),
            (field, _) => (field, Value::from(value)),
        };
        members.insert(member.to_owned(), value);
    }

    // The form always sends a time zone, but one applies only to seasons that follow the calendar.
    if !members.contains_key("season_period") {
        members.remove("time_zone");
    }
    Value::Object(members).to_string()
}

/// The page of a season of a board.
pub(super) async fn board(
    service: &Service,
    headers: &HeaderMap,
    board: &BoardInfo,
    season: u32,
    selection: Selection,
) -> HandlerResult {
    let is_present_season = season == board.season.number;
    // Only the first page of the present leaders is updated by the script.
    let is_live = is_present_season && matches!(selection, Selection::Leaders { after: 0 });
    let listing = read_listing(service, board, season, selection)
        .await
        .map_err(from_store)?;

    let mut body = format!(
        "<header><h1>{}</h1><span id=\"link\" class=\"soft\" role=\"status\"></span><a href=\"./\">All boards</a>{}</header>\n",
        Text(title(board)),
        session_control(service, headers),
    );
    body += &html::season_summary(board, season);

    // Only a viewer who may report points can act on the warning.
    let may_report = is_present_season && service.access.may(headers, Role::Write);
    if is_live && may_report {
        let warning = Text(html::warning(&listing.rows));
        body += &format!("<p id=\"warning\" class=\"bad\" role=\"status\">{warning}</p>\n");
    }
    body += &table_card(board, season, &listing, is_live);

    body += "<div class=\"cards\">\n";
    body += &html::search_form(board, season);
    if may_report {
        body += &html::report_form(board);
    }
    if season > 1 {
        body += &html::earlier_season_card(board, season);
    }
    body += "</div>\n<script src=\"boards.js\"></script>";

    Ok(page(service, title(board), &body))
}

/// The HTML of a listing. The script keeps it up to date if it `is_live`.
fn table_card(board: &BoardInfo, season: u32, listing: &Listing, is_live: bool) -> String {
    let Listing { heading, footer, .. } = listing;
    let rows = html::rows(board, &listing.rows, listing.highlighted_id.as_deref());

    // The script follows the events that this attribute names.
    let events = if is_live {
        format!(" data-events=\"boards/{}/events\"", board.name)
    } else {
        String::new()
    };

    format!(
        "<section class=\"card\"><h2>{heading}</h2>\n<div class=\"scroll\"><table>\n\
         <thead><tr><th class=\"number\">Rank</th><th>Name</th><th class=\"number\">Points</th></tr></thead>\n\
         <tbody id=\"rows\" data-season=\"{season}\"{events}>{rows}</tbody>\n</table></div>\n\
         <div id=\"more\">{footer}</div></section>\n"
    )
}

async fn read_listing(
    service: &Service,
    board: &BoardInfo,
    season: u32,
    selection: Selection,
) -> backends::Result<Listing> {
    let name = &board.name;

    match selection {
        Selection::Leaders { after } => {
            let rows = service.boards.rows(name, season, after, html::PAGE_ROWS).await?;
            let footer = html::paging(board, season, after, &rows);
            Ok(Listing {
                heading: "Leaders",
                rows,
                highlighted_id: None,
                footer,
            })
        }
        Selection::Participant(id) => read_neighbours(service, board, season, id).await,
        Selection::Search { text, after } => read_matches(service, board, season, text, after).await,
    }
}

async fn read_neighbours(
    service: &Service,
    board: &BoardInfo,
    season: u32,
    id: String,
) -> backends::Result<Listing> {
    let rows = service
        .boards
        .around(&board.name, season, &id, NEIGHBOURS)
        .await?;
    let footer = if rows.is_empty() {
        format!("<p>{} has no points.</p>", Text(&id))
    } else {
        html::first_page_link(board, season)
    };

    Ok(Listing {
        heading: "Neighbours",
        rows,
        highlighted_id: Some(id),
        footer,
    })
}

/// The participants who match a search. If it finds only one, the neighbours are shown too.
async fn read_matches(
    service: &Service,
    board: &BoardInfo,
    season: u32,
    text: String,
    after: u64,
) -> backends::Result<Listing> {
    let name = &board.name;
    let mut matches = search(&*service.boards, name, season, &text, after, html::PAGE_ROWS).await?;

    // A search covers only so many rows. The participant with exactly this id is looked up directly, and so
    // is on the first page however far down the row is.
    let is_first_page = after == 0;
    if is_first_page && !matches.rows.iter().any(|row| *row.id == *text) {
        // With 0 neighbours, the result is the row of the participant alone, if there is one.
        let exact_match = service.boards.around(name, season, &text, 0).await?;
        matches.rows.extend(exact_match);
    }

    let has_all_matches = is_first_page && matches.next.is_none();
    if has_all_matches && let [only] = &matches.rows[..] {
        return read_neighbours(service, board, season, only.id.to_string()).await;
    }

    let mut footer = String::new();
    if matches.rows.is_empty() {
        let so_far = if matches.next.is_some() { " so far" } else { "" };
        footer = format!("<p>No name or id{so_far} contains {}.</p>", Text(&text));
    }
    footer += &html::first_page_link(board, season);
    if let Some(next) = matches.next {
        footer += &html::search_link(board, season, &text, next);
    }

    Ok(Listing {
        heading: "Found",
        rows: matches.rows,
        highlighted_id: Some(text),
        footer,
    })
}

/// The button to log out or, for a visitor of public boards, the link to log in.
fn session_control(service: &Service, headers: &HeaderMap) -> &'static str {
    let roles = [Role::Read, Role::Write, Role::Operate];

    // A service without tokens has no login.
    if service.access.is_open() {
        ""
    } else if roles.into_iter().any(|role| service.access.may(headers, role)) {
        LOGOUT
    } else {
        "<a class=\"login\" href=\"login\">Log in</a>"
    }
}

/// Middleware: sends a browser whose form was refused with 401 to the login, and from there back to the page
/// of the form.
pub(super) async fn login_after_expired_form(
    State(service): State<Arc<Service>>,
    request: Request,
    next: Next,
) -> Response {
    if request.method() != Method::POST || !wants_page(request.headers()) {
        return next.run(request).await;
    }

    // The form for points is on the page of its board, and the form for a new board on the home page.
    let form_path = request.uri().path().strip_suffix("/points").unwrap_or("/");
    let form_page: Uri = form_path.parse().unwrap_or_default();

    let response = next.run(request).await;
    if response.status() == StatusCode::UNAUTHORIZED {
        service.access.login_redirect(&form_page)
    } else {
        response
    }
}

pub(super) fn error_page(service: &Service, problem: &Problem) -> Response {
    let body = format!(
        "<header><h1>{}</h1></header>\n<p class=\"card\">{}</p>\n<p><a href=\"./\">All boards</a></p>",
        problem.title(),
        Text(problem)
    );
    problem.finish(page(service, problem.title(), &body))
}

/// The response to a form, so that the browser can reload the page without sending the form again.
pub(super) fn redirect_to_board(service: &Service, name: &str) -> Response {
    let location = format!("{}boards/{name}", service.access.public_url().base());
    (StatusCode::SEE_OTHER, [(header::LOCATION, location)]).into_response()
}

fn page(service: &Service, title: &str, body: &str) -> Response {
    let body = format!("{}{body}", html::STYLE);
    let page = response::html(service.access.public_url(), CONTENT_SECURITY_POLICY, title, &body);

    // Programs get JSON from the same URL, so caches must tell the responses apart by `Accept`.
    with_header(page, header::VARY, "accept")
}
