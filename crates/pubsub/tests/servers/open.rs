//! One bus on every storage, which is chosen by a string alone.

use std::{collections::HashMap, time::Duration};

use backends::{Backend, conformance::names_separate};
use pubsub::{Bus, Event, Message, Options, Subscription, Topic};
use testkit::{Backend as Server, Failed, Trials, on_storages, unique};
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_mins(1);

pub(crate) fn trials() -> Trials {
    let storages = [
        (Server::Memory, true),
        (Server::Redis, cfg!(feature = "redis")),
        (Server::Kafka, cfg!(feature = "kafka")),
    ];

    let databases = [(Server::Redis, cfg!(feature = "redis"))];
    on_storages("a_bus_is_where_the_text_says", &storages, async |text: &str| {
        delivers(text).await
    })
    .and(on_storages("names_separate", &storages, async |text: &str| {
        names(text).await
    }))
    .and(on_storages(
        "databases_separate",
        &databases,
        async |url: &str| on_databases(url).await,
    ))
    .into()
}

async fn delivers(text: &str) -> Result<(), Failed> {
    let backend = Backend::open(text).await?;
    let name = unique("open");
    let bus = pubsub::open(&backend, &name).await?;
    let same = pubsub::open(&backend, &name).await?;
    let other = pubsub::open(&backend, &format!("{name}-other")).await?;
    let topic: Topic = "orders".parse()?;
    let mut orders = bus.subscribe(&"orders".parse()?, Options::default()).await?;

    other.publish(Message::new(&topic, "of another bus")).await?;
    same.publish(Message::new(&topic, "3 books")).await?;

    let order = loop {
        match timeout(TIMEOUT, orders.next()).await? {
            Some(Event::Message(order)) => break order,
            Some(_) => {}
            None => return Err("the subscription has ended".into()),
        }
    };

    assert_eq!(
        &order.payload()[..],
        b"3 books",
        "the same name is the same bus, another name another bus"
    );

    Ok(())
}

async fn names(text: &str) -> Result<(), Failed> {
    let backend = Backend::open(text).await?;
    let unique = unique("names");
    let topic: Topic = "visits".parse()?;
    let pattern = "visits".parse()?;

    // A bus keeps no messages, so a subscription stays, and counts all that it receives before the latest
    // one.
    let mut listeners = HashMap::new();
    let visit = async |name: &str| {
        let bus = pubsub::open(&backend, name).await?;
        if !listeners.contains_key(name) {
            let subscription = bus.subscribe(&pattern, Options::default()).await?;
            listeners.insert(name.to_owned(), (bus.clone(), subscription, 0));
        }

        let (_, subscription, received) = listeners.get_mut(name).expect("just inserted");

        let mark = testkit::unique("visit");
        bus.publish(Message::new(&topic, mark.clone())).await?;
        *received += count_until(subscription, &mark).await;
        Ok(*received - 1)
    };

    names_separate(&backend, &unique, visit).await;

    #[cfg(feature = "kafka")]
    if text.starts_with("kafka") {
        for name in listeners.into_keys() {
            let prefix = backends::Name::new(&name)?.portable_without_colons();
            crate::kafka::clean::clean(text, &prefix).await?;
        }
    }

    Ok(())
}

async fn on_databases(url: &str) -> Result<(), Failed> {
    let name = unique("databases");
    let topic = "orders".parse()?;

    let on =
        async |database: u32| pubsub::open(&Backend::open(&format!("{url}/{database}")).await?, &name).await;

    let bus = on(1).await?;
    let same = on(1).await?;
    let other = on(2).await?;

    let mut all = bus.subscribe(&">".parse()?, Options::default()).await?;
    other.publish(Message::new(&topic, "of another database")).await?;
    same.publish(Message::new(&topic, "3 books")).await?;
    assert_eq!(count_until(&mut all, "3 books").await, 1);
    Ok(())
}

/// Counts the messages up to and including the one with this payload.
async fn count_until(subscription: &mut Subscription, payload: &str) -> u64 {
    let mut count = 0;
    loop {
        let event = timeout(TIMEOUT, subscription.next()).await.ok().flatten();
        if let Event::Message(message) = event.expect("the message arrives") {
            count += 1;
            if message.payload() == payload {
                return count;
            }
        }
    }
}
