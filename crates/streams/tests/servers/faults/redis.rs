//! Requests of a stream to a Redis server, and the effects of server and network failures.

use std::{sync::Arc, time::Duration};

use backends::{__private::redis::Script, Config, Redis};
use redis::{FromRedisValue as _, Value};
use streams::{
    Backoff, Consumer, Delivery, ErrorKind, Options, Record, RedisStream, Stream as _,
    backend::{Assignor, FetchRequest},
    redis::RedisPermits,
    shaper::Permits as _,
};
use testkit::{Direction, Failed, FaultProxy, RedisServer, SplitMix64};

use super::Case;

const TIMEOUT: Duration = Duration::from_secs(30);
/// The documented permissions.
const RIGHTS: &str = "on >secret resetchannels ~{orders* &orders* +ping +hello +subscribe +publish +eval +evalsha +time \
                      +get +set +pexpire +hget +hset +hsetnx +hdel +hgetall +xadd +xlen +xrange +xtrim +xgroup +xinfo \
                      +xdel +xsetid +xreadgroup +xack +xclaim +xpending +unlink";

pub(crate) const CASES: [Case; 13] = [
    (
        "the_documented_selector_avoids_the_denial_of_the_bare_key",
        |program| Box::pin(bare_key(program)),
    ),
    (
        "records_whose_acknowledgements_a_restore_has_lost_come_again",
        |program| Box::pin(restored(program)),
    ),
    ("a_refused_clean_up_is_counted_and_stops_nothing", |program| {
        Box::pin(without_xdel(program))
    }),
    ("a_deleted_partition_repeats_no_record_of_another", |program| {
        Box::pin(deleted_partition(program))
    }),
    (
        "a_failed_fetch_leaves_no_records_of_revoked_partitions",
        |program| Box::pin(revoked_after_failure(program)),
    ),
    ("a_user_with_the_rights_of_a_stream_needs_no_others", |program| {
        Box::pin(narrow(program))
    }),
    ("records_whose_reply_was_lost_come_before_later_ones", |program| {
        Box::pin(lost_reply(program))
    }),
    (
        "what_was_fetched_before_a_long_outage_is_handled_after_it",
        |program| Box::pin(outage(program)),
    ),
    ("a_server_that_may_evict_records_is_told", |program| {
        Box::pin(evicting(program))
    }),
    ("consumers_start_and_drain_a_server_that_is_full", |program| {
        Box::pin(full(program))
    }),
    ("the_script_shares_partitions_as_the_rule_does", |program| {
        Box::pin(shares(program))
    }),
    (
        "permits_go_on_after_the_clock_of_the_server_was_set_back",
        |program| Box::pin(set_back(program)),
    ),
    (
        "permits_do_not_overlap_after_the_server_has_lost_its_leases",
        |program| Box::pin(lost_leases(program)),
    ),
];

async fn open(url: &str, timeout: Duration) -> Result<RedisStream, Failed> {
    let redis = Redis::connect(&Config::parse(url)?.request_timeout(timeout)).await?;
    Ok(RedisStream::open_with_partitions(redis, "orders", 1).await?)
}

async fn append(stream: &RedisStream, payloads: impl IntoIterator<Item = String>) -> Result<(), Failed> {
    let records = payloads
        .into_iter()
        .map(|payload| Record::new(payload).with_key("order-7"));

    stream
        .append(records.collect())
        .await
        .into_iter()
        .try_for_each(|it| it.map(drop))
        .map_err(Failed::from)
}

fn eventually(what: &str, condition: impl FnMut() -> bool) {
    tokio::task::block_in_place(|| testkit::eventually(TIMEOUT, what, condition));
}

/// `open` looks for another program's stream under the name itself, to warn of it.
async fn bare_key(program: String) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let url = format!("redis://app:secret@{}", server.addr());
    let mut words = vec!["ACL", "SETUSER", "app", "+info"];
    words.extend(RIGHTS.split_whitespace());

    for (selector, denials) in [(None, true), (Some("(+xlen %R~orders*)"), false)] {
        words.extend(selector);
        server.command(&words)?;
        server.command(&["ACL", "LOG", "RESET"])?;

        open(&url, TIMEOUT).await?;
        let log = server.command(&["ACL", "LOG"])?;
        assert_eq!(log.items().len(), usize::from(denials), "{log:?}");
    }
    Ok(())
}

