//! A Kafka broker returns from an outage with the same id, but advertises another address. The URL still leads to
//! it, as a load balancer would. The tests use the driver's mock broker.

use std::{assert_matches, sync::Arc, time::Duration};

use backends::{
    __private::kafka::{Rebalances, fetching_consumer},
    Config, Kafka,
};
use pubsub::{Acks, Bus, Event, KafkaBus};
use rdkafka::{
    ClientConfig, bindings,
    consumer::{BaseConsumer, Consumer as _},
    mocking::MockCoordinator,
    producer::{BaseProducer, FutureRecord, Producer as _},
    types::{RDKafkaApiKey, RDKafkaRespErr},
};
use streams::{Consumer, KafkaStream};
use testkit::{Backend, Failed, FaultProxy, Test, Trials, block_on_threads, eventually, tests};
use tokio::time::{interval, timeout};

/// A limit that also holds on a loaded machine. A member waits 30 s before it replaces its client.
const TIMEOUT: Duration = Duration::from_mins(2);
const SESSION: Duration = Duration::from_secs(6);

pub(crate) fn trials() -> Trials {
    tests![|test, _| block_on_threads(2, test())?;
        groups_follow_a_coordinator_to_its_new_address,
        groups_follow_a_coordinator_that_moves_during_a_rebalance,
        a_member_in_a_long_rebalance_is_stranded_only_if_its_coordinator_has_moved,
    ]
    .on(Backend::Memory, Test::setup())
    .deadline(Duration::from_secs(300))
    .extended()
    .into()
}

async fn groups_follow_a_coordinator_to_its_new_address() -> Result<(), Failed> {
    let owner: BaseProducer = ClientConfig::new().set("test.mock.num.brokers", "1").create()?;
    let brokers = owner.client().mock_cluster().unwrap();
    let address = brokers.bootstrap_servers();
    brokers.create_topic("news", 1, 1)?;
    let old_address = advertise_proxy(&owner, &address);

    let kafka = Kafka::connect(&Config::parse(&format!("kafka://{address}?timeout=60s"))?).await?;
    let bus = KafkaBus::builder().session(SESSION).build(kafka.clone())?;
    let options = pubsub::Options::new().group("readers");
    let mut member = bus.subscribe(&"news".parse()?, options).await?;
    let builder = KafkaStream::builder().session_timeout(SESSION);
    let stream = builder.open(kafka.clone(), "news").await?;
    let consumer = Consumer::join(&stream, "archive", streams::Options::new()).await?;

    // Both groups join, and then have no request in flight that could fail. They refresh their metadata every
    // second. The outage begins in between, because the driver does not recover if it coincides with a reply.
    let between_refreshes = SESSION + Duration::from_millis(500);
    timeout(between_refreshes, consumer.take(1)).await.unwrap_err();

    brokers.broker_down(1)?;
    drop(old_address);
    let _new_address = advertise_proxy(&owner, &address);
    timeout(SESSION / 2, member.next()).await.unwrap_err();
    brokers.broker_up(1)?;

    // Until its session ends, a member receives even without a coordinator.
    timeout(SESSION, member.next()).await.unwrap_err();
    let record = FutureRecord::<str, str>::to("news").payload("x");
    kafka.producer()?.send(record, TIMEOUT).await.unwrap();

    let received = tokio::join!(
        timeout(TIMEOUT, member.next()),
        timeout(TIMEOUT, consumer.take(1))
    );
    assert_matches!(received, (Ok(Some(Event::Message(_))), Ok(Ok(_))));
    Ok(())
}

async fn groups_follow_a_coordinator_that_moves_during_a_rebalance() -> Result<(), Failed> {
    tokio::try_join!(
        subscriber_follows(Step::Join),
        subscriber_follows(Step::Takeover),
        subscriber_follows(Step::Removed),
        consumer_follows(Step::Join),
        consumer_follows(Step::Takeover),
    )?;
    Ok(())
}

