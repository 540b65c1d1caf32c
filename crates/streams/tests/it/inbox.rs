//! Messages that were handled are not handled again.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use filters::Plan;
use streams::{
    ErrorKind, Inbox,
    inbox::{Id, InboxStore as _, Sequences},
};

/// With a filter that almost always gives false positives.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn each_message_is_handled_once_however_often_and_at_once_it_comes() {
    const MESSAGES: u64 = 2_000;

    let plan = Plan::for_bits(100, 2.0).unwrap();
    let inbox = Arc::new(Inbox::open(plan, Sequences::default()).await.unwrap());
    let handled = Arc::new(AtomicU64::new(0));

    let senders = (0..4).map(|_| {
        let inbox = Arc::clone(&inbox);
        let handled = Arc::clone(&handled);

        tokio::spawn(async move {
            for number in 0..MESSAGES {
                let id = Id {
                    publisher: number % 7,
                    sequence: number / 7 + 1,
                };

                let handle = async {
                    handled.fetch_add(1, Ordering::Relaxed);
                    tokio::task::yield_now().await;
                    Ok(())
                };

                inbox.once(id, handle).await.unwrap();
            }
        })
    });

    for sender in senders.collect::<Vec<_>>() {
        sender.await.unwrap();
    }

    assert_eq!(handled.load(Ordering::Relaxed), MESSAGES);
    let seen = inbox.stats();
    assert_eq!((seen.fresh, seen.repeated), (MESSAGES, 3 * MESSAGES));
    assert!(
        seen.filter.rate() > 0.5,
        "the filter was to be mistaken: {seen:?}"
    );
}

#[tokio::test]
async fn what_was_handled_before_is_known() {
    let known = Sequences::default();
    let id = Id {
        publisher: 1,
        sequence: 5,
    };

    known.insert(id).await.unwrap();
    let inbox = Inbox::open(Plan::for_rate(100, 0.001).unwrap(), known)
        .await
        .unwrap();
    assert_eq!(inbox.once(id, async { Ok(()) }).await.unwrap(), None);

    let failed = inbox.once(Id { sequence: 6, ..id }, async {
        Err::<(), _>(streams::Error::new(
            ErrorKind::Timeout,
            "test",
            "handle",
            "no answer",
        ))
    });

    assert_eq!(failed.await.unwrap_err().kind(), ErrorKind::Timeout);

    assert_eq!(
        inbox
            .once(Id { sequence: 6, ..id }, async { Ok(()) })
            .await
            .unwrap(),
        Some(())
    );

    let far_id = Id {
        sequence: u64::MAX,
        ..id
    };
    let mut was_handled = false;
    let handle = async {
        was_handled = true;
        Ok(())
    };
    let far = inbox.once(far_id, handle).await;

    assert!(!was_handled, "a refused message took effect");
    assert_eq!(far.unwrap_err().kind(), ErrorKind::Invalid);
}
