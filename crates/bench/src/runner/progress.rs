//! Shows the progress of a run on standard error: in a terminal as a block of lines that is redrawn, and
//! otherwise as one line each second.
//!
//! The figures come from the [`Sampler`]. A *class* is one outcome of operations, such as `allowed`. The
//! [`Unit`] is what the user counts, such as decisions; one operation may be a batch of many.

use std::{
    io::{self, Write},
    mem,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use clock::{Clock, PreciseClock, Time};

use crate::{
    Class, ClassKind, Label, Progress, Unit,
    format::{grouped, nanos, quantity, unwrapped},
    sampler::Sampler,
};

/// Set if the command line leaves `--requests` at its default, until the advice has been given. `Config` cannot
/// carry this, because programs construct it.
pub(crate) static MAY_ADVISE_DURATION: AtomicBool = AtomicBool::new(false);

const ADVICE: &str = "note: this is a long run; --duration 30s is shorter, and Ctrl-C prints a report";

/// How long the run is: until the duration is over if it has one, and otherwise this many operations.
#[derive(Clone, Copy, Debug)]
pub(super) struct RunLength {
    pub(super) operations: u64,
    pub(super) duration: Option<Duration>,
}

/// Returns the text of each class: that of its label, or else its name.
pub(super) fn class_texts(classes: &[Class], labels: &[Label]) -> Vec<&'static str> {
    let text_of = |class: &Class| {
        let label = labels.iter().find(|label| label.name == class.name);
        label.map_or(class.name, |label| label.text)
    };
    classes.iter().map(text_of).collect()
}

/// Shows progress once a second.
pub(super) struct ProgressDisplay {
    style: Progress,
    length: RunLength,
    unit: Unit,
    classes: &'static [Class],
    clock: PreciseClock,
    start: Time,
    /// When the progress was last shown.
    shown_at: Time,
    /// The work that had been completed by then.
    shown_completed: u64,
    /// The height of the block on the terminal in lines.
    drawn_lines: usize,
}

impl ProgressDisplay {
    pub(super) fn new(style: Progress, length: RunLength, unit: Unit, classes: &'static [Class]) -> Self {
        let clock = PreciseClock::new();
        let start = clock.now();

        Self {
            style,
            length,
            unit,
            classes,
            clock,
            start,
            shown_at: start,
            shown_completed: 0,
            drawn_lines: 0,
        }
    }

