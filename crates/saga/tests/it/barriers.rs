//! The error of an effect keeps its meaning behind a barrier, and a barrier's own failure is no refusal.

use std::time::Duration;

use saga::{Barrier, HandlerError, Key, RetryClass};

const MINUTE: Duration = Duration::from_mins(1);
const KEY: Key<'static> = Key {
    saga: "order",
    step: "charge",
    is_undo: false,
};

/// Creates an error of each class.
const ERRORS: [fn() -> HandlerError; 6] = [
    || HandlerError::transient("lost"),
    || HandlerError::transient("429").with_retry_after(MINUTE),
    || HandlerError::not_sent("the circuit is open", MINUTE),
    || HandlerError::not_sent("the circuit is open", MINUTE).after_effect(),
    || HandlerError::permanent("declined"),
    || HandlerError::permanent("no receipt").after_effect(),
];

#[track_caller]
fn assert_same(found: &HandlerError, expected: &HandlerError) {
    assert_eq!(
        (found.class(), found.to_string()),
        (expected.class(), expected.to_string())
    );
}

#[test]
fn a_barrier_in_memory_returns_the_error_of_an_effect_unchanged() {
    for error in ERRORS {
        let barrier = Barrier::new();
        assert_same(&barrier.act(KEY, || Err(error())).unwrap_err(), &error());

        barrier.act(KEY, || Ok(())).unwrap();
        assert_same(&barrier.undo(KEY, |()| Err(error())).unwrap_err(), &error());
    }
}

#[test]
fn a_step_that_arrives_after_its_compensation_is_refused() {
    let barrier = Barrier::new();
    barrier.undo(KEY, |()| Ok(())).unwrap();

    assert_eq!(
        barrier.act(KEY, || Ok(())).unwrap_err().class(),
        RetryClass::Refused
    );
}

#[cfg(feature = "rusqlite-0_39")]
mod disk {
    use saga::{connection::Disk, rusqlite_0_39::DiskBarrier};
    use testkit::Scratch;

    use super::*;

    #[tokio::test]
    async fn a_barrier_returns_the_error_of_an_effect_unchanged() {
        let scratch = Scratch::new().unwrap();
        let disk = Disk::open(scratch.path()).await.unwrap();

        for (index, error) in ERRORS.into_iter().enumerate() {
            let barrier = DiskBarrier::open(disk.clone(), &index.to_string()).await.unwrap();
            let acted = barrier.act::<()>(KEY, move |_| Ok(Err(error()))).await;
            assert_same(&acted.unwrap_err(), &error());

            barrier.act(KEY, |_| Ok(Ok(()))).await.unwrap();
            let undone = barrier.undo(KEY, move |_, ()| Ok(Err(error()))).await;
            assert_same(&undone.unwrap_err(), &error());
        }
    }

    #[tokio::test]
    async fn a_step_and_its_refund_apply_once_although_their_effects_end_the_transaction() {
        const PAY: &str = "INSERT INTO payments VALUES (500)";
        // The last one is an ignored error after which SQLite has rolled back.
        let endings = [
            "COMMIT",
            "ROLLBACK",
            "INSERT OR ROLLBACK INTO payments VALUES (NULL)",
        ];

        for ending in endings {
            let scratch = Scratch::new().unwrap();
            let disk = Disk::open(scratch.path()).await.unwrap();
            let barrier = DiskBarrier::open(disk.clone(), "bank").await.unwrap();
            disk.migrate("bank", &["CREATE TABLE payments (cents INTEGER NOT NULL)"])
                .await
                .unwrap();
            let payments = async || -> i64 {
                let count = "SELECT count(*) FROM payments";
                disk.read("count", |db| db.query_row(count, [], |row| row.get(0)))
                    .await
                    .unwrap()
            };

            let careless = barrier.act(KEY, move |db| {
                db.execute_batch(PAY)?;
                let _ = db.execute_batch(ending);
                Ok(Ok(7))
            });
            careless.await.unwrap_err();
            let repeated = barrier.act(KEY, |db| db.execute_batch(PAY).map(|()| Ok(7))).await;
            assert_eq!((repeated.unwrap(), payments().await), (7, 1), "{ending}");

            let careless = barrier.undo(KEY, move |db, _: i32| {
                db.execute_batch(PAY)?;
                let _ = db.execute_batch(ending);
                Ok(Ok(()))
            });
            careless.await.unwrap_err();
            barrier
                .undo(KEY, |db, _: i32| db.execute_batch(PAY).map(Ok))
                .await
                .unwrap();
            assert_eq!(payments().await, 2, "{ending}");
        }
    }

    #[tokio::test]
    async fn an_unreadable_response_and_a_closed_disk_are_no_refusals() {
        let scratch = Scratch::new().unwrap();
        let disk = Disk::open(scratch.path()).await.unwrap();
        let barrier = DiskBarrier::open(disk.clone(), "bank").await.unwrap();
        barrier.act(KEY, |_| Ok(Ok("x".repeat(2 << 20)))).await.unwrap();

        let repeated = barrier.act(KEY, |_| Ok(Ok(7_u32))).await.unwrap_err();
        let undone = barrier.undo(KEY, |_, _: u32| Ok(Ok(()))).await.unwrap_err();
        disk.close().await;
        let closed = barrier.act(KEY, |_| Ok(Ok(()))).await.unwrap_err();

        for error in [repeated, undone, closed] {
            assert_eq!(error.class(), RetryClass::Transient);
            assert!(error.to_string().len() < 400);
        }
    }
}
