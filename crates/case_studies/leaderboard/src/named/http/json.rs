//! Boards and rows as the API writes them. `api.json` describes each member.

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::format::{plain_points, title, utc};
use crate::{BoardInfo, Calendar, Period, Row, Scoring, Ties};

#[derive(Clone, Copy, Deserialize, Serialize)]
#[serde(remote = "Scoring", rename_all = "lowercase")]
enum ScoringNames {
    Highest,
    Sum,
    Lowest,
}

#[derive(Clone, Copy, Deserialize, Serialize)]
#[serde(remote = "Ties", rename_all = "lowercase")]
enum TiesNames {
    Shared,
    Earlier,
}

#[derive(Clone, Copy, Deserialize, Serialize)]
#[serde(remote = "Period", rename_all = "lowercase")]
enum PeriodNames {
    Day,
    Week,
    Month,
    Year,
}

// The public enums do not depend on serde. These wrappers write and read them by the names above.

#[derive(Deserialize, Serialize)]
pub(super) struct ScoringJson(#[serde(with = "ScoringNames")] pub(super) Scoring);

#[derive(Deserialize, Serialize)]
pub(super) struct TiesJson(#[serde(with = "TiesNames")] pub(super) Ties);

#[derive(Deserialize, Serialize)]
pub(super) struct PeriodJson(#[serde(with = "PeriodNames")] pub(super) Period);

#[derive(Serialize)]
pub(super) struct BoardJson<'a> {
    name: &'a str,
    title: &'a str,
    scoring: ScoringJson,
    decimals: u8,
    ties: TiesJson,
    season: SeasonJson,
    season_length: Option<u64>,
    season_period: Option<PeriodJson>,
    time_zone: Option<&'a str>,
    participants: u64,
}

#[derive(Serialize)]
struct SeasonJson {
    number: u32,
    began: String,
    ends: Option<String>,
}

impl<'a> BoardJson<'a> {
    pub(super) fn new(info: &'a BoardInfo) -> Self {
        let options = &info.options;
        let calendar = options.calendar.as_ref();

        Self {
            name: &info.name,
            title: title(info),
            scoring: ScoringJson(info.scoring),
            decimals: options.decimals,
            ties: TiesJson(options.ties),
            season: SeasonJson {
                number: info.season.number,
                began: utc(info.season.began),
                ends: info.season.ends.map(utc),
            },
            season_length: info.season_length.map(|length| length.as_secs()),
            season_period: calendar.map(|calendar| PeriodJson(calendar.period())),
            time_zone: calendar.map(Calendar::time_zone),
            participants: info.participants,
        }
    }
}

#[derive(Serialize)]
pub(super) struct RowJson<'a> {
    place: u64,
    rank: u64,
    id: &'a str,
    name: Option<&'a str>,
    /// Written digit by digit, since a float would round large decimals.
    points: Box<RawValue>,
}

impl<'a> RowJson<'a> {
    pub(super) fn new(row: &'a Row, board: &BoardInfo) -> Self {
        let points = plain_points(row.points, board.options.decimals);

        Self {
            place: row.position,
            rank: row.rank,
            id: &row.id,
            name: row.name.as_deref(),
            // A plain number is valid JSON.
            points: RawValue::from_string(points).unwrap_or_default(),
        }
    }
}
