//! Tests of the CQL log alone: processes that end between any two requests, existing tables, and the first
//! start.

use std::time::Duration;

use saga::backend::BoxFuture;
use testkit::{Backend, Failed, Setup, Suite, Trials};

mod proxy;
mod restarts;
mod synced;
mod tables;

/// The function gets the URL of a server.
type Case = (&'static str, fn(String) -> BoxFuture<'static, Result<(), Failed>>);

pub(crate) fn trials() -> Trials {
    let takeover: Case = ("whatever_a_dead_process_left_another_one_finishes", |url| {
        Box::pin(restarts::taken_over(url))
    });
    let deaths: Case = ("a_process_may_die_between_any_two_requests", |url| {
        Box::pin(restarts::died(url))
    });
    let everywhere: [Case; 1] = [("all_that_was_left_is_finished_and_forgotten", |url| {
        Box::pin(restarts::recovered(url))
    })];

    let single: [Case; 8] = [
        ("a_claim_stays_ambiguous_if_a_later_read_fails", |url| {
            Box::pin(restarts::cut_off_while_undecided(url))
        }),
        ("a_transaction_with_an_unknown_outcome_is_sent_once", |url| {
            Box::pin(restarts::undecided(url))
        }),
        ("a_claim_that_is_executed_twice_wins", |url| {
            Box::pin(restarts::claimed_twice(url))
        }),
        ("ids_may_be_taken_again_at_any_time", |url| {
            Box::pin(restarts::reused(url))
        }),
        (
            "tables_of_the_first_version_are_read_without_the_right_to_create",
            |url| Box::pin(tables::narrow(url)),
        ),
        ("what_was_never_begun_is_forgotten_after_a_day", |url| {
            Box::pin(tables::stray(url))
        }),
        ("a_service_starts_before_its_database", |url| {
            Box::pin(tables::later(url))
        }),
        ("bad_names_are_refused", |url| Box::pin(tables::refused(url))),
    ];

    let setup = || Setup::asynchronous(async |case: &Case, at: &str| case.1(at.to_owned()).await);
    let single = Suite::new(single.to_vec(), |case| case.0).on(Backend::Scylla, setup());
    let extended = Suite::new(vec![takeover], |case| case.0)
        .on(Backend::Scylla, setup())
        .on(Backend::ScyllaCluster, setup())
        .and(Suite::new(vec![deaths], |case| case.0).on(Backend::Scylla, setup()))
        .extended();

    let suite = Suite::new(everywhere.to_vec(), |case| case.0)
        .on(Backend::Scylla, setup())
        .on(Backend::ScyllaCluster, setup())
        .deadline(Duration::from_secs(120))
        .and(extended)
        .and(single);

    let mut trials = Trials::from(suite);
    trials.add("synced", synced::suite().into());
    trials
}
