//! The handlers of the API, which `api.json` describes. Some send a browser a page in place of JSON.
//!
//! A board has a table of participants for each of its numbered *seasons*. Points go to the present season.
//! [`Names`] extracts the parameters of a path, and a [`Problem`] is an error response.

use std::sync::Arc;

use axum::{
    body::Bytes,
    extract::{Request, State},
    http::{HeaderMap, StatusCode, Uri, header},
    response::{IntoResponse, Response},
};
use backends::Retry;
use clock::Time;
use serde::Serialize;
use service::{
    Problem,
    list::{self, Listing, Position},
    page::KEY_FIELD,
    request::{self, Names, idempotency_key, parameter, wants_page},
    response::{self, HandlerResult, typed, with_header},
};
use table::ColumnChoice;
use url::form_urlencoded;

use super::{
    DESCRIPTION, Service,
    changes::{Changes, present_settings},
    ids,
    json::{BoardJson, RowJson},
    pages::{self, Selection},
    points::{Format, Layout, parse_choice},
    problems::{from_store, no_board, no_points, not_removed},
};
use crate::{BoardInfo, Matches, Reported, Seasons, named::batch::check_id, search};

const MAX_BODY_BYTES: usize = 8 << 20;
/// The boards or rows in a response, unless the parameter `limit` is given.
const DEFAULT_LIMIT: u64 = 50;
/// The rows before and after a participant, unless the parameter `neighbours` is given.
const DEFAULT_NEIGHBOURS: u64 = 2;
/// The boards that are listed at once, while a participant is removed from all.
const BOARDS_PER_STEP: usize = 500;

/// `GET /openapi.json`
pub(super) async fn describe() -> Response {
    typed(StatusCode::OK, "application/json", DESCRIPTION.into())
}

/// `GET /boards`
pub(super) async fn list(State(service): State<Arc<Service>>, headers: HeaderMap, uri: Uri) -> HandlerResult {
    if wants_page(&headers) {
        return pages::home(State(service), headers, uri).await;
    }

    let query = list::Query::parse(&uri, DEFAULT_LIMIT as usize, 500)?;
    let Listing { items, next, total } = service.find_boards(&query).await?;

    let items = items.iter().map(BoardJson::new).collect();
    let response = Listing { items, next, total }.json("boards");
    Ok(with_header(response, header::VARY, "accept"))
}

/// `GET /boards/NAME`
pub(super) async fn board(
    State(service): State<Arc<Service>>,
    Names(name): Names<String>,
    headers: HeaderMap,
    uri: Uri,
) -> HandlerResult {
    #[derive(Serialize)]
    struct Body<'a> {
        board: BoardJson<'a>,
        season: u32,
        leaders: Vec<RowJson<'a>>,
        next: Option<u64>,
    }

    let board = service.board(&name).await?;
    let season = requested_season(&uri, &board)?;
    let after = request::number(&uri, "after", 0, 0..=u32::MAX.into())?;
    let search_text = trimmed_parameter(&uri, "q");

    if wants_page(&headers) {
        let participant = parameter(&uri, "participant").filter(|id| !id.trim().is_empty());
        let selection = match (participant, search_text) {
            (Some(id), _) => Selection::Participant(id),
            (None, Some(text)) => Selection::Search {
                text,
                after,
                position: Position::of(&uri),
            },
            (None, None) => Selection::Leaders { after },
        };
        return pages::board(&service, &headers, &board, season, selection).await;
    }

    let limit = request::number(&uri, "limit", DEFAULT_LIMIT, 1..=1_000)? as usize;
    let page = match search_text {
        Some(text) => search(&*service.boards, &name, season, &text, after, limit).await,
        None => service.read_rows(&name, season, after, limit).await,
    };
    let Matches { rows, next } = page.map_err(from_store)?;

    let body = Body {
        board: BoardJson::new(&board),
        season,
        leaders: rows.iter().map(|row| RowJson::new(row, &board)).collect(),
        next,
    };
    Ok(json(StatusCode::OK, &body))
}

/// `PUT /boards/NAME`: creates a board, or changes it.
pub(super) async fn put(
    State(service): State<Arc<Service>>,
    Names(name): Names<String>,
    request: Request,
) -> HandlerResult {
    save(&service, &name, request, IfMissing::Create).await
}

