//! The textbook form in `examples/` delivers the same messages as a bus, in the same order.

use std::iter;

use pubsub::{Bus, Event, Memory, Message, Options};
use testkit::SplitMix64;

#[path = "../../examples/textbook_wildcards.rs"]
#[expect(dead_code, reason = "its `main`")]
mod textbook_wildcards;

/// Up to three tokens of `inner`, and one of `last`.
fn name(random: &mut SplitMix64, inner: &[&str], last: &[&str]) -> String {
    let mut tokens: Vec<_> = (0..random.below(4)).map(|_| random.of(inner)).collect();
    tokens.push(random.of(last));
    tokens.join(".")
}

#[tokio::test]
async fn a_bus_delivers_as_its_textbook_form() {
    let mut delivered = 0;
    let mut lost = 0;
    for seed in 0..50 {
        let mut random = SplitMix64(seed);
        let mut textbook = textbook_wildcards::Bus::default();
        let real = Memory::new();

        // Each round adds a subscriber, which must not get the messages of earlier rounds.
        let mut subscribers = Vec::new();
        for round in 0..12 {
            let pattern = name(&mut random, &["a", "b", "*"], &["a", "b", "*", ">"]);
            let capacity = random.of(&[1, 3, 100]);
            let options = Options::new().capacity(capacity);
            let subscription = real.subscribe(&pattern.parse().unwrap(), options).await.unwrap();
            subscribers.push((textbook.subscribe(&pattern, capacity), subscription));

            for number in 0..10 {
                let topic = name(&mut random, &["a", "b", "c"], &["a", "b", "c"]);
                let text = format!("message {number} of round {round} to {topic}");
                textbook.publish(&topic, &text);
                real.publish(Message::new(&topic.parse().unwrap(), text))
                    .await
                    .unwrap();
            }

            for (id, subscription) in &mut subscribers {
                let expected: Vec<_> = iter::from_fn(|| textbook.receive(*id)).collect();
                let payloads: Vec<_> = iter::from_fn(|| subscription.try_next())
                    .filter_map(Event::message)
                    .map(|message| message.payload().clone())
                    .collect();
                assert_eq!(payloads, expected, "seed {seed}, round {round}, subscriber {id}");
            }
        }

        for (_, subscription) in &subscribers {
            delivered += subscription.stats().delivered;
            lost += subscription.stats().lost;
        }
    }

    assert!(delivered > 500, "only {delivered} deliveries were compared");
    assert!(lost > 100, "only {lost} messages were lost to full queues");
}
