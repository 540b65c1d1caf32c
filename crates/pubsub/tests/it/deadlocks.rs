//! Under `Overflow::Block`, a publish that waits for its own task fails, and any other keeps waiting.

use std::{
    assert_matches,
    cell::Cell,
    future::pending,
    panic,
    pin::pin,
    task::{Context, Waker},
    time::Duration,
};

use pubsub::{Bus, ErrorKind, Event, Memory, Message, Options, Overflow, Result, Subscription};
use tokio::{
    join, select,
    sync::oneshot,
    task::{JoinHandle, yield_now},
    time::{Instant, timeout},
};

mod groups;
mod joined;

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_hours(1);

fn blocking(capacity: usize) -> Options {
    Options::new().overflow(Overflow::Block).capacity(capacity)
}

async fn subscribe(bus: &Memory, pattern: &str, options: Options) -> Subscription {
    bus.subscribe(&pattern.parse().unwrap(), options).await.unwrap()
}

async fn publish(bus: &Memory, topic: &str) -> Result<()> {
    bus.publish(Message::new(&topic.parse().unwrap(), "")).await
}

async fn publish_many(bus: &Memory, topic: &str, count: usize) -> Result<()> {
    for _ in 0..count {
        publish(bus, topic).await?;
    }
    Ok(())
}

/// Receives one message from `topic`, and leaves the subscription, which has room for one, full.
async fn read_and_fill(bus: &Memory, topic: &str, subscription: &mut Subscription) {
    publish(bus, topic).await.unwrap();
    subscription.next().await.unwrap();
    publish(bus, topic).await.unwrap();
}

async fn publish_to_own_subscription(bus: &Memory) -> Result<()> {
    let mut own = subscribe(bus, "a", blocking(1)).await;
    read_and_fill(bus, "a", &mut own).await;
    publish(bus, "a").await
}