/// `PATCH /boards/NAME`: changes a board that exists.
pub(super) async fn patch(
    State(service): State<Arc<Service>>,
    Names(name): Names<String>,
    request: Request,
) -> HandlerResult {
    save(&service, &name, request, IfMissing::Refuse).await
}

/// What `save` does if the board does not exist.
#[derive(PartialEq)]
enum IfMissing {
    Create,
    Refuse,
}

/// Applies the settings in the body to a board, and responds with the board as it is then.
async fn save(service: &Service, name: &str, request: Request, if_missing: IfMissing) -> HandlerResult {
    let changes = Changes::parse(&request::body(request, MAX_BODY_BYTES).await?)?;

    // The changes apply to the stored settings. The lock keeps two requests from undoing each other, and
    // `catch_up` waits until this process has read what other processes have changed.
    let _settings_guard = service.settings_lock.lock().await;
    service.catch_up().await?;

    let now = service.now();
    let old = service.boards.board(name, now).await.map_err(from_store)?;
    if old.is_none() && if_missing == IfMissing::Refuse {
        return Err(no_board(name));
    }

    let (settings, options) = changes.apply(name, old.as_ref(), now)?;
    let is_new = service
        .boards
        .save_with_options(name, &settings, &options, now)
        .await
        .map_err(from_store)?;

    let status = if is_new {
        StatusCode::CREATED
    } else {
        StatusCode::OK
    };
    Ok(json(status, &BoardJson::new(&service.board(name).await?)))
}

/// `DELETE /boards/NAME`
pub(super) async fn remove(
    State(service): State<Arc<Service>>,
    Names(name): Names<String>,
    request: Request,
) -> HandlerResult {
    refuse_body(request).await?;

    let existed = service.boards.remove(&name).await.map_err(from_store)?;
    if !existed {
        return Err(no_board(&name));
    }
    Ok(no_content())
}

/// `POST /boards/NAME/seasons/NUMBER/end`. The number makes it safe to repeat.
pub(super) async fn end_season(
    State(service): State<Arc<Service>>,
    Names((name, season)): Names<(String, u32)>,
    headers: HeaderMap,
) -> HandlerResult {
    end_if_present(&service, &name, season).await?;

    if wants_page(&headers) {
        return Ok(pages::redirect_to_board(&service, &name));
    }
    Ok(no_content())
}

async fn end_if_present(service: &Service, name: &str, season: u32) -> Result<(), Problem> {
    let _settings_guard = service.settings_lock.lock().await;
    service.catch_up().await?;

    // The store takes only an end that lies in the future, so the change is dated a moment back.
    let now = service.now();
    let just_before = Time::from_nanos(now.as_nanos().saturating_sub(1));
    let board = service.boards.board(name, now).await.map_err(from_store)?;
    let board = board.ok_or_else(|| no_board(name))?;

    check_season(season, &board)?;
    if season == board.season.number {
        let (mut settings, options) = present_settings(&board);
        settings.season_ends = Some(now);
        let saved = service
            .boards
            .save_with_options(name, &settings, &options, just_before);
        saved.await.map_err(from_store)?;
    }
    Ok(())
}

/// Refuses the number of a season that has not begun.
fn check_season(season: u32, board: &BoardInfo) -> Result<(), Problem> {
    let present = board.season.number;
    if (1..=present).contains(&season) {
        return Ok(());
    }
    Err(Problem::not_found(format!(
        "there is no such season; the board has seasons 1 to {present}"
    )))
}

/// `DELETE /boards/NAME/seasons/NUMBER`. It first catches up with other processes, so that it checks the
/// number against the current settings.
pub(super) async fn remove_season(
    State(service): State<Arc<Service>>,
    Names((name, season)): Names<(String, u32)>,
    request: Request,
) -> HandlerResult {
    refuse_body(request).await?;
    service.catch_up().await?;

    check_season(season, &service.board(&name).await?)?;
    service
        .boards
        .remove_season(&name, season)
        .await
        .map_err(from_store)?;
    Ok(no_content())
}

/// `POST /boards/NAME/points`
pub(super) async fn report(
    State(service): State<Arc<Service>>,
    Names(name): Names<String>,
    headers: HeaderMap,
    request: Request,
) -> HandlerResult {
    let response = receive_points(&service, &name, &headers, request).await?;

    if wants_page(&headers) {
        // A browser has sent the form, and returns to the board instead of seeing JSON.
        return Ok(pages::redirect_to_board(&service, &name));
    }
    Ok(response)
}

