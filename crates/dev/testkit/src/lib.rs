//! Helpers for the tests of this workspace. Services do not use them. A *trial* is one test case on one
//! backend.
//!
//! | | |
//! |---|---|
//! | [`Suite`] | runs every case on every backend as trials; a missing backend is reported, or is a failure |
//! | [`Trials`] | runs several suites in one test program |
//! | [`tests!`] | makes a suite of plain test functions |
//! | [`on_storages`] | runs a case on every storage that one string can name |
//! | [`Backend`] | the kinds of servers, their addresses, and whether a test may use them |
//! | [`RedisServer`], [`Server`] | private servers for a test: kill, freeze, restart; they end with the test |
//! | [`RedisCluster`] | private masters and replicas: kill one, cut its replicas, move a slot |
//! | [`PostgresServer`], [`PostgresStandby`] | a private primary, and a standby that can lag and be promoted |
//! | [`KafkaServer`], [`CassandraServer`] | a private broker or node, with settings of its own |
//! | [`CassandraCluster`] | three private nodes, to stop and restart |
//! | [`keyspace!`] | keyspaces on ScyllaDB and Cassandra, for one test or for a whole program |
//! | `Log`, `Recorder` | capture the log and the metrics of one test; they need the feature `telemetry` |
//! | [`Browser`] | opens pages in Chromium, clicks and types, and reads what they show |
//! | [`Binary`] | runs a binary as a user does: exit code, output, report, Ctrl-C |
//! | [`HttpClient`] | sends requests to a service that runs as a process |
//! | [`FaultProxy`] | delays, losses, resets and refusals between a client and a server |
//! | [`RoundTrips`] | counts the round trips between clients and a server |
//! | [`cql_proxy`] | loses, fails or answers single CQL requests |
//! | [`operations`] | seeded histories of appends, failures, stops, kills and outages, and a model that checks them |
//! | [`manual`] | runs the commands that the manual gives |
//! | [`Scratch`], [`unique`] | directories and names that no other test uses |
//! | [`SplitMix64`] | random numbers that depend only on the seed |
//! | [`check_mutations`] | gives a parser damaged samples, the same ones in every run |
//! | [`answered`] | runs a handler as a web server does |
//! | [`fast_forward`], [`block_on`] | let a deliberate timeout end at once |
//! | [`eventually`] | waits for a condition, with a deadline, instead of sleeping |

mod backend;
mod binary;
mod browser;
mod cassandra;
pub mod cql_proxy;
mod fault_proxy;
mod functions;
mod handler;
mod http;
mod kafka;
mod keyspace;
#[cfg(feature = "telemetry")]
mod log;
pub mod manual;
mod mutations;
pub mod operations;
#[cfg(feature = "pages")]
pub mod pages;
mod postgres;
mod random;
#[cfg(feature = "telemetry")]
mod recorder;
mod round_trips;
mod runtime;
mod storages;
mod trials;
mod wait;

pub use backend::Backend;
pub use binary::{Binary, Ended, Report, Running};
pub use browser::{Browser, Page, Tab};
pub use cassandra::{CassandraCluster, CassandraServer};
pub use fault_proxy::{Direction, FaultProxy, Traffic};
pub use functions::Test;
pub use handler::answered;
pub use http::{HttpClient, HttpResponse};
pub use kafka::KafkaServer;
pub use launcher::{
    RedisBuilder, RedisCluster, RedisClusterBuilder, RedisServer, Reply, Role, Scratch, Server, poll,
};
pub use libtest_mimic::Failed;
#[cfg(feature = "telemetry")]
pub use log::Log;
#[cfg(feature = "telemetry")]
pub use metrics_util::debugging::DebugValue;
pub use mutations::check_mutations;
pub use postgres::{Isolation, PostgresServer, PostgresStandby, with_postgres_user};
pub use random::{SplitMix64, unique};
#[cfg(feature = "telemetry")]
pub use recorder::{Recorder, Series, Snapshot};
pub use round_trips::RoundTrips;
pub use runtime::{block_on, block_on_cores, block_on_threads, fast_forward};
pub use storages::on_storages;
pub use trials::{Setup, Suite, Trials};
pub use wait::eventually;