/// Starts a task that has received from `subscription`, which is full again, and then publishes to `to`.
async fn spawn_handler(
    (bus, topic, mut subscription): (&Memory, &'static str, Subscription),
    (target, to): (&Memory, &'static str),
) -> JoinHandle<(Result<()>, Subscription)> {
    let (bus, target) = (bus.clone(), target.clone());
    let handler = tokio::spawn(async move {
        read_and_fill(&bus, topic, &mut subscription).await;
        (publish(&target, to).await, subscription)
    });

    stall().await;
    handler
}

/// Lets an hour pass on the paused clock, which moves only when all tasks wait.
async fn stall() {
    stall_for(HOUR).await;
}

async fn stall_for(duration: Duration) {
    timeout(duration, pending::<()>()).await.unwrap_err();
}

/// Reads `count` messages, and stalls after each.
async fn read_slowly(subscription: &mut Subscription, count: usize) {
    for _ in 0..count {
        assert_matches!(subscription.next().await, Some(Event::Message(_)));
        stall().await;
    }
}

async fn assert_deadlock(call: impl Future<Output = Result<()>>) {
    let error = timeout(HOUR, call).await.expect("the call ends").unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Overloaded);
    assert!(error.to_string().contains("deadlock"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_publish_to_the_full_subscription_of_its_task_fails_and_reaches_nobody() {
    let bus = Memory::new();
    let mut own = subscribe(&bus, "a", blocking(1)).await;
    read_and_fill(&bus, "a", &mut own).await;
    let mut other = subscribe(&bus, "a", Options::new()).await;

    assert_deadlock(publish(&bus, "a")).await;
    assert!(other.try_next().is_none());

    own.try_next().unwrap();
    publish(&bus, "a").await.unwrap();
    assert_deadlock(publish(&bus, "a")).await;
}

#[tokio::test(start_paused = true)]
async fn a_handler_with_follow_ups_gets_through_a_burst_whose_publisher_only_waits() {
    let bus = Memory::new();
    let mut orders = subscribe(&bus, "orders.*", blocking(8)).await;

    let sender = bus.clone();
    let handler = tokio::spawn(async move {
        let (mut handled, mut failed) = (0, 0);
        while handled < 300 {
            if let Some(Event::Message(message)) = orders.next().await
                && message.topic().as_str() == "orders.placed"
            {
                handled += 1;
                failed += usize::from(publish(&sender, "orders.checked").await.is_err());
            }
        }
        failed
    });
    yield_now().await;

    let start = Instant::now();
    let burst = publish_many(&bus, "orders.placed", 300);
    timeout(HOUR, burst).await.unwrap().unwrap();
    assert!(timeout(HOUR, handler).await.unwrap().unwrap() > 1);
    assert_eq!(start.elapsed(), 5 * SECOND, "only the first failure is delayed");
}

#[tokio::test(start_paused = true)]
async fn one_of_two_subscribers_that_wait_for_each_other_fails_even_across_buses() {
    let first = Memory::new();
    for second in [first.clone(), Memory::new()] {
        let mut own = subscribe(&first, "a", blocking(1)).await;
        read_and_fill(&first, "a", &mut own).await;
        let theirs = subscribe(&second, "b", blocking(1)).await;
        let other = spawn_handler((&second, "b", theirs), (&first, "a")).await;

        assert_deadlock(publish(&second, "b")).await;
        own.next().await.unwrap();
        other.await.unwrap().0.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_subscriber_whose_wait_is_over_closes_no_cycle() {
    let bus = Memory::new();
    let mut own = subscribe(&bus, "a", blocking(1)).await;
    read_and_fill(&bus, "a", &mut own).await;

    // This one is not polled again, like a task on a busy thread.
    let mut theirs = subscribe(&bus, "b", blocking(1)).await;
    let sender = bus.clone();
    let other = tokio::spawn(async move {
        read_and_fill(&sender, "b", &mut theirs).await;
        let mut call = pin!(publish(&sender, "a"));
        timeout(Duration::ZERO, &mut call).await.unwrap_err();
        pending::<()>().await;
    });
    stall().await;

    own.next().await.unwrap();
    assert!(timeout(HOUR, publish(&bus, "b")).await.is_err());
    other.abort();
}

#[tokio::test(start_paused = true)]
async fn a_publisher_releases_capacity_that_its_subscriber_waits_for() {
    let bus = Memory::new();
    let _idle = subscribe(&bus, "*", blocking(1).group("idle")).await;
    let mut own = subscribe(&bus, "a", blocking(1)).await;
    let mut idle = subscribe(&bus, "*", blocking(1).group("idle")).await;
    for _ in 0..2 {
        own.try_next();
        publish(&bus, "a").await.unwrap();
        idle.next().await.unwrap();
    }

    // It reserves the only place of the idle group, and then waits for this task.
    let sender = bus.clone();
    let other = tokio::spawn(async move { publish(&sender, "a").await });
    stall().await;

    timeout(HOUR, publish(&bus, "b")).await.unwrap().unwrap();
    idle.next().await.unwrap();
    own.next().await.unwrap();
    other.await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_member_of_a_group_waits_for_the_others_until_they_leave() {
    let bus = Memory::new();
    let member = subscribe(&bus, "a", blocking(1).group("g")).await;
    let stalled = subscribe(&bus, "a", blocking(1).group("g")).await;

    let handler = spawn_handler((&bus, "a", member), (&bus, "a")).await;
    assert!(!handler.is_finished());

    drop(stalled);
    assert_deadlock(async { handler.await.unwrap().0 }).await;
}

#[tokio::test(start_paused = true)]
async fn a_handler_waits_for_a_subscriber_that_stalls() {
    let bus = Memory::new();
    let mut stalled = subscribe(&bus, "b", blocking(1)).await;
    read_and_fill(&bus, "b", &mut stalled).await;

    let own = subscribe(&bus, "a", blocking(1)).await;
    let handler = spawn_handler((&bus, "a", own), (&bus, "b")).await;
    assert!(!handler.is_finished());

    stalled.next().await.unwrap();
    handler.await.unwrap().0.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_subscription_that_was_moved_to_another_task_is_waited_for() {
    for has_received in [false, true] {
        let bus = Memory::new();
        let mut subscription = subscribe(&bus, "a", blocking(1)).await;
        if has_received {
            publish(&bus, "a").await.unwrap();
        }
        let first = timeout(HOUR, subscription.next()).await;
        assert_eq!(first.is_ok(), has_received);

        let subscriber = tokio::spawn(async move {
            if !has_received {
                stall().await;
            }
            read_slowly(&mut subscription, 5).await;
        });
        publish_many(&bus, "a", 5).await.unwrap();
        subscriber.await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_task_may_join_its_publisher_with_a_slow_subscriber() {
    // With these capacities, the publisher is first suspended by the full queue or by Tokio's budget.
    for (capacity, is_publisher_first) in [(1, true), (1, false), (200, true), (200, false)] {
        let bus = Memory::new();
        let mut subscription = subscribe(&bus, "a", blocking(capacity)).await;
        let publisher = async { publish_many(&bus, "a", 500).await.unwrap() };
        let subscriber = read_slowly(&mut subscription, 500);

        if is_publisher_first {
            join!(publisher, subscriber);
        } else {
            join!(subscriber, publisher);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_task_may_join_a_publisher_that_pauses_with_a_subscriber_that_stalls() {
    let bus = Memory::new();
    let mut subscription = subscribe(&bus, "a", blocking(2)).await;
    let (received, has_received) = oneshot::channel();

    let subscriber = async {
        subscription.next().await.unwrap();
        received.send(()).unwrap();
        stall().await;
        read_slowly(&mut subscription, 5).await;
    };
    let publisher = async {
        publish(&bus, "a").await.unwrap();
        has_received.await.unwrap();
        publish_many(&bus, "a", 5).await.unwrap();
    };
    join!(subscriber, publisher);
}

#[tokio::test(start_paused = true)]
async fn a_handler_may_select_between_publishing_and_reading() {
    let bus = Memory::new();
    let mut own = subscribe(&bus, "a", blocking(1)).await;
    read_and_fill(&bus, "a", &mut own).await;

    select! {
        biased;
        result = publish_many(&bus, "a", 5) => result.unwrap(),
        () = read_slowly(&mut own, 100) => unreachable!("there are fewer messages"),
    }
}

#[tokio::test(start_paused = true)]
async fn a_subscription_may_move_to_a_task_that_starts_late_and_then_stalls() {
    let bus = Memory::new();
    let mut subscription = subscribe(&bus, "a", blocking(1)).await;
    read_and_fill(&bus, "a", &mut subscription).await;

    let subscriber = tokio::spawn(async move {
        stall_for(4 * SECOND).await;
        read_slowly(&mut subscription, 6).await;
    });
    publish_many(&bus, "a", 5).await.unwrap();
    subscriber.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_joined_subscriber_may_pause_before_it_has_overlapped_with_a_publish() {
    let bus = Memory::new();
    let mut subscription = subscribe(&bus, "a", blocking(1)).await;
    publish(&bus, "a").await.unwrap();

    let subscriber = async {
        subscription.next().await.unwrap();
        stall_for(4 * SECOND).await;
        read_slowly(&mut subscription, 5).await;
    };
    join!(biased; subscriber, async { publish_many(&bus, "a", 5).await.unwrap() });
}

#[tokio::test(start_paused = true)]
async fn a_cycle_that_has_ended_does_not_count_toward_the_next_one() {
    let bus = Memory::new();
    let mut own = subscribe(&bus, "a", blocking(1)).await;
    read_and_fill(&bus, "a", &mut own).await;

    let mut theirs = subscribe(&bus, "b", blocking(1)).await;
    let sender = bus.clone();
    let other = tokio::spawn(async move {
        read_and_fill(&sender, "b", &mut theirs).await;
        for _ in 0..3 {
            timeout(4 * SECOND, publish(&sender, "a")).await.unwrap_err();
        }
        read_slowly(&mut theirs, 2).await;
    });
    stall_for(SECOND).await;

    publish(&bus, "b").await.unwrap();
    other.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_deadlock_is_not_held_against_the_next_task_that_reads() {
    let bus = Memory::new();
    let subscription = subscribe(&bus, "a", blocking(1)).await;
    let handler = spawn_handler((&bus, "a", subscription), (&bus, "a")).await;
    let (result, mut subscription) = handler.await.unwrap();
    result.unwrap_err();

    subscription.next().await.unwrap();
    let subscriber = tokio::spawn(async move {
        stall_for(SECOND).await;
        read_slowly(&mut subscription, 2).await;
    });
    publish_many(&bus, "a", 2).await.unwrap();
    subscriber.await.unwrap();
}

#[test]
fn a_publish_waits_for_its_own_task_without_a_runtime() {
    let bus = Memory::new();
    let mut call = pin!(publish_to_own_subscription(&bus));

    let mut context = Context::from_waker(Waker::noop());
    for _ in 0..10 {
        assert!(call.as_mut().poll(&mut context).is_pending());
    }
}

#[test]
fn a_deadlock_is_found_in_a_runtime_without_timers() {
    // Even a panic that is caught ends a program that aborts, or whose hook exits.
    thread_local!(static HAS_PANICKED: Cell<bool> = const { Cell::new(false) });
    let hook = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        HAS_PANICKED.set(true);
        hook(info);
    }));

    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let result = runtime.block_on(publish_to_own_subscription(&Memory::new()));
    assert_eq!(result.unwrap_err().kind(), ErrorKind::Overloaded);
    assert!(!HAS_PANICKED.get());
}
