//! How an append wakes the consumers of other processes, and when it does not. Each pool stands for a process.
//!
//! The tests have their own servers, because the shared one may be behind a pooler.

use std::time::Duration;

use backends::{
    __private::postgres::{Listening, listen},
    Config, Postgres,
};
use streams::{PostgresStream, Record, Stream, backend::Member};
use testkit::{Failed, PostgresServer, RoundTrips};
use tokio::{
    select,
    sync::mpsc::{UnboundedReceiver, unbounded_channel},
    time::{Instant, interval, timeout},
};

use crate::sleepers::{DEADLINE, Sleeper, fetch, join_without_polls};

const TRUST: &str = "host all all 127.0.0.1/32 trust";
const LISTENERS: &str = "FROM pg_stat_activity WHERE query LIKE 'LISTEN%' AND state = 'idle'";
/// How many requests may exceed a rate.
const BURST: u128 = 16;

const LOCK_PARTITIONS: &str = "BEGIN; SELECT FROM patterns.stream_partitions1 FOR NO KEY UPDATE";

async fn connect(url: &str, options: &str) -> Result<Postgres, Failed> {
    Ok(Postgres::connect(&Config::parse(&format!("{url}?{options}"))?).await?)
}

async fn open(postgres: &Postgres, name: &str) -> Result<PostgresStream, Failed> {
    Ok(PostgresStream::open_with_partitions(postgres.clone(), name, 1).await?)
}

/// Waits until `rows`, which is a query from its `FROM` on, has `count` rows.
async fn until_count(postgres: &Postgres, rows: &str, count: usize) -> Result<(), Failed> {
    let (sql, mut ticks) = (format!("SELECT {rows}"), interval(Duration::from_millis(5)));
    let is_reached = async {
        while postgres.query("test", &sql, &[]).await?.len() != count {
            ticks.tick().await;
        }
        Ok(())
    };
    timeout(DEADLINE, is_reached)
        .await
        .map_err(|_| format!("there are not {count} rows {rows}"))?
}

/// A server, and a pool that hears the notifications for its stream `orders`.
struct Observer {
    server: PostgresServer,
    postgres: Postgres,
    /// `true` stands for a ring, and `false` for a marker.
    heard: UnboundedReceiver<bool>,
    _subscriptions: [Listening; 2],
}

impl Observer {
    async fn start(program: &str) -> Result<Self, Failed> {
        let server = PostgresServer::start(program, &["fsync=off"], TRUST)?;
        let postgres = connect(&server.url(), "application_name=observer").await?;

        #[expect(clippy::disallowed_methods, reason = "a test has to count every ring")]
        let (sender, mut heard) = unbounded_channel();
        let subscribe = |payload: &str, is_ring| {
            let sender = sender.clone();
            listen(&postgres, payload.to_owned(), move || _ = sender.send(is_ring))
        };

        // The start of the listener wakes the first subscription. On one thread, it cannot come before that exists.
        let markers = subscribe("marker", false)?;
        heard.recv().await;
        let rings = subscribe("patterns.orders", true)?;

        Ok(Self {
            server,
            postgres,
            heard,
            _subscriptions: [markers, rings],
        })
    }

    /// Runs `produce` on a new pool for `schema`, and returns how often that pool has rung for the observed stream.
    async fn rings_of(
        &mut self,
        schema: &str,
        produce: impl AsyncFnOnce(&Postgres) -> Result<(), Failed>,
    ) -> Result<u128, Failed> {
        let options = format!("schema={schema}&application_name=producer");
        produce(&connect(&self.server.url(), &options).await?).await?;

        // The pool ends with its last ring, and notifications arrive in the order of their commits.
        let sessions = "FROM pg_stat_activity WHERE application_name = 'producer'";
        until_count(&self.postgres, sessions, 0).await?;
        self.postgres
            .query("test", "NOTIFY patterns, 'marker'", &[])
            .await?;

        let mut rings = 0;
        while self.heard.recv().await == Some(true) {
            rings += 1;
        }
        Ok(rings)
    }
}

