//! Conformance tests for a store that several inboxes share. Run them if you implement your own store. Requires the
//! `conformance` feature.
//!
//! Each test uses two handles to the same empty store, to simulate two processes.

use std::{
    collections::BTreeSet,
    future::pending,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use backends::{Error, conformance::done};
use futures_util::future::join_all;
use tokio::{
    join, select,
    sync::Notify,
    task::yield_now,
    time::{Instant, interval, timeout},
};

use super::{Claim, Id, Inbox, InboxStore};

const ID: Id = Id {
    publisher: 7,
    sequence: 1,
};
/// A retention or a lease that outlasts a case.
const LONG: Duration = Duration::from_mins(10);
/// A retention or a lease whose end a case waits for.
const SHORT: Duration = Duration::from_millis(200);
/// How long a case waits for something that has to happen.
const DEADLINE: Duration = Duration::from_mins(1);

/// Runs all conformance tests against your store. Needs a Tokio runtime with time enabled.
///
/// `open` is called with a store name and a retention period, and must return a new handle to that store. The names
/// are short words such as `race`, so add a prefix that no other test uses.
///
/// # Panics
///
/// Panics if the store violates the [contract](InboxStore).
pub async fn check<S: InboxStore>(open: impl AsyncFn(&str, Duration) -> S) {
    let pair = async |name: &str, retention| [open(name, retention).await, open(name, retention).await];

    Box::pin(a_second_inbox_knows_what_the_first_has_handled(
        pair("second", LONG).await,
    ))
    .await;
    Box::pin(two_inboxes_at_once_handle_each_message_once(
        pair("race", LONG).await,
    ))
    .await;
    Box::pin(a_failure_leaves_the_message_to_another_inbox(
        pair("failure", LONG).await,
    ))
    .await;
    Box::pin(a_claim_has_one_owner(pair("owner", LONG).await)).await;
    Box::pin(the_claim_of_a_crashed_inbox_ends(pair("crash", LONG).await)).await;
    Box::pin(only_handled_messages_are_listed(pair("list", LONG).await)).await;
    Box::pin(messages_are_forgotten_after_the_retention(
        pair("retention", SHORT).await,
    ))
    .await;
}

async fn a_second_inbox_knows_what_the_first_has_handled(stores: [impl InboxStore; 2]) {
    let [first, second] = stores.map(Inbox::new);

    assert!(is_new(&first, ID).await);
    assert!(!is_new(&second, ID).await, "handled twice");
    assert!(is_new(&second, Id { publisher: 8, ..ID }).await);
    done(second.health().await);
}

async fn two_inboxes_at_once_handle_each_message_once(stores: [impl InboxStore; 2]) {
    const MESSAGES: u64 = 8;

    let [first, second] = stores.map(|store| Inbox::new(store).lease(LONG));
    let calls = AtomicU64::new(0);
    let handle = async || {
        calls.fetch_add(1, Ordering::Relaxed);
        yield_now().await;
        Ok(())
    };

    let ids = (0..MESSAGES).map(|sequence| Id { sequence, ..ID });
    let copies = ids.flat_map(|id| [first.once(id, handle()), second.once(id, handle())]);
    let fresh = join_all(copies).await.into_iter().filter_map(done).count();
    assert_eq!(
        (calls.load(Ordering::Relaxed), fresh as u64),
        (MESSAGES, MESSAGES)
    );
}

async fn a_failure_leaves_the_message_to_another_inbox(stores: [impl InboxStore; 2]) {
    let [first, second] = stores.map(|store| Inbox::new(store).lease(LONG));
    let began = Notify::new();

    let fails = first.once(ID, async {
        began.notify_one();
        yield_now().await;
        Err::<(), _>(Error::transient("the bank is busy"))
    });
    let follows = async {
        began.notified().await;
        is_new(&second, ID).await
    };

    let (failed, is_new) = join!(fails, follows);
    assert!(failed.is_err() && is_new);
}

async fn a_claim_has_one_owner([first, second]: [impl InboxStore; 2]) {
    assert_eq!(done(first.claim(ID, 1, SHORT).await), Claim::Acquired);
    assert_eq!(
        done(first.claim(ID, 1, LONG).await),
        Claim::Acquired,
        "its owner renews it"
    );

    done(second.release(ID, u64::MAX).await);
    let renewed_at = Instant::now();
    let mut ticks = interval(SHORT / 4);
    while ticks.tick().await < renewed_at + SHORT * 2 {
        assert_eq!(done(second.claim(ID, u64::MAX, LONG).await), Claim::Busy);
    }

    // After a lost reply, a request is repeated, or arrives late.
    done(first.complete(ID).await);
    done(first.complete(ID).await);
    done(first.release(ID, 1).await);
    assert_eq!(done(first.claim(ID, 1, SHORT).await), Claim::Handled);
}

async fn the_claim_of_a_crashed_inbox_ends(stores: [impl InboxStore; 2]) {
    let [first, second] = stores.map(|store| Inbox::new(store).lease(SHORT));
    let began = Notify::new();

    let hangs = async {
        began.notify_one();
        pending::<Result<(), Error>>().await
    };
    select! {
        result = first.once(ID, hangs) => panic!("the handler was not called: {result:?}"),
        () = began.notified() => {}
    }

    assert!(is_new(&second, ID).await);
}

async fn only_handled_messages_are_listed([first, second]: [impl InboxStore; 2]) {
    let handled =
        [(0, 0), (1 << 63, 1 << 63), (u64::MAX, 2)].map(|(publisher, sequence)| Id { publisher, sequence });
    for id in handled {
        done(first.insert(id).await);
        assert!(done(second.contains(id).await));
    }

    let _ = done(first.claim(ID, 1, LONG).await);
    assert!(
        !done(second.contains(ID).await),
        "a claimed message is not handled"
    );

    let mut listed = BTreeSet::new();
    done(second.each(&mut |id| _ = listed.insert(id)).await);
    assert_eq!(listed, handled.into());
}

async fn messages_are_forgotten_after_the_retention([first, second]: [impl InboxStore; 2]) {
    let began_at = Instant::now();
    done(first.complete(ID).await);

    // A store may forget only while new messages arrive.
    let mut ticks = interval(SHORT / 4);
    let mut newest = ID;
    while done(second.contains(ID).await) {
        assert!(began_at.elapsed() < DEADLINE, "the message is still stored");
        ticks.tick().await;
        newest.sequence += 1;
        done(first.complete(newest).await);
    }

    // A server rounds its time to milliseconds.
    assert!(
        began_at.elapsed() + Duration::from_millis(2) >= SHORT,
        "forgotten too early"
    );
}

/// Whether `inbox` calls the handler of the message.
async fn is_new(inbox: &Inbox<impl InboxStore>, id: Id) -> bool {
    let result = timeout(DEADLINE, inbox.once(id, async { Ok(()) })).await;
    done(done(result)).is_some()
}
