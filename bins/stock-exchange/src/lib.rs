//! A stock exchange as a service, and its load tests.
//!
//! `serve` runs the service, and `bench` sends orders to it. Without a command, the binary is a load test of
//! an exchange with thousands of traders. Each order goes over a bus to the engine, and has one response.
//! Prices go back to all subscribers; a slow one gets the newest. At the end, cash and shares are counted,
//! and the journal is replayed. `--serve` shows the market in a browser.

mod args;
mod bench_service;
mod check;
mod client;
mod drive;
mod exchange_task;
mod journal;
mod prices;
mod report;
mod serve;
mod symbols;
mod warm_up;
mod workload;

pub use args::Args;
pub use drive::drive;
