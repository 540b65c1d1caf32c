//! Requests of a stream to its servers, and the effects of server and network failures.

use std::time::Duration;

use streams::backend::BoxFuture;
use testkit::{Backend, Failed, KafkaServer, Setup, Suite, Trials};

mod kafka;
mod redis;
mod relay;

/// A case receives the URL of a server, or the path of a server program.
type Case = (&'static str, fn(String) -> BoxFuture<'static, Result<(), Failed>>);

pub(crate) fn trials() -> Trials {
    let setup = || Setup::asynchronous(async |case: &Case, at: &str| case.1(at.to_owned()).await);
    let suite = |cases: &[Case]| Suite::new(cases.to_vec(), |case| case.0);

    // These cases take the longest, so they start first.
    suite(&kafka::OWN)
        .on(Backend::Kafka, setup().at(KafkaServer::find()))
        .and(suite(&kafka::CASES).on(Backend::Kafka, setup()))
        .and(suite(&redis::CASES).on_own_redis(setup))
        .and(suite(&relay::TO_KAFKA).on(Backend::Postgres, setup().also_needs(Backend::Kafka)))
        .and(suite(&relay::TO_REDIS).on(Backend::Postgres, setup().also_needs(Backend::Redis)))
        // Brokers may start slowly on a busy machine.
        .deadline(Duration::from_secs(180))
        .into()
}
