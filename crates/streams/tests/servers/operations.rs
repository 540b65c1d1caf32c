//! Seeded histories of consumers that fail, stop, crash and lose their server, on every backend.

use std::time::Duration;

use testkit::{
    Backend, Failed, KafkaServer, PostgresServer, RedisServer, Scratch, Setup, Suite, Trials,
    operations::{Disruption, Fault, Histories, Profile, Steady, Time},
};

mod consumers;
mod servers;

use consumers::Consumers;
use servers::{PrivateKafka, Proxied, Replicated, Shared};

/// A case receives the URL of a server, or the path of a server program.
type Run = fn(&str) -> Result<(), Failed>;

pub(crate) fn trials() -> Trials {
    let suite = |name: &'static str| Suite::new(vec![name], |name| name);
    let has_redis = cfg!(feature = "redis");
    let has_kafka = cfg!(feature = "kafka");
    let has_postgres = cfg!(feature = "postgres");

    let stops = suite("stops_and_kills_keep_all_guarantees")
        .on(Backend::Memory, setup(true, "", in_memory))
        .on(Backend::Disk, setup(cfg!(feature = "disk"), "disk", on_disk))
        .on(Backend::Redis, setup(has_redis, "redis", on_shared_server))
        .on(Backend::Valkey, setup(has_redis, "redis", on_shared_server))
        .on(Backend::RedisCluster, setup(has_redis, "redis", on_shared_server))
        .on(Backend::Kafka, setup(has_kafka, "kafka", on_shared_server))
        .on(Backend::KafkaCluster, setup(has_kafka, "kafka", on_shared_server))
        .on(
            Backend::Postgres,
            setup(has_postgres, "postgres", on_shared_server),
        );

    // Kafka keeps records for the retention of their topic.
    let bounds = suite("a_failing_key_delays_no_other_and_keeps_no_handled_record")
        .on(
            Backend::Disk,
            setup(cfg!(feature = "disk"), "disk", steady_on_disk),
        )
        .on(Backend::Redis, setup(has_redis, "redis", steady_on_shared_server))
        .on(
            Backend::Valkey,
            setup(has_redis, "redis", steady_on_shared_server),
        )
        .on(
            Backend::RedisCluster,
            setup(has_redis, "redis", steady_on_shared_server),
        )
        .on(
            Backend::Postgres,
            setup(has_postgres, "postgres", steady_on_shared_server),
        );

    let redis = |backend| setup(has_redis, "redis", on_private_redis).at(RedisServer::find(backend));
    // A broker takes half a minute to start twice.
    let is_long = |_: &&str| Histories::requested().map(drop).ok_or("the variable HISTORIES");
    let kafka = setup(has_kafka, "kafka", on_private_kafka)
        .at(KafkaServer::find())
        .gated_by(is_long);

    let rollouts =
        suite("orderly_stops_use_up_no_attempts").on(Backend::Memory, setup(true, "", with_long_calls));

    let outages = suite("restarts_and_lost_replies_keep_all_guarantees")
        .on(Backend::Redis, redis(Backend::Redis))
        .on(Backend::Valkey, redis(Backend::Valkey))
        .on(Backend::Kafka, kafka)
        .on(
            Backend::Postgres,
            setup(has_postgres, "postgres", on_private_postgres).at(PostgresServer::find()),
        );

    let failovers = suite("failovers_keep_all_guarantees").on(
        Backend::Postgres,
        setup(has_postgres, "postgres", with_standby).at(PostgresServer::find()),
    );

    stops
        .and(rollouts)
        .and(bounds)
        .and(outages)
        .and(failovers)
        .deadline(Histories::deadline())
        .into()
}

fn setup(is_compiled: bool, feature: &str, run: Run) -> Setup<&'static str> {
    if is_compiled {
        Setup::compiled(move |_, at| run(at))
    } else {
        Setup::not_compiled(feature)
    }
}

fn in_memory(url: &str) -> Result<(), Failed> {
    let profile = Profile {
        refusals: true,
        hangs: true,
        compute_time: Duration::from_millis(40),
        ..Profile::new(Time::Paused)
    };
    Histories::new(profile, 60).run(async |history| Consumers::open(history, Shared::at(url)).await)
}

fn with_long_calls(url: &str) -> Result<(), Failed> {
    let profile = Profile {
        refusals: true,
        long_calls: true,
        ..Profile::new(Time::Paused)
    };
    Histories::new(profile, 15).run(async |history| Consumers::open(history, Shared::at(url)).await)
}

fn on_disk(_: &str) -> Result<(), Failed> {
    let histories = Histories::new(in_real_time(&[]), 3).concurrency(12);
    histories.run(async |history| Consumers::open(history, Scratch::new()?).await)
}

fn on_shared_server(url: &str) -> Result<(), Failed> {
    let histories = Histories::new(in_real_time(&[]), 2).concurrency(4);
    histories.run(async |history| Consumers::open(history, Shared::at(url)).await)
}

fn steady_on_disk(_: &str) -> Result<(), Failed> {
    with_failing_key().run(async |history| Consumers::open(history, Scratch::new()?).await)
}

fn steady_on_shared_server(url: &str) -> Result<(), Failed> {
    with_failing_key().run(async |history| Consumers::open(history, Shared::at(url)).await)
}

fn with_failing_key() -> Histories {
    let steady = Steady {
        // Each of the 16 partitions has to get many records.
        items_per_tick: 24,
        ..Steady::new(Disruption::FailingKey, Duration::from_millis(1))
    };
    Histories::new(
        Profile {
            steady: Some(steady),
            ..Profile::new(Time::Real)
        },
        1,
    )
}

fn on_private_redis(program: &str) -> Result<(), Failed> {
    let histories = Histories::new(in_real_time(&[Fault::LostReplies, Fault::Restart]), 2).concurrency(4);
    histories.run(async |history| Consumers::open(history, Proxied::redis(program)?).await)
}

fn on_private_postgres(program: &str) -> Result<(), Failed> {
    let histories = Histories::new(in_real_time(&[Fault::LostReplies, Fault::Restart]), 1).concurrency(4);
    histories.run(async |history| Consumers::open(history, Proxied::postgres(program)?).await)
}

fn with_standby(program: &str) -> Result<(), Failed> {
    let histories = Histories::new(in_real_time(&[Fault::Failover]), 1).concurrency(4);
    histories.run(async |history| Consumers::open(history, Replicated::start(program)?).await)
}

fn on_private_kafka(jars: &str) -> Result<(), Failed> {
    let broker = PrivateKafka::start(jars)?;
    let histories = Histories::new(in_real_time(&[Fault::LostReplies, Fault::Restart]), 1);
    histories.run(async |history| Consumers::open(history, &broker).await)
}

fn in_real_time(faults: &[Fault]) -> Profile {
    Profile {
        refusals: true,
        compute_time: Duration::from_millis(2),
        faults: faults.to_vec(),
        ..Profile::new(Time::Real)
    }
}
