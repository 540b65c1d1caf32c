//! Local times, also where the clocks change.

use std::time::Duration;

use clock::Time;
use notification::{Quiet, Schedule, Zone};

const MINUTE: Duration = Duration::from_mins(1);
const DAY: Duration = Duration::from_hours(24);

fn at(text: &str) -> Time {
    Schedule::parse(text, Zone::UTC).unwrap().time()
}

#[test]
fn a_time_that_is_skipped_in_spring_comes_later_and_one_that_comes_twice_comes_first() {
    let berlin = Zone::named("europe/berlin").unwrap();
    for (wall, instant) in [
        ("2027-03-28T02:30", "2027-03-28T01:30:00Z"),
        ("2027-10-31T02:30", "2027-10-31T00:30:00Z"),
        ("2027-07-01T09:00", "2027-07-01T07:00:00Z"),
    ] {
        assert_eq!(
            Schedule::parse(wall, berlin).unwrap().time(),
            at(instant),
            "{wall}"
        );
    }

    assert_eq!(
        Schedule::parse("2027-07-01T09:00:00-04:00", berlin)
            .unwrap()
            .time(),
        at("2027-07-01T13:00:00Z")
    );

    for wrong in ["9:00", "2027-02-30T09:00", "", "1960-01-01T00:00"] {
        assert!(Schedule::parse(wrong, berlin).is_err(), "{wrong}");
    }
    assert!(Zone::named("Europe/Atlantis").is_err());
}

/// In every time zone, around each change of its clocks: a message that is put off until the end of quiet
/// hours neither arrives within them nor waits longer than necessary.
#[test]
fn quiet_hours_end_when_the_clocks_say_so_in_all_zones() {
    let year = at("2026-12-01T00:00:00Z");
    let mut changes = 0;
    for zone in Zone::all() {
        let hours = [("22:00", "07:00"), ("23:30", "02:30"), ("01:00", "02:00")];
        let hours = hours.map(|(from, to)| Quiet::new(from, to, zone).unwrap());

        let steps = |from: Time, length: u32, count: u32| {
            (0..count)
                .map(move |step| from + length * step * DAY)
                .filter(move |from| offset(zone, *from) != offset(zone, *from + length * DAY))
        };

        for day in steps(year, 7, 52).flat_map(|week| steps(week, 1, 7)) {
            changes += 1;
            hours.iter().for_each(|quiet| check(*quiet, day));
        }
    }

    assert!(changes > 200, "{changes} changes");
}

/// How long after `day` it is midnight in a time zone, which changes with the offset of the zone.
fn offset(zone: Zone, day: Time) -> Option<Duration> {
    let quiet = Quiet::new("00:01", "00:00", zone).unwrap();
    quiet.until(day).map(|until| until.since(day))
}

fn check(quiet: Quiet, day: Time) {
    let mut now = day;
    while now < day + 36 * 60 * MINUTE {
        let Some(until) = quiet.until(now) else {
            now = now + 10 * MINUTE;
            continue;
        };

        assert!(
            quiet.until(until).is_none() && until > now,
            "{quiet:?} at {now:?}"
        );
        assert!(until.since(now) <= 12 * 60 * MINUTE, "{quiet:?} at {now:?}");

        let mut before = now;
        while before < until {
            assert_eq!(quiet.until(before), Some(until), "{quiet:?} at {before:?}");
            before = before + 30 * MINUTE;
        }

        now = until;
    }
}

#[test]
fn quiet_hours_without_an_end_are_refused() {
    assert!(Quiet::new("07:00", "07:00", Zone::UTC).is_err());
    for wrong in ["7:0", "+7:00", "24:00", "07:60", "0700", "07:00:00"] {
        assert!(Quiet::new(wrong, "09:00", Zone::UTC).is_err(), "{wrong}");
    }
}