/// The server delivers a record to the consumer, and the reply is lost.
async fn lost_reply(program: String) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let proxy = FaultProxy::start(server.addr())?;
    let publisher = open(&server.url(), TIMEOUT).await?;
    let stream = open(&format!("redis://{}", proxy.addr()), Duration::from_secs(1)).await?;
    let consumer = Consumer::join(&stream, "billing", Options::new()).await?;

    append(&publisher, ["ordered".to_owned()]).await?;
    expect_first_attempt(&consumer, "ordered").await?;

    proxy.drop_from(Direction::ToClient, "paid");
    append(&publisher, ["paid".to_owned()]).await?;
    eventually("the reply is lost", || proxy.traffic().dropped > 0);
    append(&publisher, ["shipped".to_owned()]).await?;
    proxy.heal();

    expect_first_attempt(&consumer, "paid").await?;
    expect_first_attempt(&consumer, "shipped").await?;
    assert_eq!(publisher.waiting("billing").await?, 0);

    // A group that was deleted by another program is created again.
    server.command(&["XGROUP", "DESTROY", "{orders:0}:streams1", "billing"])?;
    append(&publisher, ["delivered".to_owned()]).await?;

    loop {
        let record = tokio::time::timeout(TIMEOUT, consumer.take(1)).await??.remove(0);
        consumer.ack(&record);
        if record.payload() == "delivered" {
            return Ok(());
        }
    }
}

/// Takes and acknowledges the next record, which must be this one.
async fn expect_first_attempt(consumer: &Consumer, payload: &str) -> Result<(), Failed> {
    let record = tokio::time::timeout(TIMEOUT, consumer.take(1)).await??.remove(0);
    assert_eq!(
        (&*String::from_utf8_lossy(record.payload()), record.attempt()),
        (payload, 1)
    );
    assert!(consumer.ack(&record));
    Ok(consumer.flush().await?)
}

/// The server is unavailable for longer than the lease, and no other member takes over.
async fn outage(program: String) -> Result<(), Failed> {
    const COUNT: usize = 50;

    let server = RedisServer::builder(program).start()?;
    let proxy = FaultProxy::start(server.addr())?;
    let stream = open(&format!("redis://{}", proxy.addr()), Duration::from_secs(1)).await?;
    append(&stream, (0..COUNT).map(|number| number.to_string())).await?;

    let options = Options::new().lease(Duration::from_millis(500));
    let consumer = Consumer::join(&stream, "billing", options).await?;
    let mut taken = tokio::time::timeout(TIMEOUT, consumer.take(1)).await??;
    proxy.refuse();
    proxy.cut();

    let errors = consumer.stats().errors;
    eventually("the lease ends", || consumer.stats().errors > errors + 10);
    assert!(consumer.ack(&taken[0]), "no other consumer has it");
    assert!(consumer.try_take(1).is_empty(), "others may have the rest");
    proxy.heal();

    for number in 1..COUNT {
        taken = tokio::time::timeout(TIMEOUT, consumer.take(1)).await??;
        let payload = String::from_utf8_lossy(taken[0].payload()).into_owned();
        assert_eq!((payload, taken[0].attempt()), (number.to_string(), 1));
        assert!(consumer.ack(&taken[0]));
    }

    consumer.flush().await?;
    assert_eq!(stream.waiting("billing").await?, 0);
    Ok(())
}

/// The server evicts one partition, while a record of the other one is being handled.
async fn deleted_partition(program: String) -> Result<(), Failed> {
    const KEYS: [&str; 2] = ["{orders:0}:streams1", "{orders:1}:streams1"];

    let server = RedisServer::builder(program).start()?;
    let redis = Redis::connect(&Config::parse(&server.url())?.request_timeout(TIMEOUT)).await?;
    let stream = RedisStream::open_with_partitions(redis, "orders", 2).await?;
    let consumer = Consumer::join(&stream, "billing", Options::new()).await?;

    let held = append_and_take(&server, &consumer, KEYS[0], "held").await?;
    server.command(&["DEL", KEYS[1]])?;
    consumer.ack_all(&append_and_take(&server, &consumer, KEYS[1], "after the deletion").await?);

    // The member looks for missed records when it deletes the handled ones.
    let length = || server.command(&["XLEN", KEYS[1]]).ok()?.integer();
    eventually("the record is deleted", || length() == Some(0));
    consumer.ack_all(&append_and_take(&server, &consumer, KEYS[0], "last").await?);

    assert_eq!(consumer.ack_all(&held), 1);
    Ok(consumer.close().await?)
}

