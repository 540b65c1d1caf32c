//! Read models on Kafka: relays that end at any point, and readers that start at any position.

use std::time::Duration;

use testkit::{Backend, KafkaServer, Setup, Suite, Trials};

mod losses;
mod relayed;
mod relays;
mod topic;

enum Case {
    Own(&'static str),
    /// A case of the contract.
    Shared(cqrs::conformance::Case),
}

const OWN: [&str; 5] = [
    "relays_that_end_anywhere_lose_and_double_nothing",
    "a_reader_begins_anywhere",
    "what_the_brokers_deleted_is_told",
    "a_topic_that_does_not_fit_is_refused",
    "events_in_the_places_of_lost_ones_are_noticed",
];
const AWAY: &str = "what_comes_while_a_broker_is_away_comes_afterwards";

pub(crate) fn trials() -> Trials {
    let name = |case: &Case| match case {
        Case::Own(name) => *name,
        Case::Shared(case) => case.name,
    };

    let own = || Suite::new(OWN.map(Case::Own).into(), name);
    let shared = relayed::cases().into_iter().map(Case::Shared).collect();

    own()
        .on(Backend::Kafka, kafka())
        .on(Backend::KafkaCluster, kafka())
        .and(Suite::new(shared, name).on(Backend::Kafka, kafka()))
        .and(Suite::new(vec![Case::Own(AWAY)], name).on(Backend::Kafka, kafka().at(KafkaServer::find())))
        // A new broker takes long to start on a busy machine.
        .deadline(Duration::from_secs(300))
        .into()
}

fn kafka() -> Setup<Case> {
    Setup::compiled(|case: &Case, url| {
        // Needs several threads, because a delayed append in memory blocks some of them.
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(8)
            .enable_all()
            .build()?;

        runtime.block_on(async {
            match case {
                Case::Shared(case) => relayed::run(case, url).await,
                Case::Own("relays_that_end_anywhere_lose_and_double_nothing") => relays::end(url).await,
                Case::Own("a_reader_begins_anywhere") => relays::anywhere(url).await,
                Case::Own(AWAY) => relays::away(url).await,
                Case::Own("what_the_brokers_deleted_is_told") => relays::deleted(url).await,
                Case::Own("events_in_the_places_of_lost_ones_are_noticed") => losses::replaced(url).await,
                Case::Own(_) => relays::refused(url).await,
            }
        })
    })
}
