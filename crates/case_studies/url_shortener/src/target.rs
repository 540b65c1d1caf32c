//! Checks and normalizes the URL that a link leads to.
//!
//! The crate `url` parses and normalizes a URL as browsers do. Most URLs are normalized already, so a fast
//! path, `is_normalized`, recognizes the common ones without parsing them.

use std::{borrow::Cow, error, fmt};

use backends::{__private::excerpt, RetryClass};
use url::{ParseError, Url};

/// A URL that a link may lead to, in the form that browsers give it: `http` or `https`, the host in lower
/// case and ASCII, without a default port, dot segments and control characters. The query and the fragment
/// are unchanged.
///
/// This form is ASCII without white space, so it can be used in a header as it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target<'a>(Cow<'a, str>);

/// Why a URL is not allowed as a target.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum InvalidUrl {
    /// Not a URL, or a URL without a host; contains the reason of the parser.
    Malformed(String),
    /// A scheme other than `http` and `https`, such as `javascript:`, `data:` or `file:`.
    Scheme(String),
    /// A user name or password before the host, which makes `https://bank.example@evil.example` look like a
    /// bank.
    Credentials,
    /// Longer than [`Target::MAX_LEN`] bytes.
    TooLong,
}

impl<'a> Target<'a> {
    /// The maximum length in bytes, both as written and in the normalized form.
    pub const MAX_LEN: usize = 8_192;

    /// Parses a URL like the address bar of a browser: `example.com/page` becomes `https://example.com/page`.
    /// A URL that is already normalized is not copied.
    ///
    /// # Errors
    ///
    /// Returns the reason if the URL is not allowed.
    pub fn new(text: &'a str) -> Result<Self, InvalidUrl> {
        if text.len() > Self::MAX_LEN {
            return Err(InvalidUrl::TooLong);
        }

        if is_normalized(text.as_bytes()) {
            return Ok(Self(Cow::Borrowed(text)));
        }

        let url =
            parse_with_default_scheme(text).map_err(|error| InvalidUrl::Malformed(error.to_string()))?;
        if !matches!(url.scheme(), "http" | "https") {
            return Err(InvalidUrl::Scheme(url.scheme().to_owned()));
        }

        if !url.username().is_empty() || url.password().is_some() {
            return Err(InvalidUrl::Credentials);
        }

        // Percent-encoding may have made the URL longer.
        let normalized = String::from(url);
        if normalized.len() > Self::MAX_LEN {
            return Err(InvalidUrl::TooLong);
        }

        Ok(Self(Cow::Owned(normalized)))
    }

    /// The URL.
    #[inline]
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The host, without its port.
    #[must_use]
    pub fn host(&self) -> &str {
        host(&self.0)
    }
}

/// A stored URL in today's normal form. The crate `url` may change that form, as it did for `^` in a path.
pub(super) fn renormalize(stored: &str) -> Cow<'_, str> {
    Target::new(stored).map_or(Cow::Borrowed(stored), |target| target.0)
}

/// The host of a normalized URL, without its port.
pub(super) fn host(url: &str) -> &str {
    let after_scheme = match url.split_once("://") {
        Some((_scheme, after_scheme)) => after_scheme,
        None => url,
    };
    let host_and_port = after_scheme.split(['/', '?', '#']).next().unwrap_or_default();

    // An IPv6 address such as `[::1]` has colons of its own.
    let is_ipv6_without_port = host_and_port.ends_with(']');
    match host_and_port.rsplit_once(':') {
        Some((host, _port)) if !is_ipv6_without_port => host,
        _ => host_and_port,
    }
}

/// Parses a URL. If it begins with a host instead of a scheme, the scheme is `https`.
fn parse_with_default_scheme(text: &str) -> Result<Url, ParseError> {
    let as_written = Url::parse(text);

    let lacks_scheme = match &as_written {
        Ok(url) => is_misread_host_and_port(url),
        Err(error) => *error == ParseError::RelativeUrlWithoutBase,
    };
    if lacks_scheme && let Some(url) = parse_as_https(text) {
        return Ok(url);
    }

    as_written
}

/// Whether the parser has read a text like `example.com:8080` as the scheme `example.com` with the path
/// `8080`. The scheme of an app may have dots too, as in `com.example.app:open`, but no number follows it.
fn is_misread_host_and_port(url: &Url) -> bool {
    let scheme_is_host = url.scheme().contains('.') || url.scheme() == "localhost";

    let first_segment = url.path().split('/').next().unwrap_or_default();
    let path_is_port = !first_segment.is_empty() && first_segment.bytes().all(|byte| byte.is_ascii_digit());

    scheme_is_host && path_is_port
}