/// Reads the points in the body of a request, and adds them to the board.
async fn receive_points(
    service: &Service,
    board: &str,
    headers: &HeaderMap,
    request: Request,
) -> HandlerResult {
    let idempotency_key = idempotency_key(headers)?;
    let choice = parse_choice(&parameter(request.uri(), "columns").unwrap_or_default())?;
    let body = request::body(request, MAX_BODY_BYTES).await?;
    let content_type = request::text(headers, header::CONTENT_TYPE).unwrap_or_default();
    let format = Format::detect(content_type, &body)?;

    // A browser cannot add a header to a form, so the form of the page has its key in a field.
    let mut fields = form_urlencoded::parse(if format == Format::Form { &body } else { &[] });
    let key_field = fields.find(|(field, key)| field == KEY_FIELD && !key.is_empty());
    let idempotency_key = idempotency_key.or(key_field.as_ref().map(|(_, key)| &**key));

    let upload = Upload {
        format,
        choice,
        body: body.clone(),
        idempotency_key,
        is_from_page: format == Format::Form && wants_page(headers),
    };

    // The points are first reported with 0 decimals, as most boards have none, and querying a server would
    // cost every report a round trip. A board refuses points with other decimals than its own, so nothing is
    // counted wrongly. After a refusal, the report is repeated with the decimals of the board.
    let problem = match count_points(service, board, &upload, 0).await {
        Err(problem) if matches!(problem.status(), StatusCode::BAD_REQUEST | StatusCode::CONFLICT) => problem,
        result => return result,
    };

    let details = service.boards.board(board, service.now()).await;
    match details.map_err(from_store)? {
        Some(BoardInfo { options, .. }) if options.decimals > 0 => {
            count_points(service, board, &upload, options.decimals).await
        }
        _ => Err(problem),
    }
}

/// A request with points.
struct Upload<'a> {
    format: Format,
    choice: ColumnChoice,
    body: Bytes,
    idempotency_key: Option<&'a str>,
    /// Whether a person has typed the id. The ids of programs are never questioned.
    is_from_page: bool,
}

/// Parses the points with this number of decimals, and reports them to the board.
async fn count_points(service: &Service, board: &str, upload: &Upload<'_>, decimals: u8) -> HandlerResult {
    #[derive(Serialize)]
    struct Body {
        counted: usize,
        repeated: bool,
        /// For a table such as CSV, which columns were used and which were ignored.
        #[serde(flatten)]
        layout: Option<Layout>,
    }

    let (format, choice) = (upload.format, upload.choice.clone());
    let read = move |body: &[u8]| format.read(body, &choice, decimals);
    let (batch, layout) = request::parse(upload.body.clone(), read).await?;
    let batch = ids::resolve(service, board, batch).await?;

    let typed = batch.iter().next().filter(|_| upload.is_from_page);
    if let Some(entry) = typed {
        ids::refuse_lookalike(service, board, entry).await?;
    }

    let result = service
        .boards
        .report(board, &batch, upload.idempotency_key, service.now())
        .await;
    let repeated = match result {
        Ok(Reported::Counted(_)) => false,
        Ok(Reported::Repeated) => true,
        Ok(Reported::RequestDiffers) => {
            let detail = "this Idempotency-Key was already used for a request with different points";
            return Err(Problem::new(StatusCode::UNPROCESSABLE_ENTITY, detail));
        }
        Ok(Reported::NoBoard) => return Err(no_board(board)),
        // The store may have counted the points. Without a key, a repetition could count them twice, so the
        // client must not get the usual advice to try again.
        Err(error) if error.retry() == Retry::Ambiguous && upload.idempotency_key.is_none() => {
            return Err(Problem::unavailable(
                "the store does not answer, and the points may or may not have been counted; only a request \
                 with an Idempotency-Key is safe to retry",
            ));
        }
        Err(error) => return Err(from_store(error)),
    };

    Ok(json(
        StatusCode::OK,
        &Body {
            counted: batch.len(),
            repeated,
            layout,
        },
    ))
}

