//! Conformance cases for the calls in a user's transaction. Each runs with `tokio-postgres` and with `sqlx`.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

use std::time::Duration;

use backends::{
    __private::{
        postgres::{Connection, column},
        transaction::sqlx,
    },
    Config, Postgres,
};
use sqlx::PgPool;
use streams::{Consumer, Options, PostgresStream, Record, Result};
use testkit::{
    Backend, Failed, PostgresServer, Test, Trials, block_on_cores, tests, unique, with_postgres_user,
};

mod enqueue;
mod failures;
mod text;

const PARTITIONS: u32 = 4;

pub(crate) fn trials() -> Trials {
    let text = tests![|test, url| block_on_cores(Shop::with(url, false, test))?;
        text::null_reaches_the_server_as_null,
    ];

    let mut trials = Trials::default();
    trials.add("text", text.on(Backend::Postgres, Test::setup()).into());
    trials.add("native", cases::<false>());
    trials.add("sqlx", cases::<true>());
    trials
}

fn cases<const USES_SQLX: bool>() -> Trials {
    let shared = tests![|test, url| block_on_cores(Shop::with(url, USES_SQLX, test))?;
        enqueue::committed_records_arrive_unchanged,
        enqueue::a_key_has_the_same_partition_as_with_append,
        enqueue::records_without_a_key_reach_all_partitions,
        enqueue::a_transaction_keeps_the_order_of_its_records,
        enqueue::a_row_lock_orders_the_records_of_transactions,
        enqueue::an_open_transaction_blocks_nobody,
        enqueue::a_locked_partition_does_not_delay_an_enqueue,
        enqueue::serializable_transactions_do_not_conflict,
        enqueue::the_stream_is_found_by_its_name,
        enqueue::a_closed_stream_takes_no_records,
        failures::an_aborted_or_ended_transaction_fails_the_check,
        failures::a_transaction_that_can_commit_passes_the_check,
    ];
    let own = tests![|test, program| block_on_cores(Shop::on_own_server(program, USES_SQLX, test))?;
        enqueue::a_producer_needs_no_permission_to_read_records,
        enqueue::a_commit_wakes_each_group,
        failures::an_idle_timeout_can_be_retried,
        failures::the_code_of_an_error_counts_unless_it_ends_the_connection,
        failures::a_missing_table_is_no_reason_for_a_dead_letter,
    ];

    shared
        .on(Backend::Postgres, Test::setup())
        .and(own.on(Backend::Postgres, Test::setup().at(PostgresServer::find())))
        .into()
}

/// The stream `jobs` in a schema of its own, and the driver for transactions.
struct Shop {
    url: String,
    schema: String,
    postgres: Postgres,
    /// `None` if the transactions use `tokio-postgres`.
    sqlx: Option<PgPool>,
    jobs: PostgresStream,
}

struct Tx<'a> {
    shop: &'a Shop,
    driver: Driver,
}

enum Driver {
    Native(Box<Connection>),
    Sqlx(sqlx::Transaction<'static, sqlx::Postgres>),
}

impl Shop {
    /// Runs `test` in a new schema, and then drops the schema.
    async fn with(
        url: &str,
        uses_sqlx: bool,
        test: impl AsyncFnOnce(&Self) -> Result<(), Failed>,
    ) -> Result<(), Failed> {
        let shop = Self::open(&with_postgres_user(url), &unique("shop"), uses_sqlx).await?;
        test(&shop).await?;
        shop.run(&format!("DROP SCHEMA {} CASCADE", shop.schema)).await
    }

    async fn on_own_server(
        program: &str,
        uses_sqlx: bool,
        test: impl AsyncFnOnce(&Self) -> Result<(), Failed>,
    ) -> Result<(), Failed> {
        let server = PostgresServer::start(program, &[], "host all all 127.0.0.1/32 trust")?;
        let url = format!("postgres://postgres@{}/postgres", server.addr());
        test(&Self::open(&url, "patterns", uses_sqlx).await?).await
    }

