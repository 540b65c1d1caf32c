//! Messages that are handled in a transaction of the service.

use std::time::Duration;

use backends::{Config, HandlerResult, Postgres};
use filters::Plan;
use streams::{
    ErrorKind, Inbox, RetryClass,
    inbox::{Claim, Id, InboxStore as _, PostgresInbox},
};
use testkit::{Backend, Failed, PostgresServer, Test, Trials, block_on, block_on_cores, tests, unique};
use tokio::time::{Instant, interval};

use super::{ID, RETENTION, check_claims_after_a_clock_change};

pub(super) fn trials() -> Trials {
    let shared = tests![|test, url| block_on(test(url));
        a_message_is_handled_if_and_only_if_its_transaction_commits,
        an_effect_fails_if_its_transaction_cannot_commit,
        an_effect_that_commits_and_goes_on_counts_as_handled,
        transactions_at_once_handle_a_message_once,
        a_transaction_respects_a_claim,
        a_claim_ends_although_the_clock_was_set_back,
        a_transaction_outwaits_a_claim_although_the_clock_was_set_back,
        more_messages_than_a_page_are_listed_and_forgotten,
    ];
    let own = tests![|test, program| block_on_cores(test(program))?;
        a_repeated_message_waits_for_the_standby,
    ];

    shared
        .on(Backend::Postgres, Test::setup())
        .and(own.on(Backend::Postgres, Test::setup().at(PostgresServer::find())))
        .into()
}

async fn a_repeated_message_waits_for_the_standby(program: &str) -> Result<(), Failed> {
    let server = PostgresServer::start_without_its_standby(program)?;
    open(&server.url(), "billing").await.1.insert(ID).await?;

    let (_, store) = open(&server.synchronous_url(), "billing").await;
    let exclusive = Inbox::open_exclusive(Plan::for_rate(100, 0.01)?, store.clone()).await?;

    for inbox in [Inbox::new(store), exclusive] {
        let repeated = server.cancelling_waits(inbox.once(ID, async { Ok(()) })).await?;
        assert_eq!(repeated.unwrap_err().kind(), ErrorKind::Timeout);
    }
    Ok(())
}

async fn a_message_is_handled_if_and_only_if_its_transaction_commits(url: &str) {
    let (postgres, inbox) = open(url, &unique("inbox")).await;

    let mut connection = postgres.connection().await.unwrap();
    let tx = connection.transaction().await.unwrap();
    assert_eq!(inbox.once_in(&tx, ID, async { Ok(50) }).await.unwrap(), Some(50));
    tx.rollback().await.unwrap();

    assert!(commit(&postgres, &inbox).await.unwrap());
    assert!(!commit(&postgres, &inbox).await.unwrap());
    assert_eq!(inbox.claim(ID, 1, RETENTION).await.unwrap(), Claim::Handled);
}

async fn an_effect_fails_if_its_transaction_cannot_commit(url: &str) {
    let (postgres, inbox) = open(url, &unique("inbox")).await;
    let mut connection = postgres.connection().await.unwrap();

    // The last effect writes in a new transaction, which lacks the mark.
    for sql in [
        "SELECT 1 / 0",
        "ROLLBACK",
        "ROLLBACK AND CHAIN; SELECT pg_current_xact_id()",
    ] {
        let tx = connection.transaction().await.unwrap();
        let careless = async { Ok(tx.batch_execute(sql).await.is_ok()) };
        let error = inbox.once_in(&tx, ID, careless).await.unwrap_err();
        assert_eq!(error.class(), RetryClass::Transient, "{sql}: {error}");
        tx.rollback().await.unwrap();
    }
    assert!(commit(&postgres, &inbox).await.unwrap());
}

async fn an_effect_that_commits_and_goes_on_counts_as_handled(url: &str) {
    let (postgres, inbox) = open(url, &unique("inbox")).await;
    let mut connection = postgres.connection().await.unwrap();

    let tx = connection.transaction().await.unwrap();
    let effect = async {
        Ok(tx
            .batch_execute("COMMIT AND CHAIN; SELECT pg_current_xact_id()")
            .await?)
    };
    assert_eq!(inbox.once_in(&tx, ID, effect).await.unwrap(), Some(()));
    tx.commit().await.unwrap();

    assert!(!commit(&postgres, &inbox).await.unwrap());
}

