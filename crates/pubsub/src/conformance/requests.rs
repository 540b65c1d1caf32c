//! Requests and replies.

use std::time::Duration;

use super::{Case, Fixture, done, kind_of, message};
use crate::{Bus, ErrorKind, Event, Requester, reply};

const PATIENCE: Duration = Duration::from_secs(30);

pub(super) fn cases() -> Vec<Case> {
    backends::cases![
        a_request_gets_its_reply,
        requests_at_once_get_their_own_replies,
        a_request_without_a_reply_times_out,
        a_message_that_asks_nothing_has_no_reply,
    ]
}

/// Replies to each request with its own payload, on the other handle of the bus.
async fn echo(f: &Fixture) {
    let mut questions = f.subscribe("echo").await;
    let answering = std::sync::Arc::clone(&f.other);

    tokio::spawn(async move {
        while let Some(event) = questions.next().await {
            let Event::Message(question) = event else { continue };
            let answer = reply(&question, question.payload().clone());

            done(
                Bus::publish(
                    &answering,
                    answer.unwrap_or_else(|| panic!("no question: {question:?}")),
                )
                .await,
            );
        }
    });
}

async fn a_request_gets_its_reply(f: Fixture) {
    echo(&f).await;
    let requester = done(Requester::new(std::sync::Arc::clone(&f.bus)).await);
    assert_eq!(
        done(requester.request(message("echo", "1"), PATIENCE).await).payload(),
        "1"
    );
}

async fn requests_at_once_get_their_own_replies(f: Fixture) {
    echo(&f).await;
    let requester = std::sync::Arc::new(done(Requester::new(std::sync::Arc::clone(&f.bus)).await));

    let mut requests = tokio::task::JoinSet::new();
    for n in 0..50 {
        let requester = std::sync::Arc::clone(&requester);
        requests.spawn(async move {
            let reply = requester.request(message("echo", &n.to_string()), PATIENCE).await;
            assert_eq!(done(reply).payload(), &n.to_string());
        });
    }

    while let Some(result) = requests.join_next().await {
        result.unwrap_or_else(|error| panic!("{error}"));
    }
}

async fn a_request_without_a_reply_times_out(f: Fixture) {
    let requester = done(Requester::new(std::sync::Arc::clone(&f.bus)).await);
    let error = requester
        .request(message("nobody", ""), Duration::from_millis(50))
        .await;
    assert_eq!(kind_of(error), ErrorKind::Timeout);
}

async fn a_message_that_asks_nothing_has_no_reply(_: Fixture) {
    assert!(reply(&message("a", ""), "").is_none());
}
