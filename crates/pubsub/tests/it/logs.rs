//! What operators see of lost messages.

use std::time::Duration;

use pubsub::{Bus, Memory, Message, Options, Overflow};
use tokio::time::advance;

/// Publishes three messages every 4 s, four times, and reads them in between. Returns the logged errors.
async fn errors(options: Options) -> Vec<String> {
    let log = testkit::Log::start();

    let bus = Memory::new();
    let mut subscription = bus.subscribe(&"a".parse().unwrap(), options).await.unwrap();
    for _ in 0..4 {
        for _ in 0..3 {
            bus.try_publish(Message::new(&"a".parse().unwrap(), "")).unwrap();
        }
        while subscription.try_next().is_some() {}
        advance(Duration::from_secs(4)).await;
    }

    let log = log.text();
    let errors = log
        .lines()
        .filter_map(|line| line.split_once("ERROR patterns.pubsub: "));
    errors.map(|(_, event)| event.to_owned()).collect()
}

#[tokio::test(start_paused = true)]
async fn losses_are_errors_at_most_once_in_ten_seconds() {
    let expected =
        [2, 8].map(|lost| format!("a subscription has lost messages backend=\"memory\" lost={lost} gaps=0"));
    assert_eq!(errors(Options::new().capacity(1)).await, expected);
}

#[tokio::test(start_paused = true)]
async fn a_subscription_that_keeps_up_or_conflates_logs_nothing() {
    for options in [Options::new(), Options::new().overflow(Overflow::Conflate)] {
        assert_eq!(errors(options).await, [""; 0]);
    }
}
