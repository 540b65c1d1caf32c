//! The columns that the user has named, since their labels leave a doubt.

use backends::__private::quote;

use crate::{LineError, column::is_same_label};

/// Says which columns of a file hold what, whatever their labels suggest.
///
/// It is written like `id:Driver,points:Total`. A column is given by its label, in which case, spaces and
/// punctuation do not count, or by its number from 1. `name:` says that no column holds the name.
///
/// ```
/// use table::{Column, ColumnChoice, Table};
///
/// const COLUMNS: &[Column] = &[Column::new("id", &["team"]), Column::new("points", &[])];
///
/// let choice = ColumnChoice::parse("id:Driver", &["id", "points"])?;
/// let table = Table::read(b"Driver,Team,Points\nAnn,Red,30\n", COLUMNS, &choice, 100)?;
/// assert_eq!(table.ignored(), ["Team"]);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ColumnChoice {
    /// The name of each column, and its label or number as the user wrote it.
    pairs: Vec<(&'static str, String)>,
}

impl ColumnChoice {
    /// Reads a choice for the columns with these `names`. An empty text chooses nothing.
    ///
    /// # Errors
    ///
    /// Returns a sentence for the user if a part has no colon, or a name is unknown or given twice.
    pub fn parse(text: &str, names: &[&'static str]) -> Result<Self, String> {
        let mut choice = Self::default();
        for part in text.split(',').filter(|part| !part.trim().is_empty()) {
            let pair = part.split_once(':').and_then(|(given, label)| {
                let name = names.iter().find(|name| is_same_label(name, given))?;
                Some((*name, label.trim().to_owned()))
            });

            let Some((name, label)) = pair else {
                return Err(format!(
                    "{} is not like NAME:LABEL, where NAME is one of {}",
                    quote(part),
                    names.join(", ")
                ));
            };
            if choice.has(name) {
                return Err(format!("{name} is given twice"));
            }
            choice.pairs.push((name, label));
        }

        Ok(choice)
    }

    /// Whether the user has chosen nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.pairs.is_empty()
    }

    /// Whether the user has chosen a column for `name`, or has said that there is none.
    #[must_use]
    pub fn has(&self, name: &str) -> bool {
        self.pairs.iter().any(|(chosen, _)| *chosen == name)
    }

    /// Whether a cell is one of the chosen labels. A number does not count, since it may be a value.
    pub(crate) fn has_label(&self, cell: &str) -> bool {
        let mut labels = self.pairs.iter().map(|(_, label)| label);
        labels.any(|label| label.contains(char::is_alphabetic) && is_same_label(label, cell))
    }

    /// Returns the chosen name for each of the `width` columns below `header`, which is on `line` and may be
    /// empty.
    pub(crate) fn names(
        &self,
        header: &[String],
        width: usize,
        line: u64,
    ) -> Result<Vec<Option<&'static str>>, LineError> {
        let mut names = vec![None; width];
        for (name, label) in self.pairs.iter().filter(|(_, label)| !label.is_empty()) {
            let options = (0..width).map(|position| self.option(header, name, Some(position)));
            let position =
                find(label, header, width).map_err(|reason| LineError::asking(line, &reason, options))?;
            if let Some(other) = names[position].replace(*name) {
                let message = format!("the column {} cannot be both {other} and {name}", quote(label));
                return Err(LineError::new(line, message));
            }
        }

        Ok(names)
    }

    /// The option that gives `name` to the column at `position`, or to none. It keeps the user's other choices, so
    /// that it can replace the option that they gave.
    pub(crate) fn option(&self, header: &[String], name: &str, position: Option<usize>) -> String {
        let others = self.pairs.iter().filter(|(other, _)| *other != name);
        let mut parts: Vec<String> = others.map(|(other, label)| format!("{other}:{label}")).collect();
        let label = position.map_or_else(String::new, |position| choosable_label(header, position));
        parts.push(format!("{name}:{label}"));

        // Punctuation does not count in a label, so leave out what a shell or a URL would have to escape.
        let mut value = parts.join(",");
        value.retain(|c| c.is_alphanumeric() || " :,._-".contains(c));
        let mark = if value.contains(' ') { "'" } else { "" };
        format!("columns={mark}{value}{mark}")
    }
}

/// The label of a column if that identifies it, and otherwise its number.
fn choosable_label(header: &[String], position: usize) -> String {
    let is_unique = |label| find(label, header, 0) == Ok(position);
    match header.get(position) {
        Some(label) if label.contains(char::is_alphabetic) && is_unique(label) => label.replace(',', ""),
        _ => (position + 1).to_string(),
    }
}

/// The position of the column with this label, or else with this number.
fn find(label: &str, header: &[String], width: usize) -> Result<usize, String> {
    let mut positions = (0..header.len()).filter(|position| is_same_label(&header[*position], label));
    let number = label.parse().ok().filter(|number| (1..=width).contains(number));

    match (positions.next(), positions.next(), number) {
        (Some(position), None, _) => Ok(position),
        (Some(_), Some(_), _) => Err(format!("two columns are named {}", quote(label))),
        (None, _, Some(number)) => Ok(number - 1),
        (None, _, None) => Err(format!("the file has no column {}", quote(label))),
    }
}