pub(super) async fn only_committed_records_of_the_same_stream_ring(program: &str) -> Result<(), Failed> {
    let mut observer = Observer::start(program).await?;

    for (schema, name, rings) in [
        ("patterns", "orders", 1),
        ("patterns", "refunds", 0),
        ("other", "orders", 0),
    ] {
        let append = async |postgres: &Postgres| {
            open(postgres, name)
                .await?
                .append_one(Record::new("paid"))
                .await?;
            Ok(())
        };
        assert_eq!(observer.rings_of(schema, append).await?, rings, "{schema}.{name}");
    }

    for (count, end, rings) in [(1, "COMMIT", 1), (1, "ROLLBACK", 0), (0, "COMMIT", 0)] {
        let transact = async |postgres: &Postgres| {
            let (orders, records) = (open(postgres, "orders").await?, vec![Record::new("paid"); count]);
            let tx = postgres.connection().await?;
            tx.batch_execute("BEGIN").await?;
            orders.enqueue_in(&*tx, &records).await?;
            orders.append_in(&*tx, &records).await?;
            Ok(tx.batch_execute(end).await?)
        };
        assert_eq!(
            observer.rings_of("patterns", transact).await?,
            rings,
            "{end} of {count}"
        );
    }
    Ok(())
}

pub(super) async fn the_appends_of_a_busy_producer_share_rings(program: &str) -> Result<(), Failed> {
    let mut observer = Observer::start(program).await?;
    let produce = async |postgres: &Postgres| {
        let orders = open(postgres, "orders").await?;
        for _ in 0..200 {
            orders.append_one(Record::new("paid")).await?;
        }
        Ok(())
    };

    let start = Instant::now();
    let rings = observer.rings_of("patterns", produce).await?;
    let max_rings = BURST + start.elapsed().as_millis() / 20;
    assert!((1..=max_rings).contains(&rings), "{rings} rings of {max_rings}");
    Ok(())
}

pub(super) async fn rings_without_records_wake_a_member_no_more_often_than_polls(
    program: &str,
) -> Result<(), Failed> {
    let observer = Observer::start(program).await?;
    let orders = open(&observer.postgres, "orders").await?;
    follow_false_alarms(&observer, &mut *join_without_polls(&orders).await?).await
}

pub(super) async fn a_locked_partition_does_not_lift_the_limit_on_false_alarms(
    program: &str,
) -> Result<(), Failed> {
    let observer = Observer::start(program).await?;
    let orders = open(&observer.postgres, "orders").await?;
    let mut member = join_without_polls(&orders).await?;

    let (rival, producer) = (
        observer.postgres.connection().await?,
        observer.postgres.connection().await?,
    );
    rival.batch_execute(LOCK_PARTITIONS).await?;
    orders.enqueue_in(&*producer, &[Record::new("paid")]).await?;
    follow_false_alarms(&observer, &mut *member).await
}

/// Rings all the time, and checks that `member` waits as long as for polls once its burst is used up.
async fn follow_false_alarms(observer: &Observer, member: &mut dyn Member) -> Result<(), Failed> {
    let keep_ringing = async {
        let ring = "SELECT pg_notify('patterns', 'patterns.orders')";
        while observer.postgres.query("test", ring, &[]).await.is_ok() {}
    };
    let start = Instant::now();
    let wake_up = async {
        for _ in 0..BURST + 10 {
            timeout(DEADLINE, member.wait()).await?;
            assert_eq!(fetch(member).await?, 0);
        }
        Ok::<_, Failed>(())
    };
    select! {
        () = keep_ringing => panic!("a ring has failed"),
        woken = wake_up => woken?,
    }

    assert!(start.elapsed() >= 10 * Duration::from_millis(50));
    Ok(())
}

pub(super) async fn a_member_fetches_again_if_a_lock_has_hidden_announced_records(
    program: &str,
) -> Result<(), Failed> {
    let mut observer = Observer::start(program).await?;
    let orders = open(&observer.postgres, "orders").await?;
    let mut member = join_without_polls(&orders).await?;
    // The first wait subscribes, and ends at once.
    member.wait().await;
    fetch(&mut *member).await?;

    // The fetch of another group takes this lock to give pending records their positions.
    let rival = observer.postgres.connection().await?;
    rival.batch_execute(LOCK_PARTITIONS).await?;

    let enqueue = async |postgres: &Postgres| {
        let (orders, connection) = (open(postgres, "orders").await?, postgres.connection().await?);
        Ok(orders.enqueue_in(&*connection, &[Record::new("paid")]).await?)
    };
    assert_eq!(observer.rings_of("patterns", enqueue).await?, 1);
    timeout(DEADLINE, member.wait()).await?;
    assert_eq!(fetch(&mut *member).await?, 0);

    rival.batch_execute("COMMIT").await?;
    timeout(DEADLINE, member.wait()).await?;
    assert_eq!(fetch(&mut *member).await?, 1);
    Ok(())
}

