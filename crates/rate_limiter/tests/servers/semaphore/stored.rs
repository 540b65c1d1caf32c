//! Reads and changes what a server has stored for [`KEY`], to simulate what a test cannot do to a shared server.

use backends::{__private::postgres::tokio_postgres::types::Type, Storage};

use super::{Fixture, KEY, Outcome};

pub(super) async fn exists(fixture: &Fixture) -> Outcome<bool> {
    let sql = "SELECT FROM patterns.semaphores1 WHERE name = $1";
    run(fixture, "return redis.call('EXISTS', KEYS[1])", sql).await
}

/// Has the effect of a failover to a replica that is behind.
pub(super) async fn delete(fixture: &Fixture) -> Outcome {
    let sql = "DELETE FROM patterns.semaphores1 WHERE name = $1 RETURNING 1";
    assert!(run(fixture, "return redis.call('DEL', KEYS[1])", sql).await?);
    Ok(())
}

/// Moves the times of the key's only ticket ahead, which is the same to the server.
pub(super) async fn set_clock_back_by_a_day(fixture: &Fixture) -> Outcome {
    let lua = "local id, limit, lease, ends = struct.unpack('>c16ddd', redis.call('GET', KEYS[1]))
        redis.call('SET', KEYS[1], struct.pack('>c16ddd', id, limit, lease, ends + 86400000), 'PX', 86400000)
        return 1";
    let sql = "UPDATE patterns.semaphores1 SET ends = ends + 86400000, tickets[1].ends = ends + 86400000
        WHERE name = $1 RETURNING 1";
    assert!(run(fixture, lua, sql).await?);
    Ok(())
}

/// Runs the script or the statement, and returns whether it has found the key.
async fn run(fixture: &Fixture, lua: &str, sql: &str) -> Outcome<bool> {
    match &fixture.backend().await?.storages()[0] {
        Storage::Redis(server) => {
            let mut command = redis::cmd("EVAL");
            command
                .arg(lua)
                .arg(1)
                .arg(format!("semaphore1:{}:{KEY}", fixture.name));
            Ok(command.query_async(&mut server.connection()?).await?)
        }
        Storage::Postgres(server) => {
            let rows = server.query("test", sql, &[(&fixture.name, Type::TEXT)]).await?;
            Ok(!rows.is_empty())
        }
        other => Err(format!("{other:?} is no server").into()),
    }
}
