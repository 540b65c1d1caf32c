//! Prints the report of a binary, in its short form unless `--details` is given.

use bench::{__private::format::grouped, ExitStatus, Highlight, Output, Report};

use crate::Measured;

/// The form of the text report.
// This flag is not part of `bench::Output`, because programs that use that type may have their own `--details`.
#[derive(Clone, Copy, Debug, clap::Args)]
#[command(next_help_heading = "Report")]
pub struct TextArgs {
    /// Print the full report instead of one screen. With --batch, outcomes and all latencies except the
    /// headline describe whole batches. Only rate-limiter counts the outcome of each request
    #[arg(long)]
    pub details: bool,
    #[arg(skip)]
    rows: Option<usize>,
    #[arg(skip)]
    phase: Option<&'static str>,
}

impl TextArgs {
    /// Fits the short report into `rows`, for a command that prints several reports on one screen.
    #[must_use]
    pub const fn within(self, rows: usize) -> Self {
        Self {
            rows: Some(rows),
            ..self
        }
    }

    /// Names the flags that select this phase of a command, since it writes a file for only one of them.
    #[must_use]
    pub const fn of_phase(self, flags: &'static str) -> Self {
        Self {
            phase: Some(flags),
            ..self
        }
    }

    /// Prints the report with the results that `highlights` returns at its top, and writes the files of
    /// `output`.
    ///
    /// # Errors
    ///
    /// Returns an error if the report cannot be written.
    pub fn write(
        self,
        output: &Output,
        (mut report, run, status): Measured,
        highlights: impl FnOnce(&Report) -> Vec<Highlight>,
    ) -> anyhow::Result<ExitStatus> {
        report.highlights.extend(highlights(&report));

        let mut screen = output.screen();
        screen.rows = self.rows.unwrap_or(screen.rows);

        let text = if self.details {
            report.detailed_text(&screen)
        } else {
            report.short_text(&run, &screen, &self.hint(output))
        };

        let written = output.write(&report, &run, &text);
        written.map(|()| status).map_err(anyhow::Error::from_boxed)
    }

    fn hint(self, output: &Output) -> String {
        match (&output.report, self.phase) {
            (Some(_), _) => "More: --details".to_owned(),
            (None, Some(flags)) => format!("More: --details, or {flags} --report report.html for plots"),
            (None, None) => "More: --details, or --report report.html for plots".to_owned(),
        }
    }
}

/// Formats a part of a total for a sentence: `none of 8,774`, `3 of 8,774` or `all 8,774`.
#[must_use]
pub fn part_of(part: u64, total: u64) -> String {
    match part {
        0 => format!("none of {}", grouped(total)),
        _ if part == total => format!("all {}", grouped(total)),
        _ => format!("{} of {}", grouped(part), grouped(total)),
    }
}

/// Formats a count that comes before a plural: `no` or `1,234`.
#[must_use]
pub fn count_or_no(count: u64) -> String {
    if count == 0 {
        "no".to_owned()
    } else {
        grouped(count)
    }
}

#[test]
fn counts_read_well_in_a_sentence() {
    let parts = [0, 3, 8_774].map(|part| part_of(part, 8_774));
    assert_eq!(parts, ["none of 8,774", "3 of 8,774", "all 8,774"]);
    assert_eq!([0, 1_234].map(count_or_no), ["no", "1,234"]);
}