/// Parses `text` with `https://` in front of it; `None` if it does not begin with a host.
fn parse_as_https(text: &str) -> Option<Url> {
    // The parser trims spaces and control characters too, but would not find them behind the scheme.
    let text = text.trim_matches(|c: char| c <= ' ');

    // A host begins with a letter, a digit, or the bracket of an IPv6 address. `/a.html` is a path.
    if !text.starts_with(|c: char| c.is_alphanumeric() || c == '[') {
        return None;
    }

    let url = Url::parse(&format!("https://{text}")).ok()?;
    let host = url.host_str()?;

    // A single word is not a host, except `localhost`. Domains and IP addresses have dots or colons.
    if host.contains(['.', ':']) || host == "localhost" {
        Some(url)
    } else {
        None
    }
}

/// The fast path: whether `url` is allowed, and the parser would return it unchanged. This takes a tenth of
/// the time of parsing. It returns `false` for anything unusual, such as a port, and the parser decides then.
fn is_normalized(url: &[u8]) -> bool {
    let after_scheme = url
        .strip_prefix(b"https://")
        .or_else(|| url.strip_prefix(b"http://"));
    let Some(after_scheme) = after_scheme else {
        return false;
    };
    let Some(slash) = find_slash_after_normalized_host(after_scheme) else {
        return false;
    };

    is_normalized_path_and_query(&after_scheme[slash + 1..])
}

/// If `text` begins with a normalized domain name and a slash, returns the index of that slash.
///
/// A *label* is a part of the name between dots: `www.example.com` has three. Here, a label consists of
/// lower-case letters and digits, with single dashes between them.
#[inline]
fn find_slash_after_normalized_host(text: &[u8]) -> Option<usize> {
    const MAX_HOST_LEN: usize = 253;

    let mut label_start = 0;
    for (index, &byte) in text.iter().enumerate() {
        let follows_letter_or_digit = index > label_start && text[index - 1] != b'-';

        match byte {
            b'a'..=b'z' | b'0'..=b'9' => {}
            // This rules out two dashes in a row, as in Punycode (`xn--`), which the parser has to check.
            b'-' if follows_letter_or_digit => {}
            b'.' if follows_letter_or_digit => label_start = index + 1,
            b'/' if follows_letter_or_digit => {
                // If the last label begins with a digit, the host may be an IP address such as `0x7f.1`,
                // which the parser rewrites.
                let is_domain = text[label_start].is_ascii_lowercase();
                return (is_domain && index <= MAX_HOST_LEN).then_some(index);
            }
            _ => return None,
        }
    }

    None
}

/// Whether the parser leaves a path and its query unchanged. `text` begins behind the path's first slash.
#[inline]
fn is_normalized_path_and_query(text: &[u8]) -> bool {
    let mut previous = b'/';
    let mut is_in_query = false;

    for &byte in text {
        match byte {
            b'/' => {}
            // A dot after a slash may begin the segment `.` or `..`, which the parser removes.
            b'.' if previous != b'/' => {}
            b'?' if !is_in_query => is_in_query = true,
            _ if NEEDS_NO_ENCODING[usize::from(byte)] => {}
            _ => return false,
        }

        previous = byte;
    }

    true
}

/// A look-up table by byte: `true` for common characters that stay as they are anywhere in a path or query.
const NEEDS_NO_ENCODING: [bool; 256] = {
    let mut table = [false; 256];

    let mut byte: u8 = 0;
    while byte.is_ascii() {
        let is_safe_punctuation = matches!(
            byte,
            b'-' | b'_' | b'~' | b'=' | b'&' | b'+' | b',' | b';' | b':' | b'@' | b'!'
        );
        table[byte as usize] = byte.is_ascii_alphanumeric() || is_safe_punctuation;
        byte += 1;
    }

    table
};

impl fmt::Display for InvalidUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Malformed(reason) => write!(f, "this is not a URL that a browser can open: {reason}"),
            Self::Scheme(scheme) => write!(
                f,
                "a link leads to http or https URLs only; the scheme {} is not allowed",
                excerpt(scheme)
            ),
            Self::Credentials => f.write_str("a URL must not contain a user name or password"),
            Self::TooLong => write!(f, "a URL must be at most {} bytes long", Target::MAX_LEN),
        }
    }
}

