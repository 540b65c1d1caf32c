//! Services that are branches of one task.

use std::{cell::Cell, sync::Arc, time::Duration};

use pubsub::{Bus as _, Event, Memory, Message, SharedBus, Subscription};
use tokio::{
    join, select,
    time::{Instant, timeout},
};

use super::{HOUR, SECOND, blocking, publish, publish_many, read_slowly, stall, stall_for, subscribe};

/// Handles `count` messages, each of which takes `work` and causes `notices` messages to `other`. Returns how many of
/// those have failed.
async fn serve(
    bus: &Memory,
    mut own: Subscription,
    other: &str,
    count: usize,
    notices: usize,
    work: Duration,
) -> usize {
    let mut failures = 0;
    for _ in 0..count {
        own.next().await.unwrap();
        if !work.is_zero() {
            stall_for(work).await;
        }
        for _ in 0..notices {
            failures += usize::from(publish(bus, other).await.is_err());
        }
    }
    failures
}

async fn two_services_answer_each_other(capacity: usize, work: Duration) {
    let bus = Memory::new();
    let stock = subscribe(&bus, "stock", blocking(capacity)).await;
    let billing = subscribe(&bus, "billing", blocking(capacity)).await;
    for topic in ["stock", "billing"] {
        publish_many(&bus, topic, capacity).await.unwrap();
    }

    let both = async {
        join!(
            serve(&bus, stock, "billing", capacity, 2, work),
            serve(&bus, billing, "stock", capacity, 2, work),
        )
    };
    // A grace period for each message would take longer.
    let failures = timeout(30 * SECOND, both).await.unwrap();

    // Otherwise a service may not have read during a publish yet, and then fails like a task of its own.
    if work.is_zero() {
        assert_eq!(failures, (0, 0), "capacity {capacity}");
    }
}

#[tokio::test(start_paused = true)]
async fn two_services_that_answer_each_other_get_through_a_burst() {
    let log = testkit::Log::start();

    for (capacity, work) in [(1, 1), (8, 0), (8, 1), (128, 0), (128, 1)] {
        let work = Duration::from_millis(work);
        two_services_answer_each_other(capacity, work).await;
        tokio::spawn(two_services_answer_each_other(capacity, work))
            .await
            .unwrap();
    }
    assert!(log.text().contains("a subscription exceeds its capacity"));
}

#[tokio::test(start_paused = true)]
async fn the_burst_may_come_from_a_third_branch() {
    let bus = Memory::new();
    let stock = subscribe(&bus, "stock", blocking(4)).await;
    let billing = subscribe(&bus, "billing", blocking(4)).await;

    let all = async {
        join!(
            async { publish_many(&bus, "stock", 100).await.unwrap() },
            serve(&bus, stock, "billing", 100, 2, Duration::ZERO),
            serve(&bus, billing, "stock", 100, 2, Duration::ZERO),
        )
    };
    assert_eq!(timeout(HOUR, all).await.unwrap(), ((), 0, 0));
}

#[tokio::test(start_paused = true)]
async fn a_pipeline_with_a_slow_end_keeps_its_capacities() {
    let log = testkit::Log::start();
    let bus = Memory::new();
    let stage = subscribe(&bus, "a", blocking(1)).await;
    let mut end = subscribe(&bus, "b", blocking(1)).await;
    let sent = Cell::new(0);

    let source = async {
        for _ in 0..20 {
            publish(&bus, "a").await.unwrap();
            sent.set(sent.get() + 1);
        }
    };
    let sink = async {
        for received in 1..=20 {
            read_slowly(&mut end, 1).await;
            // Each queue has one message, and so has the stage.
            assert!(sent.get() <= received + 3, "{sent:?} of {received}");
        }
    };
    let ((), failures, ()) = join!(source, serve(&bus, stage, "b", 20, 1, Duration::ZERO), sink);
    assert_eq!(failures, 0);
    assert!(!log.text().contains("WARN"));
}

