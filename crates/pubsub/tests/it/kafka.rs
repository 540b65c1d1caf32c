//! Outages of Kafka, on the driver's mock brokers. These need no server, so they also run with each new driver.

use std::{assert_matches, time::Duration};

use backends::{Config, Kafka};
use pubsub::{Bus, Event, KafkaBus, Message, Options, Overflow, Start, Subscription};
use rdkafka::{
    mocking::{MockCluster, MockCoordinator},
    producer::{DefaultProducerContext, FutureRecord},
    types::{RDKafkaApiKey, RDKafkaRespErr},
};
use testkit::FaultProxy;
use tokio::time::timeout;

type Brokers = MockCluster<'static, DefaultProducerContext>;

/// A limit that also holds on a loaded machine.
const TIMEOUT: Duration = Duration::from_mins(1);
const PARTITIONS: i32 = 16;

/// A partition gets a new leader, and all brokers stop while the consumers still check their offsets with it.
/// librdkafka 2.16 can then deadlock. That is a race, so there are many consumers and several outages.
#[tokio::test]
async fn subscriptions_survive_an_outage_just_after_a_change_of_leaders() {
    let brokers = two_brokers();
    let bus = connect(&brokers.bootstrap_servers());
    let mut subscriptions = Vec::new();
    for _ in 0..20 {
        subscriptions.push(subscribe(&bus, "news", Options::new()).await);
    }
    assert_survive_outages(&brokers, &mut subscriptions).await;
}

/// The only broker that the clients know is replaced by one at another address. Just the URL's address stays.
#[tokio::test]
async fn calls_fail_without_brokers_and_subscriptions_find_them_at_a_new_address() {
    let brokers = two_brokers();
    let addresses = brokers.bootstrap_servers();
    let (old, new) = addresses.split_once(',').unwrap();
    brokers.broker_down(2).unwrap();
    // Otherwise, the consumers would learn of the second broker as their coordinator.
    brokers
        .coordinator(MockCoordinator::Group("pubsub".into()), 1)
        .unwrap();
    let proxy = FaultProxy::start(old.parse().unwrap()).unwrap();

    let bus = connect(&format!("{}?timeout=5s", proxy.addr()));
    let mut subscriptions = [
        subscribe(&bus, "news", Options::new()).await,
        subscribe(&bus, "news", Options::new().overflow(Overflow::DropOldest)).await,
    ];
    assert_all_receive(&brokers, &mut subscriptions).await;

    brokers.broker_down(1).unwrap();
    let message = Message::new(&"news".parse().unwrap(), "");
    let calls = async { tokio::join!(bus.publish(message), bus.health()) };
    let (published, health) = timeout(TIMEOUT, calls).await.unwrap();
    assert!(published.is_err() && health.is_err());

    lead(&brokers, 2);
    brokers.broker_up(2).unwrap();
    proxy.redirect(new.parse().unwrap());
    assert_all_receive(&brokers, &mut subscriptions).await;
    bus.health().await.unwrap();
}

/// A subscriber stops for two seconds, and the brokers refuse all further fetches. It can finish only if the driver
/// has kept what it had fetched.
#[tokio::test(flavor = "multi_thread")]
async fn a_slow_subscriber_does_not_download_its_backlog_again() {
    const BACKLOG: usize = 600;
    let brokers = two_brokers();
    brokers.create_topic("jobs", 1, 2).unwrap();
    let address = brokers.bootstrap_servers();

    // The records share one batch, so they are fetched together.
    let producer = kafka(&format!("{address}?linger.ms=20000&batch.num.messages={BACKLOG}"))
        .producer()
        .unwrap();
    let send = |_| {
        producer
            .send_result(FutureRecord::<str, str>::to("jobs").payload("x"))
            .unwrap()
    };
    for delivery in Vec::from_iter((0..BACKLOG).map(send)) {
        delivery.await.unwrap().unwrap();
    }

    let builder = KafkaBus::builder().session(Duration::from_secs(10));
    let bus = builder.build(kafka(&address)).unwrap();
    let mut idle = subscribe(&bus, "news", Options::new()).await;
    let options = || Options::new().capacity(100).start(Start::Beginning);

    for options in [options(), options().group("workers")] {
        let mut slow = subscribe(&bus, "jobs", options).await;
        assert_receives(&mut slow, 1).await;
        brokers.request_errors(
            RDKafkaApiKey::Fetch,
            &[RDKafkaRespErr::RD_KAFKA_RESP_ERR_REQUEST_TIMED_OUT; 2_000],
        );

        assert_silent(&mut idle, Duration::from_secs(2)).await;
        assert_receives(&mut slow, BACKLOG - 1).await;
        brokers.clear_request_errors(RDKafkaApiKey::Fetch);
    }
}

