//! International domain names in ASCII, the form that mail servers, browsers and name servers exchange (RFC
//! 5891).

use std::fmt::Write;

use url::{Host, Url, quirks};

/// Converts `bücher.example` to `xn--bcher-kva.example`; `None` if `text` is not a domain.
pub(super) fn domain(text: &str) -> Option<String> {
    if text.is_ascii() {
        return Some(text.to_owned());
    }

    match Host::parse(text) {
        Ok(Host::Domain(domain)) => Some(domain),
        _ => None,
    }
}

/// Converts `ada@xn--bcher-kva.example` to `ada@bücher.example`. Any other text stays as it is.
pub(super) fn readable_address(text: &str) -> String {
    let international = text
        .rsplit_once('@')
        .filter(|(_, domain)| domain.contains("xn--"));
    match international.map(|(user, domain)| (user, quirks::domain_to_unicode(domain))) {
        Some((user, domain)) if !domain.is_empty() => format!("{user}@{domain}"),
        _ => text.to_owned(),
    }
}

/// Converts the domain of a URL to ASCII, and percent-encodes the rest; `None` if `text` is not a URL. A URL
/// in ASCII stays as it is.
pub(super) fn url(text: &str) -> Option<String> {
    if text.is_ascii() {
        return Some(text.to_owned());
    }

    // `Url` converts the domains of web addresses only, not those of `smtp://`.
    let (scheme, rest) = text.split_once("://")?;
    let path_start = rest.find(['/', '?', '#']).unwrap_or(rest.len());
    let (authority, path) = rest.split_at(path_start);

    // `user` keeps its `@`, and `port` its `:`.
    let host_start = authority.rfind('@').map_or(0, |at| at + 1);
    let (user, host_and_port) = authority.split_at(host_start);
    let port_start = host_and_port.rfind(':').unwrap_or(host_and_port.len());
    let (host, port) = host_and_port.split_at(port_start);

    let host = domain(host)?;
    let url = Url::parse(&format!("{scheme}://{user}{host}{port}{path}")).ok()?;
    Some(url.into())
}

/// Percent-encodes everything but visible ASCII. Nothing is left out, since a link without some of its
/// letters leads elsewhere.
pub(super) fn escaped(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for byte in text.bytes() {
        if byte.is_ascii_graphic() {
            escaped.push(char::from(byte));
        } else {
            // Writing to a string does not fail.
            let _ = write!(escaped, "%{byte:02X}");
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn domains_are_written_in_ascii_wherever_they_stand() {
        assert_eq!(domain("Bücher.example").as_deref(), Some("xn--bcher-kva.example"));
        assert_eq!(domain("a b.bücher"), None);

        for (text, expected) in [
            (
                "https://grüße.example:8443/päth?q=ä",
                "https://xn--gre-6ka8l.example:8443/p%C3%A4th?q=%C3%A4",
            ),
            (
                "smtp://me:secret@bücher.example:25",
                "smtp://me:secret@xn--bcher-kva.example:25",
            ),
            ("HTTP://Example.com/a b", "HTTP://Example.com/a b"),
        ] {
            assert_eq!(url(text).as_deref(), Some(expected));
        }

        assert_eq!(url("grüße.example"), None);
        assert_eq!(escaped("grüße\r\n"), "gr%C3%BC%C3%9Fe%0D%0A");
    }
}
