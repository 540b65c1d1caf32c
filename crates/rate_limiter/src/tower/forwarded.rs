//! Reads the addresses that proxies have recorded, starting with the last one.
//!
//! Only entries of the nearest proxies can be trusted, so parsing stops as early as possible: entries that a
//! client has sent are not parsed.

use std::{
    net::{IpAddr, Ipv6Addr, SocketAddr},
    str,
};

use http::{HeaderMap, HeaderName, header::FORWARDED};

/// What HTTP allows around the elements of a list.
const WHITESPACE: [char; 2] = [' ', '\t'];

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
    let name = match field {
        Field::XForwardedFor => HeaderName::from_static("x-forwarded-for"),
        Field::Forwarded => FORWARDED,
    };

    let lines = headers.get_all(name).into_iter().rev();
    let elements = lines.flat_map(|line| ElementsFromRight {
        unread: Some(line.as_bytes()),
    });
    // An element with unbalanced quotes is `None`. The `?` passes that on as the item, and does not end the
    // iteration.
    elements.map(move |element| parse_element(element?, field))
}

/// The address in one element of the list in `field`.
fn parse_element(element: &[u8], field: Field) -> Option<IpAddr> {
    let text = str::from_utf8(element).ok()?.trim_matches(WHITESPACE);
    match field {
        Field::XForwardedFor => parse_address(text),
        Field::Forwarded => parse_for_parameter(text),
    }
}

/// Splits a list at its commas, except for those in quoted strings, and yields the elements from right to
/// left. Unbalanced quotes yield `None`, and end the iteration.
struct ElementsFromRight<'a> {
    unread: Option<&'a [u8]>,
}

impl<'a> Iterator for ElementsFromRight<'a> {
    type Item = Option<&'a [u8]>;

    fn next(&mut self) -> Option<Self::Item> {
        let unread = self.unread.take()?;
        let mut is_quoted = false;
        for (at, byte) in unread.iter().enumerate().rev() {
            match byte {
                b'"' => is_quoted = !is_quoted,
                b',' if !is_quoted => {
                    self.unread = Some(&unread[..at]);
                    return Some(Some(&unread[at + 1..]));
                }
                _ => {}
            }
        }

        let first_element = if is_quoted { None } else { Some(unread) };
        Some(first_element)
    }
}

/// Parses `192.0.2.1`, `192.0.2.1:80`, `2001:db8::1`, `[2001:db8::1]` and `[2001:db8::1]:80`. An IPv4 address
/// that is mapped into IPv6 is returned as IPv4.
fn parse_address(text: &str) -> Option<IpAddr> {
    if let Ok(address) = text.parse::<IpAddr>() {
        return Some(address.to_canonical());
    }

    if let Some(inner) = text.strip_prefix('[').and_then(|text| text.strip_suffix(']')) {
        let address: Ipv6Addr = inner.parse().ok()?;
        return Some(address.to_canonical());
    }

    // An address with a scope is meaningful only on the machine that wrote it.
    if text.contains('%') {
        return None;
    }

    let address: SocketAddr = text.parse().ok()?;
    Some(address.ip().to_canonical())
}

/// The parameter `for` of an element of `Forwarded` (RFC 7239). `None` for obfuscated names.
fn parse_for_parameter(element: &str) -> Option<IpAddr> {
    let mut found = None;
    for pair in element.split(';') {
        let (name, value) = pair.split_once('=')?;
        if !name.trim_matches(WHITESPACE).eq_ignore_ascii_case("for") {
            continue;
        }

        if found.is_some() {
            // A second `for` makes the element ambiguous.
            return None;
        }

        let value = value.trim_matches(WHITESPACE);
        let value = value
            .strip_prefix('"')
            .and_then(|value| value.strip_suffix('"'))
            .unwrap_or(value);

        found = Some(parse_address(value)?);
    }

    found
}
