//! PostgreSQL.

use backends::{Config, Postgres, Storage};
use bench::{Ceiling, Durability, Survives};

use crate::{
    Runtime, Target,
    driver::{
        Driver,
        select::{self, BareSelect},
    },
};

pub(super) struct PostgresDriver;

impl Driver for PostgresDriver {
    fn connect(&self, runtime: &Runtime, server: &Config) -> backends::Result<Storage> {
        runtime.block_on(Postgres::connect(server)).map(Storage::Postgres)
    }

    fn durability(&self, runtime: &Runtime, server: &Config) -> anyhow::Result<Durability> {
        const SETTINGS: &str = "SELECT current_setting('fsync'), current_setting('synchronous_commit')";

        let postgres = runtime.block_on(Postgres::connect(server))?;
        let rows = runtime.block_on(postgres.query("durability", SETTINGS, &[]));
        runtime.block_on(postgres.close());

        match rows?.first() {
            Some(row) => Ok(of_postgres(row.try_get(0)?, row.try_get(1)?)),
            None => anyhow::bail!("the server does not show its settings"),
        }
    }

    fn ceiling(
        &self,
        target: &Target,
        run: &bench::Config,
        _batch: usize,
    ) -> anyhow::Result<Option<Ceiling>> {
        let database = target.block_on(Postgres::connect(target.server()?))?;
        select::ceiling(run, database).map(Some)
    }
}

impl BareSelect for Postgres {
    async fn bare_select(&self) -> bool {
        self.query("bare", "SELECT 1", &[]).await.is_ok()
    }
}

fn of_postgres(fsync: &str, synchronous_commit: &str) -> Durability {
    match (fsync, synchronous_commit) {
        // The last commits are only in the memory of the server.
        (_, "off") => Durability::new(Survives::ProcessExit, "synchronous_commit off"),
        ("off", _) => Durability::new(Survives::ServerRestart, "fsync off"),
        _ => Durability::new(
            Survives::PowerCut,
            format!("fsync on, synchronous_commit {synchronous_commit}"),
        ),
    }
}

#[test]
fn only_a_sync_before_the_reply_survives_a_power_cut() {
    for (durability, expected) in [
        (of_postgres("on", "off"), Survives::ProcessExit),
        (of_postgres("off", "on"), Survives::ServerRestart),
        (of_postgres("on", "local"), Survives::PowerCut),
    ] {
        assert_eq!(durability.survives, expected, "{durability:?}");
    }
}
