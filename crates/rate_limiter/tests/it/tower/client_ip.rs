//! Determines the client address, regardless of what a client writes into its request.

use std::{
    borrow::Cow,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use http::{HeaderValue, Request};
use rate_limiter::{
    ErrorKind, Memory, RateLimiter,
    tower::{ClientIp, RateLimitLayer, StoredKey},
};
use tower_layer::Layer as _;
use tower_service::Service as _;

use super::{Mock, call, limit, limiter};

const PROXIES: [&str; 3] = ["10.0.0.0/8", "192.0.2.1", "2001:db8:aaaa::/48"];

/// The client of a request from `peer` with these lines of `field`.
fn of(ip: &ClientIp, peer: &str, field: &'static str, lines: &[&[u8]]) -> String {
    let mut request = Request::new(());
    request
        .extensions_mut()
        .insert(SocketAddr::new(peer.parse::<IpAddr>().unwrap(), 4_711));

    for line in lines {
        request
            .headers_mut()
            .append(field, HeaderValue::from_bytes(line).unwrap());
    }

    ip.of(&request).unwrap().to_string()
}

#[test]
fn clients_behind_nat64_have_a_quota_each() {
    let ip = ClientIp::trusting(PROXIES).unwrap();
    let client = |peer, lines: &[&[u8]]| of(&ip, peer, "x-forwarded-for", lines);

    assert_eq!(client("64:ff9b::203.0.113.9", &[]), "203.0.113.9");
    assert_eq!(client("10.0.0.1", &[b"64:ff9b::198.51.100.7"]), "198.51.100.7");
    assert_eq!(client("64:ff9b:1::203.0.113.9", &[]), "64:ff9b:1::cb00:7109");

    assert_eq!(
        client("64:ff9b::10.0.0.1", &[b"198.51.100.7"]),
        "10.0.0.1",
        "it is no listed proxy"
    );
}

#[test]
fn only_what_listed_proxies_saw_is_believed() {
    let ip = ClientIp::trusting(PROXIES).unwrap();
    let check = |peer: &str, lines: &[&[u8]], client: &str| {
        let shown: Vec<_> = lines.iter().map(|line| String::from_utf8_lossy(line)).collect();
        assert_eq!(
            of(&ip, peer, "x-forwarded-for", lines),
            client,
            "{shown:?} from {peer}"
        );
    };

    // Only a listed proxy may name the client.
    check("203.0.113.5", &[], "203.0.113.5");
    check("203.0.113.5", &[b"198.51.100.7"], "203.0.113.5");
    check("203.0.113.5", &[b"10.0.0.1"], "203.0.113.5");

    // One proxy, two proxies, and a proxy without a client.
    check("10.0.0.1", &[b"198.51.100.7"], "198.51.100.7");
    check("10.0.0.1", &[b"198.51.100.7, 192.0.2.1"], "198.51.100.7");
    check("10.0.0.1", &[], "10.0.0.1");
    check("10.0.0.1", &[b"10.0.0.2,10.0.0.3"], "10.0.0.2");

    // Entries that the client sent are on the left, in the same line or in an earlier one.
    check("10.0.0.1", &[b"6.6.6.6, 198.51.100.7"], "198.51.100.7");
    check("10.0.0.1", &[b"10.9.9.9, 198.51.100.7, 10.0.0.2"], "198.51.100.7");
    check("10.0.0.1", &[b"6.6.6.6", b"198.51.100.7"], "198.51.100.7");

    check(
        "10.0.0.1",
        &[b"6.6.6.6, 198.51.100.7", b"10.0.0.2"],
        "198.51.100.7",
    );

    check("10.0.0.1", &[b"\xff\xfe, \", 198.51.100.7"], "198.51.100.7");
    // If an entry cannot be parsed, the proxy that passed it on counts as the client.
    for garbage in [
        &b"6.6.6.6, nonsense"[..],
        b"6.6.6.6, unknown",
        b"6.6.6.6, 1.2.3",
        b"6.6.6.6, 1.2.3.4.5",
        b"6.6.6.6, 1.2.3.4:99999",
        b"6.6.6.6, 1.2.3.4 5.6.7.8",
        b"6.6.6.6, \xff",
        b"6.6.6.6, [::1",
        b"6.6.6.6, [1.2.3.4]",
        b"6.6.6.6, [fe80::1%2]:80",
        b"",
    ] {
        check("10.0.0.1", &[garbage], "10.0.0.1");
    }

    check("10.0.0.1", &[b"6.6.6.6, nonsense, 10.0.0.2"], "10.0.0.2");
    check("10.0.0.1", &[b"6.6.6.6, nonsense", b"10.0.0.2"], "10.0.0.2");

    // A list may have empty elements.
    check(
        "10.0.0.1",
        &[b"6.6.6.6, 198.51.100.7,, 10.0.0.2, ", b""],
        "198.51.100.7",
    );

    // Formats of an address.
    check("10.0.0.1", &[b"198.51.100.7:1234"], "198.51.100.7");
    check("10.0.0.1", &[b"[2001:db8:1:2:3::4]:80"], "2001:db8:1:2::");
    check("10.0.0.1", &[b"[::ffff:198.51.100.7]:80"], "198.51.100.7");
    check("10.0.0.1", &[b"[::ffff:198.51.100.7]"], "198.51.100.7");
    check("10.0.0.1", &[b"[2001:db8:1:2:3::4]"], "2001:db8:1:2::");
    check("10.0.0.1", &[b"\t2001:db8:1:2:3::4 "], "2001:db8:1:2::");

    check(
        "::ffff:10.0.0.1",
        &[b"::ffff:198.51.100.7, ::ffff:192.0.2.1"],
        "198.51.100.7",
    );

    check("2001:db8:aaaa::1", &[b"198.51.100.7"], "198.51.100.7");
    check("2001:db8:aaab::1", &[b"198.51.100.7"], "2001:db8:aaab::");
    check("192.0.2.2", &[b"198.51.100.7"], "192.0.2.2");
}

#[test]
fn forwarded_is_read_instead_where_it_is_asked_for() {
    let ip = ClientIp::trusting(PROXIES).unwrap().forwarded();
    let check = |lines: &[&[u8]], client: &str| {
        let shown: Vec<_> = lines.iter().map(|line| String::from_utf8_lossy(line)).collect();
        assert_eq!(of(&ip, "10.0.0.1", "forwarded", lines), client, "{shown:?}");
    };

    check(&[b"for=198.51.100.7"], "198.51.100.7");
    check(
        &[b"for=6.6.6.6, for=198.51.100.7;proto=https;by=10.0.0.1"],
        "198.51.100.7",
    );
    check(&[b"proto=https; FOR=\"198.51.100.7:443\""], "198.51.100.7");
    check(
        &[b"for=\"[2001:db8:1:2:3::4]:80\", for=10.0.0.2"],
        "2001:db8:1:2::",
    );

    for legal in [
        &b"for=198.51.100.7;proto=https;"[..],
        b";for=198.51.100.7, , for=10.0.0.2,",
        b"for=\"198.51.100.7:_hidden\"",
        b"for=\"[::ffff:198.51.100.7]:_hidden\"",
        b"for=198.51.100.7;host=\"a;for=6.6.6.6;b\"",
        br#"for=198.51.100.7;host="a\",for=6.6.6.6;b=\\""#,
    ] {
        check(&[legal], "198.51.100.7");
    }

    // A quote that the client left open does not hide the entries of the proxy.
    check(&[b"for=\"6.6.6.6, for=198.51.100.7"], "198.51.100.7");
    check(&[b"for=\"6.6.6.6", b"for=198.51.100.7"], "198.51.100.7");
    check(
        &[b"for=6.6.6.6;x=\", for=198.51.100.7;host=\"a,b\""],
        "198.51.100.7",
    );

    // The address is missing or hidden, so the proxy counts as the client.
    for garbage in [
        &b"for=unknown"[..],
        b"for=_secret",
        b"for=\"_secret:_hidden\"",
        b"host=\"a;for=6.6.6.6;b=c\"",
        b"proto=https",
        b"for=6.6.6.6;for=7.7.7.7",
        b"for=\"6.6.6.6",
        b"for=6.6.6.6;x=\"",
        b"6.6.6.6",
        b"",
    ] {
        check(&[garbage], "10.0.0.1");
    }

    assert_eq!(
        of(&ip, "10.0.0.1", "x-forwarded-for", &[b"6.6.6.6"]),
        "10.0.0.1",
        "the other field"
    );

    let ip = ClientIp::trusting(PROXIES).unwrap();
    assert_eq!(
        of(&ip, "10.0.0.1", "forwarded", &[b"for=6.6.6.6"]),
        "10.0.0.1",
        "the other field"
    );
}

#[test]
fn ipv6_clients_are_known_by_their_network() {
    let check = |ip: ClientIp, peer: &str, client: &str| assert_eq!(of(&ip, peer, "x", &[]), client);
    check(ClientIp::direct(), "2001:db8:1:2:3:4:5:6", "2001:db8:1:2::");
    check(ClientIp::direct(), "203.0.113.5", "203.0.113.5");
    check(ClientIp::direct(), "::ffff:203.0.113.5", "203.0.113.5");

    check(
        ClientIp::direct().ipv6_prefix(48),
        "2001:db8:1:2::3",
        "2001:db8:1::",
    );

    check(
        ClientIp::direct().ipv6_prefix(128),
        "2001:db8:1:2::3",
        "2001:db8:1:2::3",
    );

    check(
        ClientIp::direct().ipv6_prefix(255),
        "2001:db8:1:2::3",
        "2001:db8:1:2::3",
    );

    check(ClientIp::direct().ipv6_prefix(0), "2001:db8:1:2::3", "::");
}

#[test]
fn the_address_of_the_connection_may_be_elsewhere_or_nowhere() {
    let mut request = Request::new(());
    assert_eq!(ClientIp::direct().of(&request), None);
    request
        .headers_mut()
        .insert("x-forwarded-for", HeaderValue::from_static("6.6.6.6"));
    assert_eq!(ClientIp::trusting(["0.0.0.0/0"]).unwrap().of(&request), None);
    request.extensions_mut().insert(IpAddr::from([203, 0, 113, 5]));

    let ip = ClientIp::direct().peer(|extensions| extensions.get::<IpAddr>().copied());
    assert_eq!(ip.of(&request), Some([203, 0, 113, 5].into()));
    assert_eq!(ip.ipv6_prefix(48).of(&request), Some([203, 0, 113, 5].into()));
}

/// Without this, the operator could not find out why all clients share one limit.
#[test]
fn a_proxy_that_is_not_listed_is_known_by_its_header() {
    let ip = ClientIp::trusting(PROXIES).unwrap();
    let unlisted = |peer: &str, field: &'static str| {
        let mut request = Request::new(());
        request
            .extensions_mut()
            .insert(SocketAddr::new(peer.parse::<IpAddr>().unwrap(), 4_711));
        request
            .headers_mut()
            .insert(field, HeaderValue::from_static("6.6.6.6"));
        ip.unlisted(&request).map(|peer| peer.to_string())
    };

    assert_eq!(
        unlisted("203.0.113.5", "x-forwarded-for").as_deref(),
        Some("203.0.113.5")
    );
    assert_eq!(unlisted("10.0.0.1", "x-forwarded-for"), None);
    assert_eq!(unlisted("203.0.113.5", "accept"), None);
}

