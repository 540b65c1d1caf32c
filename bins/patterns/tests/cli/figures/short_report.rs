//! Reads the figures of a short report, and checks those that all load tests have.

use std::{fmt, fs};

use bench::{
    __private::format::{grouped, nanos, percent, quantity},
    Latency, Report,
};
use clock::{Clock, PreciseClock};
use testkit::Scratch;

use crate::reports::{assert_fits_one_screen, assert_ids_are_published, print};

pub(super) struct ShortReport {
    text: String,
    pub(super) json: Report,
}

impl ShortReport {
    /// Runs a command, and checks that its times and its histogram agree with each other.
    pub(super) fn of(command: &str) -> Self {
        let scratch = Scratch::new().unwrap();
        let path = scratch.path().join("report.json");

        let clock = PreciseClock::new();
        let start = clock.now();
        let text = print(&format!("{command} --json '{}'", path.display()), &[]);
        let lifetime = clock.now().since(start);

        let json = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
        assert_fits_one_screen(&text);
        assert_ids_are_published(&json);

        let report = Self { text, json };
        assert!(
            report.json.completed.elapsed_s < lifetime.as_secs_f64(),
            "{report}"
        );
        assert!(
            u128::from(report.latency().max_ns) < lifetime.as_nanos(),
            "{report}"
        );
        report.assert_row("checks", &format!("{} passed", report.json.invariants.len()));
        report.assert_percentiles();
        report
    }

    /// Checks the amount of work and its throughput, and that all of it was timed.
    pub(super) fn assert_work(&self, count: u64, unit: &str) {
        self.assert_completed(count, unit);
        assert_eq!(self.timed(), count, "{self}");
    }

    pub(super) fn assert_completed(&self, count: u64, unit: &str) {
        let seconds = self.json.completed.elapsed_s;
        let amount = format!(" {} {unit} in {} ", grouped(count), nanos(1e9 * seconds));
        assert!(spaced(&self.text).contains(&amount), "{amount}: {self}");

        let error = self.numbers("throughput")[0] * seconds / count as f64 - 1.0;
        assert!(error.abs() < 0.01, "{self}");
    }

    pub(super) fn assert_offered(&self, per_s: f64) {
        let on_time = percent(self.json.summary.on_schedule.unwrap());
        self.assert_row("offered", &format!("{}/s {on_time}", quantity(per_s)));
        assert!(self.numbers("throughput")[0] <= per_s, "{self}");
    }

    /// Checks that the percentiles and the histogram show at least `share` of the work at `millis` or above.
    pub(super) fn assert_waited(&self, share: f64, millis: u32) {
        let wait = 1e6 * f64::from(millis);
        let [p99, p50, _] = self.numbers("p99 latency")[..] else {
            panic!("{self}")
        };
        assert!(p99 >= wait && (p50 >= wait || share <= 0.5), "{self}");
        assert!(1e9 * self.json.completed.elapsed_s >= wait, "{self}");
        assert!(self.share_above(wait) >= share - 0.01, "{self}");
    }

    /// Checks that the row `name` has these whole words.
    pub(super) fn assert_row(&self, name: &str, words: &str) {
        let row = spaced(self.row(name)).replace(';', "");
        assert!(row.contains(&spaced(words)), "{name}: {words}: {self}");
    }

    /// The numbers in the row `name`, with times in nanoseconds.
    pub(super) fn numbers(&self, name: &str) -> Vec<f64> {
        numbers_in(self.row(name))
    }

    /// How many calls the runner has counted in a class of outcomes.
    pub(super) fn calls(&self, name: &str) -> u64 {
        self.json
            .classes
            .iter()
            .find(|class| class.name == name)
            .unwrap()
            .count
    }

    /// The number of times behind the percentiles.
    pub(super) fn timed(&self) -> u64 {
        self.latency().count
    }

    fn latency(&self) -> &Latency {
        self.json
            .completed
            .latency
            .as_ref()
            .or(self.json.latency())
            .unwrap()
    }

    fn assert_percentiles(&self) {
        let [p50, p99, max] = [0.5, 0.99, 1.0].map(|quantile| self.latency().at(quantile).unwrap() as f64);
        self.assert_row(
            "p99 latency",
            &format!("{} p50 {}, slowest {}", nanos(p99), nanos(p50), nanos(max)),
        );

        assert!((self.share_above(0.0) - 1.0).abs() < 0.01, "{self}");
        assert!(
            self.share_above(p50) >= 0.49 && self.share_above(p99) >= 0.009,
            "{self}"
        );
    }

    /// The share of the buckets of the histogram that end above `nanos`.
    fn share_above(&self, nanos: f64) -> f64 {
        let buckets = self.text.lines().filter(|line| line.contains(" - "));
        buckets
            .map(|bucket| match numbers_in(bucket)[..] {
                [_, end, percent] if end > nanos => percent / 100.0,
                _ => 0.0,
            })
            .sum()
    }

    fn row(&self, name: &str) -> &str {
        let start = format!("  {name} ");
        let row = self.text.lines().find_map(|line| line.strip_prefix(&start));
        row.unwrap_or_else(|| panic!("no {name}: {self}"))
    }
}

impl fmt::Display for ShortReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\n{}", self.text)
    }
}

/// The words of `text`, with one space before and after each.
fn spaced(text: &str) -> String {
    format!(" {} ", text.split_whitespace().collect::<Vec<_>>().join(" "))
}

pub(super) fn numbers_in(line: &str) -> Vec<f64> {
    let line = line.replace(',', "").replace("/s", "");
    let mut words = line.split_whitespace().peekable();

    let mut numbers = Vec::new();
    while let Some(word) = words.next() {
        let scale = match words.peek().copied() {
            Some("k" | "us") => 1e3,
            Some("M" | "ms") => 1e6,
            Some("s") => 1e9,
            _ => 1.0,
        };
        numbers.extend(word.parse().map(|number: f64| number * scale));
    }
    numbers
}
