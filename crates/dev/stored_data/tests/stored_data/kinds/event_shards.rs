//! The shards of an event store: their number, which is fixed at its creation, and their locks on PostgreSQL.

use super::{event_stores::Store, reactor_ids::append};
use crate::{
    Result,
    kind::{Kind, Medium},
    site::Location,
};

/// The name of each store, and its number of shards.
const STORES: [(&str, u32); 2] = [("one-order", 1), ("four-orders", 4)];
const STREAMS: usize = 12;

pub(super) fn kinds() -> Vec<Kind> {
    vec![
        Kind::new("event_shards", "20bfd517", Medium::SERVERS, check).written_by(write),
        Kind::new("event_shard_locks", "b49eeb1d", &[Medium::Postgres], check_locks),
    ]
}

async fn write(location: &Location) -> Result {
    for (name, shards) in STORES {
        let store = cqrs::open_with_shards(&location.backend, name, shards).await?;
        for key in 0..STREAMS {
            append(&store, &key.to_string(), 1).await?;
        }
    }
    Ok(())
}

async fn check(location: &Location) -> Result {
    for (name, shards) in STORES {
        let store = cqrs::open_with_shards(&location.backend, name, 16).await?;
        assert_eq!(store.capability().shards, shards, "{name}");

        let stored = describe(&store).await?;
        assert_eq!(stored.len(), STREAMS, "{name}");
        location.assert_recorded(name, &stored)?;

        // A stream that was looked for in another shard would begin again.
        for key in 0..STREAMS {
            assert!(
                append(&store, &key.to_string(), 1).await.is_err(),
                "{key} of {name}"
            );
        }

        let new = append(&store, "new", 1).await?;
        let earlier = stored
            .iter()
            .filter(|line| line.starts_with(&format!("{}:", new.shard)));
        assert_eq!(new.number, earlier.count() as u64 + 1, "{name}");
    }
    Ok(())
}

async fn describe(store: &Store) -> Result<Vec<String>> {
    let mut lines = Vec::new();
    for shard in 0..store.capability().shards {
        for event in store.read_shard(shard, 0, 1_000).await?.iter() {
            let number = event.position().number;
            lines.push(format!("{shard}:{number} {}", event.stream()));
        }
    }
    Ok(lines)
}

/// The database of any release has both steps of the migration `cqrs-waits` once a store is opened.
async fn check_locks(location: &Location) -> Result {
    const LOCK: &str = "SELECT patterns.event_lock2('bank', ARRAY['account-alice'])";
    const NEVER_SORTS: &str =
        "SELECT 'enable_sort=off' = ANY (proconfig) FROM pg_proc WHERE proname = 'events_append_stamped1'";

    cqrs::open(&location.backend, "bank").await?;
    let postgres = location.postgres();
    let (holder, waiter) = (postgres.connection().await?, postgres.connection().await?);
    assert!(holder.query_one(NEVER_SORTS, &[]).await?.get::<_, bool>(0));

    holder.batch_execute(&format!("BEGIN; {LOCK}")).await?;
    let impatient = format!("SET LOCAL lock_timeout = '1ms'; {LOCK}");
    let refusal = waiter.batch_execute(&impatient).await.unwrap_err();
    let message = refusal
        .as_db_error()
        .ok_or("the server has not answered")?
        .message();
    assert!(message.contains("holds up the event store"), "{message}");

    holder.batch_execute("ROLLBACK").await?;
    Ok(waiter.batch_execute(LOCK).await?)
}
