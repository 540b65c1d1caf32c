//! Reads the body of `PUT` and `PATCH` for a board, and applies it to the present settings.
//!
//! A member that is missing keeps its value, and `null` resets it to its default. The members that only `GET`
//! returns are accepted, so that a client can read a board, change it, and write it back.
//!
//! The *schedule* of a board says when its seasons end: after a fixed length, or with a period of the
//! calendar. The present season can also be given an end of its own.

use std::{ops::RangeInclusive, time::Duration};

use clock::Time;
use jiff::Timestamp;
use serde::{Deserialize, Deserializer, de::IgnoredAny};
use serde_json::{Number, value::RawValue};
use service::{Problem, quote, request};
use table::Decimal;

use super::{
    format::utc,
    json::{PeriodJson, ScoringJson, TiesJson},
    problems::from_store,
};
use crate::{BoardInfo, Calendar, Options, Season, Settings};

/// Ten years.
const MAX_SEASON_SECONDS: u64 = 3_653 * 86_400;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Changes {
    title: Member<String>,
    scoring: Member<ScoringJson>,
    decimals: Member<Number>,
    ties: Member<TiesJson>,
    season_ends: Member<String>,
    season_length: Member<Number>,
    season_period: Member<PeriodJson>,
    time_zone: Member<String>,

    // What `GET` returns beside the settings.
    name: Option<String>,
    season: Option<SeasonFromGet>,
    #[serde(rename = "participants")]
    _participants: IgnoredAny,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SeasonFromGet {
    number: u32,
    #[serde(rename = "began")]
    _began: IgnoredAny,
    ends: Option<String>,
}

/// The whole response of `GET /boards/NAME`, which has the board as a member.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct GetResponse {
    board: Changes,
    #[serde(rename = "season")]
    _season: IgnoredAny,
    #[serde(rename = "leaders")]
    _leaders: IgnoredAny,
    #[serde(rename = "next")]
    _next: IgnoredAny,
}

/// A member of the body.
#[derive(Default)]
enum Member<T> {
    #[default]
    Missing,
    /// `None` for `null`.
    Given(Option<T>),
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Member<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Option::deserialize(deserializer).map(Self::Given)
    }
}

impl<T> Member<T> {
    const fn has_value(&self) -> bool {
        matches!(self, Self::Given(Some(_)))
    }
}

impl Changes {
    /// Parses a body. An empty one changes nothing.
    pub(super) fn parse(body: &[u8]) -> Result<Self, Problem> {
        #[derive(Deserialize)]
        struct BoardMember {
            board: Option<IgnoredAny>,
        }

        if body.trim_ascii().is_empty() {
            return Ok(Self::default());
        }

        // Serde would also read a struct from an array.
        let value: Box<RawValue> = request::json(body)?;
        if !value.get().starts_with('{') {
            return Err(Problem::bad_request("the board's settings must be a JSON object"));
        }

        // A body with the member `board` is a whole response of `GET`.
        match request::json::<BoardMember>(body)?.board {
            Some(_) => Ok(request::json::<GetResponse>(body)?.board),
            None => request::json(body),
        }
    }

    /// The new settings of the board `name`. `old` is `None` if it does not exist.
    pub(super) fn apply(
        self,
        name: &str,
        old: Option<&BoardInfo>,
        now: Time,
    ) -> Result<(Settings, Options), Problem> {
        if let Some(new_name) = self.name.as_deref()
            && new_name != name
        {
            let detail = format!(
                "a board cannot be renamed to {}; change its title instead",
                quote(new_name)
            );
            return Err(Problem::bad_request(detail));
        }

        let (mut settings, mut options) = old.map(present_settings).unwrap_or_default();
        let old_schedule = (settings.season_length, options.calendar.clone());
        self.apply_schedule(&mut settings, &mut options)?;

        // The present season keeps its end, unless it gets a new one or a new schedule.
        if let Some(ends) = self.new_end(old.map(|old| old.season), now)? {
            settings.season_ends = ends.time();
        } else if (settings.season_length, options.calendar.clone()) != old_schedule {
            // Without an end of its own, the season ends by the new schedule.
            settings.season_ends = None;
        }

        if let Member::Given(title) = self.title {
            settings.title = title.unwrap_or_default().into();
        }
        if let Member::Given(scoring) = self.scoring {
            settings.scoring = scoring.map(|ScoringJson(scoring)| scoring).unwrap_or_default();
        }
        if let Member::Given(ties) = self.ties {
            options.ties = ties.map(|TiesJson(ties)| ties).unwrap_or_default();
        }
        if let Member::Given(decimals) = self.decimals {
            let decimals = whole_number("decimals", decimals.as_ref(), 0..=6)?;
            options.decimals = decimals.unwrap_or(0) as u8;
        }

        Ok((settings, options))
    }

