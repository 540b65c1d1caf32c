//! Uses a bus that is chosen at run time as services do: in a spawned task and in the handler of a web
//! server. The main purpose is that this compiles.

use std::{sync::Arc, time::Duration};

use pubsub::{Bus, Event, Memory, Message, Options, Requester, reply};
use testkit::answered;

async fn ask(bus: Arc<dyn pubsub::DynBus>) -> Vec<u8> {
    let question = Message::new(&"questions".parse().unwrap(), "?");
    let requester = Requester::new(bus.clone()).await.unwrap();
    // No time limit.
    let answer = requester.request(question, Duration::MAX).await.unwrap();
    bus.health().await.unwrap();
    answer.payload().to_vec()
}

#[tokio::test]
async fn a_bus_that_is_chosen_at_run_time_serves_requests() {
    let bus: Arc<dyn pubsub::DynBus> = Arc::new(Memory::new());
    let mut questions = bus
        .subscribe(&"questions".parse().unwrap(), Options::new())
        .await
        .unwrap();
    let answers = bus.clone();

    let answering = tokio::spawn(async move {
        let Some(Event::Message(asked)) = questions.next().await else {
            panic!("no question")
        };
        answers.publish(reply(&asked, "!").unwrap()).await.unwrap();
    });

    assert_eq!(answered(ask, bus).await, b"!");
    answering.await.unwrap();
}
