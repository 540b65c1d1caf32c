//! The results of a replay: as text, as JSON, and as a page.

use bench::{
    __private::html::{self, escape},
    Output, Screen,
};
use binkit::table::{self, Column, Role};
use serde::Serialize;

use crate::{Trace, summary::Summary};

/// All binaries have the version of the workspace.
const VERSION: &str = env!("CARGO_PKG_VERSION");
const SCHEMA: u32 = 1;

/// On a narrow screen, a quoted line may break anywhere. The name of a row must not, and takes only its own width.
const STYLE: &str = ".notes { overflow-wrap: anywhere; }
main table tbody th { min-width: 0; white-space: nowrap; }
@media (max-width: 640px) { main table { font-size: 13px; } main th, main td { padding-right: 6px; } }
";

/// What a replay has found. `R` is one element of `results` in the JSON report.
#[derive(Debug)]
pub struct Report<R> {
    /// The name of the binary.
    pub benchmark: &'static str,
    /// What the replay has assumed, or left out.
    pub notes: Vec<String>,
    /// The results for programs.
    pub results: Vec<R>,
    /// The results for people.
    pub tables: Vec<Table>,
    /// What the terminal shows instead, if `tables` are too much for one screen.
    pub short_tables: Option<Vec<Table>>,
    /// A plot above the tables of the page.
    pub plot: Option<html::LinePlot>,
}

/// A table of plain text. Its first column names the rows, and the others have numbers.
#[derive(Debug)]
pub struct Table {
    /// What the table shows.
    pub title: String,
    /// The name of each column.
    pub headings: Vec<String>,
    /// The cells of each row.
    pub rows: Vec<Vec<String>>,
}

#[derive(Serialize)]
struct Document<'a, R> {
    /// Tells this report from that of a load test.
    kind: &'static str,
    schema: u32,
    benchmark: &'static str,
    version: &'static str,
    trace: &'a Summary,
    notes: &'a [String],
    results: &'a [R],
}

impl<R: Serialize> Report<R> {
    /// Prints the report, and writes the files of `--json` and `--report`.
    ///
    /// # Errors
    ///
    /// Returns the first error of an output. The others are still attempted.
    pub fn write(&self, trace: &Trace, output: &Output) -> anyhow::Result<()> {
        let notes = [trace.summary.notes(), self.notes.clone()].concat();
        let text = self.text(trace, &notes, &output.screen());
        let mut results = vec![output.print(&text).map_err(Into::into)];

        if let Some(path) = &output.json {
            let document = Document {
                kind: "trace",
                schema: SCHEMA,
                benchmark: self.benchmark,
                version: VERSION,
                trace: &trace.summary,
                notes: &notes,
                results: &self.results,
            };
            results.push(bench::write_file(path, &serde_json::to_string_pretty(&document)?));
        }
        if let Some(path) = &output.report {
            results.push(bench::write_file(path, &self.page(trace, &notes)));
        }

        results
            .into_iter()
            .collect::<Result<(), _>>()
            .map_err(anyhow::Error::from_boxed)
    }

    fn text(&self, trace: &Trace, notes: &[String], screen: &Screen) -> String {
        let summary = &trace.summary;
        let headline = summary.headline(trace.kind);
        let mut text = screen.wrap(&format!("{}: {headline}", summary.file), 4);
        text += &screen.wrap(&format!("  read as {}", summary.read_as), 4);

        for note in notes {
            text += &screen.wrap(&format!("  {note}"), 4);
        }
        for table in self.short_tables.as_ref().unwrap_or(&self.tables) {
            text += &format!("\n{}{}", screen.wrap(&table.title, 2), table.text(screen));
        }
        text
    }

    fn page(&self, trace: &Trace, notes: &[String]) -> String {
        let summary = &trace.summary;
        let headline = escape(&summary.headline(trace.kind));
        let mut body = format!(
            "<p class=\"lead\">{headline}. Read as {}.</p>\n",
            escape(&summary.read_as)
        );

        if !notes.is_empty() {
            let items: String = notes
                .iter()
                .map(|note| format!("<li>{}</li>\n", escape(note)))
                .collect();
            body += &format!("<ul class=\"notes\">\n{items}</ul>\n");
        }
        if let Some(plot) = &self.plot {
            body += &format!("<section>\n{}</section>\n", plot.render());
        }
        for table in &self.tables {
            let headings: Vec<&str> = table.headings.iter().map(String::as_str).collect();
            let cells = html::table(&table.title, &headings, &table.rows);
            body += &format!(
                "<section>\n<h2>{}</h2>\n{cells}</section>\n",
                escape(&table.title)
            );
        }

        let page = html::page(
            &format!("{}: a replay of {}", self.benchmark, summary.file),
            &body,
        );
        page.replacen("</style>", &format!("{STYLE}</style>"), 1)
    }
}

impl Table {
    /// A table without rows.
    #[must_use]
    pub fn new(title: impl Into<String>, headings: &[&str]) -> Self {
        Self {
            title: title.into(),
            headings: headings.iter().map(|&heading| heading.to_owned()).collect(),
            rows: Vec::new(),
        }
    }

    fn text(&self, screen: &Screen) -> String {
        let columns = self.headings.iter().enumerate().map(|(index, heading)| Column {
            heading: heading.clone(),
            cells: self.rows.iter().map(|row| row[index].clone()).collect(),
            role: if index == 0 { Role::Name } else { Role::Figure },
        });
        table::render(&columns.collect::<Vec<_>>(), screen)
    }
}

/// Formats `part` of `whole` as `12.34 %`. A part that is not zero never looks like it.
#[must_use]
pub fn percent(part: u64, whole: u64) -> String {
    let percent = 100.0 * part as f64 / whole.max(1) as f64;
    if part > 0 && percent < 0.005 {
        return "<0.01 %".to_owned();
    }
    format!("{percent:.2} %")
}
