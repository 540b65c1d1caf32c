//! Conformance cases. Requests and replies.
//!
//! Each case gets a [`Fixture`] with two handles of a fresh bus, and panics if the bus breaks its contract.
//! `done` unwraps a result that must be `Ok`. `kind_of` returns the kind of an expected error.

use std::{sync::Arc, time::Duration};

use super::{Case, Fixture, done, kind_of, message};
use crate::{Bus, ErrorKind, Event, Requester, reply};

const TIMEOUT: Duration = Duration::from_secs(30);

pub(super) fn cases() -> Vec<Case> {
    backends::cases![
        a_request_gets_its_reply,
        requests_at_once_get_their_own_replies,
        a_request_without_a_reply_times_out,
        a_message_that_asks_nothing_has_no_reply,
    ]
}

/// Replies to each request with its own payload, on the other handle of the bus.
async fn spawn_echo_service(fixture: &Fixture) {
    let mut requests = fixture.subscribe("echo").await;
    let responder = Arc::clone(&fixture.other);

    tokio::spawn(async move {
        while let Some(event) = requests.next().await {
            let Event::Message(request) = event else { continue };
            let Some(response) = reply(&request, request.payload().clone()) else {
                panic!("not a request: {request:?}")
            };
            done(Bus::publish(&responder, response).await);
        }
    });
}

async fn a_request_gets_its_reply(fixture: Fixture) {
    spawn_echo_service(&fixture).await;
    let requester = done(Requester::new(Arc::clone(&fixture.bus)).await);
    assert_eq!(
        done(requester.request(message("echo", "1"), TIMEOUT).await).payload(),
        "1"
    );
}

async fn requests_at_once_get_their_own_replies(fixture: Fixture) {
    spawn_echo_service(&fixture).await;
    let requester = Arc::new(done(Requester::new(Arc::clone(&fixture.bus)).await));

    let mut requests = tokio::task::JoinSet::new();
    for n in 0..50 {
        let requester = Arc::clone(&requester);
        requests.spawn(async move {
            let reply = requester.request(message("echo", &n.to_string()), TIMEOUT).await;
            assert_eq!(done(reply).payload(), &n.to_string());
        });
    }

    while let Some(result) = requests.join_next().await {
        result.unwrap_or_else(|error| panic!("{error}"));
    }
}

async fn a_request_without_a_reply_times_out(fixture: Fixture) {
    let requester = done(Requester::new(Arc::clone(&fixture.bus)).await);
    let result = requester
        .request(message("nobody", ""), Duration::from_millis(50))
        .await;
    assert_eq!(kind_of(result), ErrorKind::Timeout);
}

/// `reply` returns `None` for a message that is not a request.
async fn a_message_that_asks_nothing_has_no_reply(_: Fixture) {
    assert!(reply(&message("a", ""), "").is_none());
}
