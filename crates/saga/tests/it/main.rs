//! What users of sagas rely on.

#![expect(clippy::unwrap_used, reason = "a test panics when something is wrong")]

mod barriers;
mod cancels;
mod crashes;
#[cfg(feature = "rusqlite-0_39")]
mod damage;
mod doubts;
mod errors;
#[cfg(feature = "rusqlite-0_39")]
mod extended {
    mod kills;
}
mod failed_branches;
mod failures;
mod groups;
mod health;
mod interrupts;
mod leaks;
mod left;
mod log_outages;
mod logs;
mod not_sent;
mod operations;
mod orders;
mod outcomes;
mod owners;
mod parked;
mod patience;
mod postponements;
mod recovery;
mod releases;
mod retries;
mod server;
mod services;
mod slots;
mod starts;
mod textbook;
mod upkeep;
mod values;
mod wakers;
mod world;
