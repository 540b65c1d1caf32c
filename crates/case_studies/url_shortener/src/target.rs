//! The rule for the URLs that a link may lead to.

use std::{borrow::Cow, error, fmt};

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

        let url = parse(text).map_err(|error| InvalidUrl::Malformed(error.to_string()))?;
        if !matches!(url.scheme(), "http" | "https") {
            return Err(InvalidUrl::Scheme(url.scheme().to_owned()));
        }

        if !url.username().is_empty() || url.password().is_some() {
            return Err(InvalidUrl::Credentials);
        }

        let text = String::from(url);
        if text.len() > Self::MAX_LEN {
            Err(InvalidUrl::TooLong)
        } else {
            Ok(Self(Cow::Owned(text)))
        }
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

/// Parses a URL, and adds `https://` if it begins with a host.
fn parse(text: &str) -> Result<Url, ParseError> {
    let parsed = Url::parse(text);
    let has_host = match &parsed {
        // `example.com:8080` looks like a scheme. The schemes of apps may have dots too, but no port behind
        // them.
        Ok(url) => {
            let is_host = url.scheme().contains('.') || url.scheme() == "localhost";
            let port = url.path().split('/').next().unwrap_or_default();
            is_host && !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit())
        }
        Err(ParseError::RelativeUrlWithoutBase) => true,
        Err(_) => false,
    };

    let text = text.trim_matches(|c: char| c <= ' ');
    if !has_host || !text.starts_with(|c: char| c.is_alphanumeric() || c == '[') {
        return parsed;
    }

    match Url::parse(&format!("https://{text}")) {
        // A single word is not a host, except `localhost`.
        Ok(url)
            if url
                .host_str()
                .is_some_and(|host| host.contains(['.', ':']) || host == "localhost") =>
        {
            Ok(url)
        }
        _ => parsed,
    }
}

/// The host of a normalized URL.
pub(super) fn host(url: &str) -> &str {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    let host = rest.split(['/', '?', '#']).next().unwrap_or_default();
    match host.rfind(':') {
        // The colons of an IPv6 address are in brackets.
        Some(colon) if !host.ends_with(']') => &host[..colon],
        _ => host,
    }
}

/// A flag: the character needs no encoding in a host.
const IN_HOST: u8 = 1;
/// A flag: the character needs no encoding in a path or a query.
const AFTER_HOST: u8 = 2;
/// The flags of each byte.
const ALLOWED: [u8; 256] = {
    let mut table = [0; 256];
    let mut byte = 0;
    while byte < 128 {
        let c = byte as u8;
        if c.is_ascii_lowercase() || c.is_ascii_digit() || c == b'-' {
            table[byte] = IN_HOST | AFTER_HOST;
        } else if c.is_ascii_uppercase()
            || matches!(
                c,
                b'_' | b'~' | b'=' | b'&' | b'+' | b',' | b';' | b':' | b'@' | b'!'
            )
        {
            table[byte] = AFTER_HOST;
        }

        byte += 1;
    }

    table
};

/// Whether the parser would return the URL unchanged. This is true for most URLs, and takes a tenth of the
/// time. In doubt, it returns `false`, and the parser decides.
fn is_normalized(text: &[u8]) -> bool {
    let Some(rest) = text
        .strip_prefix(b"https://")
        .or_else(|| text.strip_prefix(b"http://"))
    else {
        return false;
    };

    plain_host_len(rest).is_some_and(|len| is_plain_path(&rest[len + 1..]))
}

/// The length of the host at the beginning of `text`, if a slash follows it and it needs no normalization:
/// its labels have only lower-case letters, digits and inner dashes.
#[inline]
fn plain_host_len(text: &[u8]) -> Option<usize> {
    const MAX_HOST_LEN: usize = 253;

    let mut label_start = 0;
    for (index, &byte) in text.iter().enumerate() {
        // A label, the part between two dots, may end here if it is not empty and does not end with a dash.
        let is_label_complete = index > label_start && text[index - 1] != b'-';
        match byte {
            // The last label must begin with a letter, so that the host is not an IP address.
            b'/' if is_label_complete && text[label_start].is_ascii_lowercase() => {
                return (index <= MAX_HOST_LEN).then_some(index);
            }
            b'.' if is_label_complete => label_start = index + 1,
            // A label must not begin with a dash. Two dashes in a row may be Punycode, which has its own
            // rules.
            b'-' if !is_label_complete => return None,
            _ if ALLOWED[usize::from(byte)] & IN_HOST != 0 => {}
            _ => return None,
        }
    }

    None
}

/// Whether a path and query, without their first slash, need no normalization.
#[inline]
fn is_plain_path(path: &[u8]) -> bool {
    // A dot after a slash may be a dot segment.
    let mut before = b'/';
    let mut is_query = false;
    for &byte in path {
        let is_plain = match byte {
            b'.' => before != b'/',
            b'/' => true,
            b'?' if !is_query => {
                is_query = true;
                true
            }
            _ => ALLOWED[usize::from(byte)] & AFTER_HOST != 0,
        };

        if !is_plain {
            return false;
        }
        before = byte;
    }

    true
}

impl fmt::Display for InvalidUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Malformed(why) => write!(f, "this is not a URL that a browser can open: {why}"),
            Self::Scheme(scheme) => write!(f, "a link leads to http or https, not to {scheme}"),
            Self::Credentials => f.write_str("a URL with a name or password before its host is refused"),
            Self::TooLong => write!(f, "a URL has at most {} bytes", Target::MAX_LEN),
        }
    }
}

impl error::Error for InvalidUrl {}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn check(text: &str) -> String {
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
            assert!(check(text).starts_with("Scheme("), "{text:?}: {}", check(text));
        }
    }

    #[test]
    fn what_stands_in_a_header_is_one_line_of_ascii() {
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
            assert_eq!(check(text), expected);
            assert!(check(text).bytes().all(|byte| byte.is_ascii_graphic()));
        }
    }

    #[test]
    fn what_deceives_or_is_no_url_is_refused() {
        for text in [
            "https://bank.example@evil.example/",
            "https://a:b@example.com/",
            "https://:b@example.com/",
        ] {
            assert_eq!(check(text), "Credentials", "{text}");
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
            assert!(check(text).starts_with("Malformed("), "{text:?}: {}", check(text));
        }

        let of = |length: usize| format!("https://example.com/{}", "a".repeat(length - 20));
        assert_eq!(check(&of(8_192)), of(8_192));
        assert_eq!(check(&of(8_193)), "TooLong");

        assert_eq!(
            check(&format!("https://example.com/{}", "ä".repeat(1_600))),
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
            assert_eq!(check(text), expected);
        }

        for (text, expected) in [
            ("ann@example.com", "Credentials"),
            ("javascript:1", "Scheme(\"javascript\")"),
            ("com.example.app:open", "Scheme(\"com.example.app\")"),
            ("tel:5551234", "Scheme(\"tel\")"),
        ] {
            assert_eq!(check(text), expected);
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
        /// The fast path accepts only URLs that the parser leaves unchanged.
        #[test]
        fn the_short_cut_agrees_with_the_parser(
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
    fn the_short_cut_takes_what_is_usual() {
        for text in [
            "https://example.com/",
            "http://a.example.co/path/x.html?a=1&b=2",
            "https://x-y.example/A_b~c",
        ] {
            assert!(is_normalized(text.as_bytes()), "{text}");
        }
    }
}
