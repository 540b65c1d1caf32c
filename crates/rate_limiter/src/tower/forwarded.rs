//! Reads the addresses that proxies have recorded, starting with the last one.
//!
//! Only entries of the nearest proxies can be trusted, so parsing stops as early as possible: entries that a
//! client has sent are not parsed.

use std::{
    net::{IpAddr, SocketAddr},
    str,
};

use http::{HeaderMap, HeaderName, header::FORWARDED};

/// The header field in which proxies record the client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Field {
    #[default]
    XForwardedFor,
    Forwarded,
}

/// The addresses in the header `field`, from the nearest proxy backwards. An item is `None` if it cannot be
/// parsed.
pub(super) fn hops(headers: &HeaderMap, field: Field) -> impl Iterator<Item = Option<IpAddr>> {
    let (name, parse): (_, fn(&str) -> Option<IpAddr>) = match field {
        Field::XForwardedFor => (HeaderName::from_static("x-forwarded-for"), node),
        Field::Forwarded => (FORWARDED, forwarded_for),
    };

    let lines = headers.get_all(name).into_iter().rev();
    let elements = lines.flat_map(|line| ElementsFromRight {
        rest: Some(line.as_bytes()),
    });
    elements.map(move |element| parse(str::from_utf8(element?).ok()?.trim_matches([' ', '\t'])))
}

/// Splits a list at its commas, except for those in quoted strings, and yields the elements from right to
/// left. Unbalanced quotes yield `None`, and end the iteration.
struct ElementsFromRight<'a> {
    rest: Option<&'a [u8]>,
}

impl<'a> Iterator for ElementsFromRight<'a> {
    type Item = Option<&'a [u8]>;

    fn next(&mut self) -> Option<Self::Item> {
        let rest = self.rest.take()?;
        let mut is_quoted = false;
        for (at, byte) in rest.iter().enumerate().rev() {
            match byte {
                b'"' => is_quoted = !is_quoted,
                b',' if !is_quoted => {
                    self.rest = Some(&rest[..at]);
                    return Some(Some(&rest[at + 1..]));
                }
                _ => {}
            }
        }

        Some((!is_quoted).then_some(rest))
    }
}

/// Parses `192.0.2.1`, `192.0.2.1:80`, `2001:db8::1`, `[2001:db8::1]` and `[2001:db8::1]:80`.
fn node(text: &str) -> Option<IpAddr> {
    if let Ok(address) = text.parse::<IpAddr>() {
        return Some(address.to_canonical());
    }

    if let Some(inner) = text.strip_prefix('[').and_then(|text| text.strip_suffix(']')) {
        return inner
            .parse()
            .ok()
            .map(|address: std::net::Ipv6Addr| IpAddr::V6(address).to_canonical());
    }

    // An address with a scope is meaningful only on the machine that wrote it.
    let address = text.parse::<SocketAddr>().ok().filter(|_| !text.contains('%'))?;
    Some(address.ip().to_canonical())
}

/// The parameter `for` of an element of `Forwarded` (RFC 7239). `None` for obfuscated names.
fn forwarded_for(element: &str) -> Option<IpAddr> {
    let mut found = None;
    for pair in element.split(';') {
        let (name, value) = pair.split_once('=')?;
        if !name.trim_matches([' ', '\t']).eq_ignore_ascii_case("for") {
            continue;
        }

        if found.is_some() {
            // A second `for` makes the element ambiguous.
            return None;
        }

        let value = value.trim_matches([' ', '\t']);
        let value = value
            .strip_prefix('"')
            .and_then(|value| value.strip_suffix('"'))
            .unwrap_or(value);

        found = Some(node(value)?);
    }

    found
}
