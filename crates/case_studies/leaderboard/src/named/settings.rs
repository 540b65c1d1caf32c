//! What the owner of a board chooses: how points count, when seasons end, and who is ahead.

use std::time::Duration;

use backends::{Error, Result};
use clock::Time;

use super::batch::check_decimals;
use crate::Calendar;

const MIN_SEASON_LENGTH: Duration = Duration::from_secs(1);
const MAX_TITLE_BYTES: usize = 200;

/// How the reports for a participant make a total, and which totals are ahead.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Scoring {
    /// The highest points ever reported count, as in a game with single runs.
    #[default]
    Highest,
    /// All reported points are added up, and the highest sum is ahead. Negative points are subtracted.
    Sum,
    /// The lowest points ever reported count and are ahead, as with the times of a race.
    Lowest,
}

/// The order of participants with equal points.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Ties {
    /// They share a rank, and the next rank is skipped: 1, 2, 2, 4. They are listed by the bytes of their
    /// ids.
    #[default]
    Shared,
    /// The participant who reached the points first is ahead, so no rank is shared. What counts is the order
    /// in which the store has counted the entries.
    Earlier,
}

/// The basic settings of a board; [`Options`] has further ones.
///
/// At the end of a season, its table becomes final, and the next season begins with an empty one.
///
/// ```
/// use leaderboard::{Scoring, Settings};
///
/// let settings = Settings { title: "Summer cup".into(), scoring: Scoring::Sum, ..Settings::default() };
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// The title to show, up to 200 bytes; the name of the board if it is empty.
    pub title: Box<str>,
    /// How points count. A change between [`Highest`](Scoring::Highest) and [`Sum`](Scoring::Sum) applies to
    /// later reports. A change to or from [`Lowest`](Scoring::Lowest) needs a board without points.
    pub scoring: Scoring,
    /// When the present season ends. If it is `None`, it ends by its length or its
    /// [calendar](Options::calendar) or, without either, never.
    pub season_ends: Option<Time>,
    /// The length of the seasons after the present one.
    pub season_length: Option<Duration>,
}

/// Further settings of a board; see [`Store::save_with_options`](crate::backend::Store::save_with_options).
///
/// `decimals` and `ties` can change only while no season of the board has points.
///
/// ```
/// use leaderboard::{Calendar, Options, Period, Ties};
///
/// let mut options = Options::default();
/// options.decimals = 2;
/// options.ties = Ties::Earlier;
/// options.calendar = Some(Calendar::new(Period::Month, "Europe/Berlin")?);
/// # Ok::<(), backends::Error>(())
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Options {
    /// The digits after the decimal point, up to 6. Points are whole numbers of the last digit: with 2
    /// decimals, 958 stands for 9.58. Reports need a [`Batch::with_decimals`](crate::Batch::with_decimals).
    pub decimals: u8,
    /// The order of participants with equal points.
    pub ties: Ties,
    /// Ends seasons by the calendar, in place of a [`season_length`](Settings::season_length).
    pub calendar: Option<Calendar>,
}

impl Settings {
    /// Checks settings and options that apply from `now` on.
    pub(crate) fn check(&self, options: &Options, now: Time) -> Result<()> {
        if self.title.len() > MAX_TITLE_BYTES || self.title.chars().any(char::is_control) {
            let message =
                format!("a title must be at most {MAX_TITLE_BYTES} bytes long, without control characters");
            return Err(Error::permanent(message));
        }

        if self.season_ends.is_some_and(|ends| ends <= now) {
            return Err(Error::permanent("the end of the season must be in the future"));
        }
        if self
            .season_length
            .is_some_and(|length| length < MIN_SEASON_LENGTH)
        {
            return Err(Error::permanent("a season must last for a second or more"));
        }
        if self.season_length.is_some() && options.calendar.is_some() {
            return Err(Error::permanent(
                "seasons can have a fixed length or follow the calendar, but not both",
            ));
        }

        check_decimals(options.decimals)
    }
}
