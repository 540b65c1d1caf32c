//! The pages and their forms. They work without JavaScript; the script keeps a board up to date.
//!
//! A page shows only the forms that the roles of its viewer permit. A board has a table for each of its
//! numbered *seasons*, and a *place* is the position of a row in a table.

use std::{collections::HashMap, sync::Arc};

use axum::{
    extract::{Request, State},
    http::{HeaderMap, Method, StatusCode, Uri, header},
    middleware::Next,
    response::{IntoResponse, Response},
};
use maud::{Html, html};
use serde_json::{Map, Value};
use service::{
    Problem, Role,
    list::{self, Frame},
    page::{self, KEY_FIELD},
    request::{self, wants_page},
    response::{self, HandlerResult, typed, with_header},
    trim_name,
};

use super::{Service, changes::Changes, format::title, forms, html, ids, problems::from_store};
use crate::{BoardInfo, Row, backend::Query, named::search::find, search};

const SCRIPT: &str = include_str!("script.js");
const STYLE: &str = include_str!("style.css");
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
    Search {
        text: String,
        after: u64,
        position: list::Position,
    },
}

/// The table on the page of a board.
#[derive(Default)]
struct Listing {
    heading: &'static str,
    rows: Vec<Row>,
    highlighted_id: Option<String>,
    /// The text in the filter.
    text: String,
    position: list::Position,
    /// Whether the rows are those around a participant, which are no page of the list.
    is_excerpt: bool,
    /// The place after which the next page begins.
    next: Option<u64>,
    total: Option<u64>,
}

/// `GET /boards.js`
pub(super) async fn script() -> Response {
    typed(
        StatusCode::OK,
        "text/javascript; charset=utf-8",
        format!("{}{SCRIPT}", page::SCRIPT).into(),
    )
}

/// `GET /`
pub(super) async fn home(State(service): State<Arc<Service>>, headers: HeaderMap, uri: Uri) -> HandlerResult {
    let (service, headers) = (&*service, &headers);
    let query = list::Query::parse(&uri, BOARDS_PER_PAGE, BOARDS_PER_PAGE)?;
    let boards = service.find_boards(&query).await?;
    let frame = Frame {
        id: "boards",
        hint: "Part of a name or title",
        text: &query.text,
        position: list::Position::of(&uri),
        shown: Some(boards.items.len()),
        next: boards.next.map(String::from),
        ..Frame::default()
    };

    let body = html! {
        header { h1 { "Leaderboards" } (service.access.session_control(headers)) }
        @if boards.items.is_empty() && query.text.is_empty() && query.after.is_none() {
            p.card.soft { "No boards yet." }
        } @else {
            section.card { (frame.around(&html::board_table(&boards.items))) }
        }
        div.cards {
            @if service.access.may(headers, Role::Operate) { (forms::new_board()) }
            (html::api_card(service.access.public_url()))
        }
    };
    Ok(document(service, "Leaderboards", &body))
}

/// `POST /`: the form for a new board.
pub(super) async fn create(State(service): State<Arc<Service>>, request: Request) -> HandlerResult {
    let name = create_board(&service, request).await?;
    Ok(redirect_to_board(&service, &name))
}

/// Returns the name of the new board.
async fn create_board(service: &Service, request: Request) -> Result<String, Problem> {
    let body = request::body(request, MAX_FORM_BYTES).await?;
    let mut fields = request::form(&body, &forms::NEW_BOARD_FIELDS)?;
    // A second board of the same name is refused anyway.
    fields.remove(KEY_FIELD);
    // A missing name becomes the empty one, which is refused below as invalid.
    let name = trim_name(&fields.remove("name").unwrap_or_default()).to_owned();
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
    let is_about_participant = matches!(selection, Selection::Participant(_));
    let listing = read_listing(service, board, season, selection)
        .await
        .map_err(from_store)?;

    let may = |role| is_present_season && service.access.may(headers, role);
    let path = format!("boards/{}", board.name);
    let season_text = season.to_string();
    let earlier_season = [("season", &*season_text)];
    let leaders_path = if is_present_season {
        path.clone()
    } else {
        format!("{path}?season={season}")
    };

    let empty = match &listing.highlighted_id {
        Some(id) if is_about_participant => format!("{id} has no points."),
        _ if is_present_season => "No points yet.".to_owned(),
        // The stores do not remember which of the two it is.
        _ => "This season had no points, or its table has been removed.".to_owned(),
    };
    let frame = Frame {
        id: "leaders",
        empty: &empty,
        hint: "Name or id",
        path: &path,
        // A live page goes on with the next season, so its links name none.
        parameters: if is_present_season { &[] } else { &earlier_season },
        text: &listing.text,
        position: listing.position.clone(),
        shown: Some(listing.rows.len()),
        next: listing.next.map(|position| position.to_string()),
        total: listing.total,
    };
    // The form takes ids, so those who may use it need to see them.
    let shows_ids = service.access.may(headers, Role::Write);
    let table = html::table(
        &html::row_views(board, &listing.rows),
        listing.highlighted_id.as_deref(),
        shows_ids,
    );

    let body = html! {
        header {
            h1 { (title(board)) }
            span #link .soft role="status" {}
            a href="./" { "All boards" }
            (service.access.session_control(headers))
        }
        (html::season_summary(board, season))
        p #removed .bad role="status" {}
        // Only a viewer who may report points can act on the warning.
        @if is_live && may(Role::Write) { p #warning .bad role="status" { (html::warning(&listing.rows)) } }
        section.card #table data-live=[is_live.then_some(&path)] data-shows-ids[shows_ids] {
            h2 { (listing.heading) }
            (frame.around(&table))
            @if listing.is_excerpt { p { a href=(leaders_path) { "All leaders" } } }
        }
        div.cards {
            @if may(Role::Write) { (forms::report(board)) }
            @if may(Role::Operate) { (forms::end_season(board)) }
            (html::earlier_season_card(board, season))
        }
    };
    Ok(document(service, title(board), &body))
}

