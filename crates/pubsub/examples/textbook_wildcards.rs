//! A bus that copies each message into the queue of every subscription whose pattern matches its topic. In a
//! pattern, `*` matches one token, and a final `>` matches one or more.
//!
//! Run it with `cargo run -p pubsub --example textbook_wildcards`.
#![expect(clippy::print_stdout, reason = "an example")]

use std::collections::VecDeque;

struct Subscription {
    pattern: String,
    capacity: usize,
    queue: VecDeque<String>,
}

#[derive(Default)]
pub(crate) struct Bus {
    subscriptions: Vec<Subscription>,
}

impl Bus {
    /// Returns the id to pass to `receive`. The subscription gets only the messages published from now on.
    pub(crate) fn subscribe(&mut self, pattern: &str, capacity: usize) -> usize {
        self.subscriptions.push(Subscription {
            pattern: pattern.to_owned(),
            capacity,
            queue: VecDeque::new(),
        });
        self.subscriptions.len() - 1
    }

    pub(crate) fn publish(&mut self, topic: &str, message: &str) {
        for subscription in &mut self.subscriptions {
            if matches(&tokens(&subscription.pattern), &tokens(topic)) {
                // The publisher never waits, so a slow subscriber loses its oldest message.
                if subscription.queue.len() == subscription.capacity {
                    subscription.queue.pop_front();
                }
                subscription.queue.push_back(message.to_owned());
            }
        }
    }

    pub(crate) fn receive(&mut self, id: usize) -> Option<String> {
        self.subscriptions[id].queue.pop_front()
    }
}

fn tokens(name: &str) -> Vec<&str> {
    name.split('.').collect()
}

fn matches(pattern: &[&str], topic: &[&str]) -> bool {
    match (pattern, topic) {
        ([], []) | ([">"], [_, ..]) => true,
        ([wanted, pattern @ ..], [token, topic @ ..]) => {
            (*wanted == "*" || wanted == token) && matches(pattern, topic)
        }
        _ => false,
    }
}

fn main() {
    let mut bus = Bus::default();
    let patterns = ["orders.*", "orders.>", "*.eu.*", ">"];
    let ids = patterns.map(|pattern| bus.subscribe(pattern, 10));

    for topic in ["orders", "orders.eu", "orders.eu.created"] {
        bus.publish(topic, &format!("news from {topic}"));
    }

    for (pattern, id) in patterns.into_iter().zip(ids) {
        while let Some(message) = bus.receive(id) {
            println!("{pattern} receives {message:?}");
        }
    }
}
