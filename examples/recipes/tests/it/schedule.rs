//! The recipe for a recurring job. It is compiled into this program, so that the tests choose the time.

use std::{iter, time::Duration};

use jiff::Timestamp;
use streams::Record;
use testkit::{Failed, Scratch};

use self::recipe::Schedule;
use crate::{process::Process, streams::store_records};

#[expect(dead_code, reason = "its `main` runs as a process")]
#[path = "../../src/bin/recurring_job.rs"]
mod recipe;

/// On 28 March 2027, the clocks in Berlin skip from 02:00 to 03:00, which is 01:00 UTC.
#[test]
fn a_time_that_summer_time_skips_runs_right_after_the_change() {
    assert_eq!(
        runs("30 2 * * *", "2027-03-27", 72),
        ["27 01:30", "28 01:00", "29 00:30"]
    );
    assert_eq!(runs("30 2,14 * * *", "2027-03-28", 24), ["28 01:00", "28 12:30"]);
}

/// On 31 October 2027, it is 02:30 in Berlin at 00:30 UTC, and again at 01:30.
#[test]
fn a_time_that_comes_twice_runs_once() {
    assert_eq!(
        runs("30 2 * * *", "2027-10-30", 72),
        ["30 00:30", "31 00:30", "01 01:30"]
    );
    assert_eq!(runs("30 2,14 * * *", "2027-10-31", 24), ["31 00:30", "31 13:30"]);
}

#[test]
fn a_run_is_due_for_an_hour_or_until_the_next_one() {
    let at = |time| format!("2027-01-05T{time}Z").parse().unwrap();
    let schedule = Schedule::new("0,10 9 * * *", "UTC").unwrap();

    assert_eq!(schedule.due(at("08:59:59.9")), None);
    assert_eq!(schedule.due(at("09:00:00.3")), Some(at("09:00")));
    assert_eq!(schedule.due(at("09:09:59.9")), Some(at("09:00")));
    assert_eq!(schedule.due(at("10:10")), Some(at("09:10")));
    assert_eq!(schedule.due(at("10:10:01")), None);
}

#[test]
fn a_schedule_that_would_never_run_is_rejected() {
    for (cron, zone) in [("nightly", "UTC"), ("0 0 30 2 *", "UTC"), ("0 0 * * *", "Berlin")] {
        assert!(Schedule::new(cron, zone).is_err(), "{cron} in {zone}");
    }
}

/// The process stopped just after it had queued yesterday's run, and starts five minutes after today's time.
#[tokio::test]
async fn a_restart_makes_up_for_the_latest_run_only() -> Result<(), Failed> {
    let today = Timestamp::from_second(Timestamp::now().as_second() - 300)?;
    let yesterday = Record::new((today.as_second() - 86_400).to_string()).with_key("cleanup");
    let data = Scratch::new()?;
    store_records(&data, "cleanups", vec![yesterday]).await?;

    let arguments = format!(
        "'{}' '{} * * *' UTC",
        data.path().display(),
        today.strftime("%S %M %H")
    );
    let worker = Process::start(env!("CARGO_BIN_EXE_recurring_job"), &arguments);
    assert_eq!(worker.wait_for("cleaned up for "), today.to_string());
    worker.wait_for_log("skipped a run");
    Ok(())
}

/// Another schedule has queued two runs. This process has its own time between them, or none that is due.
#[tokio::test]
async fn a_run_of_another_schedule_is_kept_unless_it_is_superseded_or_too_late() -> Result<(), Failed> {
    let now = Timestamp::now().as_second();
    for (skipped, own, kept) in [
        (now - 900, now - 600, now - 300),
        (now - 4_000, now - 7_200, now - 300),
    ] {
        let data = Scratch::new()?;
        let runs = [skipped, kept].map(|time| Record::new(time.to_string()).with_key("cleanup"));
        store_records(&data, "cleanups", runs.into()).await?;

        let cron = Timestamp::from_second(own)?.strftime("%S %M %H * * *");
        let arguments = format!("'{}' '{cron}' UTC", data.path().display());
        let worker = Process::start(env!("CARGO_BIN_EXE_recurring_job"), &arguments);
        assert_eq!(
            worker.wait_for("cleaned up for "),
            Timestamp::from_second(kept)?.to_string()
        );
    }
    Ok(())
}

/// Returns the day and time in UTC of each run that becomes due in Berlin, within `hours` from `date`.
fn runs(cron: &str, date: &str, hours: usize) -> Vec<String> {
    let schedule = Schedule::new(cron, "Europe/Berlin").expect("a schedule");
    let start: Timestamp = format!("{date}T00:00:00.25Z").parse().expect("a date");
    let times = iter::successors(Some(start), |time| Some(*time + Duration::from_secs(600)));

    let mut runs: Vec<_> = times
        .take(hours * 6)
        .filter_map(|now| schedule.due(now))
        .collect();
    runs.dedup();
    runs.iter()
        .map(|run| run.strftime("%d %H:%M").to_string())
        .collect()
}
