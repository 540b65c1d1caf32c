//! What the barrier of a saga's participant remembers: a step that was done, one that was undone, and one whose
//! compensation came first.

use saga::{HandlerError, HandlerResult, Key, PostgresBarrier, rusqlite_0_39::DiskBarrier};

use crate::{
    Result,
    kind::{Kind, Medium},
    site::Location,
};

const DONE: [&str; 2] = ["charged", "refunded"];
const UNDONE: [&str; 2] = ["refunded", "never"];

pub(super) fn kinds() -> Vec<Kind> {
    vec![
        Kind::new("barrier", "fb60be5", &[Medium::Disk], check_on_disk).written_by(write_on_disk),
        Kind::new("barrier", "b49eeb1d", &[Medium::Postgres], check_on_postgres)
            .written_by(write_on_postgres),
        Kind::new("step_keys", "fb60be5", &[Medium::Files], check_key_text),
    ]
}

fn key(saga: &str) -> Key<'_> {
    Key {
        saga,
        step: "charge",
        is_undo: false,
    }
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(saga: &str, result: &HandlerResult<T>) {
    let is_refused = result.as_ref().is_err_and(HandlerError::is_permanent);
    assert!(
        is_refused,
        "{saga} was charged after its compensation: {result:?}"
    );
}

async fn write_on_disk(location: &Location) -> Result {
    let barrier = DiskBarrier::open(location.disk(), "bank").await?;
    for saga in DONE {
        let charge = barrier.act(key(saga), move |_| Ok(Ok(format!("payment of {saga}"))));
        charge.await.unwrap();
    }
    for saga in UNDONE {
        barrier.undo(key(saga), |_, _: String| Ok(Ok(()))).await.unwrap();
    }
    Ok(())
}

async fn check_on_disk(location: &Location) -> Result {
    let barrier = DiskBarrier::open(location.disk(), "bank").await?;
    let charge = async |saga| {
        barrier
            .act(key(saga), |_| Ok(Ok("a new payment".to_owned())))
            .await
    };

    assert_eq!(charge("charged").await.unwrap(), "payment of charged");
    for saga in UNDONE {
        assert_refused(saga, &charge(saga).await);
    }

    let refund = barrier.undo(key("charged"), |_, payment: String| {
        assert_eq!(payment, "payment of charged");
        Ok(Ok(()))
    });
    refund.await.unwrap();
    Ok(())
}

async fn write_on_postgres(location: &Location) -> Result {
    let barrier = PostgresBarrier::open(location.postgres(), "bank").await?;
    let mut connection = location.postgres().connection().await?;
    let tx = connection.transaction().await?;

    for saga in DONE {
        barrier.act_in(&tx, key(saga), async { Ok(7) }).await.unwrap();
    }
    for saga in UNDONE {
        let refund = barrier.undo_in(&tx, key(saga), async |_: u32| Ok(()));
        refund.await.unwrap();
    }
    Ok(tx.commit().await?)
}

async fn check_on_postgres(location: &Location) -> Result {
    let barrier = PostgresBarrier::open(location.postgres(), "bank").await?;
    let connection = location.postgres().connection().await?;
    let charge = async |saga| barrier.act_in(&*connection, key(saga), async { Ok(8) }).await;

    assert_eq!(charge("charged").await.unwrap(), 7, "the stored result");
    for saga in UNDONE {
        assert_refused(saga, &charge(saga).await);
    }
    Ok(())
}

/// Other services store this text as their idempotency key.
async fn check_key_text(_: &Location) -> Result {
    let undo = Key {
        is_undo: true,
        ..key("order-17")
    };
    assert_eq!(undo.to_string(), "order-17/charge/undo");
    Ok(())
}
