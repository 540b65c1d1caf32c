//! Every kind of stored data, with its writer and its check side by side.
//!
//! The names, keys and values in these modules are those in the archives, so they cannot change. To cover a new
//! format, add a kind that begins with the next release.

use crate::kind::Kind;

mod barriers;
mod cache_entries;
mod cache_tables;
mod circuits;
mod dead_letters;
mod event_metadata;
mod event_shards;
mod event_stores;
mod exchange_journal;
mod filter_files;
mod hosted_filters;
mod inboxes;
mod job_rows;
mod jobs;
mod leaderboards;
mod limits;
mod links;
mod logins;
mod messages;
mod notifications;
mod plans;
mod reactor_ids;
mod reactor_progress;
mod report_files;
mod saga_recovery;
mod sagas;
mod semaphores;
mod simple_cache;
mod stream_groups;
mod stream_retries;

/// Returns all kinds, in the order in which they are written.
pub(crate) fn all() -> Vec<Kind> {
    let modules = [
        filter_files::kinds,
        hosted_filters::kinds,
        // Before `cache_entries`, whose leases its invalidations would revoke.
        messages::kinds,
        cache_entries::kinds,
        cache_tables::kinds,
        simple_cache::kinds,
        limits::kinds,
        plans::kinds,
        semaphores::kinds,
        circuits::kinds,
        sagas::kinds,
        saga_recovery::kinds,
        barriers::kinds,
        event_stores::kinds,
        event_metadata::kinds,
        event_shards::kinds,
        reactor_ids::kinds,
        reactor_progress::kinds,
        stream_groups::kinds,
        stream_retries::kinds,
        dead_letters::kinds,
        inboxes::kinds,
        jobs::kinds,
        job_rows::kinds,
        links::kinds,
        logins::kinds,
        notifications::kinds,
        leaderboards::kinds,
        exchange_journal::kinds,
        report_files::kinds,
    ];
    modules.into_iter().flat_map(|kinds| kinds()).collect()
}
