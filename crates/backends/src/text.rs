//! Parsers for numbers, durations and names in flags and configuration, shared by all crates and binaries.

use std::time::Duration;

use crate::__private::{excerpt, quote};

/// Up to this count, an `f64` holds every whole number exactly.
const MAX_COUNT: u64 = 1 << 53;

/// Parses a whole number, such as `10M`, `1_000`, `1,000,000` or `2.5k`. You can put `_` between any digits and
/// commas between groups of three, and add the suffix `k`, `M` or `G`.
///
/// # Errors
///
/// Fails if `text` is not a number, or the number is negative, fractional or above 2^53. It also fails for a
/// comma in any other position, because `0,5` can mean a half, and for an
/// [ambiguous number](describe_ambiguity) such as `1.000`.
pub fn parse_count(text: &str) -> Result<u64, String> {
    let invalid = || format!("{} is not a number; write it like 1000, 250k or 10M", quote(text));
    let trimmed = text.trim();
    let (number, zeros) = split_suffix(trimmed);
    let digits = without_separators(number).ok_or_else(invalid)?;
    if let Some(message) = describe_ambiguity(trimmed) {
        return Err(message);
    }

    // The suffix moves the decimal point, which is done on the text. Floating point would round: 16.08 times
    // 1,000 is no whole number there.
    let (whole, fraction) = digits.split_once('.').unwrap_or((&digits, ""));
    let fraction = fraction.trim_end_matches('0');
    // Decimals would remain, so the number is not whole.
    if fraction.len() > zeros {
        return Err(invalid());
    }

    // The fraction is padded with zeros: `2.5k` becomes `2` and `500`.
    let integer = format!("{whole}{fraction:0<zeros$}");
    match integer.parse() {
        Ok(count) if count <= MAX_COUNT => Ok(count),
        _ => Err(format!("{} is too large; the maximum is 2^53", quote(text))),
    }
}

/// Splits `2.5k` into the number and the count of zeros that the suffix stands for: `("2.5", 3)`.
fn split_suffix(text: &str) -> (&str, usize) {
    match text.char_indices().last() {
        Some((end, 'k' | 'K')) => (text[..end].trim_end(), 3),
        Some((end, 'm' | 'M')) => (text[..end].trim_end(), 6),
        Some((end, 'g' | 'G')) => (text[..end].trim_end(), 9),
        _ => (text, 0),
    }
}

/// Returns an error message if `text` is an ambiguous number such as `1.000`, which means one in some countries
/// and one thousand in others. The message explains both meanings. Returns `None` for an unambiguous number,
/// such as `1.5`, `0.125` or `1.1250`.
#[must_use]
pub fn describe_ambiguity(text: &str) -> Option<String> {
    let trimmed = text.trim();
    let end = trimmed
        .find(|c: char| !(c.is_ascii_digit() || c == '.'))
        .unwrap_or(trimmed.len());
    let (number, unit) = trimmed.split_at(end);
    let (whole, fraction) = number.split_once('.')?;

    // The point can separate thousands only if the number looks like `1.000` to `999.999`.
    let can_be_first_group = (1..=3).contains(&whole.len()) && !whole.starts_with('0');
    let can_be_second_group = fraction.len() == 3 && !fraction.contains('.');
    if !can_be_first_group || !can_be_second_group {
        return None;
    }

    let as_decimal = match fraction.trim_end_matches('0') {
        "" => whole.to_owned(),
        // A fourth decimal excludes the reading as thousands.
        decimals if decimals.len() == 3 => format!("{whole}.{decimals}0"),
        decimals => format!("{whole}.{decimals}"),
    };

    let unit = excerpt(unit);
    Some(format!(
        "{} can mean {whole}{fraction}{unit} or {as_decimal}{unit}; write the one that you mean",
        quote(trimmed)
    ))
}

/// Removes `_` and the commas between groups of three digits. `None` if one of them is misplaced, or if there
/// is anything but digits and a point.
fn without_separators(number: &str) -> Option<String> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if !is_grouped_integer(whole) || !is_digits(fraction) {
        return None;
    }
    Some(number.chars().filter(|c| !matches!(c, '_' | ',')).collect())
}

/// Whether `text` is digits, with any commas only between groups of three.
fn is_grouped_integer(text: &str) -> bool {
    if text.split(',').any(|group| group.is_empty() || !is_digits(group)) {
        return false;
    }
    let Some((first_group, later_groups)) = text.split_once(',') else {
        return true;
    };

    // The first group may be longer if it has separators of its own, as in `1_000,000`.
    let is_first_valid = (1..=3).contains(&count_digits(first_group)) || first_group.contains('_');
    is_first_valid && later_groups.split(',').all(|group| count_digits(group) == 3)
}

/// Whether `text` has only digits, and `_` between them. It may be empty.
fn is_digits(text: &str) -> bool {
    if text.starts_with('_') || text.ends_with('_') {
        return false;
    }
    text.chars().all(|c| c.is_ascii_digit() || c == '_')
}

fn count_digits(text: &str) -> usize {
    text.chars().filter(char::is_ascii_digit).count()
}

/// The names of each unit of time, and its length in seconds.
const UNITS: [(&[&str], f64); 8] = [
    (&["ns", "nanosecond", "nanoseconds"], 1e-9),
    (
        &["us", "\u{b5}s", "\u{3bc}s", "microsecond", "microseconds"],
        1e-6,
    ),
    (&["ms", "msec", "millis", "millisecond", "milliseconds"], 1e-3),
    (&["s", "sec", "secs", "second", "seconds"], 1.0),
    (&["min", "mins", "minute", "minutes"], 60.0),
    (&["h", "hr", "hrs", "hour", "hours"], 3_600.0),
    (&["day", "days", "d"], 86_400.0),
    (&["week", "weeks", "w"], 604_800.0),
];