impl error::Error for InvalidUrl {
    fn source(&self) -> Option<&(dyn error::Error + 'static)> {
        Some(&RetryClass::Permanent)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The normalized URL, or the `Debug` form of the error.
    fn normalize(text: &str) -> String {
        match Target::new(text) {
            Ok(target) => target.as_str().to_owned(),
            Err(invalid) => format!("{invalid:?}"),
        }
    }

    #[test]
    fn schemes_are_judged_after_parsing() {
        for text in [
            "javascript:alert(1)",
            "JavaScript:alert(1)",
            "java\tscript:alert(1)",
            "java\r\nscript:alert(1)",
            "\u{1}\u{1f} javascript:alert(1)",
            "data:text/html,<script>alert(1)</script>",
            "vbscript:msgbox(1)",
            "file:///etc/passwd",
            "ftp://example.com/",
            "blob:https://example.com/1",
            "mailto:a@example.com",
        ] {
            assert!(
                normalize(text).starts_with("Scheme("),
                "{text:?}: {}",
                normalize(text)
            );
        }
    }

    #[test]
    fn a_target_is_one_line_of_ascii() {
        for (text, expected) in [
            (
                "https://example.com/a\r\nSet-Cookie: x=1",
                "https://example.com/aSet-Cookie:%20x=1",
            ),
            ("https://example.com/?q=a\nb", "https://example.com/?q=ab"),
            (
                "https://example.com/ä ö?ü#ß",
                "https://example.com/%C3%A4%20%C3%B6?%C3%BC#%C3%9F",
            ),
            ("  HTTPS://EXAMPLE.com:443/a/../b  ", "https://example.com/b"),
            ("http://münchen.example", "http://xn--mnchen-3ya.example/"),
            // A Cyrillic a.
            ("https://аpple.com/", "https://xn--pple-43d.com/"),
            ("http://0x7f.1/", "http://127.0.0.1/"),
            (
                "https://example.com?b=2&a=1#top",
                "https://example.com/?b=2&a=1#top",
            ),
        ] {
            assert_eq!(normalize(text), expected);
            assert!(normalize(text).bytes().all(|byte| byte.is_ascii_graphic()));
        }
    }

    #[test]
    fn deceptive_malformed_and_long_urls_are_refused() {
        for text in [
            "https://bank.example@evil.example/",
            "https://a:b@example.com/",
            "https://:b@example.com/",
        ] {
            assert_eq!(normalize(text), "Credentials", "{text}");
        }

        for text in [
            "",
            "example",
            "//example.com",
            "/etc/passwd",
            "./example.com",
            "exa mple.com",
            "https://",
            "https://exa mple.com",
            "https://[::1",
            "http://1.2.3.4.5/",
        ] {
            assert!(
                normalize(text).starts_with("Malformed("),
                "{text:?}: {}",
                normalize(text)
            );
        }

        // `https://example.com/` has 20 bytes.
        let url_of_length = |length: usize| format!("https://example.com/{}", "a".repeat(length - 20));
        assert_eq!(normalize(&url_of_length(8_192)), url_of_length(8_192));
        assert_eq!(normalize(&url_of_length(8_193)), "TooLong");

        assert_eq!(
            normalize(&format!("https://example.com/{}", "ä".repeat(1_600))),
            "TooLong",
            "six bytes each, once encoded"
        );
    }

    #[test]
    fn a_url_without_a_scheme_begins_with_its_host() {
        for (text, expected) in [
            ("example.com/page", "https://example.com/page"),
            (" www.Example.com?a=b:c ", "https://www.example.com/?a=b:c"),
            ("example.com:8080/page", "https://example.com:8080/page"),
            ("example.com:443", "https://example.com/"),
            ("localhost:3000/", "https://localhost:3000/"),
            ("192.0.2.1/a", "https://192.0.2.1/a"),
            ("[2001:db8::1]:81", "https://[2001:db8::1]:81/"),
            ("grüße.example/ä", "https://xn--gre-6ka8l.example/%C3%A4"),
        ] {
            assert_eq!(normalize(text), expected);
        }

        for (text, expected) in [
            // With `https://` before it, `ann` is a user name.
            ("ann@example.com", "Credentials"),
            ("javascript:1", "Scheme(\"javascript\")"),
            ("com.example.app:open", "Scheme(\"com.example.app\")"),
            ("tel:5551234", "Scheme(\"tel\")"),
        ] {
            assert_eq!(normalize(text), expected);
        }
    }

    #[test]
    fn hosts_are_without_ports() {
        for (text, expected) in [
            ("https://example.com:8080/a:b", "example.com"),
            ("http://[::1]:80/", "[::1]"),
            ("http://[::1]:81/", "[::1]"),
        ] {
            assert_eq!(Target::new(text).unwrap().host(), expected);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: prop::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        /// The fast path accepts only URLs that the parser leaves unchanged.
        #[test]
        fn the_fast_path_agrees_with_the_parser(
            host in "[a-c0-2.-]{1,8}|xn--[a-c0-2]{1,5}|[a-c]{1,4}\\.(com|c0|0x1|1)",
            rest in "[a-cA-C0-2._~=&+,;:@!?#%/ '\"\\\\-]{0,12}",
        ) {
            let text = format!("https://{host}/{rest}");
            if is_normalized(text.as_bytes()) {
                let parsed = Url::parse(&text).unwrap();
                prop_assert_eq!(parsed.as_str(), text);
            }
        }
    }

    #[test]
    fn the_fast_path_accepts_common_urls() {
        for text in [
            "https://example.com/",
            "http://a.example.co/path/x.html?a=1&b=2",
            "https://x-y.example/A_b~c",
        ] {
            assert!(is_normalized(text.as_bytes()), "{text}");
        }
    }
}
