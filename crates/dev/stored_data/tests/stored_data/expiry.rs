//! Skips the checks of data that have expired, with the reason.
//!
//! No window of a limit and no stale value of a cache lasts longer than a year. Afterwards, a check could not
//! tell whether the data were unreadable or just gone.

use std::{env, fs, process::Command};

use jiff::Timestamp;
use stored_data::Release;
use testkit::{Trials, tests};

use crate::{Result, kind::Kind, time::unix_seconds};

/// Replaces the present time in the decision to skip, for example with `2028-01-01T00:00:00Z`.
const NOW_VARIABLE: &str = "STORED_DATA_NOW";

/// Returns the time that decides what has expired, in Unix seconds.
pub(crate) fn now() -> Result<u64> {
    match env::var(NOW_VARIABLE) {
        Ok(text) => Ok(text.parse::<Timestamp>()?.as_second().try_into()?),
        Err(_) => Ok(unix_seconds()),
    }
}

/// Returns when the data of a release were written, in Unix seconds.
pub(crate) fn written(release: &Release) -> u64 {
    let text = fs::read_to_string(release.directory.join("written")).unwrap();
    text.trim().parse().unwrap()
}

/// Returns what the trial would need as the error, if its data have expired at `now`.
pub(crate) fn gate(kind: &Kind, release: &Release, now: u64) -> std::result::Result<(), &'static str> {
    match kind.expiry.map(|expiry| expiry(written(release))) {
        Some(end) if end <= now => {
            let end = Timestamp::from_second(end.try_into().unwrap()).unwrap();
            Err(format!("data that expired on {}", end.strftime("%F")).leak())
        }
        _ => Ok(()),
    }
}

pub(crate) fn trials() -> Trials {
    tests![
        nothing_is_skipped_before_the_first_window_ends,
        windows_are_skipped_from_their_end_on,
        a_stale_value_is_skipped_after_a_year,
    ]
    .into()
}

fn nothing_is_skipped_before_the_first_window_ends() {
    assert_eq!(skipped_at("2027-12-17T23:59:59Z"), [""; 0]);
}

fn windows_are_skipped_from_their_end_on() {
    let expected = [
        "limit_fixed_window (needs data that expired on 2027-12-18)",
        "limit_sliding_window_counter (needs data that expired on 2027-12-18)",
        "limit_sliding_window_log (needs data that expired on 2027-12-18)",
        "limit_with_two_parts (needs data that expired on 2027-12-18)",
    ];
    assert_eq!(skipped_at("2027-12-18T00:00:00Z"), expected);
}

fn a_stale_value_is_skipped_after_a_year() {
    let skipped = skipped_at("2100-01-01T00:00:00Z");
    assert_eq!(
        skipped[4..],
        ["simple_cache_stale_value (needs data that expired on 2028-01-05)"]
    );
}

/// Runs this program at the time `now` on the archive of 0.1.12, and returns the cases that it reports as
/// skipped, sorted. No trial is selected, because the summary names those cases anyway.
fn skipped_at(now: &str) -> Vec<String> {
    const COMMIT: &str = "a1853131";

    let scratch = testkit::Scratch::new().unwrap();
    let original = Release::archive(stored_data::ARCHIVES.as_ref(), COMMIT);
    fs::copy(original, Release::archive(scratch.path(), COMMIT)).unwrap();

    let output = Command::new(env::current_exe().unwrap())
        .arg("no_such_trial")
        .env(NOW_VARIABLE, now)
        .env("STORED_DATA_ARCHIVES", scratch.path())
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");

    let summary = String::from_utf8(output.stdout).unwrap();
    let prefix = format!("{COMMIT}::");
    let mut cases: Vec<_> = summary
        .split(&prefix)
        .skip(1)
        .map(|case| case[..=case.find(')').unwrap()].to_owned())
        .collect();
    cases.sort();
    cases
}
