//! From an outbox to another stream.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use streams::{Consumer, EntryId, Error, ErrorKind, Memory, Options, Outcomes, Record, Retry, Stream, relay};
use tokio::{sync::oneshot, time::sleep};

/// A stream that is slow, and whose responses get lost.
#[derive(Clone, Debug)]
struct Unreliable(Memory, Arc<AtomicU32>);

impl Stream for Unreliable {
    forward! {
        [0] capability, name, join, create_group_at_end, waiting, waiting_records, oldest_records,
        wait_for_transactions, groups, remove_group, blocked_keys, health, close, dead_letters,
    }

    async fn append(&self, records: Vec<Record>) -> Outcomes<EntryId> {
        let lost = |_| {
            Err(Error::new(ErrorKind::Timeout, "test", "append", "no answer").with_retry(Retry::Ambiguous))
        };

        let refused =
            |_| Err(Error::new(ErrorKind::Overloaded, "test", "append", "busy").with_retry(Retry::Safe));

        let call = self.1.fetch_add(1, Relaxed);
        if call % 5 == 1 {
            return records.into_iter().map(refused).collect();
        }

        let appended = self.0.append(records).await;
        sleep(Duration::from_millis(20)).await;

        if call % 5 == 3 {
            appended.into_iter().map(lost).collect()
        } else {
            appended
        }
    }
}

#[tokio::test(start_paused = true)]
async fn copies_are_complete_in_order_and_marked_where_they_may_be_repetitions() {
    const KEYS: usize = 30;
    const EACH: usize = 20;

    let outbox = Memory::new("outbox");
    let topic = Memory::new("topic");
    let record = |number: usize| Record::new(number.to_string()).with_key(format!("k{}", number % KEYS));
    outbox
        .append((0..KEYS * EACH).map(record).collect())
        .await
        .all()
        .unwrap();

    let target = Unreliable(topic.clone(), Arc::default());
    // Processes that are killed. The next one takes over after 5 s.
    for life in 0..6 {
        let time = sleep(Duration::from_millis(5_050 + 17 * life));
        tokio::select! {
            relayed = relay(&outbox, "relay", &target, pending::<()>()) => panic!("{relayed:?}"),
            () = time => {}
        }
    }

    // Two at once, one of which is stopped early.
    let (stop, stopped) = oneshot::channel::<()>();
    let early = relay(&outbox, "relay", &target, sleep(Duration::from_millis(5_100)));
    let late = relay(&outbox, "relay", &target, stopped);

    let wait = async {
        while outbox.waiting("relay").await.unwrap() > 0 {
            sleep(Duration::from_millis(10)).await;
        }
        drop(stop);
    };

    let (early, late, ()) = tokio::join!(early, late, wait);
    early.and(late).unwrap();

    let mut ids = BTreeMap::new();
    let mut order = BTreeMap::<_, Vec<usize>>::new();
    let mut repeated = 0;
    let consumer = Consumer::join(&topic, "g", Options::new()).await.unwrap();

    while topic.waiting("g").await.unwrap() > 0 {
        for copy in consumer.take(1_000).await.unwrap() {
            let number: usize = str::from_utf8(copy.payload()).unwrap().parse().unwrap();
            let id = copy.header("relay-id").unwrap().to_vec();
            if ids.insert(id, number).is_none() {
                order.entry(copy.key().unwrap().clone()).or_default().push(number);
            } else {
                assert_eq!(copy.header("relay-redelivered"), Some(&b"true"[..]), "{copy:?}");
                repeated += 1;
            }

            consumer.ack(&copy);
        }

        consumer.flush().await.unwrap();
    }

    assert_eq!(ids.into_values().collect::<BTreeSet<_>>().len(), KEYS * EACH);

    assert!(
        order
            .values()
            .all(|numbers| numbers.len() == EACH && numbers.is_sorted()),
        "{order:?}"
    );

    assert!(repeated > 0, "no reply was lost");
}
