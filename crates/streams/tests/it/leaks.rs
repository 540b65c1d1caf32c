//! Keys, consumers, streams and messages that have come and gone leave no memory behind.

#[path = "../../../backends/tests/shared/heap.rs"]
mod heap;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use heap::assert_no_leak;
use streams::{
    Consumer, Error, ErrorKind, Handoff, Inbox, Memory, Options, Record, Result, Stream,
    handoff::{Sent, Target},
    inbox::{Id, MemoryInbox},
};

const SECOND: Duration = Duration::from_secs(1);

fn record(key: u64) -> Record {
    Record::new("order").with_key(key.to_string())
}

fn stream(name: &str) -> Memory {
    Memory::with_capacity(name, 1, 100)
}

#[tokio::test(start_paused = true)]
async fn keys_whose_records_were_handled_after_a_failure() {
    let orders = stream("orders");
    let consumer = Consumer::join(&orders, "g", Options::new()).await.unwrap();

    assert_no_leak(async |key| {
        orders.append_one(record(key)).await.unwrap();
        assert!(consumer.fail(&consumer.take(1).await.unwrap()[0], "busy"));
        assert_eq!(consumer.ack_all(&consumer.take(1).await.unwrap()), 1);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn consumers_that_were_closed_or_dropped() {
    let orders = stream("orders");

    assert_no_leak(async |number| {
        let consumer = Consumer::join(&orders, "g", Options::new()).await.unwrap();
        orders.append_one(record(number)).await.unwrap();
        assert_eq!(consumer.ack_all(&consumer.take(1).await.unwrap()), 1);
        if number % 2 == 0 {
            consumer.close().await.unwrap();
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn streams_that_were_dropped() {
    assert_no_leak(async |number| {
        let orders = stream(&format!("orders-{number}"));
        orders.append_one(record(number)).await.unwrap();
        let consumer = Consumer::join(&orders, "g", Options::new()).await.unwrap();
        consumer.close().await.unwrap();
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn messages_that_an_inbox_no_longer_retains() {
    let inbox = Inbox::new(MemoryInbox::new(SECOND).unwrap());

    assert_no_leak(async |publisher| {
        let id = Id {
            publisher,
            sequence: 1,
        };
        assert_eq!(inbox.once(id, async { Ok(()) }).await.unwrap(), Some(()));
        tokio::time::advance(SECOND).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn keys_whose_hints_were_delivered() {
    #[derive(Clone, Debug, Default)]
    struct Shop {
        is_away: Arc<AtomicBool>,
    }

    impl Target for Shop {
        async fn deliver(&self, _: &Record) -> Result<()> {
            if self.is_away.swap(false, Relaxed) {
                return Err(Error::new(ErrorKind::Unavailable, "shop", "deliver", "closed"));
            }
            Ok(())
        }
    }

    let shop = Shop::default();
    let handoff = Handoff::builder()
        .build(shop.clone(), stream("hints"))
        .await
        .unwrap();

    assert_no_leak(async |key| {
        shop.is_away.store(true, Relaxed);
        assert_eq!(handoff.send(record(key)).await.unwrap(), Sent::Hinted);
        handoff.drained().await;
    })
    .await;
}