    async fn open(url: &str, schema: &str, uses_sqlx: bool) -> Result<Self, Failed> {
        let separator = if url.contains('?') { '&' } else { '?' };
        let config = Config::parse(&format!("{url}{separator}schema={schema}"))?;
        let postgres = Postgres::connect(&config.request_timeout(Duration::from_secs(60))).await?;

        Ok(Self {
            url: url.to_owned(),
            schema: schema.to_owned(),
            sqlx: uses_sqlx.then(|| PgPool::connect_lazy(url)).transpose()?,
            jobs: PostgresStream::open_with_partitions(postgres.clone(), "jobs", PARTITIONS).await?,
            postgres,
        })
    }

    async fn begin(&self) -> Result<Tx<'_>, Failed> {
        let driver = if let Some(pool) = &self.sqlx {
            Driver::Sqlx(pool.begin().await?)
        } else {
            let connection = self.postgres.connection().await?;
            connection.batch_execute("BEGIN").await?;
            Driver::Native(Box::new(connection))
        };
        Ok(Tx { shop: self, driver })
    }

    /// Enqueues `records` in a transaction of their own.
    async fn send(&self, records: &[Record]) -> Result<(), Failed> {
        let mut tx = self.begin().await?;
        tx.enqueue(records).await?;
        tx.commit().await
    }

    /// Takes `count` records of `stream`, each with its partition.
    async fn receive(stream: &PostgresStream, count: usize) -> Result<Vec<(u32, Record)>, Failed> {
        let consumer = Consumer::join(stream, "workers", Options::new()).await?;
        let mut received = Vec::new();
        while received.len() < count {
            let deliveries = consumer.take(100).await?;
            received.extend(
                deliveries
                    .iter()
                    .map(|it| (it.id().partition, it.record().clone())),
            );
            consumer.ack_all(&deliveries);
        }

        consumer.close().await?;
        Ok(received)
    }

    async fn records(&self, count: usize) -> Result<Vec<Record>, Failed> {
        let received = Self::receive(&self.jobs, count).await?;
        Ok(received.into_iter().map(|(_, record)| record).collect())
    }

    async fn run(&self, sql: &str) -> Result<(), Failed> {
        self.postgres.query("test", sql, &[]).await?;
        Ok(())
    }

    async fn number(&self, sql: &str) -> Result<i64, Failed> {
        let rows = self.postgres.query("test", sql, &[]).await?;
        Ok(column("test", &rows[0], 0)?)
    }
}

impl Tx<'_> {
    /// Runs statements of the user, in which `patterns` stands for the schema of the shop.
    async fn run(&mut self, sql: &str) -> Result<(), Failed> {
        let sql = sql.replace("patterns.", &format!("{}.", self.shop.schema));
        match &mut self.driver {
            Driver::Native(connection) => connection.batch_execute(&sql).await?,
            Driver::Sqlx(tx) => _ = sqlx::raw_sql(sqlx::AssertSqlSafe(sql)).execute(&mut **tx).await?,
        }
        Ok(())
    }

    async fn enqueue(&mut self, records: &[Record]) -> Result<()> {
        match &mut self.driver {
            Driver::Native(connection) => self.shop.jobs.enqueue_in(&***connection, records).await,
            Driver::Sqlx(tx) => self.shop.jobs.enqueue_tx(tx, records).await,
        }
    }

    async fn append(&mut self, records: &[Record]) -> Result<()> {
        let ids = match &mut self.driver {
            Driver::Native(connection) => self.shop.jobs.append_in(&***connection, records).await,
            Driver::Sqlx(tx) => self.shop.jobs.append_tx(tx, records).await,
        };
        ids.map(drop)
    }

    async fn verify(&mut self) -> Result<()> {
        match &mut self.driver {
            Driver::Native(connection) => self.shop.postgres.verify_in(&***connection).await,
            Driver::Sqlx(tx) => self.shop.postgres.verify_tx(tx).await,
        }
    }

    async fn commit(self) -> Result<(), Failed> {
        match self.driver {
            Driver::Native(connection) => Ok(connection.batch_execute("COMMIT").await?),
            Driver::Sqlx(tx) => Ok(tx.commit().await?),
        }
    }
}

fn job(key: &str, number: usize) -> Record {
    Record::new(number.to_string()).with_key(key.to_owned())
}
