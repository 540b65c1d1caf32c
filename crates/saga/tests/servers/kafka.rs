//! Tests of the Kafka log alone: its requests, and what it stores.

use std::{sync::Arc, time::Duration};

use backends::{Config, Kafka};
use saga::{KafkaLog, backend::BoxFuture};
use testkit::{Backend, Failed, KafkaServer, Setup, Suite, Trials};

use crate::processes;

pub(crate) mod kills;
mod servers;
mod topics;

struct Trial {
    name: &'static str,
    /// Gets the URL of a server, or the directory of the server program.
    run: Box<dyn Fn(String) -> BoxFuture<'static, Result<(), Failed>> + Send + Sync>,
}

pub(crate) fn trials() -> Trials {
    let takeover = trial("whatever_a_dead_process_left_another_one_finishes", taken_over);
    let shared = [
        trial("sagas_of_a_process_that_is_killed_are_finished", kills::finished),
        trial(
            "a_process_that_starts_after_a_deletion_has_the_same_sagas",
            topics::compacted,
        ),
        trial("records_of_others_are_named", topics::damaged),
        trial("a_topic_that_would_lose_sagas_is_refused", topics::foreign),
        trial("records_that_another_client_deletes_are_missed", topics::gone),
        trial("a_removed_log_opens_again_empty", topics::reopened),
        trial("all_that_was_left_is_finished_and_forgotten", recovered),
    ];

    let own = vec![trial(
        "neither_a_refusal_nor_the_end_of_a_broker_loses_a_saga",
        servers::killed,
    )];
    let setup = || Setup::asynchronous(async |trial: &Trial, at: &str| (trial.run)(at.to_owned()).await);
    let shared = Suite::new(shared.into(), |trial| trial.name)
        .on(Backend::Kafka, setup())
        .on(Backend::KafkaCluster, setup());
    let takeover = Suite::new(vec![takeover], |trial| trial.name)
        .on(Backend::Kafka, setup())
        .on(Backend::KafkaCluster, setup())
        .extended();

    // The longest case begins first.
    Suite::new(own, |trial| trial.name)
        .on(Backend::Kafka, setup().at(KafkaServer::find()))
        .and(takeover)
        .and(shared)
        // Brokers may start on a busy machine.
        .deadline(Duration::from_secs(180))
        .into()
}

fn trial<F>(name: &'static str, run: fn(String) -> F) -> Trial
where
    F: Future<Output = Result<(), Failed>> + Send + 'static,
{
    Trial {
        name,
        run: Box::new(move |at| Box::pin(run(at))),
    }
}

async fn taken_over(url: String) -> Result<(), Failed> {
    let name = testkit::unique("saga");
    let first = open(&url, &name).await?;
    let other = open(&url, &name).await?;
    processes::taken_over(first, other.clone()).await?;
    Ok(other.remove().await?)
}

async fn recovered(url: String) -> Result<(), Failed> {
    let log = open(&url, &testkit::unique("saga")).await?;
    processes::recovered(log.clone()).await?;
    Ok(log.remove().await?)
}

async fn connect(url: &str) -> Result<Arc<Kafka>, Failed> {
    Ok(Arc::new(Kafka::connect(&Config::parse(url)?).await?))
}

async fn open(url: &str, name: &str) -> Result<KafkaLog, Failed> {
    Ok(KafkaLog::open(connect(url).await?, name).await?)
}