/// Parses a duration with its unit: `500us`, `20ms`, `1.5s`, `2min`, `1 hour`.
///
/// # Errors
///
/// Fails if `text` is not a duration.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let invalid = || {
        format!(
            "{} is not a duration; write it with a unit: 500us, 20ms, 1.5s, 2min, 1h",
            quote(text)
        )
    };
    let trimmed = text.trim();
    let unit_start = trimmed
        .find(|c: char| !(c.is_ascii_digit() || c == '.'))
        .ok_or_else(invalid)?;
    let (number, unit) = trimmed.split_at(unit_start);
    let number: f64 = number.parse().map_err(|_| invalid())?;
    let seconds_per_unit = unit_seconds(unit).ok_or_else(invalid)?;

    Duration::try_from_secs_f64(number * seconds_per_unit).map_err(|_| invalid())
}

/// Returns the length of a time unit in seconds, or `None` if the unit is unknown. Any of the unit's names
/// works, such as `s`, `sec` or `Seconds`.
#[must_use]
pub fn unit_seconds(name: &str) -> Option<f64> {
    let name = name.trim().to_lowercase();
    UNITS
        .iter()
        .find(|(names, _)| names.contains(&name.as_str()))
        .map(|(_, seconds)| *seconds)
}

/// Returns `true` if `text` matches the kebab-case `name`, ignoring case and treating `_` and spaces as dashes.
/// For example, `Token_Bucket` matches `token-bucket`.
#[must_use]
pub fn is_name(text: &str, name: &str) -> bool {
    let kebab_case = text.trim().chars().map(|c| {
        if matches!(c, '_' | ' ') {
            '-'
        } else {
            c.to_ascii_lowercase()
        }
    });
    kebab_case.eq(name.chars())
}

/// Checks that `name` can be used in keys, topics and headers. `what` describes it in the error, for example
/// `a store`.
///
/// # Errors
///
/// Fails unless the name is 1 to 200 ASCII letters, digits, dots, dashes, colons and underscores.
pub fn check_name(what: &str, name: &str) -> Result<(), String> {
    let is_legal = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-' | ':');
    if (1..=200).contains(&name.len()) && name.chars().all(is_legal) {
        return Ok(());
    }

    Err(format!(
        "{} is not a valid name of {what}: use 1 to 200 letters, digits, dots, dashes, colons or _",
        quote(name)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_are_read_as_people_write_them() {
        for (text, count) in [
            ("10M", 10_000_000),
            ("2.5k", 2_500),
            ("16.08k", 16_080),
            ("4.1M", 4_100_000),
            ("1_000,000", 1_000_000),
            ("1,000", 1_000),
            (" 12 k ", 12_000),
            ("1_0", 10),
            ("0", 0),
        ] {
            assert_eq!(parse_count(text), Ok(count), "{text}");
        }

        for invalid in [
            "",
            "-1",
            "+1",
            "1.5",
            "1.00000000000000000001k",
            "x",
            "10MM",
            "1e9",
            "99999999999999999999",
            "9999999G",
            "k",
            "0,5",
            "1,5",
            "1,50",
            "10,00",
            "1,,000",
            ",000",
            "1,000,",
            "_1",
            "1234,567",
            "0,5k",
            "1.000,5",
            ".",
        ] {
            assert!(parse_count(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn a_point_that_could_stand_before_thousands_is_refused_with_both_readings() {
        for (text, message) in [
            ("1.000", "1000 or 1;"),
            ("10.500", "10500 or 10.5;"),
            ("2.500k", "2500k or 2.5k;"),
            (" 100.000 ", "100000 or 100;"),
        ] {
            assert!(parse_count(text).unwrap_err().contains(message), "{text}");
        }

        // Numbers with one meaning.
        assert_eq!((parse_count("0.500k"), parse_count("1.0")), (Ok(500), Ok(1)));
        assert_eq!(
            (parse_count("1234.000"), parse_count("1,000.000")),
            (Ok(1_234), Ok(1_000))
        );

        // A duration is not refused as ambiguous: times are often written in seconds with three decimals.
        assert_eq!(parse_duration("1.125s"), Ok(Duration::from_millis(1_125)));
    }

    #[test]
    fn durations_have_a_unit_by_any_of_its_names() {
        for (text, millis) in [
            ("1.5s", 1_500),
            ("2min", 120_000),
            ("2 minutes", 120_000),
            ("20ms", 20),
            ("1 Hour", 3_600_000),
            ("1day", 86_400_000),
        ] {
            assert_eq!(parse_duration(text), Ok(Duration::from_millis(millis)), "{text}");
        }

        for invalid in [
            "",
            "5",
            "s",
            "-1s",
            "nans",
            "1e400s",
            "five s",
            "1,5s",
            "9999999999999999999999h",
            "1 m",
        ] {
            assert!(parse_duration(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn a_name_has_only_characters_that_are_safe_in_keys() {
        for name in ["orders", "a", "shop:orders_2.v-1", &"x".repeat(200)] {
            assert_eq!(check_name("a store", name), Ok(()));
        }

        for name in ["", "a b", "{a}", "\u{e4}", "a/b", &"x".repeat(201)] {
            assert!(
                check_name("a store", name)
                    .unwrap_err()
                    .contains("is not a valid name of a store"),
                "{name}"
            );
        }
    }

    #[test]
    fn names_match_in_any_case_and_with_any_separator() {
        assert!(is_name("Token_Bucket", "token-bucket") && is_name(" Redis", "redis"));
        assert!(!is_name("token", "token-bucket") && !is_name("", "redis"));
    }
}
