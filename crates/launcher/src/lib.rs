//! Private servers on loopback, for tests and for load tests with faults.
//!
//! | | |
//! |---|---|
//! | [`Server`] | any server program: kill, freeze, restart; it ends with this process |
//! | [`RedisServer`] | Redis or Valkey, alone or as a replica |
//! | [`RedisCluster`] | masters and replicas: kill one, cut its replicas, move a slot |
//! | [`SharedServer`] | recognises the servers of `scripts/backends` and of the Compose files |
//! | [`Port`], [`Scratch`] | ports and directories that no other process uses |
//! | [`find`] | server programs that are installed, or that `scripts/backends` downloaded |
//! | [`poll`] | repeats a step until it succeeds, with a deadline |

mod cluster;
mod poll;
mod port;
mod programs;
mod redis;
mod reply;
mod scratch;
mod server;
mod shared;

pub use self::redis::{RedisBuilder, RedisServer, Role};
pub use self::{
    cluster::{RedisCluster, RedisClusterBuilder},
    poll::poll,
    port::Port,
    programs::{backends_home, find, is_recent},
    reply::Reply,
    scratch::Scratch,
    server::Server,
    shared::SharedServer,
};
