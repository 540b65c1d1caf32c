//! Redis and Valkey.

use std::collections::HashMap;

use backends::{Config, Redis, Storage};
use bench::{Ceiling, Durability, Survives};

use crate::{
    Runtime, Target,
    driver::{Driver, ceiling_or_note},
};

pub(super) struct RedisDriver;

impl Driver for RedisDriver {
    fn connect(&self, runtime: &Runtime, server: &Config) -> backends::Result<Storage> {
        runtime.block_on(Redis::connect(server)).map(Storage::Redis)
    }

    fn durability(&self, runtime: &Runtime, server: &Config) -> anyhow::Result<Durability> {
        let redis = runtime.block_on(Redis::connect(server))?;
        let mut get = redis::cmd("CONFIG");
        get.arg("GET").arg("append*");

        // The text of a refusal may name the user, so it is not passed on.
        let reply = runtime.block_on(get.query_async(&mut redis.connection()?));
        let settings: HashMap<String, String> = reply.unwrap_or_default();
        let setting = |name: &str| settings.get(name).map(String::as_str);
        Ok(of_redis(setting("appendonly"), setting("appendfsync")))
    }

    fn ceiling(&self, target: &Target, run: &bench::Config, batch: usize) -> anyhow::Result<Option<Ceiling>> {
        /// About the size of a counter or a score, in bytes.
        const PAYLOAD: usize = 16;

        let in_flight = run.concurrency.saturating_mul(batch);
        let measured = bench::__private::resp::gets(target.server()?, PAYLOAD, in_flight, batch);
        Ok(ceiling_or_note(measured))
    }
}

fn of_redis(appendonly: Option<&str>, appendfsync: Option<&str>) -> Durability {
    match (appendonly, appendfsync) {
        // A snapshot lacks the writes after it.
        (Some("no"), _) => Durability::new(Survives::ProcessExit, "appendonly no"),
        (Some("yes"), Some("always")) => Durability::new(Survives::PowerCut, "appendfsync always"),
        (Some("yes"), Some(policy @ ("everysec" | "no"))) => {
            Durability::new(Survives::ServerRestart, format!("appendfsync {policy}"))
        }
        _ => Durability::new(Survives::Unknown, "the server does not answer CONFIG GET"),
    }
}

#[test]
fn only_a_sync_before_the_reply_survives_a_power_cut() {
    for (durability, expected) in [
        (of_redis(Some("no"), Some("always")), Survives::ProcessExit),
        (of_redis(Some("yes"), Some("everysec")), Survives::ServerRestart),
        (of_redis(Some("yes"), Some("always")), Survives::PowerCut),
        (of_redis(None, None), Survives::Unknown),
    ] {
        assert_eq!(durability.survives, expected, "{durability:?}");
    }
}
