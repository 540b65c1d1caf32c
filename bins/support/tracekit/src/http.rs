//! Recognises the parts of an HTTP request in the cells of a trace.

use std::net::SocketAddr;

use crate::text::decode;

const READ_METHODS: [&str; 2] = ["GET", "HEAD"];
const OTHER_METHODS: [&str; 7] = ["POST", "PUT", "PATCH", "DELETE", "OPTIONS", "CONNECT", "TRACE"];

/// Whether a cache may answer a request with this method, or with this request line.
pub(crate) fn is_read(cell: &[u8]) -> bool {
    let method = split_request_line(cell).map_or(cell, |(method, _)| method);
    is_among(method, &READ_METHODS)
}

pub(crate) fn is_method(cell: &[u8]) -> bool {
    is_among(cell, &READ_METHODS) || is_among(cell, &OTHER_METHODS)
}

pub(crate) fn is_status(cell: &[u8]) -> bool {
    matches!(cell, [b'1'..=b'5', b'0'..=b'9', b'0'..=b'9'])
}

/// The method and the URL of `GET /a HTTP/1.1`.
pub(crate) fn split_request_line(cell: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut words = cell.split(|byte| *byte == b' ');
    let method = words.next()?;
    let url = words.next()?;
    words.next()?.starts_with(b"HTTP/").then_some((method, url))
}

/// `None` unless the cell is an IP address with a port.
pub(crate) fn without_port(cell: &[u8]) -> Option<String> {
    let address: SocketAddr = decode(cell).parse().ok()?;
    Some(address.ip().to_string())
}

fn is_among(cell: &[u8], methods: &[&str]) -> bool {
    methods
        .iter()
        .any(|method| cell.eq_ignore_ascii_case(method.as_bytes()))
}