/// Each member leaves its assignment unanswered, which holds up the rebalance as a slow handler does.
async fn a_member_in_a_long_rebalance_is_stranded_only_if_its_coordinator_has_moved() -> Result<(), Failed> {
    let owner: BaseProducer = ClientConfig::new().set("test.mock.num.brokers", "3").create()?;
    let brokers = owner.client().mock_cluster().unwrap();
    let addresses = brokers.bootstrap_servers();
    let (first, _) = addresses.split_once(',').unwrap();
    brokers.create_topic("news", 1, 1)?;
    let old_address = advertise_proxy(&owner, first);

    let [moved, down, healthy] = [1, 2, 3].map(|broker| {
        let group = format!("readers{broker}");
        brokers
            .coordinator(MockCoordinator::Group(group.clone()), broker)
            .unwrap();
        member_in_rebalance(first, &group)
    });
    let other_cluster = Cluster::start().await?;
    let all_down = member_in_rebalance(&other_cluster.address, "readers");

    other_cluster
        .owner
        .client()
        .mock_cluster()
        .unwrap()
        .broker_down(1)?;
    brokers.broker_down(2)?;
    let _new_address = advertise_proxy(&owner, first);
    drop(old_address);

    // Twice the time that it takes to detect a move.
    let mut seconds = interval(Duration::from_secs(1));
    for _ in 0..60 {
        seconds.tick().await;
        let stranded = [&healthy, &down, &all_down].map(|member| member.context().is_stranded());
        assert_eq!(stranded, [false; 3]);
    }
    eventually(TIMEOUT, "the move is detected", || moved.context().is_stranded());
    Ok(())
}

/// The unacknowledged message comes again only once the member is back in its group.
async fn subscriber_follows(step: Step) -> Result<(), Failed> {
    let mut cluster = Cluster::start().await?;
    let bus = KafkaBus::builder()
        .session(SESSION)
        .build(cluster.kafka.clone())?;
    let options = pubsub::Options::new().group("readers").acks(Acks::Manual);
    let mut member = bus.subscribe(&"news".parse()?, options).await?;
    cluster.send().await?;
    let _held = timeout(TIMEOUT, member.next()).await?;

    cluster.move_during(step).await?;
    let redelivered = timeout(TIMEOUT, member.next()).await;
    assert_matches!(
        redelivered,
        Ok(Some(Event::Message(_))),
        "{step:?}: {redelivered:?}"
    );
    Ok(())
}

/// The same holds for a record, because even a retry needs a commit.
async fn consumer_follows(step: Step) -> Result<(), Failed> {
    let mut cluster = Cluster::start().await?;
    let builder = KafkaStream::builder().session_timeout(SESSION);
    let stream = builder.open(cluster.kafka.clone(), "news").await?;
    let consumer = Consumer::join(&stream, "archive", streams::Options::new()).await?;
    cluster.send().await?;
    let _held = timeout(TIMEOUT, consumer.take(1)).await??;

    cluster.move_during(step).await?;
    let redelivered = timeout(TIMEOUT, consumer.take(1)).await;
    assert_matches!(redelivered, Ok(Ok(_)), "{step:?}: {redelivered:?}");
    Ok(())
}

/// A step of a rebalance.
#[derive(Clone, Copy, Debug)]
enum Step {
    /// The member keeps its partition, and asks to join again.
    Join,
    /// The member has been assigned a partition, and asks for its offset.
    Takeover,
    /// The group has removed the member during its takeover, so it has no id.
    Removed,
}

/// One broker with the topic `news`.
struct Cluster {
    kafka: Kafka,
    address: String,
    advertised: FaultProxy,
    owner: BaseProducer,
}

impl Cluster {
    async fn start() -> Result<Self, Failed> {
        let owner: BaseProducer = ClientConfig::new().set("test.mock.num.brokers", "1").create()?;
        let address = owner.client().mock_cluster().unwrap().bootstrap_servers();
        owner
            .client()
            .mock_cluster()
            .unwrap()
            .create_topic("news", 1, 1)?;
        let advertised = advertise_proxy(&owner, &address);

        let kafka = Kafka::connect(&Config::parse(&format!("kafka://{address}?timeout=30s"))?).await?;
        Ok(Self {
            kafka,
            address,
            advertised,
            owner,
        })
    }

    async fn send(&self) -> Result<(), Failed> {
        let record = FutureRecord::<str, str>::to("news").payload("x");
        self.kafka.producer()?.send(record, TIMEOUT).await.unwrap();
        Ok(())
    }