#[tokio::test(start_paused = true)]
async fn a_first_stall_that_looks_like_a_cycle_fails_no_publish_and_its_excess_is_temporary() {
    let bus = Memory::new();
    let mut input = subscribe(&bus, "a", blocking(2)).await;
    let mut end = subscribe(&bus, "b", blocking(2)).await;
    let sent = Cell::new(0);

    let source = async {
        loop {
            stall_for(SECOND / 10).await;
            publish(&bus, "a").await.unwrap();
            sent.set(sent.get() + 1);
        }
    };
    let stage = async {
        while input.next().await.is_some() {
            publish(&bus, "b").await.unwrap();
        }
    };
    let sink = async {
        end.next().await.unwrap();
        stall_for(60 * SECOND).await;
        // Twice both capacities, the messages in hand, and one for each queue and grace period.
        assert!((7..=8 + 4 + 24).contains(&sent.get()), "{sent:?}");

        let start = Instant::now();
        let mut received = 1;
        while start.elapsed() < 30 * SECOND {
            end.next().await.unwrap();
            received += 1;
        }
        // The reader overlaps with full queues, and then stalls again.
        for _ in 0..10 {
            end.next().await.unwrap();
            received += 1;
            stall_for(SECOND).await;
        }
        stall().await;
        assert!(sent.get() <= received + 8, "{sent:?} of {received}");
    };

    select! {
        () = source => {}
        () = stage => unreachable!("it has no end"),
        () = sink => {}
    }
}

#[tokio::test(start_paused = true)]
async fn the_boxed_publishes_of_a_shared_bus_are_told_apart() {
    const BURST: usize = 200;
    let memory = Memory::new();
    let bus: SharedBus = Arc::new(memory.clone());
    let send = async |topic: &str, payload: &'static str| {
        // A service that has not read during a publish yet fails like a task of its own.
        bus.publish(Message::new(&topic.parse().unwrap(), payload))
            .await
            .is_ok()
    };

    let (handled, mut count) = tokio::sync::watch::channel(0);
    let serve = async |mut own: Subscription, other| {
        while let Some(Event::Message(message)) = own.next().await {
            stall_for(Duration::from_millis(5)).await;
            if message.payload() == "request" {
                send(other, "notice").await;
                send(other, "notice").await;
                handled.send_modify(|count| *count += 1);
            }
        }
    };
    let feed = async {
        let mut sent = 0;
        for _ in 0..BURST {
            sent +=
                usize::from(send("stock", "request").await) + usize::from(send("billing", "request").await);
            stall_for(Duration::from_millis(1)).await;
        }
        *count.wait_for(|count| *count >= sent).await.unwrap()
    };

    let stock = subscribe(&memory, "stock", blocking(8)).await;
    let billing = subscribe(&memory, "billing", blocking(8)).await;
    select! {
        biased;
        _ = async { join!(serve(stock, "billing"), serve(billing, "stock")) } => unreachable!("they have no end"),
        handled = timeout(24 * HOUR, feed) => assert!(handled.unwrap() > BURST),
    }
}

#[tokio::test(start_paused = true)]
async fn a_pipeline_whose_end_stalls_for_good_stops_growing() {
    let bus = Memory::new();
    let stage = subscribe(&bus, "a", blocking(2)).await;
    let mut end = subscribe(&bus, "b", blocking(2)).await;
    let sent = Cell::new(0);

    let source = async {
        loop {
            stall_for(SECOND / 10).await;
            publish(&bus, "a").await.unwrap();
            sent.set(sent.get() + 1);
        }
    };
    let sink = async {
        end.next().await.unwrap();
        stall_for(HOUR).await;
        let after_an_hour = sent.get();
        stall_for(HOUR).await;
        assert!(
            sent.get() == after_an_hour && after_an_hour < 300,
            "{after_an_hour}, then {sent:?}"
        );
    };

    select! {
        () = source => {}
        _ = serve(&bus, stage, "b", usize::MAX, 1, Duration::ZERO) => unreachable!("it has no end"),
        () = sink => {}
    }
}
