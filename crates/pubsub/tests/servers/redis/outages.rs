//! Faults of a single server.

use std::assert_matches;

use backends::{Config, Redis};
use pubsub::{Bus, Event, Message, Options, Pattern, RedisBus, Topic};
use testkit::{Failed, FaultProxy, RedisServer};

use super::watch::{IN_TIME, Publishers, Watch, connect, connect_patiently, until};

pub(crate) async fn a_killed_server_leaves_one_gap_in_time(program: &str) -> Result<(), Failed> {
    let mut server = RedisServer::builder(program).start()?;
    let bus = connect_patiently(&server.url()).await?;
    let topics = ["a.1", "a.2", "b"];
    let literal = Watch::start(&bus, "b").await?;
    let glob = Watch::start(&bus, "a.*").await?;
    let all = Watch::start(&bus, ">").await?;
    let publishers = Publishers::start(&bus, &topics)?;

    for round in 1..=3 {
        let before = all.messages();
        until("messages come", || all.messages() > before + 100).await;
        server.kill()?;
        server.restart()?;

        let told = || [&literal, &glob, &all].iter().all(|watch| watch.holes() == round);
        let after = until("the gap is told", told).await;
        assert!(after < IN_TIME, "told {after:?} after the server was back");
    }

    let published = publishers.stop().await?;
    assert_eq!(all.holes_until_the_end(&published, "b").await?, 3);
    literal.check(&published, &["b"]).await?;
    glob.check(&published, &["a.1", "a.2"]).await?;
    all.check(&published, &topics).await?;
    Ok(())
}

pub(crate) async fn a_frozen_server_leaves_one_gap_in_time(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let proxy = FaultProxy::start(server.addr())?;
    let bus = connect(&format!("redis://{}", proxy.addr())).await?;
    let direct = connect_patiently(&server.url()).await?;
    let watch = Watch::start(&bus, "a").await?;
    let publishers = Publishers::start(&direct, &["a"])?;

    until("messages come", || watch.messages() > 100).await;
    let before = proxy.traffic().connections;
    server.freeze()?;
    until("it is given up", || proxy.traffic().connections > before).await;
    server.thaw()?;

    let after = until("the gap is told", || watch.holes() >= 1).await;
    assert!(after < IN_TIME, "told {after:?} after the server was back");

    let published = publishers.stop().await?;
    assert_eq!(watch.holes_until_the_end(&published, "a").await?, 1);

    let missing = watch.check(&published, &["a"]).await?;
    // These were in transit on the abandoned connection.
    assert!(missing < 10_000, "{missing} missing");
    Ok(())
}

pub(crate) async fn a_cut_connection_leaves_a_gap_in_time(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let proxy = FaultProxy::start(server.addr())?;
    let bus = connect_patiently(&format!("redis://{}", proxy.addr())).await?;
    let direct = connect_patiently(&server.url()).await?;
    let watch = Watch::start(&bus, "a").await?;
    let publishers = Publishers::start(&direct, &["a"])?;

    for round in 1..=5 {
        let before = watch.messages();
        until("messages come", || watch.messages() > before + 100).await;
        proxy.cut();
        let after = until("the gap is told", || watch.holes() == round).await;
        assert!(after < IN_TIME, "told after {after:?}");
    }

    let published = publishers.stop().await?;
    assert_eq!(watch.holes_until_the_end(&published, "a").await?, 5);

    let missing = watch.check(&published, &["a"]).await?;
    assert!(missing > 0, "nothing was lost, so nothing was tested");
    Ok(())
}

/// Publishes half a gigabyte to a subscriber that does not read. It runs alone, because it measures the
/// memory of the whole process.
pub(crate) async fn a_stalled_subscriber_holds_up_no_other_in_time(program: &str) -> Result<(), Failed> {
    const COUNT: u64 = 5_000;

    let server = RedisServer::builder(program).start()?;
    let bus = connect_patiently(&server.url()).await?;
    let topic = Topic::parse("a")?;
    let pattern = Pattern::parse("a")?;
    let mut stalled = bus.subscribe(&pattern, Options::new().capacity(10)).await?;
    let mut other = bus.subscribe(&pattern, Options::new().capacity(1_000)).await?;
    let before = resident()?;

    for _ in 0..COUNT {
        bus.publish(Message::new(&topic, vec![b'x'; 100_000])).await?;
        match other.next().await {
            Some(Event::Message(_)) => {}
            event => return Err(format!("{event:?}").into()),
        }
    }

    let grown = resident()?.saturating_sub(before);
    assert!(grown < 100 << 20, "{grown} bytes more");

    match stalled.next().await {
        Some(Event::Lagged(lost)) => assert_eq!(lost, COUNT - 10),
        event => return Err(format!("{event:?}").into()),
    }

    for _ in 0..10 {
        assert_matches!(stalled.try_next(), Some(Event::Message(_)));
    }
    Ok(())
}

