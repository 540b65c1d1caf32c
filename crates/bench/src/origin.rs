//! The origin of a report: command, time, and source revision.

use std::env;

use clock::{Clock as _, WallClock};
use serde::{Deserialize, Serialize};

use crate::format::command_line;

/// The origin of a report, to reproduce it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The command line, quoted for a shell. The user and the password of URLs are removed.
    pub command: String,
    /// The start of the run in UTC: `2026-12-21T09:30:00Z`.
    pub began: String,
    /// The commit that the binary was built from; unknown for debug builds, and for builds outside a
    /// repository.
    pub commit: Option<String>,
    /// The build profile: `dist`, `release` or `debug`.
    pub profile: String,
}

impl Origin {
    /// The origin of a run of this process that starts now.
    #[must_use]
    pub fn this() -> Self {
        Self {
            command: current_command(),
            began: timestamp((WallClock.now().as_micros() / 1_000_000).cast_signed()),
            commit: option_env!("BENCH_COMMIT")
                .filter(|commit| !commit.is_empty())
                .map(str::to_owned),
            profile: env!("BENCH_PROFILE").to_owned(),
        }
    }

    /// Formats `commit 0123456789ab, release build, 2026-12-21T09:30:00Z`.
    pub(crate) fn build_and_time(&self) -> String {
        let commit = self
            .commit
            .as_ref()
            .map_or_else(String::new, |commit| format!("commit {commit}, "));
        format!("{commit}{} build, {}", self.profile, self.began)
    }
}

/// The command line of this process, with the program's name in place of its path.
fn current_command() -> String {
    let mut words: Vec<String> = env::args_os()
        .map(|word| word.to_string_lossy().into_owned())
        .collect();
    if let Some(program) = words.first_mut()
        && let Some((_, name)) = program.rsplit_once('/')
    {
        *program = name.to_owned();
    }

    command_line(&words)
}

/// Formats seconds since 1970 as a date and time.
fn timestamp(seconds: i64) -> String {
    const SECONDS_PER_DAY: i64 = 86_400;

    let date = date(seconds.div_euclid(SECONDS_PER_DAY));
    let second_of_day = seconds.rem_euclid(SECONDS_PER_DAY);

    let hour = second_of_day / 3_600;
    let minute = second_of_day / 60 % 60;
    let second = second_of_day % 60;
    format!("{date}T{hour:02}:{minute:02}:{second:02}Z")
}

/// Formats days since 1970 as `2026-12-21`.
///
/// The calculation lets years begin in March, so that a leap day is the last day of its year. The calendar
/// repeats after an *era* of 400 years.
fn date(days_since_1970: i64) -> String {
    const DAYS_PER_ERA: i64 = 146_097;
    /// From 0000-03-01 to 1970-01-01.
    const DAYS_BEFORE_1970: i64 = 719_468;

    let days = days_since_1970 + DAYS_BEFORE_1970;
    let era = days.div_euclid(DAYS_PER_ERA);
    let day_of_era = days.rem_euclid(DAYS_PER_ERA);

    // There is a leap day every 4 years, but not every 100, but again every 400.
    let leap_days = day_of_era / 1_460 - day_of_era / 36_524 + day_of_era / 146_096;
    let year_of_era = (day_of_era - leap_days) / 365;
    let first_day_of_year = 365 * year_of_era + year_of_era / 4 - year_of_era / 100;
    let day_of_year = day_of_era - first_day_of_year;

    // From March on, every five months have 153 days.
    let months_since_march = (5 * day_of_year + 2) / 153;
    let first_day_of_month = (153 * months_since_march + 2) / 5;
    let day = day_of_year - first_day_of_month + 1;

    let month = (months_since_march + 2) % 12 + 1;
    let is_next_calendar_year = month <= 2;
    let year = 400 * era + year_of_era + i64::from(is_next_calendar_year);
    format!("{year:04}-{month:02}-{day:02}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_profile_is_that_of_the_build() {
        let profiles: &[&str] = if cfg!(debug_assertions) {
            &["debug"]
        } else {
            &["release", "dist"]
        };
        let profile = Origin::this().profile;
        assert!(profiles.contains(&profile.as_str()), "{profile}");
    }

    #[test]
    fn times_are_those_of_the_calendar() {
        for (seconds, text) in [
            (0, "1970-01-01T00:00:00Z"),
            (951_782_399, "2000-02-28T23:59:59Z"),
            (951_782_400, "2000-02-29T00:00:00Z"),
            (1_709_251_199, "2024-02-29T23:59:59Z"),
            (1_798_761_599, "2026-12-31T23:59:59Z"),
            (4_107_542_400, "2100-03-01T00:00:00Z"),
        ] {
            assert_eq!(timestamp(seconds), text);
        }
    }
}