    /// Shows the progress if a second has passed since the last time.
    pub(super) fn refresh(&mut self, sampler: &mut Sampler, class_texts: &[&'static str]) {
        const INTERVAL: Duration = Duration::from_secs(1);

        let now = self.clock.now();
        if self.style == Progress::Quiet || now.since(self.shown_at) < INTERVAL {
            return;
        }

        self.shown_at = now;
        let snapshot = self.snapshot(sampler, class_texts, now.since(self.start));

        let is_long = self.length.duration.is_none() && snapshot.is_long_run();
        if is_long && MAY_ADVISE_DURATION.swap(false, Ordering::Relaxed) {
            // The advice goes above the block, where the next redraw does not erase it.
            self.finish();
            crate::print_error(ADVICE);
        }

        // A closed standard error must not end the run.
        let _ = match self.style {
            Progress::Terminal => self.redraw(&snapshot.block()),
            Progress::Lines => writeln!(io::stderr(), "{}", snapshot.line()),
            Progress::Quiet => Ok(()),
        };
    }

    /// Removes the block from the terminal.
    pub(super) fn finish(&mut self) {
        // A closed standard error must not end the run.
        let _ = self.redraw("");
    }

    fn redraw(&mut self, block: &str) -> io::Result<()> {
        if self.drawn_lines == 0 && block.is_empty() {
            return Ok(());
        }

        let mut out = io::stderr().lock();
        if self.drawn_lines > 0 {
            // Move up to the first line of the old block, and clear from there.
            write!(out, "\x1b[{}A\r\x1b[J", self.drawn_lines)?;
        }

        self.drawn_lines = block.lines().count();
        out.write_all(unwrapped(block).as_bytes())?;
        out.flush()
    }
}

/// The state of the run at one moment. Amounts and rates are in the unit of the workload.
struct Snapshot {
    elapsed: Duration,
    unit: Unit,
    completed: u64,
    /// The part of the run that is over, from 0 to 1.
    share: f64,
    recent_per_s: f64,
    mean_per_s: f64,
    /// The recent p50, p99 and maximum in nanoseconds; `None` if no operation was timed.
    latency: Option<[u64; 3]>,
    /// The name of each class, and its number of operations.
    classes: Vec<(&'static str, u64)>,
}

impl ProgressDisplay {
    fn snapshot(
        &mut self,
        sampler: &mut Sampler,
        class_texts: &[&'static str],
        elapsed: Duration,
    ) -> Snapshot {
        let operations = sampler.totals.operations;
        let share = match self.length.duration {
            Some(duration) => elapsed.as_secs_f64() / duration.as_secs_f64().max(f64::MIN_POSITIVE),
            // Operations that were dropped for being late are part of the planned number too.
            None => (operations + sampler.totals.dropped) as f64 / self.length.operations.max(1) as f64,
        };

        let counts = sampler.records.class_counts();
        let successes = self
            .classes
            .iter()
            .zip(&counts)
            .map(|(class, count)| match class.kind {
                ClassKind::Success | ClassKind::Rejected => *count,
                ClassKind::Error => 0,
            });
        let completed = self.unit.count(successes);
        // Converts operations to the unit of the workload, which may be a batch for each operation.
        let per_operation = completed as f64 / counts.iter().sum::<u64>().max(1) as f64;

        // `recent` covers the time since the previous snapshot.
        let recent = sampler.take_recent();
        let recently_completed = completed - mem::replace(&mut self.shown_completed, completed);
        let recent_seconds = self.clock.now().since(recent.start).as_secs_f64();
        let latency = &recent.latency;
        let percentiles = [
            latency.value_at_quantile(0.5),
            latency.value_at_quantile(0.99),
            latency.max(),
        ];

        Snapshot {
            elapsed,
            unit: self.unit,
            completed,
            share: share.clamp(0.0, 1.0),
            recent_per_s: recently_completed as f64 / recent_seconds.max(1e-9),
            mean_per_s: operations as f64 * per_operation / elapsed.as_secs_f64().max(1e-9),
            latency: (!latency.is_empty()).then_some(percentiles),
            classes: class_texts.iter().copied().zip(counts).collect(),
        }
    }
}

impl Snapshot {
    /// The length of the whole run at the average pace so far; `None` until an operation has ended.
    fn total_time(&self) -> Option<Duration> {
        Duration::try_from_secs_f64(self.elapsed.as_secs_f64() / self.share).ok()
    }

    /// Whether the run takes over five minutes. The first seconds are often too slow to tell.
    fn is_long_run(&self) -> bool {
        self.elapsed >= Duration::from_secs(3) && self.total_time() > Some(Duration::from_mins(5))
    }

    fn time_left_text(&self) -> String {
        let left = self.total_time().map(|total| total.saturating_sub(self.elapsed));
        match left.map(|left| left.as_secs_f64()) {
            None => "time left unknown".to_owned(),
            Some(seconds @ ..120.0) => format!("{seconds:.0} s left"),
            Some(seconds @ ..7_200.0) => format!("{:.0} min left", seconds / 60.0),
            Some(seconds) => format!("{:.1} h left", seconds / 3_600.0),
        }
    }

    fn line(&self) -> String {
        format!(
            "{:>6.1} s  {:>5.1} %  {:>14} {} done  {:>9}/s  {}  {}  {}",
            self.elapsed.as_secs_f64(),
            100.0 * self.share,
            grouped(self.completed),
            self.unit.name(),
            quantity(self.recent_per_s),
            self.latency_text(),
            self.classes_text(),
            self.time_left_text(),
        )
    }

