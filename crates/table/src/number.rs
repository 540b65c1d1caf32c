//! Reads numbers as people and spreadsheets write them.
//!
//! Point and comma swap their roles between countries: one is the *decimal mark*, and the other groups
//! thousands. Most numbers are valid under one of the two conventions only. Those like `1,234` are valid
//! under both, and the other cells of their column decide.

use std::fmt;

use backends::__private::quote;

/// Characters that group thousands under both conventions: spaces of several widths, and apostrophes.
const GROUP_MARKS: [char; 6] = [' ', '\u{a0}', '\u{202f}', '\u{2009}', '\'', '’'];
/// An `i128` holds every number of this many digits.
const MAX_DIGITS: u32 = 38;

/// The character between the whole part of a number and its fraction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DecimalMark {
    /// `1,234.5`
    Point,
    /// `1.234,5`
    Comma,
}

/// An exact decimal number of up to 38 digits.
///
/// ```
/// use table::Decimal;
///
/// let price = Decimal::parse("10.50").unwrap();
/// assert_eq!((price.scaled(2), price.scaled(0)), (Some(1050), None));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Decimal {
    /// The value is `digits / 10^decimals`. The fraction has no trailing zeros, so equal numbers have equal
    /// fields.
    digits: i128,
    decimals: u32,
}

impl Decimal {
    /// Parses a number as programs write it, such as `-1.5` or `2e3`: with a decimal point, and without
    /// groups of thousands.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let is_plain = text
            .bytes()
            .all(|byte| byte.is_ascii_digit() || b"+-.eE".contains(&byte));
        if !is_plain {
            return None;
        }
        parse(text, DecimalMark::Point)
    }

    /// The number times `10^decimals`. `None` if that is not whole, or too large.
    #[must_use]
    pub fn scaled(self, decimals: u32) -> Option<i128> {
        let added_decimals = decimals.checked_sub(self.decimals)?;
        let factor = 10_i128.checked_pow(added_decimals)?;
        self.digits.checked_mul(factor)
    }
}

impl fmt::Display for Decimal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = if self.digits < 0 { "-" } else { "" };
        let unit = 10_u128.pow(self.decimals);
        let magnitude = self.digits.unsigned_abs();

        write!(f, "{sign}{}", magnitude / unit)?;
        if self.decimals > 0 {
            write!(f, ".{:0width$}", magnitude % unit, width = self.decimals as usize)?;
        }
        Ok(())
    }
}

/// What the cells of one column show about the way in which its numbers are written.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct NumberFormat {
    /// Whether a cell is valid only with a decimal point, or only with a decimal comma.
    requires_point: bool,
    requires_comma: bool,
    /// Whether any number of the column ends in something other than `.000` or `,000`. If none does, the
    /// column may hold whole numbers that were written with three decimals.
    has_other_ending: bool,
    /// Whether commas separate the cells. Programs that write a decimal comma use another separator.
    is_comma_separated: bool,
}

impl NumberFormat {
    /// Collects the evidence from all cells of a column. `separator` is the character between cells in the
    /// file.
    pub(crate) fn detect(cells: impl Iterator<Item = String>, separator: u8) -> Self {
        let mut format = Self {
            is_comma_separated: separator == b',',
            ..Self::default()
        };

        for cell in cells {
            let with_point = parse(&cell, DecimalMark::Point).is_some();
            let with_comma = parse(&cell, DecimalMark::Comma).is_some();
            let ends_in_zeros = cell.ends_with(".000") || cell.ends_with(",000");

            format.requires_point |= with_point && !with_comma;
            format.requires_comma |= with_comma && !with_point;
            format.has_other_ending |= (with_point || with_comma) && !ends_in_zeros;
        }

        format
    }

    /// Reads a cell of a column whose numbers have at most `max_decimals`.
    pub(crate) fn decimal_within(self, cell: &str, max_decimals: u32) -> Result<Decimal, String> {
        // Some spreadsheets separate cells by commas in every country, so that only makes the decimal point
        // likely. It counts if the other reading is unlikely, too. A cell with two readings has three digits
        // after its mark.
        let expects_three_decimals = max_decimals >= 3;
        let suggests_point = if cell.contains(',') {
            !expects_three_decimals
        } else {
            expects_three_decimals
        };
        self.read(
            cell,
            (self.is_comma_separated && suggests_point).then_some(DecimalMark::Point),
        )
    }

    /// Reads a cell of a column of whole numbers.
    pub(crate) fn integer(self, cell: &str) -> Result<i128, String> {
        let number = self.read(cell, self.decimal_mark_of_integer(cell))?;
        number
            .scaled(0)
            .ok_or_else(|| format!("{} is not a whole number", quote(cell)))
    }

    /// The decimal mark under which the point or comma in a whole number groups thousands. `None` if that
    /// reading is in doubt: `5.000` may be 5000, or 5 in a column that is written with three decimals.
    fn decimal_mark_of_integer(self, cell: &str) -> Option<DecimalMark> {
        if cell.contains(',') {
            // A comma-separated file has no decimal commas.
            let groups_thousands = self.has_other_ending || self.is_comma_separated;
            groups_thousands.then_some(DecimalMark::Point)
        } else {
            self.has_other_ending.then_some(DecimalMark::Comma)
        }
    }

    /// The decimal mark that the cells of the column require, or `fallback` if none does. `None` if they
    /// contradict each other.
    const fn detected_mark(self, fallback: Option<DecimalMark>) -> Option<DecimalMark> {
        match (self.requires_point, self.requires_comma) {
            (true, true) => None,
            (true, false) => Some(DecimalMark::Point),
            (false, true) => Some(DecimalMark::Comma),
            (false, false) => fallback,
        }
    }