    /// Applies the members that say when seasons end. A length replaces a calendar, and the other way round.
    fn apply_schedule(&self, settings: &mut Settings, options: &mut Options) -> Result<(), Problem> {
        if self.season_length.has_value() && self.season_period.has_value() {
            return Err(Problem::bad_request(
                "season_length and season_period cannot both be set; omit one or set it to null",
            ));
        }

        if let Member::Given(seconds) = &self.season_length {
            let seconds = whole_number("season_length", seconds.as_ref(), 1..=MAX_SEASON_SECONDS)?;
            settings.season_length = seconds.map(Duration::from_secs);
        }

        // The calendar is built anew from a period and a time zone. Each comes from the body, or
        // else from the old calendar.
        let old_calendar = options.calendar.take();
        let period = match &self.season_period {
            Member::Given(period) => period.as_ref().map(|PeriodJson(period)| *period),
            // A new length replaces the old calendar.
            Member::Missing if self.season_length.has_value() => None,
            Member::Missing => old_calendar.as_ref().map(Calendar::period),
        };
        let zone = match &self.time_zone {
            Member::Given(zone) => zone.as_deref(),
            Member::Missing => old_calendar.as_ref().map(Calendar::time_zone),
        };

        if let Some(period) = period {
            options.calendar = Some(Calendar::new(period, zone.unwrap_or("UTC")).map_err(from_store)?);
            settings.season_length = None;
        } else if self.time_zone.has_value() {
            return Err(Problem::bad_request(
                "time_zone can only be set on a board that has a season_period",
            ));
        }

        Ok(())
    }

    /// The end that the client gives the present season: by `season_ends`, or else by `season.ends` of a
    /// board that it writes back. `None` if it gives none that applies. `present` is `None` for a new board.
    fn new_end(&self, present: Option<Season>, now: Time) -> Result<Option<SeasonEnd>, Problem> {
        if let Member::Given(ends) = &self.season_ends {
            return SeasonEnd::parse(ends.as_deref()).map(Some);
        }

        let Some(written_back) = &self.season else {
            return Ok(None);
        };
        let end = SeasonEnd::parse(written_back.ends.as_deref())?;

        let Some(present) = present else {
            // The client creates a board from a copy, whose season may be over.
            let future_end = end.time().filter(|time| *time > now);
            return Ok(future_end.map(SeasonEnd::At));
        };

        if written_back.number != present.number {
            // The season that the client has read is over.
            return Ok(None);
        }

        // `GET` shows whole seconds. An end that is unchanged in that form keeps its fraction of a second.
        if let (Some(stored), Some(given)) = (present.ends, end.time())
            && utc(stored) == utc(given)
        {
            return Ok(Some(SeasonEnd::At(stored)));
        }

        Ok(Some(end))
    }
}

/// The end of a season, as a client gives it.
#[derive(Clone, Copy)]
enum SeasonEnd {
    At(Time),
    /// The client gave `null`: the schedule of the board decides.
    BySchedule,
}

impl SeasonEnd {
    fn parse(text: Option<&str>) -> Result<Self, Problem> {
        let Some(text) = text else {
            return Ok(Self::BySchedule);
        };

        let timestamp = text.parse::<Timestamp>().ok();
        match timestamp.and_then(|timestamp| u64::try_from(timestamp.as_nanosecond()).ok()) {
            Some(nanos) => Ok(Self::At(Time::from_nanos(nanos))),
            None => Err(Problem::bad_request(
                "season_ends must be a time like 2030-12-31T23:59:59Z, before the year 2554",
            )),
        }
    }

    const fn time(self) -> Option<Time> {
        match self {
            Self::At(time) => Some(time),
            Self::BySchedule => None,
        }
    }
}

/// The settings that would leave a board as it is.
pub(super) fn present_settings(info: &BoardInfo) -> (Settings, Options) {
    let settings = Settings {
        title: info.title.clone(),
        scoring: info.scoring,
        season_ends: info.season.ends,
        season_length: info.season_length,
    };
    (settings, info.options.clone())
}

/// The value of a member that takes a whole number or `null`. In JSON, `60.0` is one.
fn whole_number(
    member: &str,
    number: Option<&Number>,
    range: RangeInclusive<u64>,
) -> Result<Option<u64>, Problem> {
    let Some(number) = number else { return Ok(None) };

    // Scaling to no decimals fails for a number with a fraction.
    let integer = Decimal::parse(&number.to_string()).and_then(|number| number.scaled(0));
    match integer.and_then(|integer| u64::try_from(integer).ok()) {
        Some(integer) if range.contains(&integer) => Ok(Some(integer)),
        _ => {
            let detail = format!(
                "{member} must be a whole number from {} to {}",
                range.start(),
                range.end()
            );
            Err(Problem::bad_request(detail))
        }
    }
}
