//! Subscribers that read at different speeds: the messages they receive, and the losses that are reported.

use std::{
    assert_matches,
    collections::HashMap,
    pin::pin,
    task::{Context, Waker},
};

use bytes::Bytes;
use proptest::prelude::*;
use pubsub::{Bus, Event, Memory, Message, Options, Overflow, Subscription};

/// The number of messages that a subscriber may take in addition to the queued ones.
const TAKEN: usize = 32;
const POLICIES: [Overflow; 5] = [
    Overflow::Block,
    Overflow::DropOldest,
    Overflow::DropNewest,
    Overflow::Conflate,
    Overflow::Disconnect,
];

fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap()
        .block_on(future)
}

fn subscribe(bus: &Memory, pattern: &str, overflow: Overflow, capacity: usize) -> Subscription {
    let options = Options::new().capacity(capacity).overflow(overflow);
    block_on(bus.subscribe(&pattern.parse().unwrap(), options)).unwrap()
}

fn publish(bus: &Memory, topic: &str, key: usize, number: usize) {
    let message = Message::new(&topic.parse().unwrap(), number.to_string()).with_key(key.to_string());
    bus.try_publish(message).unwrap();
}

/// Returns how many messages there was room for.
fn publish_until_full(bus: &Memory) -> usize {
    let message = || Message::new(&"a".parse().unwrap(), "");
    (0..).take_while(|_| bus.try_publish(message()).is_ok()).count()
}

/// Reads all events: numbers are messages, `-n` is a loss of `n`, and `.` is the end.
fn read(subscription: &mut Subscription) -> String {
    let mut events = Vec::new();
    while let Some(event) = subscription.try_next() {
        events.push(match event {
            Event::Message(message) => String::from_utf8(message.payload().to_vec()).unwrap(),
            Event::Lagged(lost) => format!("-{lost}"),
            Event::Gap(cause) => cause.to_string(),
            Event::Closed => ".".to_owned(),
        });
    }

    events.join(" ")
}

#[test]
fn each_policy_keeps_what_it_says() {
    let check = |overflow, wanted: &str| {
        let bus = Memory::new();
        let mut subscription = subscribe(&bus, "a", overflow, 3);

        // The keys alternate between 0 and 1.
        (1..=7).for_each(|number| publish(&bus, "a", number % 2, number));
        assert_eq!(read(&mut subscription), wanted, "{overflow}");
        publish(&bus, "a", 0, 8);

        let wanted = if overflow == Overflow::Disconnect { "" } else { "8" };
        assert_eq!(read(&mut subscription), wanted, "{overflow}");
    };

    check(Overflow::DropOldest, "-4 5 6 7");
    check(Overflow::DropNewest, "1 2 3 -4");
    check(Overflow::Conflate, "-3 7 -2 6");
    check(Overflow::Disconnect, "1 2 3 -4 .");
}

#[test]
fn a_subscription_is_woken_after_it_has_moved_to_another_task() {
    for overflow in POLICIES {
        let bus = Memory::new();
        let mut subscription = subscribe(&bus, "a", overflow, 3);
        let mut first_task = Context::from_waker(Waker::noop());
        assert!(pin!(subscription.next()).poll(&mut first_task).is_pending());

        block_on(async {
            let second_task = tokio::spawn(async move { subscription.next().await });
            tokio::task::yield_now().await;
            assert!(!second_task.is_finished());

            publish(&bus, "a", 0, 1);
            tokio::task::yield_now().await;
            assert!(second_task.is_finished(), "{overflow}");
        });
    }
}

