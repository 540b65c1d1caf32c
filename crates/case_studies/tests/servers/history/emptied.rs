//! Stores whose tables `ANALYZE` has seen empty, as after a migration or a purge.
//!
//! All indexes of a tiny table look equally selective, so the planner takes the smallest. That plan must not stay while the
//! table grows.

use testkit::{Failed, PostgresServer};

use super::{
    MORE_EVENTS, check_store,
    meter::{Check, Meter},
};
use crate::examples::Outcome;

const STORES: [&str; 10] = [
    "events",
    "stream",
    "inbox",
    "jobs",
    "permits",
    "saga",
    "barrier",
    "links",
    "notifications",
    "limiter",
];

/// Deletes all rows. The indexes stay as large as they were, except for the primary keys.
const EMPTY: &str = "DO $$ DECLARE _name regclass; BEGIN
    FOR _name IN SELECT relid FROM pg_stat_user_tables WHERE relname NOT IN ('format1', 'stream_vacuum1') LOOP
        EXECUTE format('DELETE FROM %s', _name);
    END LOOP;
END $$";
const SHRINK: &str = "DO $$ DECLARE _name regclass; BEGIN
    FOR _name IN SELECT indexrelid FROM pg_stat_user_indexes JOIN pg_index USING (indexrelid) WHERE indisprimary LOOP
        EXECUTE format('REINDEX INDEX %s', _name);
    END LOOP;
END $$";

pub(super) async fn no_plan_for_an_empty_table_stays(program: &str) -> Outcome {
    let settings = ["fsync=off", "autovacuum=off"];
    let server = PostgresServer::start(program, &settings, "host all all 127.0.0.1/32 trust")?;

    let mut failures = Vec::<(&str, Failed)>::new();
    for store in STORES {
        server.sql(&format!("CREATE DATABASE {store}"))?;
        let used = Meter::on_postgres(&format!("{}/{store}", server.url()), "").await?;
        let used = used.checking(Check::Nothing);
        check_store(&used, store).await?;

        let connection = used.postgres().unwrap().connection().await?;
        let more_rows = if store == "events" { MORE_EVENTS } else { "" };
        for sql in [more_rows, EMPTY, SHRINK, "VACUUM ANALYZE"] {
            connection.batch_execute(sql).await?;
        }
        drop(connection);

        let emptied = used.for_new_name().await?.checking(Check::Emptied);
        let outcome = check_store(&emptied, store).await;
        failures.extend(outcome.err().map(|error| (store, error)));
    }

    assert!(failures.is_empty(), "{failures:?}");
    Ok(())
}