    fn block(&self) -> String {
        const WIDTH: usize = 40;

        let filled = (self.share * WIDTH as f64) as usize;
        format!(
            "  [{}{}] {:.1} %  {:.0} s, {}\n  {} {} done, {}/s now, {}/s on average\n  last second: {}\n  {}\n",
            "#".repeat(filled),
            "-".repeat(WIDTH - filled),
            100.0 * self.share,
            self.elapsed.as_secs_f64(),
            self.time_left_text(),
            grouped(self.completed),
            self.unit.name(),
            quantity(self.recent_per_s),
            quantity(self.mean_per_s),
            self.latency_text(),
            self.classes_text(),
        )
    }

    fn latency_text(&self) -> String {
        match self.latency {
            None => "no operation ended".to_owned(),
            Some([p50, p99, max]) => {
                format!(
                    "p50 {}, p99 {}, max {}{}",
                    nanos(p50 as f64),
                    nanos(p99 as f64),
                    nanos(max as f64),
                    if self.unit.batch() > 1 { " per batch" } else { "" }
                )
            }
        }
    }

    fn classes_text(&self) -> String {
        let counts: Vec<String> = self
            .classes
            .iter()
            // A batch has one class, so a 0 for the classes of single requests would mislead.
            .filter(|(_, count)| *count > 0)
            .map(|(name, count)| format!("{name} {}", grouped(*count)))
            .collect();
        let prefix = if self.unit.batch() > 1 { "batches: " } else { "" };
        format!("{prefix}{}", counts.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recorder::{Record, Recorder};

    #[test]
    fn the_current_rate_is_zero_while_all_calls_fail() {
        const CLASSES: &[Class] = &[
            Class {
                name: "done",
                kind: ClassKind::Success,
            },
            Class {
                name: "failed",
                kind: ClassKind::Error,
            },
        ];
        let length = RunLength {
            operations: 30,
            duration: None,
        };
        let mut display = ProgressDisplay::new(Progress::Quiet, length, Unit::OPERATIONS, CLASSES);
        let mut sampler = Sampler::new(PreciseClock::new(), CLASSES.len());
        let recorder = Recorder::new(1, CLASSES.len());

        let has_rate = [0, 1, 0].map(|class| {
            recorder.add(0, &[Record { class, timing: None }; 10]);
            sampler.finish(&recorder);
            display.snapshot(&mut sampler, &[], Duration::ZERO).recent_per_s > 0.0
        });
        assert_eq!(has_rate, [true, false, true]);

        let mut snapshot = display.snapshot(&mut sampler, &["done", "failed"], Duration::ZERO);
        snapshot.classes.push(("denied", 0));
        assert_eq!(snapshot.classes_text(), "done 20, failed 10");
    }

    #[test]
    fn both_forms_show_the_time_left_and_a_run_is_long_above_five_minutes() {
        for (seconds, share, left, is_long) in [
            (5, 0.0, "time left unknown", false),
            (10, 0.25, "30 s left", false),
            (10, 1.0, "0 s left", false),
            (75, 0.25, "4 min left", false),
            (76, 0.25, "4 min left", true),
            (1, 0.001, "17 min left", false),
            (36, 0.001, "10.0 h left", true),
        ] {
            let snapshot = Snapshot {
                elapsed: Duration::from_secs(seconds),
                unit: Unit::OPERATIONS,
                completed: 0,
                share,
                recent_per_s: 0.0,
                mean_per_s: 0.0,
                latency: None,
                classes: Vec::new(),
            };

            for text in [snapshot.line(), snapshot.block()] {
                assert!(text.contains(&format!(" {left}")), "{text}");
            }
            assert_eq!(snapshot.is_long_run(), is_long, "{share} after {seconds} s");
        }
    }

    #[test]
    fn a_class_is_shown_by_the_text_of_its_label() {
        let classes = ["hit", "saved"].map(Class::success);
        let labels = [Label::new("rejected", "saved").shown_as("call rejected")];

        assert_eq!(class_texts(&classes, &labels), ["hit", "call rejected"]);
    }
}
