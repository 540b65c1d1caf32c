//! The API in JSON.

use std::time::Duration;

use axum::{
    extract::{Request, State},
    http::{HeaderMap, StatusCode, Uri, header},
    response::{IntoResponse, Response},
};
use backends::Retry;
use clock::Time;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use service::{
    Problem,
    request::{Names, idempotency_key, number, parameter, text, wants_page},
    response,
    response::{Answer, answer},
};

use super::{App, Service, body, finish, negotiated, no_board, pages, points::Format, problem};
use crate::{Batch, BoardInfo, Reported, Row, Scoring, Settings};

const DESCRIPTION: &str = include_str!("api.json");

const SECOND: u64 = 1_000_000_000;
/// The longest season in seconds: ten years.
const LONGEST: u64 = 3_653 * 86_400;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewSettings {
    #[serde(default)]
    title: String,
    #[serde(default)]
    scoring: ScoringName,
    season_ends: Option<String>,
    season_length: Option<u64>,
}

#[derive(Clone, Copy, Default, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum ScoringName {
    #[default]
    Highest,
    Sum,
}

impl From<ScoringName> for Scoring {
    fn from(name: ScoringName) -> Self {
        match name {
            ScoringName::Highest => Self::Highest,
            ScoringName::Sum => Self::Sum,
        }
    }
}

#[derive(Serialize)]
struct ShownSeason {
    number: u32,
    began: String,
    ends: Option<String>,
}

#[derive(Serialize)]
struct ShownBoard<'a> {
    name: &'a str,
    title: &'a str,
    scoring: ScoringName,
    season: ShownSeason,
    season_length: Option<u64>,
    participants: u64,
}

impl<'a> From<&'a BoardInfo> for ShownBoard<'a> {
    fn from(board: &'a BoardInfo) -> Self {
        Self {
            name: &board.name,
            title: title(board),
            scoring: if board.scoring == Scoring::Sum {
                ScoringName::Sum
            } else {
                ScoringName::Highest
            },
            season: ShownSeason {
                number: board.season.number,
                began: utc(board.season.began),
                ends: board.season.ends.map(utc),
            },
            season_length: board.season_length.map(|length| length.as_secs()),
            participants: board.participants,
        }
    }
}

#[derive(Serialize)]
struct ShownRow<'a> {
    place: u64,
    rank: u64,
    id: &'a str,
    name: Option<&'a str>,
    points: i64,
}

impl<'a> From<&'a Row> for ShownRow<'a> {
    fn from(
        Row {
            place,
            rank,
            id,
            name,
            points,
        }: &'a Row,
    ) -> Self {
        Self {
            place: *place,
            rank: *rank,
            id,
            name: name.as_deref(),
            points: *points,
        }
    }
}

pub(super) async fn list(State(app): State<App>, headers: HeaderMap, uri: Uri) -> Answer {
    #[derive(Serialize)]
    struct Page<'a> {
        boards: Vec<ShownBoard<'a>>,
        next: Option<&'a str>,
    }

    if wants_page(&headers) {
        return Ok(pages::home(State(app), uri).await);
    }

    let most = number(&uri, "limit", 50, 1..=500)?;
    let after = parameter(&uri, "after").unwrap_or_default();

    let boards = app
        .boards
        .boards(&after, most as usize, app.now())
        .await
        .map_err(problem)?;

    let next = boards
        .last()
        .filter(|_| boards.len() as u64 == most)
        .map(|board| &*board.name);

    Ok(json(
        StatusCode::OK,
        &Page {
            boards: boards.iter().map(ShownBoard::from).collect(),
            next,
        },
    ))
}

pub(super) async fn board(
    State(app): State<App>,
    Names(name): Names<String>,
    headers: HeaderMap,
    uri: Uri,
) -> Response {
    #[derive(Serialize)]
    struct Leaders<'a> {
        board: ShownBoard<'a>,
        season: u32,
        leaders: Vec<ShownRow<'a>>,
        next: Option<u64>,
    }

    let is_page = wants_page(&headers);
    let answer = async {
        let info = app.board(&name).await?;
        let season = season(&uri, &info)?;
        let after = number(&uri, "after", 0, 0..=u64::from(u32::MAX))?;

        if is_page {
            return pages::board(&app, &info, season, after, parameter(&uri, "participant")).await;
        }

        let most = number(&uri, "limit", 50, 1..=1_000)?;
        let rows = app
            .boards
            .rows(&name, season, after, most as usize)
            .await
            .map_err(problem)?;

        let next = rows
            .last()
            .filter(|_| rows.len() as u64 == most)
            .map(|row| row.place);
        let leaders = rows.iter().map(ShownRow::from).collect();

        Ok(json(
            StatusCode::OK,
            &Leaders {
                board: (&info).into(),
                season,
                leaders,
                next,
            },
        ))
    };

    let answer = answer.await;
    finish(is_page, &app, answer)
}

pub(super) async fn save(State(app): State<App>, Names(name): Names<String>, request: Request) -> Answer {
    let body = body(request).await?;
    let body = if body.trim_ascii().is_empty() {
        b"{}"
    } else {
        &body[..]
    };

    let new: NewSettings = serde_json::from_slice(body)
        .map_err(|error| Problem::bad_request(format!("these settings are not valid: {error}")))?;
    if new
        .season_length
        .is_some_and(|length| !(1..=LONGEST).contains(&length))
    {
        return Err(Problem::bad_request(format!(
            "season_length takes from 1 to {LONGEST} seconds"
        )));
    }

    let ends = new.season_ends.map(|ends| {
        let ends = ends
            .parse::<Timestamp>()
            .ok()
            .and_then(|ends| u64::try_from(ends.as_nanosecond()).ok());
        ends.map(Time::from_nanos)
            .ok_or_else(|| Problem::bad_request("season_ends takes a time like 2030-12-31T23:59:59Z"))
    });

    let settings = Settings {
        title: new.title.into(),
        scoring: new.scoring.into(),
        season_ends: ends.transpose()?,
        season_length: new.season_length.map(Duration::from_secs),
    };

    let is_new = app
        .boards
        .save(&name, &settings, app.now())
        .await
        .map_err(problem)?;

    let status = if is_new {
        StatusCode::CREATED
    } else {
        StatusCode::OK
    };

    Ok(json(status, &ShownBoard::from(&app.board(&name).await?)))
}

