//! A load test of a leaderboard with millions of participants: concurrent score updates, ranks, and leaders
//! that change. Each list of leaders that is shown is compared with a count of all points. `--serve` shows
//! the leaders in a browser.
//!
//! `serve` runs a leaderboard service, and `bench` reports points to it over HTTP.

mod args;
mod bench_service;
mod check;
mod client;
mod drive;
mod game;
mod gate;
mod names;
mod observations;
mod page_times;
mod pages;
mod report;
mod serve;
mod state;
mod transit;
mod watcher;
mod workload;

pub use args::Args;
pub use drive::drive;