async fn transactions_at_once_handle_a_message_once(url: &str) {
    let (postgres, inbox) = open(url, &unique("inbox")).await;

    let tasks = [(); 4].map(|()| {
        let (postgres, inbox) = (postgres.clone(), inbox.clone());
        tokio::spawn(async move { commit(&postgres, &inbox).await })
    });

    let mut effects = 0;
    for task in tasks {
        match task.await.unwrap() {
            Ok(is_new) => effects += u32::from(is_new),
            // The database may have a higher isolation level.
            Err(error) => assert!(!error.is_permanent(), "{error}"),
        }
    }
    assert_eq!(effects, 1);
}

async fn a_transaction_respects_a_claim(url: &str) {
    let (postgres, inbox) = open(url, &unique("inbox")).await;

    let _ = inbox.claim(ID, 1, RETENTION).await.unwrap();
    assert!(
        commit(&postgres, &inbox)
            .await
            .unwrap_err()
            .retry_after()
            .is_some()
    );

    inbox.release(ID, 1).await.unwrap();
    assert!(commit(&postgres, &inbox).await.unwrap());
}

async fn a_claim_ends_although_the_clock_was_set_back(url: &str) {
    let name = unique("inbox");
    let (postgres, inbox) = open(url, &name).await;
    check_claims_after_a_clock_change(inbox, async || set_clock_back(&postgres, &name).await).await;
}

async fn a_transaction_outwaits_a_claim_although_the_clock_was_set_back(url: &str) {
    let name = unique("inbox");
    let (postgres, inbox) = open(url, &name).await;
    let _ = inbox.claim(ID, 1, Duration::from_millis(200)).await.unwrap();
    set_clock_back(&postgres, &name).await;

    let mut ticks = interval(Duration::from_millis(50));
    let deadline = Instant::now() + Duration::from_secs(30);
    while let Err(error) = commit(&postgres, &inbox).await {
        assert!(ticks.tick().await < deadline, "{error}");
    }
}

/// Has the same effect on the messages of an inbox as setting the server's clock back by an hour.
async fn set_clock_back(postgres: &Postgres, name: &str) {
    let sql = format!(
        "UPDATE patterns.inbox_messages1 SET expires_at = expires_at + '1 hour' WHERE inbox = '{name}'"
    );
    postgres.query("test", &sql, &[]).await.unwrap();
}

async fn more_messages_than_a_page_are_listed_and_forgotten(url: &str) {
    let name = unique("inbox");
    let (postgres, inbox) = open(url, &name).await;
    let sql =
        format!("SELECT patterns.inbox_claim1('{name}', 1, n, NULL, 1) FROM generate_series(1, 5001) n");
    let connection = postgres.connection().await.unwrap();
    postgres.query_in(&*connection, "claim", &sql, &[]).await.unwrap();

    assert!(list(&inbox).await.iter().map(|id| id.sequence).eq(1..=5_001));

    // One message starts one clean-up.
    let mut ticks = interval(Duration::from_millis(20));
    let deadline = ticks.tick().await + Duration::from_secs(50);
    ticks.tick().await;
    assert!(commit(&postgres, &inbox).await.unwrap());

    // Polling with `contains` would lock a row, and the clean-up leaves locked rows for the next one.
    while list(&inbox).await != [ID] {
        assert!(Instant::now() < deadline, "expired messages are still stored");
        ticks.tick().await;
    }
    assert!(inbox.contains(ID).await.unwrap());
}

async fn open(url: &str, name: &str) -> (Postgres, PostgresInbox) {
    let postgres = Postgres::connect(&Config::parse(url).unwrap()).await.unwrap();
    let inbox = PostgresInbox::open(postgres.clone(), name, RETENTION)
        .await
        .unwrap();
    (postgres, inbox)
}

async fn list(inbox: &PostgresInbox) -> Vec<Id> {
    let mut listed = Vec::new();
    inbox.each(&mut |id| listed.push(id)).await.unwrap();
    listed
}

/// Handles `ID` in a transaction, and returns whether it was new.
async fn commit(postgres: &Postgres, inbox: &PostgresInbox) -> HandlerResult<bool> {
    let mut connection = postgres.connection().await?;
    let tx = connection.transaction().await?;
    let effect = async { Ok(tx.execute("SELECT 1", &[]).await?) };

    let handled = inbox.once_in(&tx, ID, effect).await?;
    tx.commit().await?;
    Ok(handled.is_some())
}
