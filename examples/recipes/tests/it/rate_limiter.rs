//! The recipes for the rate limiter.

use testkit::HttpClient;

use crate::process::{Process, run};

#[test]
fn each_account_has_a_quota_and_an_invented_key_has_none() {
    let server = Process::start(env!("CARGO_BIN_EXE_api_key_limit"), "memory: 127.0.0.1:0");
    let mut client = HttpClient::connect(server.wait_for("listening on ").parse().unwrap()).unwrap();
    let mut status = |request, header| client.request_with(request, &[header], "").unwrap().status;

    for _ in 0..100 {
        assert_eq!(status("GET /search", "x-api-key: demo-ann"), 200);
    }
    assert_eq!(status("GET /search", "x-api-key: demo-ann"), 429);
    assert_eq!(status("GET /health", "x-api-key: demo-ann"), 200);
    assert_eq!(status("GET /search", "x-api-key: demo-bob"), 200);
    assert_eq!(status("GET /search", "x-api-key: invented"), 403);
}

#[test]
fn a_batch_is_sent_completely_and_never_ahead_of_the_quota() {
    let mut calls: Vec<(u32, u32)> = Vec::new();
    for line in run(env!("CARGO_BIN_EXE_pace_calls"), "") {
        let (millis, order) = line.split_once(" ms: shipped order ").unwrap();
        calls.push((millis.parse().unwrap(), order.parse().unwrap()));
    }
    calls.sort_unstable();

    // A busy machine only makes calls later. The interval is 20 ms, but the limiter has its own clock.
    for (earlier_calls, (millis, _)) in (0..).zip(&calls) {
        assert!(*millis >= earlier_calls * 18, "{calls:?}");
    }

    let mut orders: Vec<_> = calls.iter().map(|&(_, order)| order).collect();
    orders.sort_unstable();
    assert_eq!(orders, Vec::from_iter(0..30));
}
