//! Repeats tests of the barrier with a bank that uses transactions of `sqlx`.

use backends::__private::transaction::sqlx;
use saga::{HandlerResult, Key, PostgresBarrier, RetryClass};
use sqlx::{AssertSqlSafe, PgPool, postgres::PgPoolOptions};
use testkit::{Backend, Failed, PostgresServer, Test, Trials, block_on_cores, tests, with_postgres_user};

use super::{
    Bank, CHARGE, ENDS_OF_A_TRANSACTION,
    endings::{Driver, check_effects},
    schema,
};

/// A bank uses `sqlx` if its URL has this option. That also reaches the services that a test starts.
const OPTION: &str = "application_name=sqlx";

pub(super) fn add_trials(mut trials: Trials) -> Trials {
    let shared = tests![|test, url| block_on_cores(test(url))?;
        an_effect_commits_once_with_its_mark,
        an_effect_fails_if_its_transaction_cannot_commit,
        a_step_and_its_refund_apply_once_however_their_effects_end,
    ];
    let kills = tests![|test, program| block_on_cores(test(program))?;
        sagas_survive_kills_of_services_and_of_the_server,
    ]
    .extended();

    let suite = shared
        .on(Backend::Postgres, Test::setup())
        .and(kills.on(Backend::Postgres, Test::setup().at(PostgresServer::find())));
    trials.add("sqlx", suite.into());
    trials
}

pub(super) struct Payments(PgPool);

impl Payments {
    pub(super) fn open(url: &str, schema: &str) -> Result<Option<Self>, Failed> {
        if !url.contains(OPTION) {
            return Ok(None);
        }

        let url = format!("{}&options[search_path]={schema}", with_postgres_user(url));
        Ok(Some(Self(PgPoolOptions::new().connect_lazy(&url)?)))
    }

    pub(super) async fn charge(&self, barrier: &PostgresBarrier, key: Key<'_>) -> HandlerResult<i64> {
        let mut tx = self.0.begin().await?;
        let payment = barrier.act_tx(&mut tx, key, |tx| async move {
            let insert = sqlx::query_scalar("INSERT INTO payments (saga) VALUES ($1) RETURNING id");
            let payment: i64 = insert.bind(key.saga).fetch_one(&mut **tx).await?;
            Ok((tx, payment))
        });

        let payment = payment.await?;
        tx.commit().await?;
        Ok(payment)
    }

    pub(super) async fn refund(&self, barrier: &PostgresBarrier, key: Key<'_>) -> HandlerResult {
        let mut tx = self.0.begin().await?;
        let refund = barrier.undo_tx(&mut tx, key, |tx, payment: i64| async move {
            let delete = sqlx::query("DELETE FROM payments WHERE id = $1 AND saga = $2");
            let deleted = delete.bind(payment).bind(key.saga).execute(&mut **tx).await?;
            assert_eq!(deleted.rows_affected(), 1, "the payment was refunded twice");
            Ok(tx)
        });

        refund.await?;
        Ok(tx.commit().await?)
    }
}

async fn an_effect_commits_once_with_its_mark(url: &str) -> Result<(), Failed> {
    let separator = if url.contains('?') { '&' } else { '?' };
    super::an_effect_commits_once_with_its_mark(&format!("{url}{separator}{OPTION}")).await
}

async fn an_effect_fails_if_its_transaction_cannot_commit(url: &str) -> Result<(), Failed> {
    let bank = Bank::open(url, &schema()).await?;
    let pool = PgPoolOptions::new().connect_lazy(&with_postgres_user(url))?;

    for sql in ENDS_OF_A_TRANSACTION {
        for response in [None, Some(7)] {
            let mut tx = pool.begin().await?;
            let acted = bank.barrier.act_tx(&mut tx, CHARGE, |tx| async move {
                let _ = sqlx::raw_sql(sql).execute(&mut **tx).await;
                Ok((tx, response))
            });
            assert_eq!(acted.await.unwrap_err().class(), RetryClass::Transient, "{sql}");
            tx.rollback().await?;
        }
    }

    bank.charge(CHARGE).await.unwrap();
    for sql in ENDS_OF_A_TRANSACTION {
        let mut tx = pool.begin().await?;
        let undone = bank.barrier.undo_tx(&mut tx, CHARGE, |tx, _: i64| async move {
            let _ = sqlx::raw_sql(sql).execute(&mut **tx).await;
            Ok(tx)
        });
        assert_eq!(undone.await.unwrap_err().class(), RetryClass::Transient, "{sql}");
        tx.rollback().await?;
    }

    bank.refund(CHARGE).await.unwrap();
    assert_eq!(bank.payments().await?, (0, 0));
    bank.drop_schema().await
}

async fn a_step_and_its_refund_apply_once_however_their_effects_end(url: &str) -> Result<(), Failed> {
    let pool = PgPoolOptions::new().connect_lazy(&with_postgres_user(url))?;
    check_effects(url, &pool).await
}

impl Driver for PgPool {
    async fn call(
        &self,
        bank: &Bank,
        key: Key<'_>,
        sql: String,
        response: Option<i32>,
    ) -> HandlerResult<Option<i32>> {
        let mut tx = self.begin().await?;
        let statements = sqlx::raw_sql(AssertSqlSafe(sql));

        let result = if key.is_undo {
            let undone = bank
                .barrier
                .undo_tx(&mut tx, key, |tx, stored: Option<i32>| async move {
                    assert_eq!(stored, response);
                    statements.execute(&mut **tx).await?;
                    Ok(tx)
                });
            undone.await.map(|()| response)
        } else {
            let acted = bank.barrier.act_tx(&mut tx, key, |tx| async move {
                statements.execute(&mut **tx).await?;
                Ok((tx, response))
            });
            acted.await
        };

        if result.is_ok() {
            tx.commit().await?;
        } else {
            tx.rollback().await?;
        }
        result
    }
}

async fn sagas_survive_kills_of_services_and_of_the_server(program: &str) -> Result<(), Failed> {
    super::survive_kills(program, &format!("?{OPTION}")).await
}
