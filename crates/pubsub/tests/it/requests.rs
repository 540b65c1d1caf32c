//! Failures of requests.

use std::time::Duration;

use pubsub::{Bus, ErrorKind, Event, Memory, Message, Options, Requester, reply};

const TIMEOUT: Duration = Duration::from_secs(30);

fn question(topic: &str) -> Message {
    Message::new(&topic.parse().unwrap(), "?")
}

#[tokio::test]
async fn a_request_ends_with_the_bus() {
    let bus = Memory::new();
    let mut questions = bus
        .subscribe(&"q".parse().unwrap(), Options::new())
        .await
        .unwrap();
    let requester = Requester::new(bus.clone()).await.unwrap();
    let closing = tokio::spawn(async move {
        questions.next().await;
        bus.close().await
    });

    let error = requester.request(question("q"), TIMEOUT).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Closed);
    closing.await.unwrap().unwrap();

    let error = requester.request(question("q"), TIMEOUT).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Closed);
}

/// A gateway forwards a request with all of its headers.
#[tokio::test]
async fn the_answer_to_a_forwarded_request_reaches_the_forwarder() {
    let bus = Memory::new();
    let asks = Requester::new(bus.clone()).await.unwrap();
    let passes_on = Requester::new(bus.clone()).await.unwrap();
    let mut first = bus
        .subscribe(&"first".parse().unwrap(), Options::new())
        .await
        .unwrap();
    let mut second = bus
        .subscribe(&"second".parse().unwrap(), Options::new())
        .await
        .unwrap();

    let gateway = bus.clone();
    tokio::spawn(async move {
        let Some(Event::Message(asked)) = first.next().await else {
            panic!("no question")
        };

        let mut forwarded = question("second");
        for (name, value) in asked.headers().iter() {
            forwarded = forwarded.with_header(std::str::from_utf8(name).unwrap(), value);
        }

        let answer = passes_on.request(forwarded, TIMEOUT).await.unwrap();
        gateway
            .publish(reply(&asked, answer.payload().clone()).unwrap())
            .await
            .unwrap();
    });

    tokio::spawn(async move {
        let Some(Event::Message(asked)) = second.next().await else {
            panic!("no question")
        };
        bus.publish(reply(&asked, "!").unwrap()).await.unwrap();
    });

    assert_eq!(
        asks.request(question("first"), TIMEOUT).await.unwrap().payload(),
        "!"
    );
}
