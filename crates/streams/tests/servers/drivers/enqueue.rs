//! `enqueue_tx` and `enqueue_in`.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use streams::{ErrorKind, PostgresStream, Record, Stream};
use testkit::Failed;

use super::{PARTITIONS, Shop, job};
use crate::sleepers::Sleeper;

/// Turns a wait for another transaction into an error.
const DO_NOT_WAIT: &str = "SET LOCAL lock_timeout = '1s'";

pub(super) async fn committed_records_arrive_unchanged(shop: &Shop) -> Result<(), Failed> {
    let kept = [
        Record::new(""),
        Record::new((0..=255).collect::<Vec<u8>>()),
        Record::new("NULL")
            .with_header("trace", "a b")
            .with_header("empty", ""),
        Record::new("code").with_max_age(Duration::from_hours(1)),
    ]
    .map(|record| record.with_key(&b"\0\"\\,{}"[..]));

    let mut dropped = shop.begin().await?;
    dropped.enqueue(&kept[..1]).await?;
    drop(dropped);

    shop.send(&[]).await?;
    shop.send(&kept).await?;

    assert_eq!(shop.jobs.waiting("workers").await?, 4);
    assert_eq!(shop.records(4).await?, kept);
    Ok(())
}

pub(super) async fn a_key_has_the_same_partition_as_with_append(shop: &Shop) -> Result<(), Failed> {
    let records: Vec<_> = (0..50).map(|key| job(&format!("order-{key}"), key)).collect();
    let ids = shop.jobs.append(records.clone()).await;
    shop.send(&records).await?;

    for (partition, record) in Shop::receive(&shop.jobs, 100).await? {
        let index: usize = str::from_utf8(record.payload())?.parse()?;
        assert_eq!(partition, ids[index].as_ref().unwrap().partition, "order-{index}");
    }
    Ok(())
}

pub(super) async fn records_without_a_key_reach_all_partitions(shop: &Shop) -> Result<(), Failed> {
    for _ in 0..PARTITIONS {
        shop.send(&[Record::new("job")]).await?;
    }

    let received = Shop::receive(&shop.jobs, PARTITIONS as usize).await?;
    let partitions: BTreeSet<u32> = received.iter().map(|(partition, _)| *partition).collect();
    assert_eq!(partitions, (0..PARTITIONS).collect());
    Ok(())
}

pub(super) async fn a_transaction_keeps_the_order_of_its_records(shop: &Shop) -> Result<(), Failed> {
    let records: Vec<_> = (0..40).map(|number| job("ann", number)).collect();

    let mut tx = shop.begin().await?;
    tx.enqueue(&records[..10]).await?;
    tx.enqueue(&records[10..20]).await?;
    tx.append(&records[20..30]).await?;
    tx.enqueue(&records[30..39]).await?;
    tx.commit().await?;
    shop.jobs.append_one(records[39].clone()).await?;

    assert_eq!(shop.records(40).await?, records);
    Ok(())
}

pub(super) async fn a_row_lock_orders_the_records_of_transactions(shop: &Shop) -> Result<(), Failed> {
    shop.run("CREATE TABLE patterns.account AS SELECT 0 AS cents")
        .await?;
    let version = AtomicUsize::new(0);

    let write = async || {
        for _ in 0..15 {
            let mut tx = shop.begin().await?;
            tx.run("SET TRANSACTION ISOLATION LEVEL READ COMMITTED").await?;
            tx.run("UPDATE patterns.account SET cents = cents + 1").await?;
            tx.enqueue(&[job("ann", version.fetch_add(1, Ordering::Relaxed))])
                .await?;
            tx.commit().await?;
        }
        Ok::<(), Failed>(())
    };

    let (records, ..) = tokio::try_join!(shop.records(45), write(), write(), write())?;
    assert_eq!(
        records,
        (0..45).map(|number| job("ann", number)).collect::<Vec<_>>()
    );
    Ok(())
}

pub(super) async fn an_open_transaction_blocks_nobody(shop: &Shop) -> Result<(), Failed> {
    let mut stalled = shop.begin().await?;
    stalled.enqueue(&[job("ann", 0)]).await?;

    let mut other = shop.begin().await?;
    other.run(DO_NOT_WAIT).await?;
    other.enqueue(&[job("ann", 1)]).await?;
    other.append(&[job("ann", 2)]).await?;
    other.commit().await?;
    assert_eq!(shop.records(2).await?, [job("ann", 1), job("ann", 2)]);

    stalled.commit().await?;
    assert_eq!(shop.records(1).await?, [job("ann", 0)]);
    Ok(())
}

