//! On a Redis that is full, the work that makes room goes on, and new work is refused.

use std::{sync::Arc, time::Duration};

use backends::{Backend, Config, ErrorKind, HandlerResult, Redis};
use rate_limiter::Semaphore;
use streams::{Consumer, Options, Record, Stream as _, redis::RedisPermits, shaper::Permits as _};
use testkit::{Failed, RedisServer, Test, Trials, block_on, tests};
use tokio::{sync::watch, time::timeout};

type Outcome = Result<(), Failed>;

const NAME: &str = "orders";
const DEADLINE: Duration = Duration::from_mins(1);

pub(crate) fn trials() -> Trials {
    tests![|test, program| block_on(async { timeout(DEADLINE, test(&RedisServer::builder(program).start()?)).await? })?;
        handlers_that_take_a_permit_drain_the_server,
        a_shared_pace_goes_on,
        a_running_saga_is_taken_over_cancelled_and_finished,
        notifications_are_sent_also_by_a_new_owner,
    ]
    .on_own_redis(Test::setup)
    .into()
}

fn limit_memory(server: &RedisServer, size: &str) -> Outcome {
    server.command(&["CONFIG", "SET", "maxmemory", size])?;
    Ok(())
}

async fn handlers_that_take_a_permit_drain_the_server(server: &RedisServer) -> Outcome {
    let backend = Backend::open(&server.url()).await?;
    let orders = streams::open(&backend, NAME).await?;
    let exports = Semaphore::open(&backend, NAME, 100).await?;
    Consumer::join(&orders, "exports", Options::new())
        .await?
        .close()
        .await?;

    let record = || Record::new("x".repeat(20_000));
    for _ in 0..300 {
        orders.append_one(record()).await?;
    }
    limit_memory(server, "5mb")?;
    assert_eq!(
        orders.append_one(record()).await.unwrap_err().kind(),
        ErrorKind::Overloaded
    );

    let (handled, mut count) = watch::channel(0);
    let export = async |_| -> HandlerResult {
        exports.try_acquire("tenant-7").await?.release().await?;
        handled.send_modify(|count| *count += 1);
        Ok(())
    };
    let has_room = async {
        count.wait_for(|count| *count == 300).await.unwrap();
        // The records are deleted in the background.
        let mut ticks = tokio::time::interval(Duration::from_millis(20));
        while orders.append_one(record()).await.is_err() {
            ticks.tick().await;
        }
    };

    let consumer = Consumer::join(&orders, "exports", Options::new()).await?;
    Ok(consumer.process_until(has_room, export).await?)
}

async fn a_shared_pace_goes_on(server: &RedisServer) -> Outcome {
    let permits = RedisPermits::new(Redis::connect(&Config::parse(&server.url())?).await?, NAME)?;
    limit_memory(server, "1")?;

    let (first, _) = permits.lease(DEADLINE).await?;
    let (second, _) = permits.lease(DEADLINE).await?;
    assert!(second.since(first) > DEADLINE / 2);
    Ok(())
}

async fn a_running_saga_is_taken_over_cancelled_and_finished(server: &RedisServer) -> Outcome {
    use saga::{
        Phase, SagaLog,
        backend::{Append, Lease},
    };

    let log = saga::open(&Backend::open(&server.url()).await?, NAME).await?;
    let lease = |owner: &str| Lease {
        owner: owner.into(),
        until: 5,
    };
    let id = "order-7".into();
    SagaLog::begin(&log, &id, &lease("old"), b"begun", 1).await?;
    limit_memory(server, "1")?;

    let refusal = SagaLog::begin(&log, &"order-8".into(), &lease("old"), b"begun", 1).await;
    assert_eq!(refusal.unwrap_err().kind(), ErrorKind::Overloaded);

    let head = SagaLog::load(&log, &id).await?.ok_or("it is gone")?.head;
    let epoch = SagaLog::claim(&log, &head, &lease("new"))
        .await?
        .ok_or("it is taken")?
        .head
        .epoch;
    assert!(SagaLog::cancel(&log, &id).await?);

    // A renewal, a step, and the end.
    for (index, record, phase) in [
        (1, None, Phase::Running),
        (1, Some(&b"undone"[..]), Phase::Running),
        (2, None, Phase::Ended),
    ] {
        let append = Append {
            epoch,
            index,
            record,
            phase,
            until: Some(9),
            at: 2,
        };
        SagaLog::append(&log, &id, append).await?;
    }
    assert_eq!(SagaLog::forget(&log, 3, 1_000).await?, 1);
    Ok(())
}

async fn notifications_are_sent_also_by_a_new_owner(server: &RedisServer) -> Outcome {
    use notification::{
        Category, Center, Channel, Content, Notification, Recipients, Recording, ServerQueue,
    };

    let redis = Redis::connect(&Config::parse(&server.url())?).await?;
    let open = async || {
        let queue = ServerQueue::redis(redis.clone(), NAME)?.open().await?;
        let people = Recipients::open_by_name([Category::mandatory("news")], &[], Arc::new(queue.clone()));
        Ok::<_, Failed>((queue, Arc::new(people.await?)))
    };

    let (first, people) = open().await?;
    let news = [Notification::new(people.find_or_add("ada").await?)
        .category(people.category("news")?)
        .content(Content::message("News", "Text"))];
    first.queue().put(&news, &[]).await?;
    first.hand_over().await;
    limit_memory(server, "1")?;

    let (second, people) = open().await?;
    let mail = Arc::new(Recording::new().keep_last(1));
    let center = Center::builder(Arc::clone(&people)).queue(second.queue().clone());
    let _center = center.provider(Channel::Email, mail.clone(), vec![]).start()?;

    let mut ticks = tokio::time::interval(Duration::from_millis(20));
    while mail.messages().is_empty() {
        ticks.tick().await;
    }
    let refusal = second.queue().put(&news, &[]).await.unwrap_err();
    assert_eq!(refusal.kind(), ErrorKind::Overloaded);
    assert_eq!(
        people.find_or_add("bob").await.unwrap_err().kind(),
        ErrorKind::Overloaded
    );

    // The next renewal of the lease finds room again.
    limit_memory(server, "0")?;
    while second.queue().put(&news, &[]).await.is_err() {
        ticks.tick().await;
    }
    Ok(people.find_or_add("bob").await.map(drop)?)
}
