//! The settings of a board, and the rule that says which season a time is in.

use std::time::Duration;

use backends::{Error, Result};
use clock::Time;

/// How the points of a participant add up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Scoring {
    /// The highest points ever reported count, as in a game with single runs.
    #[default]
    Highest,
    /// All reported points are added up. Negative ones are subtracted.
    Sum,
}

/// The settings of a board.
///
/// At the end of a season, its table becomes final, and the next season begins with an empty one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// The title to show, up to 200 bytes; the name of the board if it is empty.
    pub title: Box<str>,
    /// How points add up. A change applies to later reports.
    pub scoring: Scoring,
    /// When the present season ends. If it is `None`, it ends after its length or, without a length, never.
    pub season_ends: Option<Time>,
    /// The length of the seasons after the present one. Without it, the next season has no end.
    pub season_length: Option<Duration>,
}

/// A season of a board.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Season {
    /// From 1.
    pub number: u32,
    /// When it began.
    pub began: Time,
    /// When it ends.
    pub ends: Option<Time>,
}

/// The shortest season.
const SHORTEST: Duration = Duration::from_secs(1);
const TITLE: usize = 200;

impl Settings {
    /// Checks settings that apply from `now` on.
    pub(super) fn check(&self, now: Time) -> Result<()> {
        if self.title.len() > TITLE || self.title.chars().any(char::is_control) {
            return Err(Error::never(format!(
                "a title has up to {TITLE} bytes and no control characters"
            )));
        }

        if self.season_ends.is_some_and(|ends| ends <= now) {
            return Err(Error::never("the end of the season has passed"));
        }

        if self.season_length.is_some_and(|length| length < SHORTEST) {
            return Err(Error::never("a season must last for a second or more"));
        }
        Ok(())
    }
}

impl Season {
    /// The season at `now` of a board that gets these settings. `present` is its season so far.
    pub(super) fn set(present: Option<Self>, settings: &Settings, now: Time) -> Self {
        let Self { number, began, .. } = present.unwrap_or(Self {
            number: 1,
            began: now,
            ends: None,
        });

        let after_length = settings.season_length.map(|length| {
            // A season that is older than this ends at a multiple of the length.
            let lengths = now.since(began).as_nanos() / length.as_nanos().max(1);
            later(began, length, lengths + 1)
        });

        Self {
            number,
            began,
            ends: settings.season_ends.or(after_length),
        }
    }

    /// The season at `now`, if this one is followed by seasons of this length.
    pub(super) fn at(self, length: Option<Duration>, now: Time) -> Self {
        let Some(ends) = self.ends.filter(|ends| *ends <= now) else {
            return self;
        };

        let Some(length) = length else {
            return Self {
                number: self.number.saturating_add(1),
                began: ends,
                ends: None,
            };
        };

        let passed = now.since(ends).as_nanos() / length.as_nanos().max(1);
        let number = self
            .number
            .saturating_add(1)
            .saturating_add(u32::try_from(passed).unwrap_or(u32::MAX));

        Self {
            number,
            began: later(ends, length, passed),
            ends: Some(later(ends, length, passed + 1)),
        }
    }
}

fn later(from: Time, length: Duration, times: u128) -> Time {
    let nanos = length.as_nanos().saturating_mul(times);
    Time::from_nanos(
        from.as_nanos()
            .saturating_add(u64::try_from(nanos).unwrap_or(u64::MAX)),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const WEEK: u64 = 7 * 86_400;

    fn at(seconds: u64) -> Time {
        Time::from_nanos(seconds * 1_000_000_000)
    }

    #[test]
    fn seasons_follow_each_other_without_a_gap() {
        let weekly = Some(Duration::from_secs(WEEK));
        let first = Season {
            number: 1,
            began: at(0),
            ends: Some(at(100)),
        };

        for (length, now, number, began, ends) in [
            (weekly, 99, 1, 0, Some(100)),
            (weekly, 100, 2, 100, Some(100 + WEEK)),
            (weekly, 99 + WEEK, 2, 100, Some(100 + WEEK)),
            (weekly, 100 + 3 * WEEK, 5, 100 + 3 * WEEK, Some(100 + 4 * WEEK)),
            (None, 100, 2, 100, None),
            (None, 100 + WEEK, 2, 100, None),
        ] {
            let season = Season {
                number,
                began: at(began),
                ends: ends.map(at),
            };
            assert_eq!(first.at(length, at(now)), season, "{length:?} {now}");
        }
    }

    #[test]
    fn the_same_settings_again_change_no_season() {
        let settings = Settings {
            season_length: Some(Duration::from_secs(WEEK)),
            ..Settings::default()
        };
        let new = Season::set(None, &settings, at(50));

        assert_eq!(
            new,
            Season {
                number: 1,
                began: at(50),
                ends: Some(at(50 + WEEK))
            }
        );

        assert_eq!(Season::set(Some(new), &settings, at(40 + WEEK)), new);
        // A season that has had no end so far does not end in the past.
        let old = Season { ends: None, ..new };
        assert_eq!(
            Season::set(Some(old), &settings, at(60 + 2 * WEEK)).ends,
            Some(at(50 + 3 * WEEK))
        );
    }
}
