//! The columns that a caller looks for, and how the labels in the header of a file are matched to them.

use super::LineError;
use crate::quote;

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

    /// Uses all columns of a file that match; see [`Row::all`](super::Row::all).
    #[must_use]
    pub const fn repeated(self) -> Self {
        Self {
            is_repeated: true,
            ..self
        }
    }

    /// How well a label matches: 0 for the name, 1 for the first alias, and so on.
    pub(super) fn rank(&self, label: &str) -> Option<usize> {
        let mut known = [self.name].into_iter().chain(self.aliases.iter().copied());
        known.position(|known| significant(known).eq(significant(label)))
    }
}

/// The letters and digits of a label, in lower case.
fn significant(label: &str) -> impl Iterator<Item = char> {
    label
        .chars()
        .filter(|c| c.is_alphanumeric())
        .flat_map(char::to_lowercase)
}

/// Returns, for each label of the header on `line`, the name of the column that it stands for.
pub(super) fn match_header(
    header: &[String],
    line: u64,
    columns: &[Column],
) -> Result<Vec<Option<&'static str>>, LineError> {
    let mut names = vec![None; header.len()];

    for column in columns {
        // Pairs of a rank and a position, among the labels that no earlier column has taken.
        let mut matches: Vec<(usize, usize)> = (0..header.len())
            .filter(|position| names[*position].is_none())
            .filter_map(|position| Some((column.rank(&header[position])?, position)))
            .collect();
        matches.sort_unstable();

        if !column.is_repeated {
            if let [(best, position), (second, _), ..] = matches[..]
                && best == second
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
