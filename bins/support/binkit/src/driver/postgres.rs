//! PostgreSQL.

use backends::{Config, Postgres, Storage};
use bench::{Durability, Label, Rng, Survives};

use crate::{Ceiling, Part, Runtime, Target, driver::Driver};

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
        let select = BareSelect(target.block_on(Postgres::connect(target.server()?))?);
        let label = Label::new("server", "bare SELECT on the same server");
        crate::alone(run, label, select).map(Some)
    }
}

/// A `SELECT` that does no work.
struct BareSelect(Postgres);

impl Part for BareSelect {
    type Input = ();

    fn input(&self, _: &mut Rng) {}

    async fn op(&self, (): &()) -> bool {
        self.0.query("bare", "SELECT 1", &[]).await.is_ok()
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
