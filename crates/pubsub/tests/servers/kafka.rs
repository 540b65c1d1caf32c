//! Behaviour specific to Kafka: foreign records, new topics, killed members of groups, and killed brokers.

use testkit::{Backend, KafkaServer, Test, Trials, tests};

#[cfg(feature = "kafka")]
mod brokers;
#[cfg(feature = "kafka")]
pub(crate) mod clean;
#[cfg(feature = "kafka")]
mod given;
#[cfg(feature = "kafka")]
pub(crate) mod members;
#[cfg(feature = "kafka")]
mod outages;
#[cfg(feature = "kafka")]
mod readers;
#[cfg(feature = "kafka")]
mod records;
#[cfg(feature = "kafka")]
mod topics;

pub(crate) fn trials() -> Trials {
    let setup = || Test::setup_if(cfg!(feature = "kafka"), "kafka");

    let shared = tests![
        #[cfg(feature = "kafka")]
        |test, url| testkit::block_on_cores(test(url))?;
        records::others_read_a_cloud_event,
        records::records_of_others_are_read,
        records::a_longer_prefix_is_another_bus,
        records::a_cloud_event_of_others_keeps_its_type,
        records::a_header_may_be_named_in_any_bytes,
        records::records_without_an_id_have_one_each,
        records::a_key_can_be_removed,
        given::a_compressed_topic_is_read,
        given::messages_are_compressed,
        given::what_is_too_large_together_goes_in_parts,
        given::a_topic_that_cannot_be_made_fails_alone,
        given::names_that_kafka_takes_for_the_same_are_told,
        given::subscribing_makes_no_topic,
        given::a_topic_made_anew_is_read_from_its_beginning,
        topics::a_new_first_token_is_found,
        topics::a_new_topic_is_read_from_its_beginning,
        topics::a_group_finds_a_topic_in_place_of_another,
        readers::what_waits_behind_a_newer_message_is_no_part_of_a_position,
        readers::partitions_that_are_new_are_read,
        readers::messages_without_a_subscriber_stop_coming,
        topics::what_is_no_longer_kept_is_told,
        records::a_few_under_way_are_enough,
        members::a_group_begins_once,
        members::a_group_with_another_assignor_fails_health_until_it_is_free,
        members::an_existing_group_is_taken_over_by_its_id,
        members::a_group_has_offsets_from_its_first_message_on,
        members::a_group_that_was_away_misses_nothing,
        members::what_is_deleted_before_a_group_reads_it_is_told,
        members::a_closed_bus_hands_out_no_more_jobs,
        members::a_member_may_be_silent_for_long,
        members::partitions_that_a_full_member_gave_up_are_read_when_they_return,
        members::a_killed_member_loses_nothing,
        members::a_member_that_joins_takes_over_without_repeating,
    ];
    // This test creates many topics.
    let on_one_broker = tests![
        #[cfg(feature = "kafka")]
        |test, url| testkit::block_on_cores(test(url))?;
        topics::few_unwanted_messages_come,
    ];
    let slow = tests![
        #[cfg(feature = "kafka")]
        |test, url| testkit::block_on_cores(test(url))?;
        readers::a_subscriber_that_stands_still_takes_nothing_of_new_topics,
    ]
    .on(Backend::Kafka, setup())
    .on(Backend::KafkaCluster, setup());
    let own = tests![
        #[cfg(feature = "kafka")]
        |test, jars| testkit::block_on_cores(test(jars))?;
        outages::a_killed_broker_loses_nothing,
        given::what_may_not_be_read_is_told,
    ];

    shared
        .on(Backend::Kafka, setup())
        .on(Backend::KafkaCluster, setup())
        .and(on_one_broker.on(Backend::Kafka, setup()))
        .and(slow.extended())
        .and(own.on(Backend::KafkaCluster, setup().at(KafkaServer::find())))
        .deadline(std::time::Duration::from_secs(600))
        .into()
}
