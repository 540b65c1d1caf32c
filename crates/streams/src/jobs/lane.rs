//! The *lanes* of a kind. Each job is in exactly one, and a lane is sorted by the jobs' *turns*, and then by their ids.
//!
//! | lane | holds | turn |
//! |---|---|---|
//! | plain, one for each priority | jobs that start in the order in which they are due | the due time |
//! | fair, one for each priority | jobs of tenants, and retries, that can start | the place in the round robin |
//! | [`PENDING`] | jobs that join the line of their key, or a fair lane, when they are due | the due time |
//! | [`DEFERRED`] | jobs that wait for a retry, or only for their place in a fair lane | the end of that wait |
//! | [`RUNNING`] | claimed jobs | the end of the lease |
//! | [`CRASHED`] | jobs whose lease has ended | the time of that |
//! | [`LAST_CHANCE`] | the same, if one more crash makes them dead | the time of that |
//! | [`BLOCKED`] | jobs behind another one of their key | the time since when |
//! | [`DONE`], [`CANCELLED`], [`DEAD`] | jobs that have ended | the time of the end |
//!
//! The numbers are stored, and `jobs.lua` and `jobs1.sql` use the same ones.

use std::ops::RangeInclusive;

/// The number of a plain lane is its priority.
pub(crate) const PRIORITIES: RangeInclusive<u8> = 1..=9;
pub(crate) const FAIR: RangeInclusive<u8> = 10..=18;
pub(crate) const PENDING: u8 = 19;
pub(crate) const DEFERRED: u8 = 20;
pub(crate) const RUNNING: u8 = 21;
pub(crate) const CRASHED: u8 = 22;
pub(crate) const LAST_CHANCE: u8 = 23;
pub(crate) const DONE: u8 = 24;
pub(crate) const CANCELLED: u8 = 25;
pub(crate) const BLOCKED: u8 = 26;
pub(crate) const DEAD: u8 = 27;
pub(crate) const ALL: RangeInclusive<u8> = 1..=DEAD;

pub(crate) const fn fair(priority: u8) -> u8 {
    *FAIR.start() - 1 + priority
}

/// Whether the jobs of a lane whose turn lies in the future count as scheduled.
pub(crate) fn has_scheduled(lane: u8) -> bool {
    PRIORITIES.contains(&lane) || lane == PENDING
}

pub(crate) const fn has_ended(lane: u8) -> bool {
    matches!(lane, DONE | CANCELLED | DEAD)
}