pub(super) async fn the_consumers_of_a_pool_share_a_listener_while_they_run(
    program: &str,
) -> Result<(), Failed> {
    let server = PostgresServer::start(program, &["fsync=off"], TRUST)?;
    let producer = connect(&server.url(), "application_name=producer").await?;
    let consumers = connect(&server.url(), "application_name=consumers").await?;

    let (orders, refunds) = (
        open(&producer, "orders").await?,
        open(&producer, "refunds").await?,
    );
    let billing = Sleeper::join(&open(&consumers, "orders").await?, "billing").await?;
    let mails = Sleeper::join(&open(&consumers, "orders").await?, "mails").await?;
    let bank = Sleeper::join(&open(&consumers, "refunds").await?, "bank").await?;
    consumers.close().await;

    for _ in 0..2 {
        until_count(&producer, LISTENERS, 1).await?;
        orders.append_one(Record::new("paid")).await?;
        billing.expect("paid").await?;
        mails.expect("paid").await?;

        // Nobody may be listening when this one is announced.
        server.sql(&format!("SELECT pg_terminate_backend(pid, 60000) {LISTENERS}"))?;
        refunds.append_one(Record::new("refunded")).await?;
        bank.expect("refunded").await?;
    }

    // One subscription to a stream outlasts another.
    until_count(&producer, LISTENERS, 1).await?;
    mails.close().await?;
    for payload in ["packed", "sent"] {
        orders.append_one(Record::new(payload)).await?;
        billing.expect(payload).await?;
    }

    billing.close().await?;
    bank.close().await?;
    until_count(
        &producer,
        "FROM pg_stat_activity WHERE application_name = 'consumers'",
        0,
    )
    .await
}

pub(super) async fn a_transaction_can_be_prepared_and_rings_after_its_commit(
    program: &str,
) -> Result<(), Failed> {
    let server = PostgresServer::start(program, &["fsync=off", "max_prepared_transactions=1"], TRUST)?;
    let producer = connect(&server.url(), "application_name=producer").await?;
    let orders = open(&producer, "orders").await?;
    let consumers = connect(&server.url(), "application_name=consumers").await?;
    let billing = Sleeper::join(&open(&consumers, "orders").await?, "billing").await?;
    until_count(&producer, LISTENERS, 1).await?;

    let tx = producer.connection().await?;
    tx.batch_execute("BEGIN; SAVEPOINT inner_part").await?;
    orders.enqueue_in(&*tx, &[Record::new("late")]).await?;
    tx.batch_execute("PREPARE TRANSACTION 'order'").await?;

    // The statement of this ring also finds the transaction open.
    orders.append_one(Record::new("early")).await?;
    billing.expect("early").await?;

    tx.batch_execute("COMMIT PREPARED 'order'").await?;
    billing.expect("late").await
}

pub(super) async fn polls_find_the_records_of_a_role_that_may_not_notify(
    program: &str,
) -> Result<(), Failed> {
    let server = PostgresServer::start(program, &["fsync=off"], TRUST)?;
    let owner = connect(&server.url(), "application_name=owner").await?;
    let consumer = super::join(&open(&owner, "orders").await?).await?;
    server.sql(
        "CREATE ROLE app LOGIN IN ROLE pg_read_all_data, pg_write_all_data;
         REVOKE EXECUTE ON FUNCTION pg_notify FROM PUBLIC",
    )?;

    let proxy = RoundTrips::start(server.addr())?;
    let url = format!("postgres://app@{}/postgres", proxy.addr());
    // With one connection, an append comes after the ring for the previous one.
    let orders = open(&connect(&url, "max_connections=1&prepare=false").await?, "orders").await?;

    let before = proxy.count();
    for number in 0..10 {
        orders.append_one(super::record(1, number)).await?;
        assert_eq!(super::handle(&consumer, 1).await?[&b"k1"[..]], [number]);
    }
    assert_eq!(
        proxy.count() - before,
        10 + 1,
        "only the first append tries to ring"
    );
    Ok(orders.health().await?)
}