    /// Starts a rebalance, holds the only member at `step`, and moves the broker.
    async fn move_during(&mut self, step: Step) -> Result<(), Failed> {
        let (cause, request) = match step {
            Step::Join => (
                RDKafkaRespErr::RD_KAFKA_RESP_ERR_REBALANCE_IN_PROGRESS,
                RDKafkaApiKey::JoinGroup,
            ),
            Step::Takeover | Step::Removed => (
                RDKafkaRespErr::RD_KAFKA_RESP_ERR_ILLEGAL_GENERATION,
                RDKafkaApiKey::OffsetFetch,
            ),
        };
        let brokers = self.owner.client().mock_cluster().unwrap();
        let refusals = [RDKafkaRespErr::RD_KAFKA_RESP_ERR_COORDINATOR_LOAD_IN_PROGRESS; 1_000];
        brokers.request_errors(request, &refusals);
        brokers.request_errors(RDKafkaApiKey::Heartbeat, &[cause]);
        timeout(TIMEOUT, self.wait_for(request)).await?;

        if matches!(step, Step::Removed) {
            let removal = [RDKafkaRespErr::RD_KAFKA_RESP_ERR_UNKNOWN_MEMBER_ID];
            brokers.request_errors(RDKafkaApiKey::Heartbeat, &removal);
            // The second heartbeat shows that the member has the reply to the first.
            for _ in 0..2 {
                timeout(TIMEOUT, self.wait_for(RDKafkaApiKey::Heartbeat)).await?;
            }
        }

        self.advertised = advertise_proxy(&self.owner, &self.address);
        brokers.clear_request_errors(request);
        Ok(())
    }

    #[expect(
        unsafe_code,
        reason = "the Rust bindings do not list a mock broker's requests"
    )]
    async fn wait_for(&self, request: RDKafkaApiKey) {
        let mut ticks = interval(Duration::from_millis(20));
        // SAFETY: `owner` keeps its cluster alive. Each list is a copy with `len` requests, which we release once.
        unsafe {
            let cluster = bindings::rd_kafka_handle_mock_cluster(self.owner.client().native_ptr());
            bindings::rd_kafka_mock_start_request_tracking(cluster);

            let mut has_arrived = false;
            while !has_arrived {
                ticks.tick().await;
                let mut len = 0;
                let list = bindings::rd_kafka_mock_get_requests(cluster, &raw mut len);
                let mut keys = (0..len).map(|n| bindings::rd_kafka_mock_request_api_key(*list.add(n)));
                has_arrived = keys.any(|key| key == i16::from(request));
                bindings::rd_kafka_mock_request_destroy_array(list, len);
            }
        }
    }
}

/// Joins `group`, and does not accept the assignment.
fn member_in_rebalance(address: &str, group: &str) -> Arc<BaseConsumer<Rebalances>> {
    let mut config = ClientConfig::new();
    config
        .set("bootstrap.servers", address)
        .set("group.id", group)
        .set("partition.assignment.strategy", "cooperative-sticky");
    let create = |config: &ClientConfig| config.create_with_context(Rebalances::default());
    let member: Arc<BaseConsumer<Rebalances>> = fetching_consumer(&config, Some("news"), create).unwrap();

    member.subscribe(&["news"]).unwrap();
    eventually(TIMEOUT, "the member gets an assignment", || {
        let _ = member.poll(Duration::ZERO);
        member.context().take().is_some()
    });
    // Otherwise dropping the member would wait for its revocation to be accepted.
    member.context().close(&member);
    member
}

/// Makes the mock broker of `owner` advertise the address of a new proxy.
#[expect(unsafe_code, reason = "the Rust bindings cannot move a mock broker")]
fn advertise_proxy(owner: &BaseProducer, broker: &str) -> FaultProxy {
    let proxy = FaultProxy::start(broker.parse().unwrap()).unwrap();
    let port = proxy.addr().port().into();
    // SAFETY: `owner` keeps its cluster alive, and the driver copies the host.
    unsafe {
        let cluster = bindings::rd_kafka_handle_mock_cluster(owner.client().native_ptr());
        bindings::rd_kafka_mock_broker_set_host_port(cluster, 1, c"127.0.0.1".as_ptr(), port);
    }
    proxy
}
