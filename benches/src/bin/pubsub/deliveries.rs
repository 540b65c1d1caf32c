//! Measures the delivery of messages to many subscribers, which read on the publishing thread or in separate
//! tasks.

use std::{hint::black_box, time::Duration};

use pubsub::{Bus, Event, Memory, Message, Options, Subscription, Topic};
use tokio::{
    runtime::Runtime,
    sync::broadcast::{self, error::TryRecvError},
};

/// The number of messages that are published before subscribers read.
const BATCH: usize = 256;
/// The capacity of subscriptions in separate tasks. It fits all messages of a measurement, so that none is
/// lost.
const CAPACITY: usize = 1 << 16;
/// The number of additional subscriptions whose patterns do not match.
const UNRELATED_SUBSCRIPTIONS: usize = 1_000;

/// The measured implementation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Subject {
    Ours,
    /// `tokio::sync::broadcast`, with the same messages.
    Broadcast,
    /// A broadcast channel of numbers, which are free to create and to clone.
    BroadcastOfNumbers,
}

/// Returns the nanoseconds per delivery if subscribers read on the publishing thread.
pub(crate) fn in_place(subject: Subject, subscribers: usize, duration: Duration) -> f64 {
    match subject {
        Subject::Ours => {
            let (bus, topic, mut subscriptions) = bus_with_subscribers(subscribers, 4 * BATCH);
            repeat(duration, subscribers, || {
                for _ in 0..BATCH {
                    bus.try_publish(message(&topic)).expect("the bus is open");
                }
                for subscription in &mut subscriptions {
                    for _ in 0..BATCH {
                        assert!(matches!(
                            black_box(subscription.try_next()),
                            Some(Event::Message(_))
                        ));
                    }
                }
            })
        }
        Subject::Broadcast => {
            let topic = topic();
            broadcast_in_place(subscribers, duration, || message(&topic))
        }
        Subject::BroadcastOfNumbers => broadcast_in_place(subscribers, duration, || 7_u64),
    }
}

/// Returns the nanoseconds per delivery with a task for each subscriber, and one for the publisher.
pub(crate) fn by_tasks(subject: Subject, subscribers: usize, duration: Duration, runtime: &Runtime) -> f64 {
    let messages = (CAPACITY / 2).min(4_000_000 / subscribers);
    match subject {
        Subject::Ours => repeat_timed(duration, subscribers * messages, || {
            let (bus, topic, subscriptions) = bus_with_subscribers(subscribers, CAPACITY);
            let read = |mut subscription: Subscription| async move {
                for _ in 0..messages {
                    assert!(matches!(
                        black_box(subscription.next().await),
                        Some(Event::Message(_))
                    ));
                }
            };
            let publish = move || bus.try_publish(message(&topic)).expect("the bus is open");
            run_tasks(runtime, subscriptions.into_iter().map(read), publish, messages)
        }),
        Subject::Broadcast => {
            let topic = topic();
            broadcast_by_tasks(subscribers, messages, duration, runtime, move || message(&topic))
        }
        Subject::BroadcastOfNumbers => broadcast_by_tasks(subscribers, messages, duration, runtime, || 7_u64),
    }
}

fn topic() -> Topic {
    "orders.eu.created".parse().expect("a topic")
}

fn message(topic: &Topic) -> Message {
    Message::new(topic, "payload")
}

fn bus_with_subscribers(subscribers: usize, capacity: usize) -> (Memory, Topic, Vec<Subscription>) {
    let bus = Memory::new();
    let subscribe = |pattern: &str| {
        let pattern = pattern.parse().expect("a pattern");
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .expect("a runtime");
        runtime
            .block_on(bus.subscribe(&pattern, Options::new().capacity(capacity)))
            .expect("a subscription")
    };
    let subscriptions = (0..subscribers).map(|_| subscribe("orders.*.created")).collect();
    let unrelated: Vec<_> = (0..UNRELATED_SUBSCRIPTIONS)
        .map(|n| subscribe(&format!("orders.{n}.*")))
        .collect();
    // These subscriptions have to remain until the process ends. Dropping them would remove their patterns.
    Box::leak(unrelated.into_boxed_slice());
    (bus, topic(), subscriptions)
}

fn broadcast_in_place<T: Clone>(subscribers: usize, duration: Duration, message: impl Fn() -> T) -> f64 {
    let (sender, receiver) = broadcast::channel(4 * BATCH);
    let mut receivers: Vec<_> = (1..subscribers)
        .map(|_| sender.subscribe())
        .chain([receiver])
        .collect();
    repeat(duration, subscribers, || {
        for _ in 0..BATCH {
            assert!(sender.send(message()).is_ok());
        }
        for receiver in &mut receivers {
            for _ in 0..BATCH {
                assert!(!matches!(
                    black_box(receiver.try_recv()),
                    Err(TryRecvError::Lagged(_))
                ));
            }
        }
    })
}

fn broadcast_by_tasks<T: Clone + Send + 'static>(
    subscribers: usize,
    messages: usize,
    duration: Duration,
    runtime: &Runtime,
    message: impl Fn() -> T + Clone + Send + 'static,
) -> f64 {
    repeat_timed(duration, subscribers * messages, || {
        let (sender, receiver) = broadcast::channel(CAPACITY);
        let receivers = (1..subscribers).map(|_| sender.subscribe()).chain([receiver]);
        let read = |mut receiver: broadcast::Receiver<T>| async move {
            for _ in 0..messages {
                assert!(black_box(receiver.recv().await).is_ok());
            }
        };
        let message = message.clone();
        let receivers: Vec<_> = receivers.map(read).collect();
        run_tasks(
            runtime,
            receivers.into_iter(),
            move || assert!(sender.send(message()).is_ok()),
            messages,
        )
    })
}

/// Measures the time until every reader has received all messages.
fn run_tasks<F: Future<Output = ()> + Send + 'static>(
    runtime: &Runtime,
    readers: impl Iterator<Item = F>,
    publish: impl Fn() + Send + 'static,
    count: usize,
) -> Duration {
    let readers: Vec<_> = readers.map(|reader| runtime.spawn(reader)).collect();
    let start = cpu_time();
    let publishing = runtime.spawn(async move {
        for n in 0..count {
            publish();
            if n % BATCH == 0 {
                tokio::task::yield_now().await;
            }
        }
    });
    runtime.block_on(async {
        publishing.await.expect("the publisher ends");
        for reader in readers {
            reader.await.expect("a reader ends");
        }
    });
    cpu_time() - start
}

/// The CPU time of this process so far.
fn cpu_time() -> Duration {
    let t = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    Duration::new(t.tv_sec as u64, t.tv_nsec as u32)
}

fn repeat(duration: Duration, subscribers: usize, mut run_batch: impl FnMut()) -> f64 {
    run_batch();
    let (start, mut batches) = (cpu_time(), 0_usize);
    while cpu_time() - start < duration {
        run_batch();
        batches += 1;
    }
    (cpu_time() - start).as_nanos() as f64 / (batches * BATCH * subscribers) as f64
}

fn repeat_timed(duration: Duration, deliveries: usize, mut run_once: impl FnMut() -> Duration) -> f64 {
    run_once();
    let (mut spent, mut rounds) = (Duration::ZERO, 0_usize);
    while spent < duration {
        spent += run_once();
        rounds += 1;
    }
    spent.as_nanos() as f64 / (rounds * deliveries) as f64
}
