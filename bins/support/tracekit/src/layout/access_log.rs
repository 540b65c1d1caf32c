//! The common and the combined log format of Apache and nginx:
//!
//! ```text
//! host:80 192.0.2.7 - ann [17/May/2026:10:05:03 +0200] "GET /a?b HTTP/1.1" 200 512 "referer" "agent" "forwarded for"
//! ```
//!
//! The host and all that follows the status are optional. Further fields are ignored, and so is a prefix such
//! as that of syslog or of grep.

use std::{borrow::Cow, net::IpAddr};

use super::Cells;
use crate::http::without_port;

pub(super) const FIELDS: [&str; 11] = [
    "ip",
    "user",
    "host",
    "time",
    "method",
    "url",
    "path",
    "status",
    "referer",
    "agent",
    "forwarded-for",
];

/// The cells in the order of [`FIELDS`]; `None` if this is not a line of an access log.
pub(super) fn cells(line: &[u8]) -> Option<Cells<'_>> {
    let time_end = (0..line.len()).find(|index| is_end_of_time(&line[*index..]))?;
    let time_start = line[..time_end].iter().rposition(|byte| *byte == b'[')?;
    let time = &line[time_start + 1..time_end];
    let [host, ip, user] = sender(&line[..time_start])?;

    let (request, rest) = next_quoted(&line[time_end..]);
    let status = words(rest).next()?;
    if status.len() != 3 || !status.iter().all(u8::is_ascii_digit) {
        return None;
    }

    // A scanner's request may be anything. It still counts for its client.
    let mut request = words(request);
    let method = request.next().unwrap_or_default();
    let url = request.next().unwrap_or_default();

    let (referer, rest) = next_quoted(rest);
    let (agent, rest) = next_quoted(rest);
    let (proxies, _) = next_quoted(rest);

    let path = before(url, b'?');
    let forwarded_for = before(proxies, b',');
    let cells = [
        ip,
        user,
        host,
        time,
        method,
        url,
        path,
        status,
        referer,
        agent,
        forwarded_for,
    ];
    Some(cells.map(Cow::Borrowed).to_vec())
}

/// Whether `text` begins with the bracket that precedes the quoted request.
fn is_end_of_time(text: &[u8]) -> bool {
    text.strip_prefix(b"] ")
        .is_some_and(|rest| rest.trim_ascii_start().starts_with(b"\""))
}

/// The host, the address of the client, and the user, from the text before the time.
fn sender(text: &[u8]) -> Option<[&[u8]; 3]> {
    let words: Vec<&[u8]> = words(text).collect();
    let user = *words.last()?;

    // The address precedes the identity of RFC 1413, which is a dash on nearly all servers.
    let last_possible = words.len().checked_sub(3)?;
    let before_dash = (0..=last_possible).rev().find(|index| words[index + 1] == b"-");
    let mut address = before_dash.unwrap_or(last_possible);

    // A server behind proxies may log the list `client, proxy, proxy` there.
    while address > 0 && words[address - 1].ends_with(b",") {
        address -= 1;
    }

    let host = address.checked_sub(1).map_or(&[][..], |index| words[index]);
    let client = before(words[address], b',');
    if let Some(ip) = ip_in(client) {
        return Some([host, ip, user]);
    }

    // Some formats have the host after the address. Without any address, the client is a name.
    Some(match ip_in(host) {
        Some(ip) if without_port(client).is_none() => [client, ip, user],
        _ => [host, client, user],
    })
}

/// The IP address that `word` is, or that follows the `file:` or `file:line:` of grep.
fn ip_in(word: &[u8]) -> Option<&[u8]> {
    let word = str::from_utf8(word).ok()?;
    let mut ends = (1..=3).filter_map(|parts| word.splitn(parts, ':').last());
    ends.find(|end| end.parse::<IpAddr>().is_ok()).map(str::as_bytes)
}

/// The next text in quotes, and what follows it. Syslog cuts long lines, so the closing quote may be missing.
fn next_quoted(text: &[u8]) -> (&[u8], &[u8]) {
    let Some(opening) = text.iter().position(|byte| *byte == b'"') else {
        return (&[], &[]);
    };
    let text = &text[opening + 1..];

    let mut index = 0;
    while let Some(byte) = text.get(index) {
        match byte {
            b'"' => return (&text[..index], &text[index + 1..]),
            b'\\' => index += 2,
            _ => index += 1,
        }
    }
    (text, &[])
}

fn words(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split(u8::is_ascii_whitespace)
        .filter(|word| !word.is_empty())
}

fn before(text: &[u8], end: u8) -> &[u8] {
    text.split(|byte| *byte == end).next().unwrap_or_default()
}