/// Returns the resident memory of this process in bytes.
fn resident() -> Result<u64, Failed> {
    let stats = memory_stats::memory_stats().ok_or("the system does not report the memory")?;
    Ok(stats.physical_mem as u64)
}

/// The received bytes exceed those of matching messages by at most half.
pub(crate) async fn few_unwanted_messages_come(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let direct = connect_patiently(&server.url()).await?;

    for pattern in ["orders7.created", "orders7.*"] {
        let proxy = FaultProxy::start(server.addr())?;
        let bus = connect_patiently(&format!("redis://{}", proxy.addr())).await?;
        let watch = Watch::start(&bus, pattern).await?;
        let before = proxy.traffic().to_client;
        let matched = publish_to_many(&direct, pattern).await?;

        until("they come", || watch.messages() == 200).await;
        // The proxy counts bytes only after it has passed them on.
        let is_counted = || proxy.traffic().to_client - before >= matched;
        until("their bytes are counted", is_counted).await;

        let came = proxy.traffic().to_client - before;
        assert!(
            came >= matched && came * 2 <= matched * 3,
            "{came} bytes for {matched} of {pattern}"
        );
    }

    Ok(())
}

/// Publishes two hundred messages under `orders7`, and as many in total under 999 other first tokens. Returns
/// how many bytes the pattern matches.
pub(crate) async fn publish_to_many(bus: &impl Bus, pattern: &str) -> Result<u64, Failed> {
    const BYTES: usize = 1_000;

    let pattern = Pattern::parse(pattern)?;
    let mut matched = 0;

    let mut batch = Vec::new();
    for n in 0..1_000 {
        let topic = Topic::parse(&format!("orders{n}.created"))?;
        let count = if n == 7 { 200 } else { 1 };
        batch.extend((0..count).map(|_| Message::new(&topic, vec![b'x'; BYTES])));

        matched += if pattern.matches(&topic) {
            count * BYTES as u64
        } else {
            0
        };
    }

    bus.publish_batch(batch)
        .await
        .into_iter()
        .collect::<Result<Vec<_>, _>>()?;
    Ok(matched)
}

pub(crate) async fn what_is_no_message_leaves_a_gap(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let bus = connect_patiently(&server.url()).await?;
    let mut a = bus.subscribe(&Pattern::parse("a")?, Options::new()).await?;
    let mut b = bus.subscribe(&Pattern::parse("b")?, Options::new()).await?;
    server.command(&["PUBLISH", "pubsub:a", "not one of ours"])?;

    for topic in ["a", "b"] {
        bus.publish(Message::new(&Topic::parse(topic)?, "")).await?;
    }

    assert_matches!(a.next().await, Some(Event::Gap(pubsub::Cause::Unreadable)));
    assert_matches!(a.next().await, Some(Event::Message(_)));
    assert_matches!(b.next().await, Some(Event::Message(_)));
    Ok(())
}

pub(crate) async fn streams_and_caches_of_the_same_name_leave_no_gap(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let bus = connect_patiently(&server.url()).await?;
    let mut all = bus.subscribe(&">".parse()?, Options::new()).await?;

    for channel in ["pubsub:streams1", "pubsub:eu:streams1", "pubsub:invalidated"] {
        server.command(&["PUBLISH", channel, ""])?;
    }
    // Messages of the bus still arrive on such a channel, and other channels still report what is no message.
    bus.publish(Message::new(&"invalidated".parse()?, "")).await?;
    server.command(&["PUBLISH", "pubsub:orders.invalidated", ""])?;

    assert_matches!(all.next().await, Some(Event::Message(_)));
    assert_matches!(all.next().await, Some(Event::Gap(pubsub::Cause::Unreadable)));
    Ok(())
}

pub(crate) async fn a_longer_prefix_is_another_bus(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let redis = async || Redis::connect(&Config::parse(&server.url())?).await;
    let short = RedisBus::with_prefix(redis().await?, "a:")?;
    let long = RedisBus::with_prefix(redis().await?, "a:b:")?;
    let mut all = short.subscribe(&">".parse()?, Options::new()).await?;

    long.publish(Message::new(&"x".parse()?, "long")).await?;
    short.publish(Message::new(&"x".parse()?, "short")).await?;

    match all.next().await {
        Some(Event::Message(message)) => assert_eq!(message.payload(), "short"),
        other => return Err(format!("expected a message, got {other:?}").into()),
    }
    Ok(())
}

