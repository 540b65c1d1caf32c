use std::time::Duration;

use backends::{Config, ErrorKind, Redis, Retry, Subscription, SubscriptionEvent};
use redis::cmd;
use testkit::{Failed, FaultProxy, RedisServer, fast_forward, unique};
use tokio::time::{Instant, timeout};

use super::{LONG, connect, look_again, meet, set, until, url};

const TIMEOUT: Duration = Duration::from_secs(3);
/// A loss is reported, and a subscription is restored, within a second. The rest is for the servers and the
/// test, which has the machine to itself.
const IN_TIME: Duration = Duration::from_millis(1_300);

async fn impatient(url: &str) -> Result<Redis, Failed> {
    Ok(Redis::connect(&Config::parse(url)?.request_timeout(TIMEOUT)).await?)
}

async fn next(subscription: &mut Subscription) -> Result<SubscriptionEvent, Failed> {
    Ok(timeout(LONG, subscription.next())
        .await?
        .ok_or("the subscription ended")?)
}

pub(super) async fn linked(subscription: &mut Subscription) -> Result<(), Failed> {
    match next(subscription).await? {
        SubscriptionEvent::Subscribed => Ok(()),
        other => Err(format!("{other:?}").into()),
    }
}

pub(super) async fn lost(subscription: &mut Subscription) -> Result<ErrorKind, Failed> {
    match next(subscription).await? {
        SubscriptionEvent::Lost(error) if error.op() == "subscribe" => Ok(error.kind()),
        other => Err(format!("{other:?}").into()),
    }
}

pub(super) async fn message(subscription: &mut Subscription) -> Result<(String, Vec<u8>), Failed> {
    match next(subscription).await? {
        SubscriptionEvent::Message { channel, payload, .. } => Ok((channel.to_string(), payload)),
        other => Err(format!("{other:?}").into()),
    }
}

pub(super) async fn publish(redis: &Redis, channel: &str, payload: &[u8]) -> Result<u64, Failed> {
    Ok(cmd("PUBLISH")
        .arg(channel)
        .arg(payload)
        .query_async(&mut redis.connection()?)
        .await?)
}

/// The number of subscribers that the server reports.
async fn subscribers(redis: &Redis, channel: &str) -> Result<u64, Failed> {
    let (_, count): (String, u64) = cmd("PUBSUB")
        .arg("NUMSUB")
        .arg(channel)
        .query_async(&mut redis.connection()?)
        .await?;
    Ok(count)
}

pub(crate) async fn messages_of_channels_arrive(url: &str) -> Result<(), Failed> {
    let redis = connect(url).await?;
    let one = unique("backends");
    let other = unique("backends");

    // A duplicate name counts once.
    let mut subscription = redis.subscribe(&[&one, &other, &one], 100)?;
    linked(&mut subscription).await?;
    let large = vec![b'x'; 300_000];

    for (channel, payload) in [
        (&one, &b"1"[..]),
        (&other, b"\0\r\n\xff"),
        (&one, &large),
        (&one, b""),
    ] {
        publish(&redis, channel, payload).await?;
        assert_eq!(
            message(&mut subscription).await?,
            (channel.clone(), payload.to_vec())
        );
    }

    // Longer than the interval of health checks.
    let silent = timeout(Duration::from_millis(2_500), subscription.next()).await;
    assert!(silent.is_err(), "{silent:?}");
    publish(&redis, &one, b"after").await?;
    assert_eq!(message(&mut subscription).await?.1, b"after");
    assert_eq!(subscription.dropped(), 0);

    for (channels, capacity) in [(&[][..], 1), (&[&*one][..], 0)] {
        assert_eq!(
            redis.subscribe(channels, capacity).unwrap_err().kind(),
            ErrorKind::Invalid
        );
    }

    redis.close().await;
    assert_eq!(redis.subscribe(&[&one], 1).unwrap_err().kind(), ErrorKind::Closed);
    Ok(())
}

pub(crate) async fn a_subscription_is_restored_in_time(program: &str) -> Result<(), Failed> {
    let mut server = RedisServer::builder(program).start()?;
    let redis = impatient(&server.url()).await?;
    let mut subscription = redis.subscribe(&["c", "d"], 10)?;
    linked(&mut subscription).await?;

    for _ in 0..2 {
        let killed = Instant::now();
        server.kill()?;
        assert_eq!(lost(&mut subscription).await?, ErrorKind::Unavailable);

        assert!(killed.elapsed() < IN_TIME, "told after {:?}", killed.elapsed());

        server.restart()?;
        let back = Instant::now();
        linked(&mut subscription).await?;

        assert!(back.elapsed() < IN_TIME, "linked after {:?}", back.elapsed());

        until(|| redis.health()).await?;
        // After `Subscribed`, messages of every channel arrive.
        for channel in ["c", "d"] {
            assert_eq!(publish(&redis, channel, b"x").await?, 1);
            assert_eq!(message(&mut subscription).await?.0, channel);
        }
    }

    assert_eq!(subscribers(&redis, "c").await?, 1);
    drop(subscription);
    let deadline = Instant::now() + LONG;

    while subscribers(&redis, "c").await? > 0 {
        assert!(Instant::now() < deadline, "the connection stays");
        look_again().await;
    }
    Ok(())
}