async fn read_listing(
    service: &Service,
    board: &BoardInfo,
    season: u32,
    selection: Selection,
) -> backends::Result<Listing> {
    match selection {
        Selection::Leaders { after } => {
            let page = service
                .read_rows(&board.name, season, after, html::PAGE_ROWS)
                .await?;
            Ok(Listing {
                heading: "Leaders",
                rows: page.rows,
                position: list::Position::offset(after, html::PAGE_ROWS as u64),
                next: page.next,
                total: (season == board.season.number).then_some(board.participants),
                ..Listing::default()
            })
        }
        Selection::Participant(typed) => {
            let id = ids::resolve_in_season(service, &board.name, season, &typed).await?;
            read_neighbours(service, board, season, id.to_owned()).await
        }
        Selection::Search {
            text,
            after,
            position,
        } => {
            let listing = read_matches(service, board, season, text, after).await?;
            Ok(Listing { position, ..listing })
        }
    }
}

async fn read_neighbours(
    service: &Service,
    board: &BoardInfo,
    season: u32,
    id: String,
) -> backends::Result<Listing> {
    Ok(Listing {
        heading: "Neighbours",
        rows: service
            .boards
            .around(&board.name, season, &id, NEIGHBOURS)
            .await?,
        highlighted_id: Some(id),
        is_excerpt: true,
        ..Listing::default()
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
    let (boards, name) = (&*service.boards, &*board.name);
    let matches = search(boards, name, season, &text, after, html::PAGE_ROWS).await?;
    let mut rows = matches.rows;

    // The first page begins with those who have exactly this name or id, however many longer names are ahead of them.
    if after == 0 {
        let whole = Query::whole(&text);
        let is_exact = |row: &Row| whole.matches(&row.id, row.name.as_deref());

        if let Some(next) = matches.next {
            rows.extend(
                find(boards, name, season, &whole, next, html::PAGE_ROWS)
                    .await?
                    .rows,
            );
        }
        // A search covers only so many rows, but an id is found at any place.
        if !rows.iter().any(|row| *row.id == *text) {
            rows.extend(boards.around(name, season, &text, 0).await?);
        }
        rows.sort_by_key(|row| !is_exact(row));

        if let ([only], None) = (&rows[..], matches.next) {
            return read_neighbours(service, board, season, only.id.to_string()).await;
        }
    }

    Ok(Listing {
        heading: "Found",
        rows,
        highlighted_id: Some(text.clone()),
        text,
        next: matches.next,
        ..Listing::default()
    })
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

    // A form is on the page of its board, `/boards/NAME`, and the form for a new board on the home page.
    let form_path: Vec<_> = request.uri().path().split('/').take(3).collect();
    let form_page: Uri = form_path.join("/").parse().unwrap_or_default();

    let response = next.run(request).await;
    if response.status() == StatusCode::UNAUTHORIZED {
        service.access.login_redirect(&form_page)
    } else {
        response
    }
}

/// The response to a form, so that the browser can reload the page without sending the form again.
pub(super) fn redirect_to_board(service: &Service, name: &str) -> Response {
    let location = format!("{}boards/{name}", service.access.public_url().base());
    (StatusCode::SEE_OTHER, [(header::LOCATION, location)]).into_response()
}

fn document(service: &Service, title: &str, body: &Html) -> Response {
    let body = html! { (page::style(STYLE)) (body) script src="boards.js" {} };
    let page = response::html(service.access.public_url(), CONTENT_SECURITY_POLICY, title, &body);

    // Programs get JSON from the same URL, so caches must tell the responses apart by `Accept`.
    with_header(page, header::VARY, "accept")
}
