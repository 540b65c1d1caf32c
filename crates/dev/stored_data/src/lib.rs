//! The archives with the data that each release has stored. README.md says what they cover.
//!
//! This library has what two test programs share: `tests/stored_data` of this package opens the data with the
//! libraries, and `tests/cli/stored.rs` of `patterns` opens them with the command.
//!
//! # An archive
//!
//! | in an archive | content |
//! |---|---|
//! | `disk/`, `redis.aof`, `postgres.sql` | sagas, barriers, events, reactors, streams, inboxes, jobs, links, logins and notifications. On the servers also limits, plans, semaphores and caches, and on Redis filters, circuits and a leaderboard |
//! | `filters/`, `local-*`, `bloom-filter.json` | filters, as files and as directories |
//! | `frames/`, `published` | messages between processes |
//! | `exchange.journal` | the journal of an exchange |
//! | `reports/`, `shop/`, `cache-filter/` | what the command wrote |
//! | `notification-service/`, `unsubscribe-link` | the directory of that service, and a link from one of its mails |
//! | `cookies/`, `missed-run/` | the cookies of the stored logins, and the time of the run that a schedule has missed |
//! | `job-lists/` | what the command listed of the jobs in `disk/` |
//! | `redis-history` | the replication id of the Redis on which the filters were built |
//! | `told/`, `ids/`, `text-ids` | what the release itself read from its data, and the ids that it derived |
//! | `commit`, `written` | the release, and the time in Unix seconds |
//!
//! # How long the data last
//!
//! | data | last until |
//! |---|---|
//! | the windows of limits, except monthly ones | the end of the 365-day window in which they were written: 2027-12-18 for the archives up to 0.3.0 |
//! | the stale value of a `SimpleCache` | a year after it was written: 2027-12-29 to 2028-01-10 for those archives |
//! | the times of a schedule | 400 days after they were written |
//! | buckets, circuits, pauses, deadlines, claims, permits, logins, delayed jobs, receipts of migrated plans and monthly windows | about a century after they were written |
//! | all others | a millennium, or without an end |
//!
//! Trials of the first three rows are listed as ignored from that day on, with the date as the reason. Only the
//! archive of a newer release covers these formats then. To see what will be skipped, set
//! `STORED_DATA_NOW=2028-01-01T00:00:00Z`.

mod gateway;
mod release;
pub mod reports;

pub use gateway::Gateway;
pub use release::{ARCHIVES, COMMITS, NEXT, Release, archives, copy_directory, pack};
