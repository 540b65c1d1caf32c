//! Transactions that can no longer commit, and connections that the server has ended.

use backends::{Error, ErrorKind, HandlerError, Retry};
use streams::Stream;
use testkit::Failed;

use super::{Shop, job};

const REJECTED: (ErrorKind, Retry) = (ErrorKind::Invalid, Retry::Never);
const BROKEN: (ErrorKind, Retry) = (ErrorKind::Unavailable, Retry::Ambiguous);

pub(super) async fn an_aborted_or_ended_transaction_fails_the_check(shop: &Shop) -> Result<(), Failed> {
    for ignored in ["SELECT 1 / 0", "ROLLBACK"] {
        let mut tx = shop.begin().await?;
        tx.enqueue(&[job("ann", 0)]).await?;
        let _ = tx.run(ignored).await;

        let error = tx.verify().await.unwrap_err();
        assert_eq!(class(&error), (ErrorKind::Unavailable, Retry::Safe), "{error}");
        assert!(error.message().contains("savepoint"), "{error}");
        assert!(!HandlerError::from(error).is_permanent(), "{ignored}");
    }

    // Other calls report an aborted transaction in the same way.
    let mut tx = shop.begin().await?;
    let _ = tx.run("SELECT 1 / 0").await;
    let error = tx.append(&[job("ann", 0)]).await.unwrap_err();
    assert_eq!(class(&error), (ErrorKind::Unavailable, Retry::Safe), "{error}");
    Ok(())
}

pub(super) async fn a_transaction_that_can_commit_passes_the_check(shop: &Shop) -> Result<(), Failed> {
    let mut tx = shop.begin().await?;
    tx.enqueue(&[job("ann", 0)]).await?;
    tx.verify().await?;

    tx.run("SAVEPOINT expected").await?;
    tx.run("SELECT 1 / 0").await.unwrap_err();
    tx.run("ROLLBACK TO expected").await?;

    tx.enqueue(&[job("ann", 1)]).await?;
    tx.verify().await?;
    tx.commit().await?;

    assert_eq!(shop.jobs.waiting("workers").await?, 2);
    Ok(())
}

pub(super) async fn an_idle_timeout_can_be_retried(shop: &Shop) -> Result<(), Failed> {
    let stalled = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'stalled'";
    let stall = async || {
        let mut tx = shop.begin().await?;
        tx.run("SET LOCAL application_name = 'stalled'; SET LOCAL idle_in_transaction_session_timeout = 20")
            .await?;
        while shop.number(stalled).await? > 0 {}
        Ok::<_, Failed>(tx)
    };

    let records = [job("ann", 0)];
    for error in [
        stall().await?.append(&records).await.unwrap_err(),
        stall().await?.enqueue(&records).await.unwrap_err(),
        stall().await?.verify().await.unwrap_err(),
    ] {
        assert_eq!(class(&error), BROKEN, "{error}");
    }
    Ok(())
}

pub(super) async fn the_code_of_an_error_counts_unless_it_ends_the_connection(
    shop: &Shop,
) -> Result<(), Failed> {
    shop.run(
        "CREATE FUNCTION reject() RETURNS trigger LANGUAGE plpgsql AS
            $$ BEGIN RAISE 'rejected' USING ERRCODE = current_setting('shop.code'); END $$",
    )
    .await?;
    shop.run("CREATE TRIGGER reject BEFORE INSERT ON patterns.stream_pending2 EXECUTE FUNCTION reject()")
        .await?;

    for (code, by_code) in [("23514", REJECTED), ("XX000", (ErrorKind::Corrupt, Retry::Never))] {
        for (ends_connection, expected) in [(false, by_code), (true, BROKEN)] {
            let mut tx = shop.begin().await?;
            tx.run(&format!(
                "SET LOCAL shop.code = '{code}'; SET LOCAL exit_on_error = {ends_connection}"
            ))
            .await?;

            let error = tx.enqueue(&[job("ann", 0)]).await.unwrap_err();
            assert_eq!(class(&error), expected, "{error}");
        }
    }
    Ok(())
}

pub(super) async fn a_missing_table_is_no_reason_for_a_dead_letter(shop: &Shop) -> Result<(), Failed> {
    shop.run("DROP TABLE patterns.stream_pending2").await?;

    let error = shop.begin().await?.enqueue(&[job("ann", 0)]).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Config, "{error}");
    assert!(!HandlerError::from(error).is_permanent());
    Ok(())
}

fn class(error: &Error) -> (ErrorKind, Retry) {
    (error.kind(), error.retry())
}
