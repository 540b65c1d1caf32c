//! Recognises the parts of an HTTP request in the cells of a trace.

use std::{borrow::Cow, net::Ipv4Addr};

use rate_limiter::{__private::identify, tower::ClientIp};
use table::__private::parse_address;

const READ_METHODS: [&str; 2] = ["GET", "HEAD"];
const OTHER_METHODS: [&str; 7] = ["POST", "PUT", "PATCH", "DELETE", "OPTIONS", "CONNECT", "TRACE"];

/// Whether a cache may answer a request with this method, or with this request line.
pub(crate) fn is_read(cell: &str) -> bool {
    is_among(cell, &READ_METHODS)
}

/// Whether the cell is a method or a request line.
pub(crate) fn has_method(cell: &str) -> bool {
    is_read(cell) || is_among(cell, &OTHER_METHODS)
}

pub(crate) fn has_url(cell: &str) -> bool {
    cell.starts_with('/') || cell.contains("://") || split_request_line(cell).is_some()
}

/// The method and the URL of `GET /a HTTP/1.1`.
pub(crate) fn split_request_line(cell: &str) -> Option<(&str, &str)> {
    let mut words = cell.split(' ');
    let method = words.next()?;
    let url = words.next()?;
    words.next()?.starts_with("HTTP/").then_some((method, url))
}

/// The cell, or its URL if it is a request line. The method and the protocol do not change the object.
pub(crate) fn url_of(cell: &str) -> &str {
    split_request_line(cell).map_or(cell, |(_, url)| url)
}

/// The key that the limiter gives to an address, or to the first one of a list like `client, proxy`. The list may be
/// in JSON, as Caddy logs its headers.
pub(crate) fn client_key(cell: &str) -> Option<Cow<'_, str>> {
    // The most common case is its own key, and needs no allocation.
    if cell.parse::<Ipv4Addr>().is_ok() {
        return Some(cell.into());
    }

    let json_list = cell.strip_prefix("[\"").and_then(|list| list.strip_suffix("\"]"));
    let mut list = json_list.unwrap_or(cell).split(',').map(parse_address);
    let first = list.next()??;
    let is_list = list.next_back().is_none_or(|last| last.is_some());
    is_list.then(|| {
        identify(&ClientIp::direct(), first.to_canonical())
            .to_string()
            .into()
    })
}

pub(crate) fn has_address(cell: &str) -> bool {
    client_key(cell).is_some()
}

fn is_among(cell: &str, methods: &[&str]) -> bool {
    let method = split_request_line(cell).map_or(cell, |(method, _)| method);
    methods.iter().any(|other| method.eq_ignore_ascii_case(other))
}
