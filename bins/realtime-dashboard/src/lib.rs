//! A load test of a leaderboard with millions of participants: concurrent score updates, ranks, and leaders
//! that change. Each list of leaders that is shown is compared with a count of all points. `--serve` shows
//! the leaders in a browser.
//!
//! `serve` runs a leaderboard service, and `load` reports points to it over HTTP.

mod args;
mod client;
mod drive;
mod game;
mod gate;
mod load;
mod names;
mod pages;
mod serve;
mod watch;
mod workload;

pub use args::Args;
pub use drive::drive;
