//! Properties that hold for any input. Seeded tests check them, and so do the targets in `fuzz/`.

#![allow(
    clippy::missing_panics_doc,
    reason = "each function panics if its property is broken"
)]

use std::fmt::Write;

#[cfg(feature = "redis")]
pub use crate::redis::fuzz::{resp2, resp3};
use crate::{
    Config, ErrorKind,
    backend::address,
    text::{parse_count, parse_duration},
};

/// The largest count that `parse_count` accepts.
const MAX_COUNT: u64 = 1 << 53;

/// A URL is parsed or refused as a wrong configuration. Any password can be written in one, and is never
/// shown.
pub fn url(bytes: &[u8]) {
    let Ok(text) = str::from_utf8(bytes) else { return };

    // The parser for all kinds of storage, here without environment variables.
    if let Err(error) = address::parse(text, &|_| None) {
        assert_eq!(error.kind(), ErrorKind::Config);
    }

    match Config::parse_with_env(text, |_| None) {
        Ok(config) => check_display_round_trip(text, &config),
        Err(error) => assert_eq!(error.kind(), ErrorKind::Config),
    }

    check_password_is_hidden(text);
}

/// A URL with `text` in its password is displayed exactly as one with another password.
fn check_password_is_hidden(text: &str) {
    let mut password = String::new();
    for byte in text.bytes() {
        let _ = write!(password, "%{byte:02x}");
    }

    let config = Config::parse(&format!("redis://ann:x{password}@host")).expect("the password is encoded");
    let other = Config::parse("redis://ann:x@host").expect("a valid URL");
    assert_eq!(format!("{config} {config:?}"), format!("{other} {other:?}"));
    #[cfg(feature = "redis")]
    assert_eq!(config.login(), Some(("ann", &*format!("x{text}"))));
}

/// The URL in messages names the same servers. It shows decoded text, so only a URL without escapes is
/// compared.
fn check_display_round_trip(url: &str, config: &Config) {
    let displayed = config.to_string();
    if !url.contains('%') {
        assert_eq!(
            Config::parse_with_env(&displayed, |_| None)
                .map(|again| again.to_string())
                .ok(),
            Some(displayed)
        );
    }
}

/// A count with a decimal point is read exactly, or refused. No text makes the parsers of counts and
/// durations panic.
pub fn number(bytes: &[u8]) {
    let Ok(text) = str::from_utf8(bytes) else { return };
    // Only checks that it does not panic.
    let _ = parse_duration(text);
    let count = parse_count(text).ok();

    let Some((whole, fraction)) = text.strip_suffix('k').and_then(|number| number.split_once('.')) else {
        return;
    };

    // Computes the expected count without floating point: `k` moves the point by three digits. Any digits
    // after those must be zeros.
    let digits = format!("{whole}{fraction:0<3}");
    if whole.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return;
    }

    let (integer_digits, remaining_decimals) = digits.split_at(whole.len() + 3);
    let is_integer = remaining_decimals.bytes().all(|digit| digit == b'0');
    let expected = match integer_digits.parse::<u64>() {
        Ok(expected) if is_integer && expected <= MAX_COUNT => Some(expected),
        _ => None,
    };

    // Exactly three decimals may be refused, because the point could be a thousands separator.
    let is_refused_as_ambiguous = count.is_none() && fraction.len() == 3;
    assert!(
        count == expected || is_refused_as_ambiguous,
        "{count:?} is not {expected:?}"
    );
}

#[cfg(test)]
mod tests {
    use testkit::check_mutations;

    #[test]
    fn any_url_is_parsed_or_refused_and_shows_no_password() {
        let samples = [
            "redis://ann:p%40ss@host:6379/3?timeout=50ms&client_name=shop",
            "rediss-cluster://a:1,[::1]:2?ca=/ca.pem&cert=/c&key=/k",
            "redis-sentinel://a,b:1/main/3?sentinel_password=s",
            "unix:///run/redis.sock?db=3",
            "kafka+ssl://ann:secret@a,b?sasl=scram-sha-256",
            "scylla://a,b:9/shop?datacenter=west",
            "postgres://ann:secret@a:5432/shop?sslmode=verify-full&schema=shop",
            "memory: ./data kafka://broker",
            "file:///srv/my%20data",
        ];

        check_mutations(&samples, super::url);
    }

    #[test]
    fn any_count_is_read_exactly_or_refused() {
        let samples = [
            "1.1k",
            "16.08k",
            "2.500k",
            "9007199254740.992k",
            "1_000,000",
            "10M",
            "1.5 minutes",
        ];

        check_mutations(&samples, super::number);
    }
}
