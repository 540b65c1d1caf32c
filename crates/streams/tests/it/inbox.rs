//! Messages that were handled are not handled again.

use std::{
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use filters::Plan;
use streams::{
    Error, ErrorKind, Inbox, Result,
    inbox::{Claim, Id, InboxStore, MemoryInbox, Sequences},
};
use tokio::time::timeout;

/// With a filter that almost always gives false positives.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn each_message_is_handled_once_however_often_and_at_once_it_comes() {
    const MESSAGES: u64 = 2_000;

    let plan = Plan::for_bits(100, 2.0).unwrap();
    let inbox = Arc::new(Inbox::open_exclusive(plan, Sequences::default()).await.unwrap());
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
    let inbox = Inbox::open_exclusive(Plan::for_rate(100, 0.001).unwrap(), known)
        .await
        .unwrap();
    assert_eq!(inbox.once(id, async { Ok(()) }).await.unwrap(), None);

    let failed = inbox.once(Id { sequence: 6, ..id }, async {
        Err::<(), _>(Error::new(ErrorKind::Timeout, "test", "handle", "no answer"))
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

const ID: Id = Id {
    publisher: 7,
    sequence: 1,
};
const HOUR: Duration = Duration::from_hours(1);

/// A store of a service: it has only the required methods, and counts its look-ups.
#[derive(Clone, Debug, Default)]
struct OwnStore {
    handled: Arc<Sequences>,
    look_ups: Arc<AtomicU64>,
}

impl InboxStore for OwnStore {
    async fn contains(&self, id: Id) -> Result<bool> {
        self.look_ups.fetch_add(1, Ordering::Relaxed);
        self.handled.contains(id).await
    }

    async fn insert(&self, id: Id) -> Result<()> {
        self.handled.insert(id).await
    }

    async fn each(&self, visit: &mut (dyn FnMut(Id) + Send)) -> Result<()> {
        self.handled.each(visit).await
    }
}

/// A store with claims, whose first attempt to mark a message fails.
#[derive(Debug)]
struct FailsOnce(MemoryInbox, AtomicU64);

impl InboxStore for FailsOnce {
    async fn contains(&self, id: Id) -> Result<bool> {
        self.0.contains(id).await
    }

    async fn insert(&self, id: Id) -> Result<()> {
        if self.1.fetch_add(1, Ordering::Relaxed) == 0 {
            return Err(Error::transient("the connection broke"));
        }
        self.0.insert(id).await
    }

    async fn each(&self, visit: &mut (dyn FnMut(Id) + Send)) -> Result<()> {
        self.0.each(visit).await
    }

    async fn claim(&self, id: Id, owner: u64, lease: Duration) -> Result<Claim> {
        self.0.claim(id, owner, lease).await
    }
}

/// A store whose first reply to a claim arrives after another inbox has handled the message.
#[derive(Debug)]
struct Overtaken(MemoryInbox);

impl InboxStore for Overtaken {
    async fn contains(&self, id: Id) -> Result<bool> {
        self.0.contains(id).await
    }

    async fn insert(&self, id: Id) -> Result<()> {
        self.0.insert(id).await
    }

    async fn each(&self, visit: &mut (dyn FnMut(Id) + Send)) -> Result<()> {
        self.0.each(visit).await
    }

    async fn claim(&self, id: Id, owner: u64, lease: Duration) -> Result<Claim> {
        let claim = self.0.claim(id, owner, lease).await?;
        tokio::time::advance(lease).await;
        self.0.insert(id).await?;
        Ok(claim)
    }
}

#[tokio::test(start_paused = true)]
async fn no_handler_begins_under_a_claim_that_has_ended() {
    let inbox = Inbox::new(Overtaken(MemoryInbox::new(Duration::from_secs(600)).unwrap()));
    let id = Id {
        publisher: 1,
        sequence: 1,
    };

    assert_eq!(inbox.once(id, async { Ok(()) }).await.unwrap(), None);
}

#[test]
fn a_store_of_the_service_decides_for_two_inboxes_and_needs_no_timer() {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let store = OwnStore::default();

    runtime.block_on(async {
        let (first, second) = (Inbox::new(store.clone()), Inbox::new(store));
        assert_eq!(first.once(ID, async { Ok(50) }).await.unwrap(), Some(50));
        assert_eq!(second.once(ID, async { Ok(50) }).await.unwrap(), None);
    });
}

#[tokio::test]
async fn the_filter_of_an_exclusive_inbox_saves_the_look_ups_of_new_messages() {
    let store = OwnStore::default();
    store.insert(ID).await.unwrap();
    let plan = Plan::for_rate(1_000, 0.001).unwrap();
    let inbox = Inbox::open_exclusive(plan, store.clone()).await.unwrap();

    for sequence in (1..=100).chain([100]) {
        inbox.once(Id { sequence, ..ID }, async { Ok(()) }).await.unwrap();
    }

    assert_eq!((inbox.stats().fresh, inbox.stats().repeated), (99, 2));
    assert_eq!(store.look_ups.load(Ordering::Relaxed), 2);
}

#[tokio::test(start_paused = true)]
async fn a_handler_keeps_its_claim_for_longer_than_the_lease() {
    let store = MemoryInbox::new(HOUR).unwrap();
    let (first, second) = (Inbox::new(store.clone()), Inbox::new(store));
    let slow = async {
        let _ = timeout(Duration::from_secs(60), pending::<()>()).await;
        Ok("first")
    };

    let results = tokio::join!(biased; first.process(ID, slow), second.process(ID, async { Ok("second") }));
    assert_eq!((results.0.unwrap(), results.1.unwrap()), (Some("first"), None));
}

#[tokio::test(start_paused = true)]
async fn a_handler_that_hangs_delays_no_other_message() {
    let inbox = Inbox::new(Sequences::default());
    let others = async {
        for sequence in 2..2_000 {
            inbox.once(Id { sequence, ..ID }, async { Ok(()) }).await.unwrap();
        }
    };

    tokio::select! {
        biased;
        _ = inbox.once(ID, pending::<Result<()>>()) => unreachable!(),
        finished = timeout(HOUR, others) => finished.unwrap(),
    }
}

#[tokio::test(start_paused = true)]
async fn a_short_fault_after_the_handler_does_not_repeat_it() {
    let inbox = Inbox::new(FailsOnce(MemoryInbox::new(HOUR).unwrap(), AtomicU64::new(0)));
    assert_eq!(inbox.once(ID, async { Ok(50) }).await.unwrap(), Some(50));
    assert_eq!(inbox.once(ID, async { Ok(50) }).await.unwrap(), None);
}

#[tokio::test]
async fn a_publisher_that_counts_from_1_leaves_no_gap() {
    let store = Sequences::default();
    for sequence in 1..=1_000 {
        store.insert(Id { sequence, ..ID }).await.unwrap();
    }

    // The largest gap is 2^26. It counts from the first message that is missing.
    store
        .validate_id(Id {
            sequence: (1 << 26) + 1_000,
            ..ID
        })
        .unwrap();

    let zero = Id { sequence: 0, ..ID };
    let mut count = 0;
    store.each(&mut |_| count += 1).await.unwrap();
    assert_eq!((count, store.contains(zero).await.unwrap()), (1_000, false));

    store.insert(zero).await.unwrap();
    assert!(store.contains(zero).await.unwrap());
}

/// Stores keep these ids, so they must never change. The values come from the reference implementation of XXH3.
#[test]
fn the_id_of_a_text_is_the_same_in_every_release() {
    for (text, publisher, sequence) in [
        ("", 0x99aa_06d3_0147_98d8, 0x6001_c324_468d_497f),
        ("evt_1Nq", 0x855d_cc0c_f773_99c4, 0x2c0f_ad3d_60c7_7a51),
        ("größe", 0x55e8_ea76_fb17_50ca, 0x7085_c8c7_bee0_fc31),
        (&"x".repeat(300), 0x1252_37ea_2ad7_bc7a, 0xa5d1_b460_7dc8_3554),
    ] {
        assert_eq!(Id::from_text(text), Id { publisher, sequence });
    }
}