/// `GET /boards/NAME/participants/ID`
pub(super) async fn participant(
    State(service): State<Arc<Service>>,
    Names((name, id)): Names<(String, String)>,
    headers: HeaderMap,
    uri: Uri,
) -> HandlerResult {
    #[derive(Serialize)]
    struct Body<'a> {
        season: u32,
        #[serde(flatten)]
        row: RowJson<'a>,
        neighbours: Vec<RowJson<'a>>,
    }

    let board = service.board(&name).await?;
    let season = requested_season(&uri, &board)?;
    if wants_page(&headers) {
        return pages::board(&service, &headers, &board, season, Selection::Participant(id)).await;
    }

    let neighbours = request::number(&uri, "neighbours", DEFAULT_NEIGHBOURS, 0..=100)? as usize;
    let id = ids::resolve_in_season(&service, &name, season, &id)
        .await
        .map_err(from_store)?;
    let mut rows = service
        .boards
        .around(&name, season, id, neighbours)
        .await
        .map_err(from_store)?;
    // `around` returns the participant among its neighbours, and no rows if it has no points.
    let index = rows
        .iter()
        .position(|row| *row.id == *id)
        .ok_or_else(|| no_points(id))?;
    let participant_row = rows.remove(index);

    let body = Body {
        season,
        row: RowJson::new(&participant_row, &board),
        neighbours: rows.iter().map(|row| RowJson::new(row, &board)).collect(),
    };
    Ok(json(StatusCode::OK, &body))
}

/// `DELETE /boards/NAME/participants/ID`, from the present season or from those that `season` names.
///
/// The id is taken as it is. Otherwise, repeating the removal of `ben ` would remove `ben`.
pub(super) async fn remove_participant(
    State(service): State<Arc<Service>>,
    Names((name, id)): Names<(String, String)>,
    uri: Uri,
    request: Request,
) -> HandlerResult {
    refuse_body(request).await?;

    let seasons = match parameter(&uri, "season").as_deref() {
        None => Seasons::At(service.now()),
        Some("all") => Seasons::All,
        Some(_) => Seasons::Number(requested_season(&uri, &service.board(&name).await?)?),
    };

    let existed = service.boards.remove_participant(&name, seasons, &id).await;
    if !existed.map_err(from_store)? {
        return Err(not_removed(&id));
    }
    Ok(no_content())
}

/// `DELETE /participants/ID`, from all seasons of all boards. It first catches up with other processes, so
/// that it misses no board that they have just created.
pub(super) async fn remove_everywhere(
    State(service): State<Arc<Service>>,
    Names(id): Names<String>,
    request: Request,
) -> HandlerResult {
    refuse_body(request).await?;
    check_id(&id).map_err(from_store)?;
    service.catch_up().await?;

    let mut existed = false;
    let mut after = Box::<str>::default();
    loop {
        let boards = service
            .boards
            .boards(&after, BOARDS_PER_STEP, service.now())
            .await
            .map_err(from_store)?;
        if boards.is_empty() {
            break;
        }

        for board in boards {
            existed |= service
                .boards
                .remove_participant(&board.name, Seasons::All, &id)
                .await
                .map_err(from_store)?;
            after = board.name;
        }
    }

    if !existed {
        return Err(not_removed(&id));
    }
    Ok(no_content())
}

/// Refuses a removal that has a body. A client may mean to limit the removal by it, as with `season=1`, and
/// ignoring that would remove more than was meant.
async fn refuse_body(request: Request) -> Result<(), Problem> {
    const MAX_BYTES: usize = 64;

    let body = request::body(request, MAX_BYTES).await;
    match body.as_deref().map(<[u8]>::trim_ascii) {
        // Some libraries send these for no body.
        Ok(b"" | b"{}" | b"null") => Ok(()),
        _ => Err(Problem::bad_request("a removal request must not have a body")),
    }
}

/// The season that the parameter `season` names, or else the present one.
fn requested_season(uri: &Uri, board: &BoardInfo) -> Result<u32, Problem> {
    let present = u64::from(board.season.number);
    Ok(request::number(uri, "season", present, 1..=present)? as u32)
}

/// A parameter that a user has typed, unless it is blank.
fn trimmed_parameter(uri: &Uri, name: &str) -> Option<String> {
    let value = parameter(uri, name)?.trim().to_owned();
    (!value.is_empty()).then_some(value)
}

fn json(status: StatusCode, body: &impl Serialize) -> Response {
    // The same URL is a page for browsers.
    with_header(response::json(status, body), header::VARY, "accept")
}

fn no_content() -> Response {
    StatusCode::NO_CONTENT.into_response()
}