mod extended {
    use std::assert_matches;

    use tokio::task::JoinSet;

    use super::*;

    /// A member replaces its client after 30 s outside of its group.
    const PAST_REPLACEMENT: Duration = Duration::from_secs(35);

    #[tokio::test]
    async fn members_with_one_address_survive_an_outage_just_after_a_change_of_leaders() {
        let brokers = two_brokers();
        let addresses = brokers.bootstrap_servers();
        let (first, _) = addresses.split_once(',').unwrap();
        // The sessions outlast the outages, because repeated messages would hide missing ones.
        let bus = KafkaBus::builder().session(TIMEOUT).build(kafka(first)).unwrap();

        let mut joins = JoinSet::new();
        for n in 0..20 {
            let (bus, options) = (bus.clone(), Options::new().group(format!("readers{n}")));
            joins.spawn(async move { subscribe(&bus, "news", options).await });
        }
        let mut members = joins.join_all().await;
        assert_survive_outages(&brokers, &mut members).await;
    }

    /// Each client reports this refusal only once.
    #[tokio::test]
    async fn a_refused_member_gets_one_gap_and_is_unhealthy_until_its_group_admits_it() {
        let brokers = two_brokers();
        let refusals = [RDKafkaRespErr::RD_KAFKA_RESP_ERR_GROUP_AUTHORIZATION_FAILED; 2_000];
        brokers.request_errors(RDKafkaApiKey::FindCoordinator, &refusals);
        let bus = connect(&brokers.bootstrap_servers());
        let mut member = subscribe(&bus, "orders", Options::new().group("billing")).await;
        brokers.create_topic("orders", 1, 1).unwrap();
        publish(&bus, "orders", "paid").await;

        let event = timeout(TIMEOUT, member.next()).await;
        assert_matches!(event, Ok(Some(Event::Gap(_))));
        for _ in 0..10 {
            assert_silent(&mut member, PAST_REPLACEMENT / 10).await;
            bus.health().await.unwrap_err();
        }

        brokers.clear_request_errors(RDKafkaApiKey::FindCoordinator);
        assert_receives(&mut member, 1).await;
        let recovery = async {
            while bus.health().await.is_err() {
                assert_silent(&mut member, Duration::from_millis(100)).await;
            }
        };
        timeout(TIMEOUT, recovery).await.unwrap();
    }

    #[tokio::test]
    async fn a_rejected_session_timeout_is_named_by_health_and_is_no_gap() {
        let brokers = two_brokers();
        let refusals = [RDKafkaRespErr::RD_KAFKA_RESP_ERR_INVALID_SESSION_TIMEOUT; 2_000];
        brokers.request_errors(RDKafkaApiKey::JoinGroup, &refusals);
        let bus = connect(&brokers.bootstrap_servers());
        let mut member = subscribe(&bus, "orders", Options::new().group("billing")).await;
        brokers.create_topic("orders", 1, 1).unwrap();
        publish(&bus, "orders", "paid").await;

        let refusal = async {
            while bus.health().await.is_ok() {
                assert_silent(&mut member, Duration::from_millis(100)).await;
            }
        };
        timeout(TIMEOUT, refusal).await.unwrap();
        let error = bus.health().await.unwrap_err().to_string();
        assert!(error.contains("group.min.session.timeout.ms"), "{error}");

        brokers.clear_request_errors(RDKafkaApiKey::JoinGroup);
        assert_receives(&mut member, 1).await;
    }

    /// The member must not join while `subscribe` has yet to tell it where the group starts.
    #[tokio::test]
    async fn a_new_group_skips_old_messages_although_subscribing_takes_long() {
        let brokers = two_brokers();
        let bus = connect(&format!("{}?timeout=120s", brokers.bootstrap_servers()));
        brokers.create_topic("orders", 1, 1).unwrap();
        publish(&bus, "orders", "old").await;

        let errors = vec![RDKafkaRespErr::RD_KAFKA_RESP_ERR_LEADER_NOT_AVAILABLE; 10_000];
        brokers.request_errors(RDKafkaApiKey::ListOffsets, &errors);
        let mut subscribing = Box::pin(subscribe(&bus, "orders", Options::new().group("billing")));
        let time_to_join = Duration::from_secs(5);
        timeout(PAST_REPLACEMENT + time_to_join, &mut subscribing)
            .await
            .unwrap_err();
        brokers.clear_request_errors(RDKafkaApiKey::ListOffsets);

        // The first member leaves without acknowledging anything, so the second shows where the group starts.
        drop(subscribing.await);
        let mut second = subscribe(&bus, "orders", Options::new().group("billing")).await;
        publish(&bus, "orders", "new").await;
        let event = timeout(TIMEOUT, second.next()).await.unwrap().unwrap();
        assert_eq!(event.message().unwrap().payload(), "new");
    }