pub(super) async fn remove(State(app): State<App>, Names(name): Names<String>) -> Answer {
    match app.boards.remove(&name).await.map_err(problem)? {
        true => Ok(StatusCode::NO_CONTENT.into_response()),
        false => Err(no_board(&name)),
    }
}

pub(super) async fn report(
    State(app): State<App>,
    Names(name): Names<String>,
    headers: HeaderMap,
    request: Request,
) -> Response {
    let is_page = wants_page(&headers);
    let answer = async {
        let key = idempotency_key(&headers)?;
        let body = body(request).await?;
        let kind = text(&headers, header::CONTENT_TYPE).unwrap_or_default();
        let batch = Format::new(kind, &body)?.read(&body)?;
        drop(body);
        app.report(&name, &batch, key).await
    };

    let answer = answer.await.map(|reported| {
        if is_page {
            pages::redirect(&app, &format!("boards/{name}"))
        } else {
            reported
        }
    });
    finish(is_page, &app, answer)
}

impl Service {
    async fn report(&self, board: &str, batch: &Batch, key: Option<&str>) -> Answer {
        #[derive(Serialize)]
        struct Body {
            counted: usize,
            repeated: bool,
        }

        let reported = self.boards.report(board, batch, key, self.now()).await;
        let reported = reported.map_err(|error| match error.retry() {
            Retry::Ambiguous if key.is_none() => Problem::unavailable(
                "the store does not answer, and the points may or may not have been counted; a report with an Idempotency-Key can be repeated",
            ),
            _ => problem(error),
        })?;

        match reported {
            Reported::Counted(_) | Reported::Repeated => {
                let repeated = reported == Reported::Repeated;
                Ok(json(
                    StatusCode::OK,
                    &Body {
                        counted: batch.len(),
                        repeated,
                    },
                ))
            }
            Reported::RequestDiffers => {
                let detail = "the Idempotency-Key belongs to a request with other points";
                Err(Problem::new(StatusCode::UNPROCESSABLE_ENTITY, detail))
            }
            Reported::NoBoard => Err(no_board(board)),
        }
    }
}

pub(super) async fn participant(
    State(app): State<App>,
    Names((name, id)): Names<(String, String)>,
    headers: HeaderMap,
    uri: Uri,
) -> Response {
    #[derive(Serialize)]
    struct Participant<'a> {
        season: u32,
        #[serde(flatten)]
        row: ShownRow<'a>,
        neighbours: Vec<ShownRow<'a>>,
    }

    let is_page = wants_page(&headers);
    let answer = async {
        let info = app.board(&name).await?;
        let season = season(&uri, &info)?;

        if is_page {
            return pages::board(&app, &info, season, 0, Some(id)).await;
        }

        let near = number(&uri, "neighbours", 2, 0..=100)?;
        let rows = app
            .boards
            .around(&name, season, &id, near as usize)
            .await
            .map_err(problem)?;

        let row = rows
            .iter()
            .find(|row| *row.id == *id)
            .ok_or_else(|| no_points(&id))?;

        let neighbours = rows
            .iter()
            .filter(|row| *row.id != *id)
            .map(ShownRow::from)
            .collect();

        Ok(json(
            StatusCode::OK,
            &Participant {
                season,
                row: row.into(),
                neighbours,
            },
        ))
    };

    let answer = answer.await;
    finish(is_page, &app, answer)
}

pub(super) async fn remove_participant(
    State(app): State<App>,
    Names((name, id)): Names<(String, String)>,
) -> Answer {
    match app
        .boards
        .remove_participant(&name, &id, app.now())
        .await
        .map_err(problem)?
    {
        true => Ok(StatusCode::NO_CONTENT.into_response()),
        false => Err(no_points(&id)),
    }
}

pub(super) async fn describe() -> Response {
    negotiated(answer(StatusCode::OK, "application/json", DESCRIPTION.into()))
}

fn no_points(id: &str) -> Problem {
    Problem::not_found(format!("{id:?} has no points on this board"))
}

/// The season whose table is asked for.
fn season(uri: &Uri, board: &BoardInfo) -> Result<u32, Problem> {
    let present = board.season.number;
    Ok(number(uri, "season", present.into(), 1..=present.into())? as u32)
}

/// The title of a board, or its name if it has none.
pub(super) fn title(board: &BoardInfo) -> &str {
    if board.title.is_empty() {
        &board.name
    } else {
        &board.title
    }
}

/// Formats a time as `2026-12-21T13:30:00Z`.
fn utc(time: Time) -> String {
    timestamp(time).to_string()
}

/// The time in whole seconds.
pub(super) fn timestamp(time: Time) -> Timestamp {
    // A time has fewer seconds than a timestamp may have.
    i64::try_from(time.as_nanos() / SECOND)
        .ok()
        .and_then(|time| Timestamp::from_second(time).ok())
        .unwrap_or_default()
}

fn json(status: StatusCode, value: &impl Serialize) -> Response {
    negotiated(response::json(status, value))
}
