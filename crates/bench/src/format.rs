//! Parses the numbers that users write in flags, and formats numbers for reports.

use std::time::Duration;

pub use backends::text::{describe_ambiguity, is_name, parse_count, parse_duration};

mod shell;

pub use shell::command_line;
pub(crate) use shell::without_credentials;

/// Parses a share such as `5%` or `0.05`.
///
/// # Errors
///
/// Returns an error if the text is not a share, or if it is outside the range from 0 to 1.
pub fn parse_share(text: &str) -> Result<f64, String> {
    let parsed = match text.strip_suffix('%') {
        Some(percent) => percent.trim().parse::<f64>().map(|percent| percent / 100.0),
        None => text.trim().parse(),
    };

    match parsed {
        Ok(share) if (0.0..=1.0).contains(&share) => Ok(share),
        _ => Err(format!("{text:?} is not a share; write it like 5% or 0.05")),
    }
}

/// Formats a share as it is written in a flag: 0.05 is `5%`. It is rounded to ten significant digits.
#[must_use]
pub fn percentage(share: f64) -> String {
    let percent = share * 100.0;

    // Without rounding, 0.07 would be `7.000000000000001%`.
    let ten_digits = format!("{percent:.9e}");
    let rounded: f64 = ten_digits.parse().unwrap_or(percent);
    format!("{rounded}%")
}

/// Formats a share for a report: 0.914 is `91.4 %`, and 0.0082 is `0.82 %`. Only 0 is shown as `0 %`, and only
/// 1 as `100 %`.
#[must_use]
pub fn percent(share: f64) -> String {
    match 100.0 * share {
        0.0 => "0 %".to_owned(),
        100.0 => "100 %".to_owned(),
        ..0.005 => "<0.01 %".to_owned(),
        percent @ ..0.995 => format!("{percent:.2} %"),
        99.95..100.0 => ">99.9 %".to_owned(),
        percent => format!("{percent:.1} %"),
    }
}

/// Tells a terminal to cut off the long lines of `text` instead of wrapping them. A progress display that
/// wraps is higher than what it erases later.
#[must_use]
pub fn unwrapped(text: &str) -> String {
    const WRAP_OFF: &str = "\x1b[?7l";
    const WRAP_ON: &str = "\x1b[?7h";

    format!("{WRAP_OFF}{text}{WRAP_ON}")
}

/// Formats a duration as it is written in a flag: `1.5s`.
#[must_use]
pub fn seconds(duration: Duration) -> String {
    format!("{}s", duration.as_secs_f64())
}

/// Formats nanoseconds with three significant digits and a unit: `812 ns`, `1.25 us`, `13.0 ms`.
#[must_use]
pub fn nanos(nanos: f64) -> String {
    let (number, unit) = scale_to_unit(nanos, 1_000.0, ["ns", "us", "ms", "s"]);
    format!("{} {unit}", three_digits(number))
}

/// Formats a rate or a count with three significant digits: `12.3 M`, `456 k`, `789`.
#[must_use]
pub fn quantity(value: f64) -> String {
    let (number, suffix) = scale_to_unit(value, 1_000.0, ["", " k", " M", " G"]);
    format!("{}{suffix}", three_digits(number))
}

/// Formats a size: `512 B`, `4.20 MiB`.
#[must_use]
pub fn bytes(bytes: u64) -> String {
    if bytes < 1_024 {
        return format!("{bytes} B");
    }

    let (number, unit) = scale_to_unit(bytes as f64, 1_024.0, ["B", "KiB", "MiB", "GiB"]);
    format!("{} {unit}", three_digits(number))
}

/// Formats an integer with commas between the thousands: `1,234,567`.
#[must_use]
pub fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::with_capacity(digits.len() + digits.len() / 3);
    for (index, digit) in digits.chars().enumerate() {
        let remaining_digits = digits.len() - index;
        if index > 0 && remaining_digits.is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }

    text
}

