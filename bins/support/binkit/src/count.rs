//! Parsers for flags that take a count.

use std::ops::RangeInclusive;

use bench::__private::format::parse_count;

/// Parses a count within a range, like `10M`, for flags: `value_parser = count_in::<u32>(1..=1_000)`.
#[must_use = "this only makes a parser"]
pub fn count_in<T: TryFrom<u64>>(
    range: RangeInclusive<u64>,
) -> impl Fn(&str) -> Result<T, String> + Clone + Send + Sync + 'static {
    move |text| {
        let count = parse_count(text)?;
        match T::try_from(count) {
            Ok(value) if range.contains(&count) => Ok(value),
            _ => Err(format!("{count}: use {} to {}", range.start(), range.end())),
        }
    }
}

/// Parses a count of at least 1.
///
/// # Errors
///
/// One line for the user.
pub fn positive(text: &str) -> Result<u64, String> {
    match parse_count(text)? {
        0 => Err("use at least 1".to_owned()),
        count => Ok(count),
    }
}

#[test]
fn a_count_is_within_its_range() {
    let small = count_in::<u8>(1..=1_000);
    assert_eq!(
        (small("200"), small("1001")),
        (Ok(200), Err("1001: use 1 to 1000".to_owned()))
    );
    assert!(small("300").is_err() && small("0").is_err() && small("many").is_err());
}
