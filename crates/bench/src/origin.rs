//! The origin of a report: command, time, and source revision.

use std::env;

use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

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
            command: command(env::args_os().map(|argument| argument.to_string_lossy().into_owned())),
            began: timestamp(clock_gettime(ClockId::Realtime).tv_sec),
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

/// The command line: the name of the program without its path, and its arguments, quoted where a shell needs
/// it.
fn command(arguments: impl Iterator<Item = String>) -> String {
    let mut words = Vec::new();
    for (index, argument) in arguments.enumerate() {
        let word = if index == 0 {
            argument.rsplit('/').next().unwrap_or_default().to_owned()
        } else {
            without_password(&without_login(&argument))
        };
        words.push(quoted(&word));
    }

    words.join(" ")
}

/// Changes `redis://user:password@host` to `redis://host`.
fn without_login(argument: &str) -> String {
    match (argument.split_once("://"), argument.rsplit_once('@')) {
        (Some((scheme, rest)), Some((_, host))) if rest.contains('@') => format!("{scheme}://{host}"),
        _ => argument.to_owned(),
    }
}

/// Changes `host=db password=secret` to `host=db password=***`, and likewise the query of a URL. All that
/// follows is dropped, since a quoted password may contain any separator.
fn without_password(argument: &str) -> String {
    const KEY: &str = "password";

    let lowercase = argument.to_ascii_lowercase();
    let mut key_ends = lowercase.match_indices(KEY).map(|(start, _)| start + KEY.len());

    match key_ends.find(|&end| argument[end..].trim_start().starts_with('=')) {
        Some(end) => format!("{}=***", &argument[..end]),
        None => argument.to_owned(),
    }
}

fn quoted(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_=+./:,@%".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}

/// Formats seconds since 1970 as a date and time.
fn timestamp(seconds: i64) -> String {
    let days = seconds.div_euclid(86_400);
    let second = seconds.rem_euclid(86_400);

    // Years begin in March here, so that a leap day is the last day of its year. An era has 400 years, or
    // 146,097 days. From 0000-03-01 to 1970-01-01 there are 719,468 days.
    let since_era = days + 719_468;
    let era = since_era.div_euclid(146_097);
    let day = since_era.rem_euclid(146_097);
    // The year within the era. Without the leap days before `day`, every year has 365 days.
    let year = (day - day / 1_460 + day / 36_524 - day / 146_096) / 365;
    let day = day - (365 * year + year / 4 - year / 100);
    // The month, with 0 for March. From March on, every five months have 153 days.
    let march_month = (5 * day + 2) / 153;
    let month = (march_month + 2) % 12 + 1;
    let day = day - (153 * march_month + 2) / 5 + 1;

    let year = year + 400 * era + i64::from(month <= 2);
    let hour = second / 3_600;
    let minute = second / 60 % 60;
    let second = second % 60;
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}Z")
}

#[cfg(test)]
mod tests {
    use super::*;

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

    #[test]
    fn a_command_can_be_pasted_and_tells_no_password() {
        let of = |arguments: &[&str]| command(arguments.iter().map(ToString::to_string));
        assert_eq!(
            of(&["/home/me/patterns", "cache", "--rows", "1k"]),
            "patterns cache --rows 1k"
        );
        assert_eq!(
            of(&["a", "--quota", "10/s burst 5", ""]),
            "a --quota '10/s burst 5' ''"
        );
        assert_eq!(of(&["a", "it's"]), r"a 'it'\''s'");

        for url in [
            "redis://me:secret@host:1",
            "--url=redis://me:sec/r@et@host:1",
            "redis://:secret@a,b",
        ] {
            let text = of(&["a", url]);
            assert!(
                !text.contains("sec") && !text.contains("me") && text.contains("redis://"),
                "{text}"
            );
        }

        for (argument, shown) in [
            ("postgres://db?password=secret", "a 'postgres://db?password=***'"),
            ("host=db Password = 'se cret' port=1", "a 'host=db Password=***'"),
            ("out/passwords.json", "a out/passwords.json"),
        ] {
            assert_eq!(of(&["a", argument]), shown);
        }

        assert_eq!(of(&["a", "--url=redis://host:1/2"]), "a --url=redis://host:1/2");
    }
}
