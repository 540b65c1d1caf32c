//! Rows in a table: what a load sees, and the timestamps and floors of writes.

use testkit::{Backend, Setup, Suite, Trials};

pub(crate) fn trials() -> Trials {
    let cases = vec![
        "rows_come_back_with_the_version_that_the_database_keeps",
        "what_a_write_leaves_is_known",
        "deletes_leave_nothing_to_load",
        "timestamps_differ_in_many_tasks",
        "a_clock_set_back_loses_no_write",
        "an_older_write_loses_and_what_is_kept_may_be_cached",
        "writes_of_one_microsecond_are_both_in_doubt",
        "a_write_that_arrives_twice_is_one",
        "a_write_whose_answer_was_lost_has_left_its_floor",
        "timestamps_that_are_no_version_are_corrupt",
        "values_that_cannot_be_decoded_are_corrupt",
        "loads_tell_whether_they_may_lag",
        "every_consistency_reads_and_writes",
        "too_few_replicas_are_an_error_by_the_consistency_that_was_chosen",
        "many_rows_are_written_at_once",
        "bad_names_tables_and_keys_are_refused",
        "a_table_that_vanished_is_an_error_with_a_floor",
        "a_closed_source_says_so",
        "a_table_of_ones_own_is_a_source",
    ];

    Suite::new(cases, |case| case)
        .on(Backend::Scylla, cql())
        .on(Backend::ScyllaCluster, cql())
        .deadline(std::time::Duration::from_secs(120))
        .into()
}

#[cfg(not(feature = "scylla"))]
fn cql() -> Setup<&'static str> {
    Setup::not_compiled("scylla")
}

#[cfg(feature = "scylla")]
fn cql() -> Setup<&'static str> {
    Setup::compiled(|case: &&str, url| {
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
        runtime.block_on(cases::run(case, url))
    })
}

#[cfg(feature = "scylla")]
#[expect(unreachable_pub, reason = "it is an example for a library")]
#[path = "../../src/scylla/own_table.rs"]
mod own_table;

#[cfg(feature = "scylla")]
#[expect(clippy::unwrap_used, reason = "a test may fail by panicking")]
mod cases;
