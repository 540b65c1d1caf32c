//! Refuses requests that a page of another site makes a browser send.
//!
//! Such a page can submit a form to the service (cross-site request forgery). It can also point its own host
//! name to the address of the service, and then read the responses (DNS rebinding).

use std::net::IpAddr;

use axum::http::{HeaderMap, HeaderValue, Request, StatusCode, header};
use url::Url;

use crate::{
    Problem, PublicUrl,
    request::{is_reading, text as header_text},
};

/// Domains that cannot be registered (RFC 6761, 6762 and 8375; ICANN has reserved `internal`).
const LOCAL_DOMAINS: [&str; 4] = [".localhost", ".local", ".home.arpa", ".internal"];

/// Refuses a write or a WebSocket that a page of another site has started.
pub(crate) fn check_same_site<B>(public: &PublicUrl, request: &Request<B>) -> Result<(), Problem> {
    let headers = request.headers();

    // A page may read what a WebSocket of any site sends, unlike other responses.
    let is_socket = header_text(headers, header::UPGRADE).is_some();
    if is_reading(request.method()) && !is_socket {
        return Ok(());
    }

    // `Sec-Fetch-Site: none` means that the user has started the request, and no page.
    let is_same_site = match (headers.get("sec-fetch-site"), headers.get(header::ORIGIN)) {
        (Some(site), _) => site == "same-origin" || site == "none",
        (None, Some(origin)) => *origin == *public.origin() || is_same_host(origin, headers),
        // Browsers send one of the two headers, so this is a program.
        (None, None) => true,
    };

    if is_same_site {
        Ok(())
    } else {
        Err(Problem::new(
            StatusCode::FORBIDDEN,
            "cross-site requests are not allowed for this operation",
        ))
    }
}

/// Refuses a request whose header `Host` has a name that another site may have pointed to this service.
pub(crate) fn check_host(public: &PublicUrl, headers: &HeaderMap) -> Result<(), Problem> {
    if header_text(headers, header::HOST).is_none_or(|host| is_trusted_host(public, host)) {
        return Ok(());
    }

    let detail = format!(
        "the Host header does not match this service's public URL {}; use that URL, or restart the \
         service with yours as its public URL",
        public.origin()
    );
    Err(Problem::new(StatusCode::MISDIRECTED_REQUEST, detail))
}

/// Whether `host` names the public URL, an address, or a machine of a local network.
fn is_trusted_host(public: &PublicUrl, host: &str) -> bool {
    let (name, _) = split_port(host);
    let name = name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase();
    let address = backends::__private::without_brackets(&name);

    let is_local_name = !name.contains('.') || LOCAL_DOMAINS.iter().any(|domain| name.ends_with(domain));
    let is_ip_address = address.parse::<IpAddr>().is_ok();
    name == public.host() || is_local_name || is_ip_address
}

/// Whether a page was loaded from the host that its form is sent to. A browser omits the default port of the
/// scheme; a proxy may include it.
fn is_same_host(origin: &HeaderValue, headers: &HeaderMap) -> bool {
    let origin = origin.to_str().ok().and_then(|origin| Url::parse(origin).ok());
    let (Some(origin), Some(host)) = (origin, header_text(headers, header::HOST)) else {
        return false;
    };

    let (name, port) = split_port(host);
    let is_same_port = match port {
        Some(port) => port.parse().ok() == origin.port_or_known_default(),
        None => origin.port().is_none(),
    };

    let is_same_name = origin
        .host_str()
        .is_some_and(|origin| origin.eq_ignore_ascii_case(name));
    is_same_name && is_same_port
}

/// Splits a header `Host` into the host and the port.
fn split_port(host: &str) -> (&str, Option<&str>) {
    match host.rsplit_once(':') {
        // The colons of an IPv6 address are in brackets.
        Some((name, port)) if !port.ends_with(']') => (name, Some(port)),
        _ => (host, None),
    }
}