/// Appends a record to the partition with this key, and expects it to be the only one that comes.
async fn append_and_take(
    server: &RedisServer,
    consumer: &Consumer,
    key: &str,
    payload: &str,
) -> Result<Vec<Delivery>, Failed> {
    server.command(&["XADD", key, "*", "p", payload])?;
    let taken = tokio::time::timeout(TIMEOUT, consumer.take(10)).await??;
    assert!(taken.len() == 1 && taken[0].payload() == payload, "{taken:?}");
    Ok(taken)
}

/// A member claims a record in a call that fails later, and then has to give up the partition.
async fn revoked_after_failure(program: String) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let stream = open(&server.url(), TIMEOUT).await?;
    append(&stream, ["paid".to_owned()]).await?;
    let mut request = FetchRequest {
        max_entries: 10,
        ..FetchRequest::default()
    };

    let mut first = stream.join("billing", TIMEOUT).await?;
    first.heartbeat(&[]).await?;
    assert_eq!(first.fetch(&request).await?.entries.len(), 1);
    first.leave().await?;

    let mut second = stream.join("billing", TIMEOUT).await?;
    second.heartbeat(&[]).await?;
    // This call loads the attempts. The next one claims the record, and then all its other commands fail.
    second.fetch(&FetchRequest::default()).await?;
    server.command(&["ACL", "SETUSER", "default", "-xreadgroup", "-hdel"])?;
    second.fetch(&request).await.expect_err("the read is refused");
    server.command(&["ACL", "SETUSER", "default", "+xreadgroup", "+hdel"])?;

    request.revoked = vec![0];
    assert_eq!(second.fetch(&request).await?.entries, []);
    second.leave().await?;

    let next = Consumer::join(&stream, "billing", Options::new()).await?;
    assert_eq!(
        tokio::time::timeout(TIMEOUT, next.take(1)).await??[0].attempt(),
        1
    );
    Ok(())
}

async fn evicting(program: String) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let stream = open(&server.url(), TIMEOUT).await?;
    append(&stream, ["paid".to_owned()]).await?;

    let health = async || {
        stream
            .health()
            .await
            .map_err(|error| (error.kind(), error.to_string()))
    };

    for (limit, policy, is_safe) in [
        ("0", "allkeys-lru", true),
        ("1gb", "allkeys-lru", false),
        ("1gb", "volatile-lru", true),
    ] {
        server.command(&["CONFIG", "SET", "maxmemory", limit, "maxmemory-policy", policy])?;
        let said = health().await;
        assert_eq!(said.is_ok(), is_safe, "{limit} {policy}: {said:?}");
        assert!(is_safe || said.is_err_and(|it| it.0 == ErrorKind::Config && it.1.contains("noeviction")));
    }

    server.command(&["PEXPIRE", "{orders:0}:streams1", "600000"])?;

    assert!(
        health()
            .await
            .is_err_and(|it| it.1.contains("{orders:0}:streams1 expires"))
    );

    Ok(())
}

/// A backlog has filled the server, and only consumers can make room.
async fn full(program: String) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let publisher = open(&server.url(), TIMEOUT).await?;
    Consumer::join(&publisher, "billing", Options::new())
        .await?
        .close()
        .await?;
    append(&publisher, ["paid", "shipped"].map(str::to_owned)).await?;

    server.command(&[
        "CONFIG",
        "SET",
        "maxmemory",
        "1",
        "maxmemory-policy",
        "noeviction",
    ])?;

    let refusal = publisher
        .append_one(Record::new("more"))
        .await
        .expect_err("the server is full");
    assert_eq!(refusal.kind(), ErrorKind::Overloaded);

    let stream = open(&server.url(), TIMEOUT).await?;
    let error = stream.health().await.expect_err("the server is full");
    assert!(error.to_string().contains("the server is full"), "{error}");

    let refusal = Consumer::join(&stream, "new", Options::new())
        .await
        .expect_err("the server is full");
    assert_eq!(refusal.kind(), ErrorKind::Overloaded);

    let consumer = Consumer::join(&stream, "billing", Options::new()).await?;
    let first = tokio::time::timeout(TIMEOUT, consumer.take(1)).await??.remove(0);
    assert!(consumer.fail(&first, "busy"));

    for (payload, attempt) in [("paid", 2), ("shipped", 1)] {
        let next = tokio::time::timeout(TIMEOUT, consumer.take(1)).await??.remove(0);
        assert_eq!(
            (&next.payload()[..], next.attempt()),
            (payload.as_bytes(), attempt)
        );
        assert!(consumer.ack(&next));
    }

    let length = || server.command(&["XLEN", "{orders:0}:streams1"]).ok()?.integer();
    eventually("the records are deleted", || length() == Some(0));
    Ok(())
}

