//! Finds the fields that may suit a replay better than the chosen ones, so that the report can offer them.
//!
//! Only the first lines are examined, so the advice adds nothing to the cost of a line.

use std::{cmp::Reverse, collections::HashMap};

use super::{
    OBJECT_NAMES, Sample, cell, is_forwarded, is_missing, is_of_server, is_of_visitor, last_part, normalised,
};
use crate::http::{client_key, has_address, has_url, url_of};

/// Parts of a URL that may have a field of their own. `hostname` is missing because loggers use it for the machine.
#[rustfmt::skip]
const URL_PART_NAMES: &[&str] = &[
    "host", "httphost", "cshost", "requesthost", "reqhost", "clientrequesthost", "authority", "vhost", "servername",
    "domain", "domainname", "reqhostname", "originalhost", "xhostheader", "xforwardedhost", "httpxforwardedhost",
    "csuriquery", "querystring", "query", "args", "requestquery", "httpquery", "uriquery", "querystr",
];
/// Fields that have the URL as it was before a rewrite, besides those in [`OBJECT_NAMES`].
#[rustfmt::skip]
const ORIGINAL_URL_NAMES: &[&str] = &[
    "originalurl", "originaluri", "originalpath", "urloriginal", "originalrequesturiwithargs", "xenvoyoriginalpath",
    "requestline", "httprequest",
];
/// The host or the URL in such an object is where a request came from.
const SENDER_PREFIXES: [&str; 6] = ["client.", "source.", "user.", "referer.", "referrer.", "geoip."];
/// The endings of headers in which a proxy names the client. Those of CDNs come first, because a proxy behind the CDN
/// may overwrite the others.
#[rustfmt::skip]
const PROXY_HEADERS: &[&str] = &[
    "connectingip", "trueclientip", "fastlyclientip", "flyclientip", "azureclientip", "vieweraddress", "forwardedfor",
    "forwardfor", "xff", "realip", "xclientip", "headersclientip", "envoyexternaladdress",
];

/// Visitors can send any number of parameters, so a note names only this many parts of the URL.
const MAX_PARTS: usize = 6;

impl Sample<'_> {
    /// Offers the fields that tell apart requests with the same `key`. They are not added to the key, because `host`
    /// may as well name the machine that wrote the line.
    pub(super) fn note_on_objects(&self, key: usize) -> Option<String> {
        // A field such as `cache_key` leaves out parts of the URL on purpose.
        let has_urls = self.has_mostly(key, has_url) && !normalised(&self.names[key]).ends_with("key");
        let mut originals = self.find_all(&[OBJECT_NAMES, ORIGINAL_URL_NAMES].concat());
        originals.retain(|other| has_urls && self.has_other_urls(*other, key));
        let url = originals.first().copied().unwrap_or(key);

        // Some loggers write the query as an object, which has a field for each parameter.
        let lacks_query = has_urls && !self.has_any(url, |url| url.contains('?'));
        let mut parts = self.find_all(URL_PART_NAMES);
        parts.extend(self.positions(|name| lacks_query && is_in_query(name)));

        let mut offered = vec![url];
        for part in parts {
            if offered.len() <= MAX_PARTS && self.varies(part) && !self.is_within(part, &offered) {
                offered.push(part);
            }
        }

        let flag: Vec<String> = offered.iter().map(|index| self.flag_value(*index)).collect();
        offered.retain(|index| *index != key);
        (!offered.is_empty()).then_some(format!(
            "requests also differ in {}; if that makes them different objects, add --trace-key '{}'",
            self.list(&offered),
            flag.join(",")
        ))
    }

    /// The field like `X-Forwarded-For` that most often names another client than the `key` does.
    pub(super) fn best_header(&self, key: &[usize]) -> Option<usize> {
        let ending_with = |ending| self.positions(|name| normalised(name).ends_with(ending));
        let mut headers: Vec<usize> = PROXY_HEADERS.iter().flat_map(ending_with).collect();
        headers.extend(self.positions(is_forwarded));
        headers.retain(|index| !key.contains(index) && self.has_mostly(*index, has_address));

        let differs = |(sent, key): &(&str, &str)| has_address(sent) && client_key(sent) != client_key(key);
        let count = |header: &usize| self.pairs(*header, key[0]).filter(differs).count();

        // If a header confirms the key, other addresses in the less trustworthy ones are those of proxies.
        let confirms_key = |header: &usize| self.is_mostly_filled(*header) && count(header) == 0;
        let candidates = headers.into_iter().take_while(|header| !confirms_key(header));
        let best = candidates.min_by_key(|header| Reverse(count(header)));
        best.filter(|header| count(header) > 0)
    }

    /// Whether the server's own field `other` has different URLs for requests with the same `key`.
    fn has_other_urls(&self, other: usize, key: usize) -> bool {
        let mut urls = HashMap::new();
        let mut pairs = self.pairs(key, other).filter(|(_, url)| has_url(url));
        !is_of_visitor(&self.names[other])
            && pairs.any(|(key, url)| *urls.entry(key).or_insert(url_of(url)) != url_of(url))
    }

    /// Whether one of the `fields` already contains each value of `part`, as a whole URL contains its host.
    fn is_within(&self, part: usize, fields: &[usize]) -> bool {
        let contains = |(whole, part): (&str, &str)| is_missing(part) || whole.contains(part);
        fields.iter().any(|field| self.pairs(*field, part).all(contains))
    }

    /// The cells of two fields in each row.
    fn pairs(&self, one: usize, other: usize) -> impl Iterator<Item = (&str, &str)> {
        self.rows
            .iter()
            .map(move |row| (cell(row, one), cell(row, other)))
    }

    /// Unlike [`Self::find_usual`], this also returns `request.headers.host` if there is a field `host`.
    fn find_all(&self, usual: &[&str]) -> Vec<usize> {
        let is_usual = |name: &str| usual.contains(&&*normalised(name));
        let is_of_sender = |name: &str| SENDER_PREFIXES.iter().any(|prefix| name.contains(prefix));
        let is_other = |name: &str| is_of_server(name) || is_of_sender(name) || is_in_query(name);
        self.positions(|name| (is_usual(name) || is_usual(last_part(name))) && !is_other(name))
    }
}

/// Whether a field is a parameter of the URL, such as `req.query.page`, but not `db.query.duration`.
fn is_in_query(name: &str) -> bool {
    let is_in_request = name.contains("req.query") || name.contains("request.query");
    is_of_visitor(name) && (is_in_request || name.starts_with("query"))
}
