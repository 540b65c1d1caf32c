//! What cron expressions mean, and which are refused because schedulers disagree about them.

use std::{
    iter::successors,
    time::{Duration, SystemTime},
};

use streams::{ErrorKind, Options, jobs::Schedule};

use super::{DAY, HOUR, MINUTE, WEEK, Work, open, worker};
use crate::link::pass;

/// From 1970 to the start of 2027, which is a Friday.
const NEW_YEAR: Duration = Duration::from_hours(20_819 * 24);

#[tokio::test(start_paused = true)]
async fn a_cron_schedule_runs_at_its_local_time() {
    let (_, jobs) = open().await;
    let (worker, mut done) = worker(&jobs, Options::new());
    let schedule = Schedule::cron("15 30 7 * * MON-FRI", "Asia/Kolkata").unwrap();
    worker
        .repeat(schedule, Work(0))
        .run_until(pass(2 * WEEK))
        .await
        .unwrap();

    assert!(done.len() >= 9);
    while let Ok((_, run)) = done.try_recv() {
        let seconds = run
            .due()
            .unwrap()
            .duration_since(SystemTime::UNIX_EPOCH)
            .unwrap()
            .as_secs();
        // The first day of 1970 was a Thursday.
        assert!(
            seconds % 86_400 == 2 * 3_600 + 15 && (seconds / 86_400 + 3) % 7 < 5,
            "{seconds}"
        );
    }
}

#[test]
fn a_doubtful_cron_schedule_is_refused_with_its_cause() {
    for (expression, zone, cause) in [
        ("30 2 * *", "UTC", "five fields"),
        ("0 30 2 * * * 2030", "UTC", "five fields"),
        ("30 2 * * 1-5", "UTC", "as names"),
        ("30 2 * * MON,0", "UTC", "as names"),
        (
            "0 9 1-7 * MON",
            "UTC",
            "write +MON or MON#1, and for either, call `repeat` twice",
        ),
        ("0 0 9 1-7 * MON", "UTC", "both kinds of day"),
        ("0 9 */1 * MON-FRI", "UTC", "both kinds of day"),
        ("0 9 */2 * SUN", "UTC", "both kinds of day"),
        ("30 4 1,15 * FRI", "UTC", "both kinds of day"),
        ("0 9 1 * */1", "UTC", "cannot have a step"),
        ("0 9 * * MON-FRI/2", "UTC", "cannot have a step"),
        ("@sometimes", "UTC", "not a valid cron expression"),
        ("", "UTC", "five fields"),
        ("61 2 * * *", "UTC", "not a valid cron expression"),
        ("*/0 2 * * *", "UTC", "not a valid cron expression"),
        ("é é é é é", "UTC", "not a valid cron expression"),
        ("30 2 30 2 *", "UTC", "never comes"),
        ("30 2 * * *", "Europe/Berlim", "not a time zone"),
    ] {
        let error = Schedule::cron(expression, zone).unwrap_err();
        assert!(
            error.kind() == ErrorKind::Invalid && error.to_string().contains(cause),
            "{error}"
        );
    }

    for expression in ["30 2 * * FRI#2", "*/5 * * * * *", " 0 0 29 2 * "] {
        Schedule::cron(expression, "UTC").unwrap();
    }
}

#[test]
fn an_expression_runs_on_the_days_that_it_names() {
    // The days of the year, from 1.
    for (expression, expected) in [
        ("0 9 * * MON", [4, 11, 18, 25]),
        ("0 0 9 ? * MON", [4, 11, 18, 25]),
        ("0 9 * * MON#1", [4, 32, 60, 95]),
        ("0 9 1-7 * +MON", [4, 32, 60, 95]),
        ("0 0 9 1-7 * +MON", [4, 32, 60, 95]),
        ("0 0 9 ? * MON-FRI", [1, 4, 5, 6]),
        ("0 9 * * MON-SUN", [1, 2, 3, 4]),
        ("0 9 * * SAT-SUN", [2, 3, 9, 10]),
        ("0 9 * * sun-thu", [3, 4, 5, 6]),
        ("0 0 9 */10 * ?", [1, 11, 21, 31]),
        ("0 9 1 * *", [1, 32, 60, 91]),
        ("0 9 L * ?", [31, 59, 90, 120]),
    ] {
        assert_eq!(
            times(expression, "UTC"),
            expected.map(|day| (day - 1) * DAY + 9 * HOUR),
            "{expression}"
        );
    }
}

#[test]
fn nicknames_and_steps_from_a_number_are_understood() {
    for (expression, unit, expected) in [
        ("0/5 * * * *", MINUTE, [5, 10, 15, 20]),
        ("10/20 * * * *", MINUTE, [10, 30, 50, 70]),
        ("@hourly", HOUR, [1, 2, 3, 4]),
        ("@daily", DAY, [1, 2, 3, 4]),
        ("@weekly", DAY, [2, 9, 16, 23]),
        ("@monthly", DAY, [31, 59, 90, 120]),
        ("@yearly", DAY, [365, 731, 1_096, 1_461]),
    ] {
        assert_eq!(
            times(expression, "UTC"),
            expected.map(|count| count * unit),
            "{expression}"
        );
    }

    assert_eq!(times("@daily", "Europe/Berlin")[0], 23 * HOUR);
}

/// The first four times of an expression after the start of 2027 in UTC, counted from then.
fn times(expression: &str, zone: &str) -> Vec<Duration> {
    let (schedule, start) = (
        Schedule::cron(expression, zone).unwrap(),
        SystemTime::UNIX_EPOCH + NEW_YEAR,
    );
    let times = successors(schedule.next_after(start), |time| schedule.next_after(*time));
    times
        .take(4)
        .map(|time| time.duration_since(start).unwrap())
        .collect()
}
