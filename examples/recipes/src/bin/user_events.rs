//! Sends live events to one user, whose id may contain dots or `*`: `user_events [STORAGE]`.
//!
//! Needs `pubsub` (feature `redis`), `anyhow` and `tokio` (`full`).

#![expect(clippy::print_stdout, reason = "an example")]

use std::env;

use pubsub::{Backend, Bus, Event, Message, Options, Overflow, SharedBus, Subscription, Topic};

/// Encodes the id as one token. If you pasted it into a pattern, the user `*` would get everybody's events.
/// Fails for an empty id, and for one of more than 124 bytes.
fn topic_of(user: &str) -> pubsub::Result<Topic> {
    let token: String = user.bytes().map(|byte| format!("{byte:02x}")).collect();
    format!("users.{token}").parse()
}

async fn notify(bus: &SharedBus, user: &str, text: String) -> pubsub::Result<()> {
    bus.publish(Message::new(&topic_of(user)?, text)).await?;
    Ok(())
}

/// Call this for each connection of an authenticated user, and only then read the state that the page shows.
/// Drop the subscription when the connection ends.
async fn connect(bus: &SharedBus, user: &str) -> pubsub::Result<Subscription> {
    // A slow browser loses its oldest events, and delays nobody else.
    let options = Options::new().capacity(64).overflow(Overflow::DropOldest);
    bus.subscribe(&topic_of(user)?.into(), options).await
}

/// Returns the next text to send to the browser, for example over a WebSocket, or `None` to disconnect.
async fn next_update(events: &mut Subscription) -> Option<String> {
    match events.next().await? {
        Event::Message(message) => Some(format!("show {}", String::from_utf8_lossy(message.payload()))),
        // Events are missing here, so the page has to read its state again.
        Event::Lagged(_) | Event::Gap(_) => Some("reload".into()),
        Event::Closed => None,
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let storage = env::args().nth(1).unwrap_or("memory:".into());
    let bus = pubsub::open(&Backend::open(&storage).await?, "live").await?;

    let mut connections = Vec::new();
    for user in ["ann", "ann.lee@example.org", "*", ">", "slow reader"] {
        connections.push((user, connect(&bus, user).await?));
    }

    for (user, _) in &connections {
        notify(&bus, user, format!("hello, {user}")).await?;
    }
    for number in 0..100 {
        notify(&bus, "slow reader", format!("event {number}")).await?;
    }

    for (user, events) in &mut connections {
        if let Some(update) = next_update(events).await {
            println!("{user}: {update}");
        }
    }
    Ok(bus.close().await?)
}
