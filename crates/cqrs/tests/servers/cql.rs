//! Tests of ScyllaDB and Cassandra alone: concurrent processes that end at any point, lost responses, and
//! restricted rights.

use std::time::Duration;

use testkit::{Backend, Setup, Suite, Trials};

use crate::keyspace;

mod guard;
mod shared;
mod single;

const CASES: [&str; 7] = [
    "a_writer_that_dies_anywhere_has_done_all_or_nothing",
    "an_answer_that_is_lost_is_found_out",
    "processes_that_write_together_lose_nothing",
    "long_streams_and_large_events_are_found_again",
    "a_role_that_may_not_create_tables_uses_existing_ones",
    "stores_of_other_names_have_events_of_their_own",
    "bad_names_are_refused",
];

pub(crate) fn trials() -> Trials {
    let cql = || {
        Setup::asynchronous(async |case: &&str, server| {
            let url = &keyspace::on(server).await?;
            match *case {
                "a_writer_that_dies_anywhere_has_done_all_or_nothing" => single::dies(url).await,
                "an_answer_that_is_lost_is_found_out" => single::loses(url).await,
                "processes_that_write_together_lose_nothing" => shared::together(url).await,
                "long_streams_and_large_events_are_found_again" => shared::long(url).await,
                "a_role_that_may_not_create_tables_uses_existing_ones" => single::narrow(url).await,
                "stores_of_other_names_have_events_of_their_own" => shared::apart(url).await,
                _ => shared::refused(url).await,
            }
        })
    };

    Suite::new(CASES.to_vec(), |case| case)
        .on(Backend::Scylla, cql())
        .on(Backend::ScyllaCluster, cql())
        .deadline(Duration::from_secs(120))
        .into()
}
