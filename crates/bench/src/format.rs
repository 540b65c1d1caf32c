//! Parses and formats numbers for people.

use std::time::Duration;

#[doc(hidden)]
#[allow(deprecated, reason = "the name of 0.1.0 stays")]
pub use backends::text::two_readings;
pub use backends::text::{describe_ambiguity, is_name, parse_count, parse_duration};

/// Parses a share such as `5%` or `0.05`.
///
/// # Errors
///
/// Returns an error if the text is not a share, or if it is outside the range from 0 to 1.
pub fn parse_share(text: &str) -> Result<f64, String> {
    let number = match text.strip_suffix('%') {
        Some(percent) => percent.trim().parse::<f64>().map(|percent| percent / 100.0),
        None => text.trim().parse(),
    };
    let share = number.ok().filter(|share| (0.0..=1.0).contains(share));
    share.ok_or_else(|| format!("{text:?} is not a share; write it like 5% or 0.05"))
}

/// A share as it is written in a flag: `5%`.
#[must_use]
pub fn percentage(share: f64) -> String {
    format!("{}%", share * 100.0)
}

/// A duration as it is written in a flag: `1.5s`.
#[must_use]
pub fn seconds(duration: Duration) -> String {
    format!("{}s", duration.as_secs_f64())
}

/// Nanoseconds with three significant digits and a unit: `812 ns`, `1.25 us`, `13.0 ms`.
#[must_use]
pub fn nanos(nanos: f64) -> String {
    const UNITS: [(f64, &str); 4] = [(1e9, "s"), (1e6, "ms"), (1e3, "us"), (1.0, "ns")];
    let (scale, unit) = UNITS
        .into_iter()
        .find(|(scale, _)| nanos >= *scale)
        .unwrap_or((1.0, "ns"));
    format!("{} {unit}", significant(nanos / scale))
}

/// A rate or a count with three significant digits: `12.3 M`, `456 k`, `789`.
#[must_use]
pub fn quantity(value: f64) -> String {
    const UNITS: [(f64, &str); 3] = [(1e9, " G"), (1e6, " M"), (1e3, " k")];
    match UNITS.into_iter().find(|(scale, _)| value >= *scale) {
        Some((scale, unit)) => format!("{}{unit}", significant(value / scale)),
        None => significant(value),
    }
}

/// Bytes: `4.20 MiB`.
#[must_use]
pub fn bytes(bytes: u64) -> String {
    const UNITS: [(f64, &str); 3] = [(1_073_741_824.0, "GiB"), (1_048_576.0, "MiB"), (1_024.0, "KiB")];
    let bytes = bytes as f64;
    match UNITS.into_iter().find(|(scale, _)| bytes >= *scale) {
        Some((scale, unit)) => format!("{} {unit}", significant(bytes / scale)),
        None => format!("{bytes} B"),
    }
}

/// A whole number with a comma between thousands.
#[must_use]
pub fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::with_capacity(digits.len() + digits.len() / 3);
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }

    text
}

/// Adds a comma between the thousands of every number in the text that has more than three digits.
///
/// Numbers that are part of a name, an address or a fraction are unchanged.
#[must_use]
pub fn separated(text: &str) -> String {
    let mut out = String::with_capacity(text.len() + text.len() / 3);
    let mut rest = text;
    while let Some(start) = rest.find(|c: char| c.is_ascii_digit()) {
        let (before, from) = rest.split_at(start);
        let end = from.find(|c: char| !c.is_ascii_digit()).unwrap_or(from.len());
        let (digits, after) = from.split_at(end);
        out.push_str(before);

        let is_inside = |c: char| c.is_alphanumeric() || "_-.:/,@#".contains(c);
        let stands_alone = !out.ends_with(is_inside)
            && !after.starts_with(|c: char| c.is_alphanumeric() || "_-:".contains(c));

        match digits.parse::<u64>() {
            Ok(number) if digits.len() > 3 && !digits.starts_with('0') && stands_alone => {
                out.push_str(&grouped(number));
            }
            _ => out.push_str(digits),
        }

        rest = after;
    }

    out + rest
}

/// Splits a text such as `sine:0.5:10` into its name in lower case, and its numbers. A malformed number is
/// NaN.
pub(crate) fn name_and_numbers(text: &str) -> (String, Vec<f64>) {
    let lower = text.trim().to_lowercase();
    let mut parts = lower.split(':');
    let name = parts.next().unwrap_or_default().to_owned();
    (name, parts.map(|part| part.parse().unwrap_or(f64::NAN)).collect())
}

/// Formats a number with three significant digits, and at most two decimals. The limits are the values that
/// round up to 100 and to 10.
fn significant(value: f64) -> String {
    let decimals = if value >= 99.95 || value == value.trunc() && value == 0.0 {
        0
    } else if value >= 9.995 {
        1
    } else {
        2
    };

    format!("{value:.decimals$}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_and_durations_are_read_as_people_write_them() {
        assert_eq!(parse_count("10M"), Ok(10_000_000));
        assert_eq!(parse_count("2.5k"), Ok(2_500));
        assert_eq!(parse_count("1_000,000"), Ok(1_000_000));
        assert_eq!(parse_duration("1.5s"), Ok(Duration::from_millis(1_500)));
        assert_eq!((parse_share("5%"), parse_share("0.05")), (Ok(0.05), Ok(0.05)));
        assert!(parse_share("101%").is_err() && parse_share("nan").is_err() && parse_share("-1").is_err());
        assert_eq!(parse_duration("2min"), Ok(Duration::from_secs(120)));

        for wrong in [
            "",
            "-1",
            "1.5",
            "x",
            "10MM",
            "1e9",
            "99999999999999999999",
            "9999999G",
            "k",
        ] {
            assert!(parse_count(wrong).is_err(), "{wrong}");
        }

        for wrong in ["", "5", "s", "-1s", "nans", "1e400s", "five s"] {
            assert!(parse_duration(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn figures_have_three_significant_digits() {
        assert_eq!(nanos(812.0), "812 ns");
        assert_eq!(nanos(1_250.0), "1.25 us");
        assert_eq!(nanos(13_000_000.0), "13.0 ms");
        assert_eq!(quantity(12_345_678.0), "12.3 M");
        assert_eq!(quantity(0.0), "0");
        assert_eq!(bytes(4_404_019), "4.20 MiB");
        assert_eq!(grouped(1_234_567), "1,234,567");
        assert_eq!(grouped(123), "123");
    }

    #[test]
    fn long_numbers_in_a_text_get_separators_and_names_do_not() {
        for (text, shown) in [
            ("10000000", "10,000,000"),
            (
                "64 of 100000 keys, 12345.678901 (250000)",
                "64 of 100,000 keys, 12,345.678901 (250,000)",
            ),
            ("1,000,000 and 4096", "1,000,000 and 4,096"),
            ("open, 100000/s constant", "open, 100,000/s constant"),
            (
                "127.0.0.1:17000/10000 run-1234567 a1234567 0012345",
                "127.0.0.1:17000/10000 run-1234567 a1234567 0012345",
            ),
            (
                "\u{e9}12345\u{e9} 99999999999999999999999",
                "\u{e9}12345\u{e9} 99999999999999999999999",
            ),
            ("", ""),
        ] {
            assert_eq!(separated(text), shown);
        }
    }
}
