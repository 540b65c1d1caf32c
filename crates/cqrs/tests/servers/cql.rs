//! Tests of ScyllaDB and Cassandra alone: concurrent processes that end at any point, lost responses, and
//! restricted rights.

use std::time::Duration;

use testkit::{Backend, Test, Trials, tests};

use crate::keyspace;

mod commit_log;
mod index;
mod shared;
mod single;

pub(crate) fn trials() -> Trials {
    let deaths = tests![
        |test, server| testkit::block_on_cores(async { test(&keyspace::shared(server).await?).await })?;
        single::a_writer_that_dies_anywhere_has_done_all_or_nothing,
        index::processes_that_sync_the_index_together_lose_nothing,
        index::a_failed_transaction_on_the_index_loses_no_entry,
    ]
    .on(Backend::Scylla, Test::setup())
    .on(Backend::ScyllaCluster, Test::setup())
    .extended();

    // The proxy stands before a single node.
    let distant = tests![
        |test, server| testkit::block_on_cores(async { test(&keyspace::shared(server).await?).await })?;
        shared::a_busy_process_lets_another_one_append,
    ]
    .on(Backend::Scylla, Test::setup());

    tests![|test, server| testkit::block_on_cores(async { test(&keyspace::shared(server).await?).await })?;
        single::an_answer_that_is_lost_is_found_out,
        shared::processes_that_write_together_lose_nothing,
        shared::long_streams_and_large_events_are_found_again,
        single::a_role_that_may_not_create_tables_uses_existing_ones,
        shared::stores_of_other_names_have_events_of_their_own,
        shared::bad_names_are_refused,
        commit_log::only_a_writer_on_a_default_cassandra_is_warned,
        commit_log::only_a_default_cassandra_with_a_single_replica_is_refused,
        index::no_plain_write_is_left_where_a_crash_would_lose_it,
        index::a_reader_repeats_no_transaction_that_the_writer_has_finished,
        index::a_read_repairs_a_gap_and_leaves_other_streams_alone,
        index::a_gap_that_the_log_has_too_is_an_error,
    ]
    .on(Backend::Scylla, Test::setup())
    .on(Backend::ScyllaCluster, Test::setup())
    .and(deaths)
    .and(distant)
    .deadline(Duration::from_secs(120))
    .into()
}