pub(crate) async fn a_mute_server_is_lost_to_its_subscribers(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let proxy = FaultProxy::start(server.addr())?;
    let redis = impatient(&url("redis", proxy.addr())).await?;
    let direct = connect(&server.url()).await?;
    let mut subscription = redis.subscribe(&["c"], 10)?;
    linked(&mut subscription).await?;
    server.freeze()?;

    let frozen = Instant::now();
    assert_eq!(fast_forward(lost(&mut subscription)).await?, ErrorKind::Timeout);

    // The time until a health check, and the time for its reply.
    assert!(
        frozen.elapsed() < TIMEOUT + Duration::from_millis(1_100),
        "told after {:?}",
        frozen.elapsed()
    );

    server.thaw()?;
    linked(&mut subscription).await?;
    proxy.cut();
    assert_eq!(lost(&mut subscription).await?, ErrorKind::Unavailable);
    linked(&mut subscription).await?;
    assert!(publish(&direct, "c", b"x").await? >= 1);
    assert_eq!(message(&mut subscription).await?.1, b"x");
    Ok(())
}

pub(crate) async fn a_slow_reader_is_told_what_it_missed(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let redis = connect(&server.url()).await?;
    let mut subscription = redis.subscribe(&["c"], 10)?;
    linked(&mut subscription).await?;

    // Far more than sockets hold: the server would disconnect a subscriber that does not read.
    let payload = vec![b'x'; 100_000];
    for n in 0..1_000_u32 {
        let numbered = [&n.to_be_bytes()[..], &payload].concat();
        assert_eq!(publish(&redis, "c", &numbered).await?, 1, "it is still there");
    }

    let deadline = Instant::now() + LONG;
    while subscription.dropped() < 990 {
        assert!(Instant::now() < deadline, "{} dropped", subscription.dropped());
        look_again().await;
    }

    for n in 0..10_u32 {
        assert_eq!(message(&mut subscription).await?.1[..4], n.to_be_bytes());
    }

    assert_eq!(lost(&mut subscription).await?, ErrorKind::Overloaded);
    linked(&mut subscription).await?;
    publish(&redis, "c", b"after").await?;
    assert_eq!(message(&mut subscription).await?.1, b"after");
    assert_eq!(subscription.dropped(), 990);
    Ok(())
}

pub(crate) async fn a_refused_subscriber_is_told_why(program: &str) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let admin = connect(&server.url()).await?;

    let user = |rules: &[&str]| {
        let mut user = cmd("ACL");
        user.arg("SETUSER").arg("reader").arg(rules);
        user
    };

    user(&["on", ">s3cret", "+@all", "allkeys", "resetchannels"])
        .exec_async(&mut admin.connection()?)
        .await?;

    let redis = connect(&format!("redis://reader:s3cret@{}", server.addr())).await?;
    let mut subscription = redis.subscribe(&["c"], 10)?;
    match next(&mut subscription).await? {
        SubscriptionEvent::Lost(error) => {
            assert_eq!(
                (error.kind(), error.retry()),
                (ErrorKind::Config, Retry::Never),
                "{error:?}"
            );
        }
        other => return Err(format!("{other:?}").into()),
    }

    user(&["allchannels"])
        .exec_async(&mut admin.connection()?)
        .await?;
    linked(&mut subscription).await?;

    // A changed password does not end existing connections.
    set(&mut admin.connection()?, "requirepass", "other").await?;
    publish(&redis, "c", b"x").await?;
    assert_eq!(message(&mut subscription).await?.1, b"x");
    Ok(())
}

/// Three masters with a direct connection to each. Decisions need two of them.
async fn three_masters(program: &str) -> Result<Vec<(RedisServer, Redis)>, Failed> {
    let mut nodes: Vec<(RedisServer, Redis)> = Vec::new();
    for slots in [(0, 5_460), (5_461, 10_921), (10_922, 16_383)] {
        let server = RedisServer::builder(program).cluster_node(Duration::from_secs(2));
        let server = server.arg("--cluster-require-full-coverage").arg("no").start()?;
        let redis = connect(&server.url()).await?;
        let connection = &mut redis.connection()?;

        cmd("CLUSTER")
            .arg("ADDSLOTSRANGE")
            .arg(slots)
            .exec_async(connection)
            .await?;

        for (other, _) in &nodes {
            meet(other).exec_async(connection).await?;
        }
        nodes.push((server, redis));
    }

    let deadline = Instant::now() + LONG;
    for (_, redis) in &nodes {
        loop {
            let info: String = cmd("CLUSTER")
                .arg("INFO")
                .query_async(&mut redis.connection()?)
                .await?;

            if info.contains("cluster_slots_ok:16384") && info.contains("cluster_state:ok") {
                break;
            }

            assert!(Instant::now() < deadline, "{info}");
            look_again().await;
        }
    }

    Ok(nodes)
}

pub(crate) async fn a_subscription_moves_to_another_node_in_time(program: &str) -> Result<(), Failed> {
    let mut nodes = three_masters(program).await?;
    let redis = impatient(&url("redis-cluster", nodes[0].0.addr())).await?;
    let mut subscription = redis.subscribe(&["c"], 10)?;
    linked(&mut subscription).await?;

    let mut host = None;
    for (n, (_, direct)) in nodes.iter().enumerate() {
        host = if subscribers(direct, "c").await? > 0 {
            Some(n)
        } else {
            host
        };
    }

    let (mut dead, _) = nodes.remove(host.ok_or("no node has the subscription")?);
    dead.kill()?;
    assert_eq!(lost(&mut subscription).await?, ErrorKind::Unavailable);

    let cut = Instant::now();
    linked(&mut subscription).await?;

    assert!(cut.elapsed() < IN_TIME, "linked after {:?}", cut.elapsed());

    // Wherever the subscription is now, it receives the messages of both nodes.
    for (_, direct) in &nodes {
        publish(direct, "c", b"x").await?;
        assert_eq!(message(&mut subscription).await?.1, b"x");
    }
    Ok(())
}