/// Includes databases whose number does not fit into a frame, and a user who may use only the bus's channels.
pub(crate) async fn each_database_has_its_own_bus(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program)
        .arg("--databases")
        .arg("400")
        .start()?;
    server.command(&["ACL", "SETUSER", "app", "on", ">secret", "&pubsub:*", "+@all"])?;
    let topic: Topic = "orders.created".parse()?;

    for login in ["", "app:secret@"] {
        let mut buses = Vec::new();
        let mut subscriptions = Vec::new();
        for database in [0, 29, 30, 31, 32, 287, 310] {
            let url = format!("redis://{login}{}/{database}", server.addr());
            let bus = RedisBus::new(Redis::connect(&Config::parse(&url)?).await?)?;
            for pattern in ["orders.created", "orders.*", ">"] {
                let subscription = bus.subscribe(&pattern.parse()?, Options::new()).await?;
                subscriptions.push((database, subscription));
            }
            buses.push((database, bus));
        }

        // A message of any other database would arrive before the second round has ended.
        for round in 0..2 {
            for (database, bus) in &buses {
                let payload = format!("{database} {round}");
                bus.publish(Message::new(&topic, payload)).await?;
            }
        }

        for (database, mut subscription) in subscriptions {
            for round in 0..2 {
                let Some(Event::Message(message)) = subscription.next().await else {
                    return Err(format!("database {database} has lost a message").into());
                };
                assert_eq!(message.payload(), &format!("{database} {round}"));
            }
        }
    }
    Ok(())
}

/// The ACL user has only the rights that the manual names.
pub(crate) async fn a_user_with_the_rights_of_the_bus_subscribes_to_any_pattern(
    program: &str,
) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let rights = "on >secret resetchannels &pubsub:* +ping +hello +publish +subscribe +psubscribe +unsubscribe +punsubscribe";
    let words: Vec<_> = ["ACL", "SETUSER", "app"]
        .into_iter()
        .chain(rights.split(' '))
        .collect();

    server.command(&words)?;
    let bus = connect_patiently(&format!("redis://app:secret@{}", server.addr())).await?;

    let mut subscriptions = Vec::new();
    for pattern in ["orders.eu", "orders.*", "orders.>", "*.eu", ">", "users.*"] {
        subscriptions.push((pattern, bus.subscribe(&pattern.parse()?, Options::new()).await?));
    }

    for topic in ["orders.eu", "users.eu", "orders.us"] {
        bus.publish(Message::new(&topic.parse()?, topic)).await?;
    }

    let of_users = ["users.eu"];
    let all = ["orders.eu", "users.eu", "orders.us"];
    let of_orders = ["orders.eu", "orders.us"];
    let of_eu = ["orders.eu", "users.eu"];

    let wanted: [&[&str]; 6] = [&of_orders[..1], &of_orders, &of_orders, &of_eu, &all, &of_users];
    for ((pattern, mut subscription), wanted) in subscriptions.into_iter().zip(wanted) {
        for topic in wanted {
            match subscription.next().await {
                Some(Event::Message(message)) => assert_eq!(message.payload(), *topic, "{pattern}"),
                other => return Err(format!("{pattern}: {topic} was expected, not {other:?}").into()),
            }
        }

        assert!(subscription.try_next().is_none(), "{pattern}");
    }

    Ok(())
}

/// Tests that share a static bus use it this way.
pub(crate) fn a_bus_outlives_the_runtime_that_made_it(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let url = server.url();

    let hear = async |bus: &RedisBus| -> Result<(), Failed> {
        let mut heard = bus.subscribe(&Pattern::parse("a")?, Options::new()).await?;
        bus.publish(Message::new(&Topic::parse("a")?, "1")).await?;
        assert_matches!(heard.next().await, Some(Event::Message(_)));
        Ok(())
    };

    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build();
    let first = runtime()?;
    let bus = first.block_on(connect_patiently(&url))?;
    first.block_on(hear(&bus))?;
    drop(first);
    runtime()?.block_on(hear(&bus))?;
    runtime()?.block_on(hear(&bus))
}

pub(crate) async fn a_publisher_leaves_a_demoted_master(program: &str) -> Result<(), Failed> {
    let old = RedisServer::builder(program).start()?;
    let new = RedisServer::builder(program).start()?;
    let proxy = FaultProxy::start(old.addr())?;
    let bus = connect_patiently(&format!("redis://{}", proxy.addr())).await?;
    let on_new = connect_patiently(&new.url()).await?;
    let watch = Watch::start(&on_new, "a").await?;

    // The old master keeps its connections, and for a while also its name.
    old.command(&["REPLICAOF", "127.0.0.1", &new.addr().port().to_string()])?;
    bus.health().await?;
    let before = proxy.traffic().connections;
    let publishers = Publishers::start(&bus, &["a"])?;
    until("it connects again", || proxy.traffic().connections > before + 1).await;

    let error = bus.health().await.err().ok_or("healthy on a replica")?;
    assert!(error.to_string().contains("is a replica"), "{error}");

    proxy.redirect(new.addr());
    until("messages come", || watch.messages() > 0).await;
    bus.health().await?;
    publishers.stop().await?;
    Ok(())
}
