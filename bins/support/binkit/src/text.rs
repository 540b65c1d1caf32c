//! Prints the report of a binary, in its short form unless `--details` is given.

use bench::{ExitStatus, ExtendedReport, Highlight, Output, format::grouped};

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

    /// Prints the report with the results that `highlights` returns at its top, and writes the files of
    /// `output`.
    ///
    /// # Errors
    ///
    /// Returns an error if the report cannot be written.
    pub fn write(
        self,
        output: &Output,
        measured: Measured,
        highlights: impl FnOnce(&ExtendedReport) -> Vec<Highlight>,
    ) -> anyhow::Result<ExitStatus> {
        self.write_with_page(output, measured, highlights, |page| page)
    }

    /// Like [`write`](Self::write), but `edit_page` changes the HTML page before it is written.
    ///
    /// # Errors
    ///
    /// Returns an error if the report cannot be written.
    pub fn write_with_page(
        self,
        output: &Output,
        (mut report, run, status): Measured,
        highlights: impl FnOnce(&ExtendedReport) -> Vec<Highlight>,
        edit_page: impl FnOnce(String) -> String,
    ) -> anyhow::Result<ExitStatus> {
        for highlight in highlights(&report) {
            report.add_highlight(highlight);
        }

        let mut screen = output.screen();
        screen.rows = self.rows.unwrap_or(screen.rows);

        let text = if self.details {
            report.detailed_text(&screen)
        } else {
            report.short_text(&run, &screen, &hint(&report, output))
        };

        let written = output.write_with_text(&report, &run, &text, edit_page);
        written.map(|()| status).map_err(anyhow::Error::from_boxed)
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

fn hint(report: &ExtendedReport, output: &Output) -> String {
    // A command with several phases writes a file for only one of them.
    let phase = report.config.get("work").map(|work| format!("--work {work} "));

    match output.report {
        Some(_) => "More: --details".to_owned(),
        None => format!(
            "More: --details, or {}--report report.html for plots",
            phase.unwrap_or_default()
        ),
    }
}

#[test]
fn counts_read_well_in_a_sentence() {
    let parts = [0, 3, 8_774].map(|part| part_of(part, 8_774));
    assert_eq!(parts, ["none of 8,774", "3 of 8,774", "all 8,774"]);
    assert_eq!([0, 1_234].map(count_or_no), ["no", "1,234"]);
}