pub(super) async fn a_locked_partition_does_not_delay_an_enqueue(shop: &Shop) -> Result<(), Failed> {
    let mut holder = shop.begin().await?;
    holder.append(&[job("ann", 0)]).await?;

    let mut tx = shop.begin().await?;
    tx.run(DO_NOT_WAIT).await?;
    tx.enqueue(&[job("ann", 1)]).await?;
    tx.commit().await?;
    holder.commit().await?;

    assert_eq!(shop.records(2).await?, [job("ann", 0), job("ann", 1)]);
    Ok(())
}

pub(super) async fn serializable_transactions_do_not_conflict(shop: &Shop) -> Result<(), Failed> {
    let mut both = [shop.begin().await?, shop.begin().await?];
    for tx in &mut both {
        tx.run("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE").await?;
        tx.run(DO_NOT_WAIT).await?;
    }

    for (number, key) in ["ann", "bob", "bob", "ann"].into_iter().enumerate() {
        both[number % 2].enqueue(&[job(key, number)]).await?;
    }
    for tx in both {
        tx.commit().await?;
    }

    assert_eq!(shop.jobs.waiting("workers").await?, 4);
    Ok(())
}

pub(super) async fn the_stream_is_found_by_its_name(shop: &Shop) -> Result<(), Failed> {
    // As on another database, the number of `jobs` now belongs to another stream.
    shop.run("UPDATE patterns.streams1 SET name = 'refunds'").await?;
    let records: Vec<_> = (0..20).map(|key| job(&format!("order-{key}"), key)).collect();

    let mut tx = shop.begin().await?;
    assert_eq!(tx.enqueue(&records).await.unwrap_err().kind(), ErrorKind::Config);
    tx.commit().await?;
    assert_eq!(
        shop.number("SELECT count(*) FROM patterns.stream_pending2")
            .await?,
        0
    );

    let smaller = PostgresStream::open_with_partitions(shop.postgres.clone(), "jobs", 1).await?;
    shop.send(&records).await?;
    assert_eq!(smaller.waiting("workers").await?, 20);
    assert_eq!(Shop::receive(&smaller, 20).await?.len(), 20);
    Ok(())
}

pub(super) async fn a_closed_stream_takes_no_records(shop: &Shop) -> Result<(), Failed> {
    shop.jobs.close().await?;

    let refused = shop.begin().await?.enqueue(&[job("ann", 0)]).await;
    assert_eq!(refused.unwrap_err().kind(), ErrorKind::Closed);
    Ok(())
}

pub(super) async fn a_commit_wakes_each_group(shop: &Shop) -> Result<(), Failed> {
    let other = Shop::open(&shop.url, &shop.schema, false).await?;
    let near = Sleeper::join(&shop.jobs, "near").await?;
    let far = Sleeper::join(&other.jobs, "far").await?;

    // The start of a listener also wakes a consumer, so one round would prove nothing.
    for number in 0..4 {
        let (mut tx, records) = (shop.begin().await?, [job("ann", number)]);
        if number % 2 == 0 {
            tx.enqueue(&records).await?;
        } else {
            tx.append(&records).await?;
        }
        tx.commit().await?;

        let payload = number.to_string();
        tokio::try_join!(near.expect(&payload), far.expect(&payload))?;
    }

    near.close().await?;
    far.close().await
}

pub(super) async fn a_producer_needs_no_permission_to_read_records(shop: &Shop) -> Result<(), Failed> {
    for sql in [
        "CREATE ROLE producer LOGIN",
        "GRANT USAGE ON SCHEMA patterns TO producer",
        "GRANT SELECT ON patterns.format1, patterns.streams1 TO producer",
        "GRANT INSERT ON patterns.stream_pending2 TO producer",
    ] {
        shop.run(sql).await?;
    }

    let url = shop.url.replace("postgres@", "producer@");
    let producer = Shop::open(&url, &shop.schema, shop.sqlx.is_some()).await?;
    let mut tx = producer.begin().await?;
    tx.enqueue(&[job("ann", 0)]).await?;
    tx.verify().await?;
    tx.commit().await?;

    let read = producer.jobs.oldest_records(10).await;
    assert_eq!(read.unwrap_err().kind(), ErrorKind::Config);
    assert_eq!(shop.records(1).await?, [job("ann", 0)]);
    Ok(())
}