#[test]
fn messages_are_freed_once_every_subscriber_has_read_them_or_left() {
    for (overflow, leaves) in POLICIES
        .into_iter()
        .flat_map(|policy| [(policy, false), (policy, true)])
    {
        let bus = Memory::new();
        let mut fast = subscribe(&bus, "a", overflow, 1_000);
        let mut slow = subscribe(&bus, "a", overflow, 1_000);
        let payload = Bytes::from(vec![b'x'; 100]);
        for _ in 0..200 {
            bus.try_publish(Message::new(&"a".parse().unwrap(), payload.clone()))
                .unwrap();
        }

        read(&mut fast);
        assert!(!payload.is_unique(), "{overflow}");
        if leaves {
            drop(slow);
        } else {
            read(&mut slow);
        }
        assert!(payload.is_unique(), "{overflow}, leaves: {leaves}");
    }
}

#[test]
fn exactly_the_newest_messages_are_kept_at_any_capacity() {
    for capacity in [100, 255, 256, 257, 400, 1_000] {
        for published in (100..1_500).step_by(37) {
            let bus = Memory::new();
            let mut subscription = subscribe(&bus, "a", Overflow::DropOldest, capacity);
            (0..100).for_each(|number| publish(&bus, "a", 0, number));
            (0..TAKEN).for_each(|_| assert!(subscription.try_next().is_some()));
            (100..published).for_each(|number| publish(&bus, "a", 0, number));

            let lost = (published - TAKEN).saturating_sub(capacity);
            let mut expected: Vec<_> = (TAKEN + lost..published)
                .map(|number| number.to_string())
                .collect();
            if lost > 0 {
                expected.insert(0, format!("-{lost}"));
            }
            assert_eq!(
                read(&mut subscription),
                expected.join(" "),
                "{published} into {capacity}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
async fn subscribers_on_other_threads_account_for_every_message() {
    const MESSAGES: u64 = 20_000;

    let bus = Memory::new();
    let mut readers = tokio::task::JoinSet::new();
    for capacity in [8, 8, 300, 300, 100_000, 100_000] {
        let options = Options::new().capacity(capacity);
        let mut subscription = bus.subscribe(&"a".parse().unwrap(), options).await.unwrap();

        readers.spawn(async move {
            let mut sequence = 0;
            while sequence < MESSAGES {
                match subscription.next().await {
                    Some(Event::Message(message)) => {
                        sequence += 1;
                        assert_eq!(message.origin().sequence, sequence);
                    }
                    Some(Event::Lagged(lost)) if capacity < MESSAGES as usize => sequence += lost,
                    other => panic!("{other:?} at a capacity of {capacity}"),
                }
            }
        });
    }

    let topic = "a".parse().unwrap();
    (0..MESSAGES).for_each(|_| bus.try_publish(Message::new(&topic, "")).unwrap());

    // The bus stays open, so a reader that misses a wake-up never ends.
    let ended = tokio::time::timeout(std::time::Duration::from_secs(60), readers.join_all());
    ended.await.unwrap();
}

#[test]
fn conflating_drops_the_oldest_key_for_a_new_one() {
    let bus = Memory::new();
    let mut subscription = subscribe(&bus, "a", Overflow::Conflate, 2);
    for (number, key) in [1, 1, 2, 3, 2].into_iter().enumerate() {
        publish(&bus, "a", key, number);
    }
    assert_eq!(read(&mut subscription), "-2 -1 4 3");
}

/// Reads one event after each published message.
fn read_as_fast_as_published(bus: &Memory, subscription: &mut Subscription, times: usize) -> String {
    let mut events = Vec::new();
    for number in 0..times {
        publish(bus, "a", 0, 100 + number);

        events.push(match subscription.try_next() {
            Some(Event::Message(_)) => "m",
            Some(Event::Lagged(_)) => "-",
            Some(Event::Closed) => ".",
            Some(Event::Gap(_)) | None => "",
        });
    }

    events.concat()
}

#[test]
fn a_subscriber_that_keeps_up_gets_messages() {
    for overflow in [Overflow::DropOldest, Overflow::DropNewest, Overflow::Conflate] {
        for group in [None, Some("g")] {
            let bus = Memory::new();
            let options = Options::new().capacity(2).overflow(overflow);
            let options = group.into_iter().fold(options, Options::group);
            let subscribe = || block_on(bus.subscribe(&"a".parse().unwrap(), options.clone())).unwrap();
            let mut subscription = subscribe();
            let _other = subscribe();

            (0..20).for_each(|number| publish(&bus, "a", 0, number));
            let events = read_as_fast_as_published(&bus, &mut subscription, 20);
            assert!(
                events.matches('m').count() >= 9,
                "{overflow}, {group:?}: {events}"
            );
        }
    }
}

#[test]
fn a_subscription_that_was_cut_off_ends_while_messages_come() {
    let bus = Memory::new();
    let mut subscription = subscribe(&bus, "a", Overflow::Disconnect, 1);
    (0..3).for_each(|number| publish(&bus, "a", 0, number));
    assert_eq!(read_as_fast_as_published(&bus, &mut subscription, 5), "m-.");
}

#[test]
fn a_group_goes_on_after_a_member_was_cut_off() {
    let bus = Memory::new();
    let subscribe = || {
        let options = Options::new()
            .capacity(1)
            .overflow(Overflow::Disconnect)
            .group("g");
        block_on(bus.subscribe(&"a".parse().unwrap(), options)).unwrap()
    };

    let mut cut = subscribe();
    let _still_there = subscribe();
    (0..3).for_each(|number| publish(&bus, "a", 0, number));
    assert_eq!(read(&mut cut), "0 -2 .");

    let mut again = subscribe();
    publish(&bus, "a", 0, 3);
    assert_eq!(read(&mut again), "3");
}

#[test]
fn what_a_member_took_and_did_not_ask_for_goes_to_another() {
    let bus = Memory::new();
    let subscribe = || block_on(bus.subscribe(&"a".parse().unwrap(), Options::new().group("g"))).unwrap();
    let mut first = subscribe();
    (0..50).for_each(|number| publish(&bus, "a", 0, number));
    assert_matches!(first.try_next(), Some(Event::Message(_)));

    let mut second = subscribe();
    drop(first);
    let all: Vec<_> = (1..50).map(|number| number.to_string()).collect();
    assert_eq!(read(&mut second), all.join(" "));
}

#[test]
fn a_busy_member_of_a_group_holds_up_one_message() {
    let bus = Memory::new();
    let subscribe = || block_on(bus.subscribe(&"a".parse().unwrap(), Options::new().group("g"))).unwrap();
    let mut busy = subscribe();
    let mut other = subscribe();
    (0..50).for_each(|number| publish(&bus, "a", 0, number));
    assert_matches!(busy.try_next(), Some(Event::Message(_)));

    let all: Vec<_> = (1..50).map(|number| number.to_string()).collect();
    assert_eq!(read(&mut other), all.join(" "));
    assert!(busy.try_next().is_none());
}

#[test]
fn the_capacity_of_a_group_is_constant_when_members_leave() {
    let bus = Memory::new();
    let options = || Options::new().group("g").overflow(Overflow::Block).capacity(32);
    let subscribe = || block_on(bus.subscribe(&"a".parse().unwrap(), options())).unwrap();

    let mut member = subscribe();
    for _ in 0..3 {
        assert_eq!(publish_until_full(&bus), 32);
        // The member takes the queued messages, and new ones fill the queue. When it leaves, it returns the
        // unread ones.
        assert!(member.try_next().is_some());
        publish_until_full(&bus);
        member = subscribe();
        while member.try_next().is_some() {}
    }
}

#[test]
fn a_flood_does_not_keep_other_tasks_from_running() {
    block_on(async {
        let bus = Memory::new();
        let options = Options::new().capacity(100_000);
        let mut subscription = bus.subscribe(&"a".parse().unwrap(), options).await.unwrap();
        (0..10_000).for_each(|number| publish(&bus, "a", 0, number));

        let has_run = std::sync::Arc::new(std::sync::atomic::AtomicBool::new(false));
        let other = std::sync::Arc::clone(&has_run);
        tokio::spawn(async move { other.store(true, std::sync::atomic::Ordering::Relaxed) });

        let mut read = 0;
        while !has_run.load(std::sync::atomic::Ordering::Relaxed) {
            assert!(subscription.next().await.is_some());
            read += 1;
        }

        assert!(read < 1_000, "{read} messages were read before");
    });
}

#[test]
fn a_publisher_that_would_wait_can_be_told_instead() {
    let bus = Memory::new();
    let mut full = subscribe(&bus, "a", Overflow::Block, 1);
    let mut other = subscribe(&bus, "*", Overflow::DropOldest, 8);
    publish(&bus, "a", 0, 1);

    let message = Message::new(&"a".parse().unwrap(), "2");
    assert_eq!(
        bus.try_publish(message.clone()).unwrap_err().kind(),
        pubsub::ErrorKind::Overloaded
    );
    publish(&bus, "b", 0, 3);

    // No subscription received it, not even the one with room.
    assert_eq!((read(&mut full), read(&mut other)), ("1".into(), "1 3".into()));
    bus.try_publish(message).unwrap();
    assert_eq!((read(&mut full), read(&mut other)), ("2".into(), "2".into()));
}

#[test]
fn a_publisher_that_gives_up_has_published_nothing() {
    let bus = Memory::new();
    let mut full = subscribe(&bus, "a", Overflow::Block, 1);
    publish(&bus, "a", 0, 1);

    block_on(async {
        let mut waiting = std::pin::pin!(bus.publish(Message::new(&"a".parse().unwrap(), "2")));
        let polled = std::future::poll_fn(|context| std::task::Poll::Ready(waiting.as_mut().poll(context)));
        assert!(polled.await.is_pending());
    });

    assert_eq!(read(&mut full), "1");
    publish(&bus, "a", 0, 3);
    assert_eq!(read(&mut full), "3");
}

#[test]
fn a_publisher_that_has_waited_takes_up_room() {
    let bus = Memory::new();
    let mut full = subscribe(&bus, "a", Overflow::Block, 1);
    publish(&bus, "a", 0, 1);

    let mut context = Context::from_waker(Waker::noop());
    let mut waiting = pin!(bus.publish(Message::new(&"a".parse().unwrap(), "2")));
    assert!(waiting.as_mut().poll(&mut context).is_pending());
    assert_eq!(read(&mut full), "1");
    assert!(waiting.poll(&mut context).is_ready());

    assert_eq!(publish_until_full(&bus), 0);
    assert_eq!(read(&mut full), "2");
    assert_eq!(publish_until_full(&bus), 1);
}

#[test]
fn a_publisher_that_waits_goes_on_when_the_subscriber_does_not() {
    block_on(async {
        let bus = Memory::new();
        let options = Options::new().capacity(1).overflow(Overflow::Block);
        let full = bus.subscribe(&"a".parse().unwrap(), options).await.unwrap();
        let message = || Message::new(&"a".parse().unwrap(), "");
        bus.publish(message()).await.unwrap();

        let publishing = bus.clone();
        let waiting = tokio::spawn(async move { publishing.publish(message()).await });
        tokio::task::yield_now().await;
        drop(full);
        waiting.await.unwrap().unwrap();
    });
}

/// An operation on a bus with the topics `a.0` to `a.2`.
#[derive(Clone, Debug)]
enum Step {
    Publish { topic: usize, key: usize, times: usize },
    Read { subscription: usize, events: usize },
    Replace { subscription: usize },
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        4 => (0..3_usize, 0..4_usize, 1..40_usize)
            .prop_map(|(topic, key, times)| Step::Publish { topic, key, times }),
        4 => (0..12_usize, 1..50_usize)
            .prop_map(|(subscription, events)| Step::Read { subscription, events }),
        1 => (0..12_usize).prop_map(|subscription| Step::Replace { subscription }),
    ];
    proptest::collection::vec(step, 1..80)
}

/// A subscription, and the number and key of each message published for it.
struct Reader {
    subscription: Subscription,
    pattern: &'static str,
    overflow: Overflow,
    capacity: usize,
    published: Vec<(usize, usize)>,
    /// How many of these were read or reported as lost.
    at: usize,
    newest: HashMap<usize, usize>,
    /// Whether the subscription receives no further messages.
    is_cut: bool,
    has_ended: bool,
}

impl Reader {
    fn new(bus: &Memory, n: usize) -> Self {
        let pattern = ["a.*", "a.1", ">"][n % 3];
        let policies = [
            Overflow::DropOldest,
            Overflow::DropNewest,
            Overflow::Conflate,
            Overflow::Disconnect,
        ];

        let overflow = policies[n / 3];
        let capacity = [1, 5, 64][n % 3];
        let subscription = subscribe(bus, pattern, overflow, capacity);

        Self {
            subscription,
            pattern,
            overflow,
            capacity,
            published: Vec::new(),
            at: 0,
            newest: HashMap::new(),
            is_cut: false,
            has_ended: false,
        }
    }

    fn wants(&self, topic: usize) -> bool {
        self.pattern != "a.1" || topic == 1
    }

    /// Reads an event, and checks it against the published messages.
    fn read(&mut self) -> bool {
        match self.subscription.try_next() {
            Some(Event::Lagged(lost)) => {
                self.at += usize::try_from(lost).unwrap();
                let kept = self.published.len() - self.at;

                match self.overflow {
                    Overflow::DropOldest => assert!(kept >= self.capacity),
                    Overflow::Disconnect => {
                        assert_eq!(kept, 0);
                        self.is_cut = true;
                    }
                    _ => assert!(lost > 0),
                }
            }
            Some(Event::Message(message)) => {
                let number: usize = std::str::from_utf8(message.payload()).unwrap().parse().unwrap();
                if self.overflow == Overflow::Conflate {
                    let key = self
                        .published
                        .iter()
                        .find(|(published, _)| *published == number)
                        .unwrap()
                        .1;
                    assert!(self.newest.insert(key, number).is_none_or(|last| last < number));
                } else {
                    assert_eq!(number, self.published[self.at].0);
                }

                self.at += 1;
            }
            Some(Event::Closed) => {
                assert_eq!(self.overflow, Overflow::Disconnect);
                assert_eq!(self.at, self.published.len());
                self.has_ended = true;
            }
            Some(Event::Gap(cause)) => panic!("{cause}"),
            None => {
                assert_eq!(self.at, self.published.len());
                return false;
            }
        }

        true
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: prop::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    /// For every way of reading, delivered and lost messages add up to the published ones.
    #[test]
    fn every_message_is_delivered_or_told_as_lost(steps in steps()) {
        let bus = Memory::new();
        let mut readers: Vec<_> = (0..12).map(|n| Reader::new(&bus, n)).collect();
        let mut number = 0;
        for step in steps {
            match step {
                Step::Publish { topic, key, times } => for _ in 0..times {
                    publish(&bus, &format!("a.{topic}"), key, number);
                    for reader in readers.iter_mut().filter(|reader| reader.wants(topic) && !reader.is_cut) {
                        reader.published.push((number, key));
                    }
                    number += 1;
                }
                Step::Read { subscription, events } => {
                    let reader = &mut readers[subscription];
                    (0..events).take_while(|_| !reader.has_ended && reader.read()).for_each(drop);
                }
                Step::Replace { subscription } => readers[subscription] = Reader::new(&bus, subscription),
            }
        }
        for reader in &mut readers {
            let waits = reader.published.len() - reader.at;
            let before = reader.subscription.stats().delivered;
            while !reader.has_ended && reader.read() {}
            let stats = reader.subscription.stats();
            prop_assert_eq!(stats.delivered + stats.lost, reader.published.len() as u64);
            prop_assert!((stats.delivered - before) as usize <= waits.min(reader.capacity + TAKEN));
        }
    }
}
