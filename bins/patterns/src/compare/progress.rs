//! Shows on standard error how far a comparison is: a bar that is redrawn in a terminal, and otherwise a line
//! for each run.

use std::{
    io::{self, Write},
    time::Duration,
};

use bench::{
    __private::format::{quantity, unwrapped},
    Progress as Style,
};
use clock::{Clock, PreciseClock, Time};

use super::plan::Load;

const BAR_WIDTH: usize = 16;
const ERASE_LINE: &str = "\r\x1b[2K";

pub(super) struct Progress {
    style: Style,
    total_runs: usize,
    ended_runs: usize,
    /// The name of the current run.
    label: String,
    clock: PreciseClock,
    started_at: Time,
    /// The time from the start to the end of the last run.
    elapsed_at_last_end: Duration,
    /// The bar as it is on the screen.
    drawn: String,
}

impl Progress {
    pub(super) fn new(total_runs: usize, is_quiet: bool) -> Self {
        let style = if is_quiet {
            Style::Quiet
        } else {
            Style::for_stderr()
        };

        let clock = PreciseClock::new();
        Self {
            style,
            total_runs,
            ended_runs: 0,
            label: String::new(),
            started_at: clock.now(),
            clock,
            elapsed_at_last_end: Duration::ZERO,
            drawn: String::new(),
        }
    }

    /// Announces a run by the parts of its name, of which some may be empty.
    pub(super) fn begin_run(&mut self, name: &[&str], load: Load) {
        let parts: Vec<_> = name.iter().copied().filter(|part| !part.is_empty()).collect();
        self.label = parts.join(" ");
        if let Load::Rate { per_s, .. } = load {
            self.label += &format!(" at {}/s", quantity(per_s));
        }

        if self.style == Style::Lines {
            let number = self.ended_runs + 1;
            write(&format!("run {number} of {}: {}\n", self.total_runs, self.label));
        }
        self.tick();
    }

    /// Expects one more run than was planned.
    pub(super) fn add_run(&mut self) {
        self.total_runs += 1;
    }

    /// Expects fewer runs than were planned.
    pub(super) fn cancel_runs(&mut self, runs: usize) {
        self.total_runs = self.total_runs.saturating_sub(runs).max(self.ended_runs);
    }

    /// Counts a run that has ended.
    pub(super) fn end_run(&mut self) {
        self.ended_runs += 1;
        self.elapsed_at_last_end = self.elapsed();
    }

    /// Redraws the bar if it has changed.
    pub(super) fn tick(&mut self) {
        if self.style != Style::Terminal {
            return;
        }

        let filled = BAR_WIDTH * self.ended_runs / self.total_runs.max(1);
        let line = format!(
            "[{:<BAR_WIDTH$}] {}/{}  {}  {}",
            "#".repeat(filled),
            self.ended_runs,
            self.total_runs,
            self.time_left(),
            self.label
        );

        if line != self.drawn {
            write(&format!("{ERASE_LINE}{}", unwrapped(&line)));
            self.drawn = line;
        }
    }

    /// Erases the bar, so that a table can be printed.
    pub(super) fn clear(&mut self) {
        if !self.drawn.is_empty() {
            write(ERASE_LINE);
            self.drawn.clear();
        }
    }

    /// The estimated time left, if the remaining runs take as long as the ended ones. Until the first run has
    /// ended, it is the elapsed time instead.
    fn time_left(&self) -> String {
        let elapsed = self.elapsed().as_secs_f64();
        if self.ended_runs == 0 {
            return format!("{elapsed:.0} s");
        }

        let per_run = self.elapsed_at_last_end.as_secs_f64() / self.ended_runs as f64;
        let left = (per_run * self.total_runs as f64 - elapsed).max(1.0);
        format!("{left:.0} s left")
    }

    fn elapsed(&self) -> Duration {
        self.clock.now().since(self.started_at)
    }
}

/// A closed standard error does not end the comparison.
fn write(text: &str) {
    let _ = io::stderr().write_all(text.as_bytes());
}
