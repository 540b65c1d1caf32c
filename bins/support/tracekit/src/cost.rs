//! Reads the cost of a request: a whole number, as a program or a spreadsheet of any country writes it.

use table::Decimal;

use crate::text::quoted;

/// Characters that group thousands in every country: spaces of several widths, and apostrophes.
const GROUP_MARKS: [char; 6] = [' ', '\u{a0}', '\u{202f}', '\u{2009}', '\'', '’'];

/// Where a line has its cost, and how it is written.
#[derive(Clone, Copy)]
pub(crate) struct CostField {
    pub(crate) index: usize,
    /// Whether the field has costs without decimals. If so, `1,200` has none either.
    has_plain_numbers: bool,
}

impl CostField {
    /// `values` are those of the first lines.
    pub(crate) fn new<'a>(index: usize, mut values: impl Iterator<Item = &'a str>) -> Self {
        Self {
            index,
            has_plain_numbers: values.any(|value| value.parse::<u32>().is_ok()),
        }
    }

    /// Reads a cell. The error is a reason for the user.
    pub(crate) fn read(self, cell: &str) -> Result<u32, String> {
        if let Ok(cost) = cell.parse() {
            return Ok(cost);
        }
        let refuse = |reason: &str| Err(format!("the cost {} {reason}", quoted(cell)));

        let number = match (parse(cell, '.', ','), parse(cell, ',', '.')) {
            (Some(one), Some(other)) if one != other && !self.has_plain_numbers => {
                return refuse(&format!("may be {one} or {other}; write it without a separator"));
            }
            // The larger reading takes the separator for a mark of thousands.
            (Some(one), Some(other)) if one.scaled(3) < other.scaled(3) => other,
            (Some(number), _) | (None, Some(number)) => number,
            (None, None) => return refuse("is not a number"),
        };

        match number.scaled(0).map(u32::try_from) {
            Some(Ok(cost)) => Ok(cost),
            _ => refuse("is not a whole number from 0 to 4,294,967,295"),
        }
    }
}

/// Parses a number that has this decimal mark, and perhaps groups of thousands.
fn parse(text: &str, decimal_mark: char, group_mark: char) -> Option<Decimal> {
    let (whole, fraction) = text.split_at(text.find(decimal_mark).unwrap_or(text.len()));
    let groups: Vec<&str> = whole
        .split(|c| c == group_mark || GROUP_MARKS.contains(&c))
        .collect();

    if let [first, rest @ ..] = &groups[..]
        && !rest.is_empty()
    {
        let begins_well = (1..=3).contains(&first.len()) && !first.starts_with('0');
        if !begins_well || rest.iter().any(|group| group.len() != 3) {
            return None;
        }
    }
    Decimal::parse(&(groups.concat() + &fraction.replacen(decimal_mark, ".", 1)))
}
