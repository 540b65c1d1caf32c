//! The common and the combined log format of Apache and nginx:
//!
//! ```text
//! host:80 192.0.2.7 - ann [17/May/2026:10:05:03 +0200] "GET /a?b HTTP/1.1" 200 512 "referer" "agent" "forwarded for"
//! ```
//!
//! The host and all that follows the status are optional. A prefix such as that of syslog or of grep is ignored.
//! Servers log all kinds of things after the agent, so `X-Forwarded-For` may be in any of the next quoted fields.

use std::{borrow::Cow, net::IpAddr};

use crate::records::Cells;

#[rustfmt::skip]
pub(super) const FIELDS: [&str; 14] = [
    "ip", "user", "host", "time", "method", "url", "path", "status", "referer", "agent",
    "forwarded-for", "forwarded-for-2", "forwarded-for-3", "forwarded-for-4",
];

/// The cells in the order of [`FIELDS`]; `None` if this is not a line of an access log.
pub(super) fn cells(line: &str) -> Option<Cells<'_>> {
    // The bracket that ends the time precedes the quoted request.
    let mut brackets = line.match_indices("] ").map(|(index, _)| index);
    let time_end = brackets.find(|index| line[index + 1..].trim_start().starts_with('"'))?;
    let (prefix, time) = line[..time_end].rsplit_once('[')?;
    let [host, ip, user] = sender(prefix)?;

    let (request, mut rest) = next_quoted(&line[time_end..])?;
    let status = rest.split_ascii_whitespace().next()?;
    if status.len() != 3 || !status.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }

    // A scanner's request may be anything. It still counts for its client.
    let mut request = request.split_ascii_whitespace();
    let method = request.next().unwrap_or_default();
    let url = request.next().unwrap_or_default();

    let mut cells = Vec::with_capacity(FIELDS.len());
    cells.extend([ip, user, host, time, method, url, before(url, '?'), status].map(Cow::Borrowed));
    while cells.len() < FIELDS.len()
        && let Some((cell, after)) = next_quoted(rest)
    {
        cells.push(cell.into());
        rest = after;
    }
    Some(cells)
}

/// The host, the address of the client, and the user, from the text before the time.
fn sender(text: &str) -> Option<[&str; 3]> {
    let words: Vec<&str> = text.split_ascii_whitespace().collect();
    let user = *words.last()?;

    // The address precedes the identity of RFC 1413, which is a dash on nearly all servers.
    let last_possible = words.len().checked_sub(3)?;
    let before_dash = (0..=last_possible).rev().find(|index| words[index + 1] == "-");
    let mut address = before_dash.unwrap_or(last_possible);

    // A server behind proxies may log the list `client, proxy, proxy` there.
    while address > 0 && words[address - 1].ends_with(',') {
        address -= 1;
    }

    let host = address.checked_sub(1).map_or("", |index| words[index]);
    let client = before(words[address], ',');
    if let Some(ip) = ip_in(client) {
        return Some([host, ip, user]);
    }

    // Some formats have the host after the address. Without any address, the client is a name.
    Some(match ip_in(host) {
        Some(ip) if parse_address(client).is_none() => [client, ip, user],
        _ => [host, client, user],
    })
}

/// Parses an IP address with or without a port.
#[must_use]
pub fn parse_address(text: &str) -> Option<IpAddr> {
    let text = text.trim_matches('"');
    let parse = |text: &str| text.trim_matches([' ', '[', ']']).parse().ok();
    parse(text).or_else(|| {
        let (address, port) = text.rsplit_once(':')?;
        port.trim().parse::<u16>().ok().and(parse(address))
    })
}

/// Whether a cell is an HTTP status.
#[must_use]
pub fn is_status(cell: &str) -> bool {
    matches!(cell.as_bytes(), [b'1'..=b'5', b'0'..=b'9', b'0'..=b'9'])
}

/// The IP address that `word` is, or that follows the `file:` or `file:line:` of grep.
fn ip_in(word: &str) -> Option<&str> {
    let mut ends = (1..=3).filter_map(|parts| word.splitn(parts, ':').last());
    ends.find(|end| end.parse::<IpAddr>().is_ok())
}

/// The next text in quotes, and what follows it. Syslog cuts long lines, so the closing quote may be missing.
fn next_quoted(text: &str) -> Option<(&str, &str)> {
    let (_, text) = text.split_once('"')?;

    let mut index = 0;
    while let Some(byte) = text.as_bytes().get(index) {
        match byte {
            b'"' => return Some((&text[..index], &text[index + 1..])),
            b'\\' => index += 2,
            _ => index += 1,
        }
    }
    Some((text, ""))
}

fn before(text: &str, end: char) -> &str {
    text.split(end).next().unwrap_or_default()
}