async fn restored(program: String) -> Result<(), Failed> {
    let mut server = RedisServer::builder(program)
        .arg("--appendonly")
        .arg("no")
        .start()?;
    let stream = open(&format!("{}?durable=false", server.url()), TIMEOUT).await?;
    let consumer = Consumer::join(&stream, "billing", Options::new().lease(Duration::from_secs(2))).await?;

    append(&stream, ["paid".to_owned()]).await?;
    let paid = tokio::time::timeout(TIMEOUT, consumer.take(1)).await??.remove(0);
    server.command(&["SAVE"])?;
    consumer.ack(&paid);
    consumer.flush().await?;

    server.kill()?;
    server.restart()?;
    let redelivered = tokio::time::timeout(TIMEOUT, consumer.take(1)).await??.remove(0);
    assert_eq!(redelivered.id(), paid.id());
    consumer.ack(&redelivered);

    append(&stream, ["shipped".to_owned()]).await?;
    expect_first_attempt(&consumer, "shipped").await?;
    assert_eq!(stream.waiting("billing").await?, 0);
    Ok(())
}

async fn without_xdel(program: String) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    server.command(&["ACL", "SETUSER", "default", "-xdel"])?;
    let stream = open(&server.url(), TIMEOUT).await?;
    let consumer = Consumer::join(&stream, "billing", Options::new()).await?;

    stream.append_one(Record::new("waits")).await?;
    let _held = tokio::time::timeout(TIMEOUT, consumer.take(1)).await??;
    append(&stream, ["paid".to_owned()]).await?;
    expect_first_attempt(&consumer, "paid").await?;
    eventually("the failure is counted", || consumer.stats().errors > 0);

    append(&stream, ["shipped".to_owned()]).await?;
    expect_first_attempt(&consumer, "shipped").await
}

/// What an earlier release leaves behind when it removes a member.
const FORGET: &str = "redis.call('HDEL', KEYS[1], 'm:' .. ARGV[1])
                      for number = 0, 4 do
                          if redis.call('HGET', KEYS[1], 'o:' .. number) == ARGV[1] then
                              redis.call('HDEL', KEYS[1], 'o:' .. number)
                          end
                      end";

async fn set_back(program: String) -> Result<(), Failed> {
    const LENGTH: Duration = Duration::from_mins(10);

    let server = RedisServer::builder(program).start()?;
    let permits = RedisPermits::new(Redis::connect(&Config::parse(&server.url())?).await?, "mails")?;
    let (start, _) = permits.lease(LENGTH).await?;

    // As if the first lease had been granted an hour later than it is now.
    for key in ["{mails}:permits1", "{mails}:permits1:time"] {
        server.command(&["INCRBY", key, "3600000000"])?;
    }

    let apart = permits.lease(LENGTH).await?.0.since(start);
    assert!(
        apart.abs_diff(LENGTH) < TIMEOUT,
        "the second stretch begins {apart:?} after the first"
    );
    Ok(())
}

async fn lost_leases(program: String) -> Result<(), Failed> {
    const LENGTH: Duration = Duration::from_mins(10);

    let server = RedisServer::builder(program).start()?;
    let permits = RedisPermits::new(Redis::connect(&Config::parse(&server.url())?).await?, "mails")?;
    let (_, first_end) = permits.lease(LENGTH).await?;
    server.command(&["DEL", "{mails}:permits1", "{mails}:permits1:time"])?;

    let (second_start, second_end) = permits.lease(LENGTH).await?;
    assert!(
        second_start >= first_end,
        "{second_start:?} is before {first_end:?}"
    );

    let (third_start, third_end) = permits.lease(LENGTH).await?;
    assert_eq!(third_start, second_end);
    assert!(
        third_end.since(third_start).abs_diff(LENGTH) < TIMEOUT,
        "{third_start:?} to {third_end:?}"
    );
    Ok(())
}

