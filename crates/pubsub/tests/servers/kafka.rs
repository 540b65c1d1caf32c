//! Behaviour specific to Kafka: foreign records, new topics, killed members of groups, and killed brokers.

#[cfg(feature = "kafka")]
use testkit::KafkaServer;
use testkit::{Backend, Setup, Suite, Trials};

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
    let shared = [
        "others_read_a_cloud_event",
        "records_of_others_are_read",
        "a_longer_prefix_is_another_bus",
        "a_cloud_event_of_others_keeps_its_type",
        "a_header_may_be_named_in_any_bytes",
        "records_without_an_id_have_one_each",
        "a_key_can_be_removed",
        "a_compressed_topic_is_read",
        "messages_are_compressed",
        "what_is_too_large_together_goes_in_parts",
        "a_topic_that_cannot_be_made_fails_alone",
        "names_that_kafka_takes_for_the_same_are_told",
        "subscribing_makes_no_topic",
        "a_topic_made_anew_is_read_from_its_beginning",
        "a_new_first_token_is_found",
        "a_new_topic_is_read_from_its_beginning",
        "a_group_finds_a_topic_in_place_of_another",
        "what_waits_behind_a_newer_message_is_no_part_of_a_position",
        "partitions_that_are_new_are_read",
        "a_subscriber_that_stands_still_takes_nothing_of_new_topics",
        "messages_without_a_subscriber_stop_coming",
        "what_is_no_longer_kept_is_told",
        "a_few_under_way_are_enough",
        "a_group_begins_once",
        "a_group_has_offsets_from_its_first_message_on",
        "a_group_that_was_away_misses_nothing",
        "what_is_deleted_before_a_group_reads_it_is_told",
        "a_closed_bus_hands_out_no_more_jobs",
        "a_member_may_be_silent_for_long",
        "a_killed_member_loses_nothing",
        "a_member_that_joins_takes_over_without_repeating",
    ];

    let own = ["a_killed_broker_loses_nothing", "what_may_not_be_read_is_told"];
    Suite::new(shared.to_vec(), |case| case)
        .on(Backend::Kafka, kafka())
        .on(Backend::KafkaCluster, kafka())
        // This test creates many topics.
        .and(Suite::new(vec!["few_unwanted_messages_come"], |case| case).on(Backend::Kafka, kafka()))
        .and(Suite::new(own.to_vec(), |case| case).on(Backend::KafkaCluster, own_brokers()))
        .deadline(std::time::Duration::from_secs(600))
        .into()
}

#[cfg(feature = "kafka")]
fn kafka() -> Setup<&'static str> {
    Setup::asynchronous(async |case: &&str, target| match *case {
        "others_read_a_cloud_event" => records::written(target).await,
        "a_longer_prefix_is_another_bus" => records::of_another_bus(target).await,
        "records_of_others_are_read" => records::read(target).await,
        "a_cloud_event_of_others_keeps_its_type" => records::typed(target).await,
        "a_header_may_be_named_in_any_bytes" => records::named_in_bytes(target).await,
        "records_without_an_id_have_one_each" => records::numbered(target).await,
        "a_key_can_be_removed" => records::removed(target).await,
        "messages_are_compressed" => given::packed(target).await,
        "a_compressed_topic_is_read" => given::compressed(target).await,
        "what_is_too_large_together_goes_in_parts" => given::tight(target).await,
        "a_topic_that_cannot_be_made_fails_alone" => given::impossible(target).await,
        "names_that_kafka_takes_for_the_same_are_told" => given::alike(target).await,
        "subscribing_makes_no_topic" => given::awaited(target).await,
        "a_topic_made_anew_is_read_from_its_beginning" => given::renewed(target).await,
        "what_may_not_be_read_is_told" => given::forbidden(target).await,
        "a_new_topic_is_read_from_its_beginning" => topics::found_by_another(target).await,
        "a_group_finds_a_topic_in_place_of_another" => topics::replaced(target).await,
        "what_waits_behind_a_newer_message_is_no_part_of_a_position" => readers::conflated(target).await,
        "partitions_that_are_new_are_read" => readers::grown(target).await,
        "a_subscriber_that_stands_still_takes_nothing_of_new_topics" => readers::paused(target).await,
        "messages_without_a_subscriber_stop_coming" => readers::left(target).await,
        "a_new_first_token_is_found" => topics::found(target).await,
        "few_unwanted_messages_come" => topics::tight(target).await,
        "what_is_no_longer_kept_is_told" => topics::expired(target).await,
        "a_few_under_way_are_enough" => records::few_under_way(target).await,
        "a_group_begins_once" => members::first(target).await,
        "a_group_has_offsets_from_its_first_message_on" => members::begun(target).await,
        "a_group_that_was_away_misses_nothing" => members::away(target).await,
        "what_is_deleted_before_a_group_reads_it_is_told" => members::late(target).await,
        "a_closed_bus_hands_out_no_more_jobs" => members::closed(target).await,
        "a_member_may_be_silent_for_long" => members::patient(target).await,
        "a_killed_member_loses_nothing" => members::killed(target).await,
        "a_member_that_joins_takes_over_without_repeating" => members::joined(target).await,
        "a_killed_broker_loses_nothing" => outages::killed(target).await,
        unknown => Err(format!("no case {unknown}").into()),
    })
}

#[cfg(feature = "kafka")]
fn own_brokers() -> Setup<&'static str> {
    kafka().at(KafkaServer::find())
}

#[cfg(not(feature = "kafka"))]
fn kafka() -> Setup<&'static str> {
    Setup::not_compiled("kafka")
}

#[cfg(not(feature = "kafka"))]
fn own_brokers() -> Setup<&'static str> {
    kafka()
}
