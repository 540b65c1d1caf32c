//! Rows in a table: what a load sees, and the timestamps and floors of writes.

use testkit::{Backend, Suite, Test, Trials, tests};

pub(crate) fn trials() -> Trials {
    let setup = || Test::setup_if(cfg!(feature = "scylla"), "scylla");
    let on_cql = |suite: Suite<Test>| {
        suite
            .on(Backend::Scylla, setup())
            .on(Backend::ScyllaCluster, setup())
    };

    let plain = tests![
        #[cfg(feature = "scylla")]
        |test, url| testkit::block_on_cores(cases::in_keyspace(url, None, test))?;
        cases::rows_come_back_with_the_version_that_the_database_keeps,
        cases::what_a_write_leaves_is_known,
        cases::deletes_leave_nothing_to_load,
        cases::timestamps_differ_in_many_tasks,
        cases::a_clock_set_back_loses_no_write,
        cases::an_older_write_loses_and_what_is_kept_may_be_cached,
        cases::writes_of_one_microsecond_are_both_in_doubt,
        cases::a_write_that_arrives_twice_is_one,
        cases::a_write_whose_answer_was_lost_has_left_its_floor,
        cases::timestamps_that_are_no_version_are_corrupt,
        cases::values_that_cannot_be_decoded_are_corrupt,
        cases::loads_tell_whether_they_may_lag,
        cases::every_consistency_reads_and_writes,
        cases::many_rows_are_written_at_once,
        cases::bad_names_tables_and_keys_are_refused,
        cases::a_table_that_vanished_is_an_error_with_a_floor,
        cases::a_closed_source_says_so,
        cases::a_table_of_ones_own_is_a_source,
        cases::a_local_filter_is_refused,
    ];
    let with_five_replicas = tests![
        #[cfg(feature = "scylla")]
        |test, url| testkit::block_on_cores(cases::in_keyspace(url, Some(5), test))?;
        cases::too_few_replicas_are_an_error_by_the_consistency_that_was_chosen,
    ];

    on_cql(plain)
        .and(on_cql(with_five_replicas))
        .deadline(std::time::Duration::from_secs(120))
        .into()
}

#[cfg(feature = "scylla")]
#[expect(unreachable_pub, reason = "it is an example for a library")]
#[path = "../../src/scylla/own_table.rs"]
mod own_table;

#[cfg(feature = "scylla")]
#[expect(clippy::unwrap_used, reason = "a test may fail by panicking")]
mod cases;