    /// The member asks for the group's offsets. If the driver asked again, it would give up after the error.
    #[tokio::test]
    async fn a_group_reads_a_new_topic_although_its_coordinator_changes() {
        let brokers = two_brokers();
        let bus = connect(&brokers.bootstrap_servers());
        let mut member = subscribe(&bus, "orders", Options::new().group("billing")).await;

        let replies = [
            RDKafkaRespErr::RD_KAFKA_RESP_ERR_NO_ERROR,
            RDKafkaRespErr::RD_KAFKA_RESP_ERR_NOT_COORDINATOR,
        ];
        brokers.request_errors(RDKafkaApiKey::OffsetFetch, &replies);
        brokers.create_topic("orders", 1, 1).unwrap();
        publish(&bus, "orders", "paid").await;
        assert_receives(&mut member, 1).await;
    }
}

/// The first broker leads all partitions of the topic `news`.
fn two_brokers() -> Brokers {
    let brokers = MockCluster::new(2).unwrap();
    brokers.create_topic("news", PARTITIONS, 2).unwrap();
    lead(&brokers, 1);
    brokers
}

fn lead(brokers: &Brokers, leader: i32) {
    for partition in 0..PARTITIONS {
        brokers.partition_leader("news", partition, Some(leader)).unwrap();
    }
}

fn kafka(address: &str) -> Kafka {
    Kafka::connect_later(&Config::parse(&format!("kafka://{address}")).unwrap()).unwrap()
}

fn connect(address: &str) -> KafkaBus {
    KafkaBus::new(kafka(address)).unwrap()
}

async fn publish(bus: &KafkaBus, topic: &str, payload: &'static str) {
    let message = Message::new(&topic.parse().unwrap(), payload);
    bus.publish(message).await.unwrap();
}

async fn subscribe(bus: &KafkaBus, topic: &str, options: Options) -> Subscription {
    bus.subscribe(&topic.parse().unwrap(), options).await.unwrap()
}

/// Stops all brokers several times, each time just after a change of leaders.
async fn assert_survive_outages(brokers: &Brokers, subscriptions: &mut [Subscription]) {
    assert_all_receive(brokers, subscriptions).await;

    let slow = Duration::from_secs(3);
    for (old, new) in [(1, 2), (2, 1), (1, 2)] {
        brokers.broker_round_trip_time(new, slow).unwrap();
        lead(brokers, new);
        assert_silent(&mut subscriptions[0], slow / 2).await;

        brokers.broker_round_trip_time(old, slow).unwrap();
        for broker in [new, old] {
            brokers.broker_down(broker).unwrap();
            assert_silent(&mut subscriptions[0], slow / 2).await;
        }

        for broker in [old, new] {
            brokers.broker_round_trip_time(broker, Duration::ZERO).unwrap();
            brokers.broker_up(broker).unwrap();
        }
        assert_all_receive(brokers, subscriptions).await;
    }
}

/// Writes a record to each partition, and waits until every subscription has all of them.
async fn assert_all_receive(brokers: &Brokers, subscriptions: &mut [Subscription]) {
    let producer = kafka(&brokers.bootstrap_servers()).producer().unwrap();
    for partition in 0..PARTITIONS {
        let record = FutureRecord::<str, str>::to("news")
            .partition(partition)
            .payload("x");
        producer.send(record, TIMEOUT).await.unwrap();
    }

    for subscription in subscriptions {
        assert_receives(subscription, PARTITIONS as usize).await;
    }
}

async fn assert_receives(subscription: &mut Subscription, count: usize) {
    for _ in 0..count {
        let event = timeout(TIMEOUT, subscription.next()).await;
        assert_matches!(event, Ok(Some(Event::Message(_))));
    }
}

/// An outage loses nothing, so it must neither report a gap nor end the subscription.
async fn assert_silent(subscription: &mut Subscription, duration: Duration) {
    let event = timeout(duration, subscription.next()).await;
    assert!(event.is_err(), "{event:?}");
}