/// Applies [`grouped`] to the integers in a text: `64 of 100000 keys` becomes `64 of 100,000 keys`.
///
/// Digits in a name (`run-12345`), in an address (`host:17000`) or after a decimal point are unchanged.
#[must_use]
pub fn separated(text: &str) -> String {
    let mut output = String::with_capacity(text.len() + text.len() / 3);
    let mut remaining = text;

    while let Some(start) = remaining.find(|c: char| c.is_ascii_digit()) {
        let (before, from_digits) = remaining.split_at(start);
        let (digits, after) = split_leading_digits(from_digits);
        output.push_str(before);

        // A leading zero marks an id rather than a count. Digits beyond a `u64` stay unchanged, too.
        let is_plain_number = !digits.starts_with('0') && !is_part_of_word(before, after);
        match digits.parse::<u64>() {
            Ok(number) if is_plain_number => output.push_str(&grouped(number)),
            _ => output.push_str(digits),
        }

        remaining = after;
    }

    output + remaining
}

/// Splits `123abc` into `123` and `abc`.
fn split_leading_digits(text: &str) -> (&str, &str) {
    let end = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    text.split_at(end)
}

/// Whether the digits between `before` and `after` belong to a name, an address or a fraction.
fn is_part_of_word(before: &str, after: &str) -> bool {
    let continues_word = before.ends_with(|c: char| c.is_alphanumeric() || "_-.:/,@#".contains(c));
    // Fewer characters count here, since `12345.6` and `100000/s` begin with a plain number.
    let begins_word = after.starts_with(|c: char| c.is_alphanumeric() || "_-:".contains(c));

    continues_word || begins_word
}

/// Splits the value of a flag, such as `sine:0.5:10`, into its name in lower case and its numbers. A
/// malformed number becomes NaN, which fails the caller's check of the range.
pub(crate) fn name_and_numbers(text: &str) -> (String, Vec<f64>) {
    let lowercase = text.trim().to_lowercase();
    let mut parts = lowercase.split(':');

    let name = parts.next().unwrap_or_default().to_owned();
    let numbers = parts.map(|part| part.parse().unwrap_or(f64::NAN)).collect();
    (name, numbers)
}

/// Converts `value` from the first of `units` to the one that suits its size. Each unit is `factor` times the
/// previous one.
fn scale_to_unit(value: f64, factor: f64, units: [&str; 4]) -> (f64, &str) {
    let mut index = 0;
    let mut divisor = 1.0;

    // The rounded number decides, so that 999.6 ns becomes `1.00 us` and not `1000 ns`.
    while index + 1 < units.len() && (value / divisor).round() >= factor {
        index += 1;
        divisor *= factor;
    }

    (value / divisor, units[index])
}

/// Formats a number with three significant digits, but at most two decimals: `123`, `12.3`, `1.23`, `0.12`.
fn three_digits(value: f64) -> String {
    const ROUNDS_TO_100: f64 = 99.95;
    const ROUNDS_TO_10: f64 = 9.995;

    let decimals = if value == 0.0 || value >= ROUNDS_TO_100 {
        0
    } else if value >= ROUNDS_TO_10 {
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
    fn a_figure_that_rounds_up_to_the_next_unit_is_shown_in_it() {
        assert_eq!(
            [999.4, 999.6, 999_600.0].map(nanos),
            ["999 ns", "1.00 us", "1.00 ms"]
        );
        assert_eq!(
            [999.6, 999_999.0, 5e12].map(quantity),
            ["1.00 k", "1.00 M", "5000 G"]
        );
        assert_eq!([1_023, 1_048_575].map(bytes), ["1023 B", "1.00 MiB"]);
    }

    #[test]
    fn a_percentage_is_shown_as_it_was_typed() {
        for typed in ["0%", "7%", "29%", "12.5%", "0.0007%", "100%"] {
            assert_eq!(percentage(parse_share(typed).unwrap()), typed);
        }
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
