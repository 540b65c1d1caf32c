//! Lays out a table for a terminal.

use bench::Screen;

/// A column of a table.
#[derive(Clone, Debug)]
pub struct Column {
    /// A long heading takes several lines.
    pub heading: String,
    /// One for each row.
    pub cells: Vec<String>,
    /// How the column is laid out.
    pub role: Role,
}

/// What the cells of a column are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The names of the rows, which each part of a split table repeats.
    Name,
    /// Numbers, which are aligned to the right.
    Figure,
    /// Other text.
    Text,
}

/// Formats a table. The columns that do not fit on `screen` continue in another part below.
#[must_use]
pub fn render(columns: &[Column], screen: &Screen) -> String {
    let mut parts = Vec::new();
    let mut part: Vec<Column> = Vec::new();

    for column in columns {
        let has_values = part.iter().any(|column| column.role != Role::Name);
        if has_values && width(&part) + GAP.len() + column.width() > screen.width() {
            parts.push(side_by_side(&part, screen));
            part.retain(|column| column.role == Role::Name);
        }
        part.push(column.clone());
    }

    parts.push(side_by_side(&part, screen));
    parts.join("\n")
}

/// The number of characters that `columns` take side by side.
#[must_use]
pub fn width(columns: &[Column]) -> usize {
    columns.iter().map(Column::width).sum::<usize>() + GAP.len() * columns.len().saturating_sub(1)
}

/// The heading and the width of a column, and whether it is shown without `--details`.
pub type FixedColumn = (&'static str, usize, bool);

/// Formats a line of a table whose widths are fixed, so that each row can be printed as soon as it is measured.
#[must_use]
pub fn fixed_line(columns: &[FixedColumn], cells: &[impl AsRef<str>], details: bool) -> String {
    let mut line = String::new();
    for (cell, &(_, width, is_main)) in cells.iter().map(AsRef::as_ref).zip(columns) {
        if line.is_empty() {
            line = format!("{cell:<width$}");
        } else if is_main || details {
            line += &format!("{:>width$}", format!("{GAP}{cell}"));
        }
    }
    line + "\n"
}

const GAP: &str = "  ";

fn side_by_side(columns: &[Column], screen: &Screen) -> String {
    let height = columns.iter().map(|column| column.lines().len()).max();
    let mut lines = vec![String::new(); height.unwrap_or_default()];

    // Headings differ in height, so each column is filled from the bottom.
    for column in columns {
        let width = column.width();
        let mut cells = column.lines();
        for line in lines.iter_mut().rev() {
            let cell = cells.pop().unwrap_or_default();
            *line += &match column.role {
                Role::Figure => format!("{cell:>width$}{GAP}"),
                Role::Name | Role::Text => format!("{cell:<width$}{GAP}"),
            };
        }
    }

    lines.iter().map(|line| screen.wrap(line, GAP.len())).collect()
}

impl Column {
    /// The heading, broken after its spaces and hyphens if it is long, and then the cells.
    fn lines(&self) -> Vec<&str> {
        const MAX_UNBROKEN: usize = 7;

        let is_long = self.heading.len() > MAX_UNBROKEN;
        let words = self
            .heading
            .split_inclusive(|c| is_long && matches!(c, ' ' | '-'));
        let cells = self.cells.iter().map(String::as_str);
        words.map(str::trim_end).chain(cells).collect()
    }

    fn width(&self) -> usize {
        let widths = self.lines().into_iter().map(|line| line.chars().count());
        widths.max().unwrap_or_default()
    }
}