/// As on a server, where keys are bytes.
#[tokio::test]
async fn a_layer_over_a_store_tells_clients_apart() {
    let store = Memory::<Vec<u8>>::default();
    let limiter = RateLimiter::new(store, limit("2/h")).into_shared();
    let client = ClientIp::trusting(PROXIES).unwrap();
    let layer = RateLimitLayer::builder(limiter, client).build().unwrap();

    let mut service = layer.layer(Mock::default());
    for (peer, status) in [
        ("203.0.113.5", 201),
        ("203.0.113.5", 201),
        ("203.0.113.5", 429),
        ("203.0.113.6", 201),
    ] {
        let mut request = Request::new(());
        request
            .extensions_mut()
            .insert(SocketAddr::new(peer.parse().unwrap(), 4_711));
        assert_eq!(service.call(request).await.unwrap().status(), status, "{peer}");
    }
}

/// With other bytes, a deployment would restart every quota.
#[tokio::test]
async fn an_address_is_stored_as_text() {
    let limiter = RateLimiter::new(Memory::<Vec<u8>>::default(), limit("1/h")).into_shared();
    let layer: RateLimitLayer = RateLimitLayer::builder(limiter.clone(), ClientIp::direct())
        .build()
        .unwrap();

    let mut service = layer.layer(Mock::default());
    for (peer, key) in [
        ("203.0.113.5", "203.0.113.5"),
        ("2001:db8:0:1::7", "2001:db8:0:1::"),
    ] {
        let request = Request::builder().extension(SocketAddr::new(peer.parse().unwrap(), 4_711));
        assert_eq!(
            service.call(request.body(()).unwrap()).await.unwrap().status(),
            201
        );
        assert!(!limiter.allow::<bool>(key).await.unwrap(), "{key}");
    }
}

