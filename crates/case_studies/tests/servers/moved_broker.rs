//! A Kafka broker returns from an outage with the same id, but advertises another address. The URL still leads to
//! it, as a load balancer would. The test uses the driver's mock broker.

use std::time::Duration;

use backends::{Config, Kafka};
use pubsub::{Bus, Event, KafkaBus};
use rdkafka::{
    ClientConfig, bindings,
    producer::{BaseProducer, FutureRecord, Producer as _},
};
use streams::{Consumer, KafkaStream};
use testkit::{Backend, Failed, FaultProxy, Test, Trials, block_on_threads, tests};
use tokio::time::timeout;

/// A limit that also holds on a loaded machine. A member waits 30 s before it replaces its client.
const TIMEOUT: Duration = Duration::from_secs(120);
const SESSION: Duration = Duration::from_secs(6);

pub(crate) fn trials() -> Trials {
    tests![|test, _| block_on_threads(2, test())?; groups_follow_a_coordinator_to_its_new_address]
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
    assert!(
        matches!(received, (Ok(Some(Event::Message(_))), Ok(Ok(_)))),
        "{received:?}"
    );
    Ok(())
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