    /// Reads a cell. If it has two readings, the other cells of the column decide, or else `fallback`.
    /// Without either, the cell is an error.
    fn read(self, cell: &str, fallback: Option<DecimalMark>) -> Result<Decimal, String> {
        let not_a_number = || format!("{} is not a number like 1234 or 1234.5", quote(cell));
        if is_rounded_by_spreadsheet(cell) {
            return Err(format!(
                "{} has lost digits; format the column as a number, and save the file again",
                quote(cell)
            ));
        }

        let with_point = parse(cell, DecimalMark::Point);
        let with_comma = parse(cell, DecimalMark::Comma);
        let (with_point, with_comma) = match (with_point, with_comma) {
            (Some(with_point), Some(with_comma)) if with_point != with_comma => (with_point, with_comma),
            // The cell has at most one reading.
            _ => return with_point.or(with_comma).ok_or_else(not_a_number),
        };

        match self.detected_mark(fallback) {
            Some(DecimalMark::Point) => Ok(with_point),
            Some(DecimalMark::Comma) => Ok(with_comma),
            None => Err(format!(
                "{} may be {with_point} or {with_comma}; remove the separator if it marks \
                 thousands, or append a 0 if it marks decimals",
                quote(cell)
            )),
        }
    }
}

/// Whether a cell is a number under one of the two conventions.
pub(crate) fn is_number(cell: &str) -> bool {
    parse(cell, DecimalMark::Point)
        .or_else(|| parse(cell, DecimalMark::Comma))
        .is_some()
}

/// Whether a cell looks like `1.23457E+11`: spreadsheets save numbers of twelve or more digits with only six.
fn is_rounded_by_spreadsheet(cell: &str) -> bool {
    cell.split_once("E+").is_some_and(|(mantissa, exponent)| {
        let digits = mantissa.bytes().filter(u8::is_ascii_digit).count();
        (4..=6).contains(&digits) && exponent.parse::<u32>().is_ok_and(|exponent| exponent >= 11)
    })
}

/// Parses a number under one convention.
fn parse(text: &str, mark: DecimalMark) -> Option<Decimal> {
    let (decimal_mark, group_mark) = match mark {
        DecimalMark::Point => ('.', ','),
        DecimalMark::Comma => (',', '.'),
    };

    let (sign, text) = split_sign(text);
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once(decimal_mark).unwrap_or((mantissa, ""));
    if whole.is_empty() && fraction.is_empty() {
        return None;
    }

    // Scientific notation has no groups: `1.234E+3` is 1234.
    let has_exponent = mantissa.len() < text.len();
    let is_whole_valid = is_digits(whole) || (!has_exponent && is_grouped(whole, group_mark));
    if !is_whole_valid || !is_digits(fraction) {
        return None;
    }

    // Join all digits into one integer. `to_digit` skips the marks between groups.
    let fraction = fraction.trim_end_matches('0');
    let mut digits: i128 = 0;
    for digit in whole
        .chars()
        .chain(fraction.chars())
        .filter_map(|c| c.to_digit(10))
    {
        digits = digits.checked_mul(10)?.checked_add(digit.into())?;
    }

    let exponent: i16 = exponent.parse().ok()?;
    let decimals = i32::try_from(fraction.len()).ok()?.checked_sub(exponent.into())?;
    normalize(sign * digits, decimals)
}

/// The number `digits / 10^decimals`, without trailing zeros in its fraction.
fn normalize(mut digits: i128, mut decimals: i32) -> Option<Decimal> {
    while decimals > 0 && digits % 10 == 0 {
        digits /= 10;
        decimals -= 1;
    }
    if decimals < 0 {
        digits = digits.checked_mul(10_i128.checked_pow(decimals.unsigned_abs())?)?;
    }

    let decimals = decimals.max(0).unsigned_abs();
    (decimals <= MAX_DIGITS).then_some(Decimal { digits, decimals })
}

/// Returns 1 or -1, and the rest of the text. Accountants write negative numbers in parentheses.
fn split_sign(text: &str) -> (i128, &str) {
    let in_parentheses = text.strip_prefix('(').and_then(|rest| rest.strip_suffix(')'));
    match in_parentheses.or_else(|| text.strip_prefix(['-', '−', '–'])) {
        Some(magnitude) => (-1, magnitude),
        None => (1, text.strip_prefix('+').unwrap_or(text)),
    }
}

fn is_digits(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Whether digits are in groups like `1,234,567`, or like `12,34,567` as in India.
fn is_grouped(whole: &str, group_mark: char) -> bool {
    let Some(mark) = whole
        .chars()
        .find(|c| *c == group_mark || GROUP_MARKS.contains(c))
    else {
        return false;
    };
    // A valid number has fewer groups than this, so the limit only bounds the work for a long cell.
    let groups: Vec<&str> = whole.splitn(MAX_DIGITS as usize, mark).collect();
    let [first, middle @ .., last] = &groups[..] else {
        return false;
    };

    let is_first_valid = (1..=3).contains(&first.len()) && !first.starts_with('0');
    let is_western = middle.iter().all(|group| group.len() == 3);
    let is_indian = mark == ',' && middle.iter().all(|group| group.len() == 2);
    let has_valid_lengths = is_first_valid && (is_western || is_indian) && last.len() == 3;

    has_valid_lengths && groups.iter().all(|group| is_digits(group))
}
