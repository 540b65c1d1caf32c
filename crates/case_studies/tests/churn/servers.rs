//! The servers of one seed, and what an operator does to them. None of it may lose an acknowledged write.

use std::{collections::BTreeSet, io, net::TcpStream, thread};

use backends::{Config, Kafka};
use streams::KafkaStream;
use testkit::{Backend, Failed, KafkaServer, PostgresServer, RedisCluster, RedisServer, SplitMix64};

use crate::{journal::Journal, member::SEATS, pause};

/// With few partitions, brokers restart quickly.
const BROKER_SETTINGS: &str = "num.partitions=4
offsets.topic.num.partitions=2
log.cleaner.dedupe.buffer.size=4000000
log.index.size.max.bytes=100000
initial.broker.registration.timeout.ms=300000
";

pub(crate) struct Servers {
    pub(crate) kafka: [KafkaServer; 2],
    pub(crate) redis: RedisCluster,
    postgres: PostgresServer,
}

impl Servers {
    pub(crate) fn start(jars: &str, seed: u64) -> Result<Self, Failed> {
        let redis = RedisCluster::builder(RedisServer::find(Backend::Redis)?).replicas(1);
        let servers = Self {
            kafka: KafkaServer::two_with(jars, BROKER_SETTINGS)?,
            redis: redis.arg("--appendonly").arg("no").start()?,
            postgres: PostgresServer::start(
                &PostgresServer::find()?,
                &["fsync=off"],
                "host all all 127.0.0.1/32 trust",
            )?,
        };

        // `streams::open` would create 16 partitions. New brokers may take a while to accept a topic.
        let config = Config::parse(&servers.urls(seed)[0])?;
        let hints = (0..SEATS).map(|seat| format!("kafka-handoff-{seat}"));
        for name in hints.chain(["kafka-stream".to_owned()]) {
            let create = async || {
                KafkaStream::builder()
                    .partitions(4)
                    .open(Kafka::connect(&config).await?, &name)
                    .await
            };
            poll(60, || testkit::block_on(create()))?;
        }
        Ok(servers)
    }

    /// Half of the even seeds and half of the odd ones name only one broker, as most users do.
    pub(crate) fn urls(&self, seed: u64) -> [String; 3] {
        let [first, second] = self.kafka.each_ref().map(KafkaServer::addr);
        let kafka = match seed % 4 {
            1 | 2 => format!("kafka://{first}"),
            _ => format!("kafka://{first},{second}"),
        };
        [kafka, self.redis.url(), self.postgres.url()]
    }
}

/// Restarts the brokers one by one if the seed is even, and otherwise all at once.
pub(crate) fn restart_brokers(
    brokers: &mut [KafkaServer; 2],
    seed: u64,
    journal: &Journal,
) -> Result<(), Failed> {
    let mut random = SplitMix64(!seed);
    pause(random.below(35));

    for batch in brokers.chunks_mut(if seed.is_multiple_of(2) { 1 } else { 2 }) {
        // The first broker is also the controller, which the second needs for its shutdown.
        for broker in batch.iter_mut().rev() {
            journal.operation(format_args!("Kafka: stop {}", broker.addr()));
            broker.server().terminate()?;
        }

        thread::scope(|scope| {
            let starts: Vec<_> = batch
                .iter_mut()
                .map(|broker| scope.spawn(|| restart(broker)))
                .collect();
            starts
                .into_iter()
                .try_for_each(|start| start.join().expect("no panic"))
        })?;
        journal.operation("Kafka: all brokers are up");
        pause(3 + random.below(5));
    }
    Ok(())
}

/// Moves busy slots to a new master, and on to another before it removes the new one. Failovers come in between.
pub(crate) fn change_masters(cluster: &mut RedisCluster, seed: u64, journal: &Journal) -> Result<(), Failed> {
    let mut random = SplitMix64(seed.reverse_bits());
    let [source, heir, failing] = [(); 3].map(|()| random.below(3) as usize);
    let mut masters = [0, 1, 2];
    // A slot must rest for a request timeout before it moves again.
    let mut announce = |operation: &str| {
        pause(5 + random.below(10));
        journal.operation(format_args!("Redis: {operation}"));
    };

    announce(&format!("add a master, with slots of shard {source}"));
    let added = cluster.add_master()?;
    let keys = cluster.node(source).command(&["KEYS", "*"])?;
    let slots = keys.items().iter().map(|key| cluster.slot(&key.text()));
    let slots = slots.collect::<io::Result<BTreeSet<_>>>()?;
    for &slot in &slots {
        cluster.move_slot(slot, source, added)?;
    }

    announce(&format!("fail over shard {failing}"));
    masters[failing] = cluster.replica_of(failing);
    promote(cluster, masters[failing])?;

    announce(&format!(
        "remove that master, and give its {} slots to shard {heir}",
        slots.len()
    ));
    for &slot in &slots {
        cluster.move_slot(slot, added, masters[heir])?;
    }
    wait_for_agreement(cluster)?;
    cluster.remove_master(added)?;

    announce(&format!("fail back shard {failing}"));
    promote(cluster, failing)
}

fn restart(broker: &mut KafkaServer) -> io::Result<()> {
    let Err(error) = broker.server().restart() else {
        return Ok(());
    };
    // On an overloaded machine, the broker may still be starting.
    poll(180, || TcpStream::connect(broker.addr()).map(drop)).or(Err(error))
}

fn promote(cluster: &RedisCluster, replica: usize) -> Result<(), Failed> {
    wait_for_agreement(cluster)?;
    let node = cluster.node(replica);

    // On a busy machine, Redis may give up a failover, so it is requested again.
    poll(10, || {
        let reply = node.command(&["CLUSTER", "FAILOVER"]);
        poll(12, || match node.role() {
            Ok(role) if role.is_master => Ok(()),
            role => Err(format!("no failover: {reply:?}, {role:?}")),
        })
    })?;
    wait_for_agreement(cluster)
}

/// Waits until all nodes name the same master for each slot.
fn wait_for_agreement(cluster: &RedisCluster) -> Result<(), Failed> {
    poll(60, || {
        let mut views = BTreeSet::new();
        for node in cluster.nodes().iter().filter(|node| node.pid().is_some()) {
            let ranges = node.command(&["CLUSTER", "SLOTS"])?;
            // A range starts with its first slot, its last slot and its master.
            let view: Vec<_> = ranges.items().iter().map(|range| &range.items()[..3]).collect();
            views.insert(format!("{view:?}"));
        }

        match views.len() {
            1 => Ok(()),
            _ => Err("the nodes of Redis disagree about the slots".into()),
        }
    })
}

/// Repeats `step` every second until it succeeds, at most `attempts` times.
fn poll<T, E>(attempts: u32, step: impl Fn() -> Result<T, E>) -> Result<T, E> {
    for _ in 1..attempts {
        match step() {
            Ok(value) => return Ok(value),
            Err(_) => pause(1),
        }
    }
    step()
}
