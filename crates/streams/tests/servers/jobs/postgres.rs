//! Jobs on PostgreSQL. Each module has one concern, and this one their trials and helpers.

use backends::{Config, Postgres};
use streams::{Backend, jobs::Jobs};
use testkit::{
    Backend as Storage, Failed, PostgresServer, Test, Trials, block_on_cores, tests, with_postgres_user,
};

use super::HOUR;

mod connections;
mod costs;
mod servers;
mod transactions;
mod view;

pub(super) const TRUST: &str = "host all all 127.0.0.1/32 trust";

pub(super) fn trials() -> Trials {
    let shared = tests![|test, url| block_on_cores(test(&with_postgres_user(url)))?;
        transactions::jobs_are_committed_with_their_transaction,
        transactions::a_transaction_can_push_at_any_isolation_level,
        transactions::the_jobs_of_a_transaction_that_commits_late_run,
        transactions::an_open_transaction_with_unique_jobs_holds_up_nothing,
        connections::a_transaction_can_hold_the_last_connection,
        connections::pools_of_one_and_two_connections_run_jobs,
        connections::handlers_that_hold_all_connections_keep_their_leases,
        view::the_view_shows_each_job_and_can_be_joined,
        view::no_query_of_the_view_locks_a_job,
    ];
    let own = tests![|test, program| block_on_cores(test(program))?;
        transactions::a_commit_within_a_call_of_a_worker_keeps_its_order,
        transactions::a_transaction_on_another_database_is_refused,
        connections::a_push_wakes_a_worker_also_after_its_listener_was_terminated,
        view::a_job_that_is_no_json_does_not_fail_the_view,
        servers::the_printed_migration_is_all_that_jobs_need,
        servers::the_migration_gives_roles_the_rights_that_they_had,
        servers::the_defaults_of_a_server_weaken_nothing,
        servers::a_clock_that_is_set_back_repeats_no_time_of_a_schedule,
        costs::concurrent_pushes_share_statements,
    ];
    let slow = tests![|test, program| block_on_cores(test(program))?;
        costs::no_job_is_missed_behind_many_pushes_without_a_worker,
        costs::a_job_reads_no_more_beside_an_old_snapshot_and_wrong_statistics,
        costs::an_idle_worker_makes_few_requests,
    ];

    let own_server = || Test::setup().at(PostgresServer::find());
    shared
        .on(Storage::Postgres, Test::setup())
        .and(own.on(Storage::Postgres, own_server()))
        .and(slow.extended().on(Storage::Postgres, own_server()))
        .deadline(HOUR / 6)
        .into()
}

async fn connect(url: &str) -> streams::Result<Postgres> {
    Postgres::connect(&Config::parse(url)?).await
}

/// Opens the jobs named `name` on a new pool of `size` connections.
async fn open_on_pool(url: &str, name: &str, size: usize) -> Result<(Postgres, Jobs), Failed> {
    let separator = if url.contains('?') { '&' } else { '?' };
    let postgres = connect(&format!("{url}{separator}max_connections={size}")).await?;
    let jobs = Jobs::open(&Backend::from(postgres.clone()).unchecked(), name).await?;
    Ok((postgres, jobs))
}

/// Runs a query that returns one number.
fn number(server: &PostgresServer, sql: &str) -> u32 {
    server.sql(sql).unwrap().trim().parse().unwrap()
}

fn sorted(mut numbers: Vec<u64>) -> Vec<u64> {
    numbers.sort_unstable();
    numbers
}