/// Members join, leave, fall silent and give up partitions, while the clock advances and is set back.
async fn shares(program: String) -> Result<(), Failed> {
    const PARTITIONS: u32 = 5;

    let server = RedisServer::builder(program).start()?;
    let redis = Redis::connect(&Config::parse(&server.url())?).await?;
    let script = Script::new("beat", include_str!("../../../src/redis/lua/assign.lua"));

    for seed in 0..20 {
        let mut random = SplitMix64(seed);
        let mut share = Assignor::new(PARTITIONS);
        let mut now = 1_000_000_000_u64;
        let key = format!("share-{seed}");
        let mut given_up = vec![Vec::new(); 4];

        let mut since = [0; 4];
        for step in 0..60 {
            now = if random.below(20) == 0 {
                now - 500_000
            } else {
                now + random.below(40)
            };

            let member = random.below(4);
            let lease = if random.below(8) == 0 { 0 } else { 50 + 10 * member };
            let given = std::mem::take(&mut given_up[member as usize]);
            let fixed = [now, member, lease, PARTITIONS.into()].map(|number| number.to_string());

            if random.below(20) == 0 {
                server.command(&["EVAL", FORGET, "1", &key, &member.to_string()])?;
                share.leave(member);
            }

            let arguments: Vec<_> = fixed
                .into_iter()
                .chain(given.iter().map(u32::to_string))
                .collect();
            let reply: Value = script.run(&redis, &[&key], &arguments).await?;
            let reply = Vec::<u64>::from_redis_value(reply)?;

            if !share.contains(member) {
                since[member as usize] = now;
            }

            let mut expected = vec![since[member as usize]];
            if lease == 0 {
                share.leave(member);
                expected.push(0);
            } else {
                let hold = share.heartbeat(now, member, lease, &given);
                expected.push(hold.partitions.len() as u64);

                expected.extend(
                    hold.partitions
                        .iter()
                        .chain(&hold.revoked)
                        .map(|it| u64::from(*it)),
                );

                given_up[member as usize] = hold.revoked;
            }

            assert_eq!(reply, expected, "seed {seed}, step {step}");
        }
    }

    Ok(())
}

async fn narrow(program: String) -> Result<(), Failed> {
    let server = RedisServer::builder(program).start()?;
    let words: Vec<_> = ["ACL", "SETUSER", "app"]
        .into_iter()
        .chain(RIGHTS.split_whitespace())
        .collect();

    server.command(&words)?;
    let url = format!("redis://app:secret@{}", server.addr());
    let redis = Arc::new(Redis::connect(&Config::parse(&url)?.request_timeout(TIMEOUT)).await?);
    let orders = RedisStream::open_with_partitions(Arc::clone(&redis), "orders", 2).await?;
    let dead = RedisStream::open_with_partitions(redis, "orders.dead", 1).await?;
    let options = Options::new().retry(Backoff::times(1)).dead_letters(dead.clone());
    let consumer = Consumer::join(&orders, "billing", options).await?;

    for payload in ["good", "bad"] {
        for appended in orders.append(vec![Record::new(payload).with_key(payload)]).await {
            appended?;
        }
    }

    orders.health().await?;
    let found = streams::open_existing(&backends::Backend::open(&url).await?, "orders").await?;
    assert_eq!(found.map(|stream| stream.capability().partitions), Some(2));
    assert_eq!(orders.groups().await?.len(), 1);
    assert!(!orders.remove_group("unknown").await?);

    let mut left = 2;
    while left > 0 {
        for delivery in tokio::time::timeout(TIMEOUT, consumer.take(2)).await?? {
            left -= 1;
            if delivery.payload() == b"good".as_slice() {
                consumer.ack(&delivery);
            } else {
                consumer.fail(&delivery, "no such order");
            }
        }
    }

    let doctor = Consumer::join(&dead, "doctor", Options::new()).await?;
    let letters = tokio::time::timeout(TIMEOUT, doctor.take(1)).await??;
    assert_eq!(letters[0].payload(), b"bad".as_slice());
    doctor.ack_all(&letters);
    doctor.close().await?;
    consumer.close().await?;
    orders.remove().await?;
    dead.remove().await?;
    Ok(())
}
