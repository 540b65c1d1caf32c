//! The columns that a caller looks for, and how the labels in the header of a file are matched to them.

use backends::__private::quote;

use crate::{ColumnChoice, LineError};

/// A column that a caller looks for, with the labels that it may have in a file.
///
/// Labels are compared without case, spaces and punctuation: `Long URL` matches `long_url`.
#[derive(Clone, Copy, Debug)]
pub struct Column {
    name: &'static str,
    aliases: &'static [&'static str],
    is_repeated: bool,
}

impl Column {
    /// A column with the label `name`, or one of `aliases`. If a file has several of them, the name or else
    /// the earliest alias is used, and the others are ignored.
    #[must_use]
    pub const fn new(name: &'static str, aliases: &'static [&'static str]) -> Self {
        Self {
            name,
            aliases,
            is_repeated: false,
        }
    }

    /// Uses all columns of a file that match; see [`Row::all`](crate::Row::all).
    #[must_use]
    pub const fn repeated(self) -> Self {
        Self {
            is_repeated: true,
            ..self
        }
    }

    /// How well a label matches: 0 for the name, 1 for the first alias, and so on.
    pub(crate) fn rank(&self, label: &str) -> Option<usize> {
        let mut known = [self.name].into_iter().chain(self.aliases.iter().copied());
        known.position(|known| is_same_label(known, label))
    }
}

/// The labels by which a header is recognized.
#[derive(Clone, Copy)]
pub(crate) struct KnownLabels<'a> {
    pub(crate) columns: &'a [Column],
    pub(crate) choice: &'a ColumnChoice,
}

impl KnownLabels<'_> {
    pub(crate) fn contains(self, cell: &str) -> bool {
        // Each comparison skips all punctuation, so a long cell would be read once for every known label.
        const MAX_LABEL_BYTES: usize = 256;

        let is_known = |column: &Column| column.rank(cell).is_some();
        (cell.len() <= MAX_LABEL_BYTES && self.columns.iter().any(is_known)) || self.choice.has_label(cell)
    }
}

pub(crate) fn is_same_label(one: &str, other: &str) -> bool {
    normalized(one).eq(normalized(other))
}

/// The letters and digits of a label, in lower case.
fn normalized(label: &str) -> impl Iterator<Item = char> {
    label
        .chars()
        .filter(|c| c.is_alphanumeric())
        .flat_map(char::to_lowercase)
}

/// Returns, for each label of the header on `line`, the name of the column that it stands for.
pub(crate) fn match_header(
    header: &[String],
    line: u64,
    KnownLabels { columns, choice }: KnownLabels<'_>,
) -> Result<Vec<Option<&'static str>>, LineError> {
    let mut names = choice.names(header, header.len(), line)?;

    for column in columns.iter().filter(|column| !choice.has(column.name)) {
        // The rank and the position of each matching label that no earlier column has taken, the best first.
        let mut matches = Vec::new();
        for (position, label) in header.iter().enumerate() {
            if names[position].is_none()
                && let Some(rank) = column.rank(label)
            {
                matches.push((rank, position));
            }
        }
        matches.sort_unstable();

        if !column.is_repeated {
            if let [(best_rank, position), (next_rank, _), ..] = matches[..]
                && best_rank == next_rank
            {
                let label = quote(&header[position]);
                let message = format!("two columns are named {label}; rename or remove one");
                return Err(LineError::new(line, message));
            }
            matches.truncate(1);
        }

        for (_, position) in matches {
            names[position] = Some(column.name);
        }
    }

    Ok(names)
}