#[test]
fn other_keys_are_stored_as_their_text_or_bytes() {
    let keys: [&dyn StoredKey; 7] = [
        &42_u64,
        &42_i32,
        &"42",
        &Arc::<str>::from("42"),
        &Cow::from("42"),
        b"42",
        &HeaderValue::from(42),
    ];
    for key in keys {
        assert_eq!(*key.to_bytes(), *b"42");
    }
}

#[cfg(feature = "axum")]
#[test]
fn the_peer_comes_from_axum_unless_the_application_names_one() {
    let [of_axum, own] = [1, 2].map(|host| SocketAddr::from(([203, 0, 113, host], 4_711)));
    let mut request = Request::new(());

    request
        .extensions_mut()
        .insert(axum::extract::ConnectInfo(of_axum));
    assert_eq!(ClientIp::direct().of(&request), Some(of_axum.ip()));
    assert_eq!(ClientIp::direct().peer(|_| None).of(&request), None);

    request.extensions_mut().insert(own);
    assert_eq!(ClientIp::direct().of(&request), Some(own.ip()));
}

/// Clients cannot fix this, so the message is for the operator.
#[test]
fn a_server_that_tells_no_address_is_told_so() {
    let (limiter, _) = limiter::<IpAddr>(limit("2/h"));
    let layer = RateLimitLayer::builder(limiter, ClientIp::direct())
        .cost(|_: &Request<()>| 1)
        .build()
        .unwrap();
    let response = call(&mut layer.layer(Mock::default()), Request::new(()));
    let problem: serde_json::Value = serde_json::from_str(response.body()).unwrap();

    assert_eq!(
        (response.status().as_u16(), &problem["status"]),
        (403, &serde_json::json!(403))
    );

    let detail = problem["detail"].as_str().unwrap();
    assert!(detail.contains("into_make_service_with_connect_info"), "{detail}");
    assert_eq!(layer.counts().no_key, 1);
}

#[test]
fn blocks_that_are_none() {
    for block in [
        "",
        "10.0.0.0/",
        "10.0.0.0/33",
        "10.0.0.0/-1",
        "10.0.0.0/+8",
        "10.0.0.0/08",
        "10.0.0/8",
        "10.0.0.0/8/8",
        "10.0.0.1/8",
        "::/129",
        "2001:db8::1/32",
        "::ffff:10.0.0.0/104",
        "proxy.example",
    ] {
        let error = ClientIp::trusting([block]).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Config, "{block}");
    }

    ClientIp::trusting(["0.0.0.0/0", "::/0", "10.0.0.1/32", "::1/128", "::1"]).unwrap();
    ClientIp::trusting(Vec::<String>::new()).unwrap();
}
