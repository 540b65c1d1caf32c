//! Reads the addresses that proxies have recorded, starting with the last one.
//!
//! Only entries of the nearest proxies can be trusted, so parsing stops as early as possible: entries that a
//! client has sent are not parsed.

use std::{
    iter,
    net::{IpAddr, Ipv6Addr, SocketAddr},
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
    let name = match field {
        Field::XForwardedFor => const { HeaderName::from_static("x-forwarded-for") },
        Field::Forwarded => FORWARDED,
    };

    let lines = headers.get_all(name).into_iter().rev();
    let elements = lines.flat_map(|line| items_from_right(line.as_bytes(), b','));
    // An element with unbalanced quotes is `None`. The `?` passes that on as the item, and does not end the
    // iteration.
    elements.map(move |element| match field {
        Field::XForwardedFor => parse_address(str::from_utf8(element?).ok()?),
        Field::Forwarded => parse_for_parameter(element?),
    })
}

/// Splits `text` at each `separator` outside of quoted strings, and yields the items from right to left, without
/// surrounding whitespace. Empty items are skipped (RFC 9110, section 5.6.1). Unbalanced quotes yield `None`, and end
/// the iteration.
fn items_from_right(text: &[u8], separator: u8) -> impl Iterator<Item = Option<&[u8]>> {
    let mut unread = Some(text);

    let items = iter::from_fn(move || {
        let text = unread.take()?;
        let mut is_quoted = false;
        for (at, &byte) in text.iter().enumerate().rev() {
            // The quote that opens a string never follows a backslash.
            if byte == b'"' && !(is_quoted && text[..at].ends_with(b"\\")) {
                is_quoted = !is_quoted;
            } else if byte == separator && !is_quoted {
                unread = Some(&text[..at]);
                return Some(Some(&text[at + 1..]));
            }
        }

        Some((!is_quoted).then_some(text))
    });

    items
        .map(|item| item.map(<[u8]>::trim_ascii))
        .filter(|item| !matches!(item, Some([])))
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
fn parse_for_parameter(element: &[u8]) -> Option<IpAddr> {
    let mut found = None;
    for pair in items_from_right(element, b';') {
        let (name, value) = str::from_utf8(pair?).ok()?.split_once('=')?;
        if !name.trim_ascii().eq_ignore_ascii_case("for") {
            continue;
        }

        if found.is_some() {
            // A second `for` makes the element ambiguous.
            return None;
        }

        let value = value.trim_ascii();
        let value = value
            .strip_prefix('"')
            .and_then(|value| value.strip_suffix('"'))
            .unwrap_or(value);

        // The port may be obfuscated, as in `192.0.2.1:_hidden`.
        let address = value.split_once(":_").map_or(value, |(address, _)| address);
        found = Some(parse_address(address)?);
    }

    found
}
