//! The order of leases, calls and writes of the progress. Each test holds writes back to force an
//! interleaving.

use std::sync::{Arc, atomic::Ordering};

use cqrs::{
    Checkpoint, CommandIds, Error, ErrorKind, EventHandler, HandlerResult, Memory, Reactor, Recorded, Result,
    backend::{CheckpointStore, Register},
};
use parking_lot::Mutex;
use tokio::{sync::Semaphore, time::sleep};

use super::slots::append;
use crate::{
    bank::SOON,
    link::{Link, MINUTE, SECOND},
};

/// Registers whose writes need a permit while they are held.
#[derive(Clone, Debug, Default)]
struct Registers {
    store: Memory,
    lease: Hold,
    progress: Hold,
}

#[derive(Clone, Debug, Default)]
struct Hold(Arc<Mutex<Option<Arc<Semaphore>>>>);

impl Hold {
    fn begin(&self) -> Arc<Semaphore> {
        Arc::clone(self.0.lock().insert(Arc::new(Semaphore::new(0))))
    }
}

impl CheckpointStore for Registers {
    async fn load(&self, name: &str) -> Result<Option<Register>> {
        self.store.load(name).await
    }

    async fn save(&self, name: &str, revision: u64, value: Vec<u8>) -> Result<u64> {
        let hold = if name.starts_with("reactor/") {
            &self.progress
        } else {
            &self.lease
        };
        let permits = hold.0.lock().clone();
        if let Some(permits) = permits
            && let Ok(permit) = permits.acquire().await
        {
            permit.forget();
        }
        self.store.save(name, revision, value).await
    }
}

/// Records the account of each call. The account `gone` is parked, `down` is retried, and `long` takes 4 s.
#[derive(Clone, Default)]
struct Calls(Arc<Mutex<Vec<String>>>);

impl EventHandler for Calls {
    async fn handle(&self, event: &Recorded<'_>, _: CommandIds<'_>) -> HandlerResult {
        self.0.lock().push(event.key().to_owned());
        match event.key().trim_end_matches(char::is_numeric) {
            "gone" => return Err(Error::permanent("no such customer").into()),
            "down" => return Err(Error::transient("connection refused").into()),
            "long" => sleep(4 * SECOND).await,
            _ => {}
        }
        Ok(())
    }
}

impl Calls {
    async fn start(&self, link: &Link, registers: &(impl CheckpointStore + Clone + 'static)) -> Reactor {
        Reactor::builder("mails")
            .start_at_beginning()
            .start(link, registers, self.clone())
            .await
            .unwrap()
    }

    /// Lets all tasks run, and returns the calls since the last time.
    async fn take(&self) -> Vec<String> {
        sleep(SECOND / 10).await;
        self.0.lock().drain(..).collect()
    }
}

#[tokio::test(start_paused = true)]
async fn after_a_restore_a_reactor_resumes_after_the_last_events_that_survived() {
    let (link, progress, calls) = (Link::default(), Memory::new(), Calls::default());
    let backup = Link::default();
    *link.store.lock() = Memory::with_shards(1);
    *backup.store.lock() = Memory::with_shards(1);

    let mut survived = Checkpoint::default();
    for key in ["old", "gone", "old"] {
        link.deposit(key).await;
        survived.advance(backup.deposit(key).await);
    }
    let reactor = calls.start(&link, &progress).await;
    let lost = link.deposit_stamped("lost").await;
    link.deposit_stamped("down").await;
    reactor.wait(lost, SOON).await.unwrap();
    assert!(!reactor.resume_after(&Checkpoint::default()).await.unwrap());

    *link.store.lock() = backup.store();
    link.deposit_stamped("new").await;
    let last = link.deposit_stamped("down").await;
    sleep(MINUTE).await;
    assert_eq!(reactor.health().await.unwrap_err().kind(), ErrorKind::Corrupt);

    // Nothing is retried either, because the position of the failed event now holds another one.
    calls.take().await;
    sleep(MINUTE).await;
    assert!(calls.take().await.is_empty());

    assert!(reactor.resume_after(&survived).await.unwrap());
    assert!(!reactor.resume_after(&survived).await.unwrap());
    reactor.wait(lost, SOON).await.unwrap();

    let mut handled = calls.take().await;
    handled.retain(|key| key != "down" && key != "gone");
    assert_eq!(handled, ["new"]);
    assert_eq!(reactor.parked()[0].0, "account-gone");
    assert_eq!(reactor.waiting()[0].1.position(), last);
}

#[tokio::test(start_paused = true)]
async fn a_reactor_can_resume_before_it_has_noticed_the_loss() {
    for is_restarted in [false, true] {
        let (link, progress, calls) = (Link::default(), Memory::new(), Calls::default());
        let backup = Link::default();
        link.deposit("old").await;
        let survived = Checkpoint::from_iter([backup.deposit("old").await]);

        let mut reactor = calls.start(&link, &progress).await;
        reactor
            .wait(link.deposit_stamped("old").await, SOON)
            .await
            .unwrap();
        calls.take().await;
        if is_restarted {
            reactor.close().await.unwrap();
        }

        *link.store.lock() = backup.store();
        link.has_slow_reads.store(true, Ordering::Relaxed);
        let new = link.deposit_stamped("old").await;
        if is_restarted {
            reactor = calls.start(&link, &progress).await;
        }

        assert!(reactor.resume_after(&survived).await.unwrap());
        reactor.wait(new, SOON).await.unwrap();
        assert_eq!(calls.take().await, ["old"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_retry_is_not_hidden_by_an_older_write_that_is_in_flight() {
    let (link, registers, calls) = (Link::default(), Registers::default(), Calls::default());
    let reactor = calls.start(&link, &registers).await;
    let gone = link.deposit("gone").await;
    reactor.wait(gone, SOON).await.unwrap_err();

    let progress_writes = registers.progress.begin();
    link.deposit("ann").await;
    assert_eq!(calls.take().await, ["gone", "ann"]);
    assert!(reactor.retry("account-gone").await.unwrap());

    // The first write has the result of the first attempt, and the second that of the retry.
    for result in [ErrorKind::Timeout, ErrorKind::Corrupt] {
        progress_writes.add_permits(1);
        sleep(SECOND / 10).await;
        assert_eq!(reactor.wait(gone, SECOND).await.unwrap_err().kind(), result);
    }
}

#[tokio::test(start_paused = true)]
async fn no_further_events_are_read_while_the_progress_cannot_be_stored() {
    let (link, calls) = (Link::default(), Calls::default());
    let _reactor = calls.start(&link, &link).await;
    link.lacks_standby.store(true, Ordering::Relaxed);

    link.deposit("ann").await;
    assert_eq!(calls.take().await, ["ann"]);
    link.deposit("bob").await;
    sleep(MINUTE).await;
    assert!(calls.take().await.is_empty());

    link.lacks_standby.store(false, Ordering::Relaxed);
    sleep(MINUTE).await;
    assert_eq!(calls.take().await, ["bob"]);
}

#[tokio::test(start_paused = true)]
async fn a_new_instance_does_not_take_over_from_one_that_still_has_work() {
    for key in ["long", "down"] {
        let (link, registers, calls) = (Link::default(), Registers::default(), Calls::default());
        let _old = calls.start(&link, &registers).await;
        link.deposit(key).await;
        assert!(!calls.take().await.is_empty());

        // The progress is due to be saved in this time, but the lease is not renewed.
        let _lease_writes = registers.lease.begin();
        sleep(2 * SECOND).await;
        let new = calls.start(&link, &registers.store).await;
        assert!(!new.is_owner(), "{key}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_instance_that_stands_by_does_not_release_the_lease_of_the_owner() {
    let (link, calls) = (Link::default(), Calls::default());
    let owner = calls.start(&link, &link).await;
    calls.start(&link, &link).await.close().await.unwrap();

    assert!(owner.is_owner() && !calls.start(&link, &link).await.is_owner());
}

#[tokio::test(start_paused = true)]
async fn an_owner_that_is_replaced_during_a_backlog_follows_its_successor() {
    let (link, registers, calls) = (Link::default(), Registers::default(), Calls::default());
    let old = calls.start(&link, &registers).await;
    let lease_writes = registers.lease.begin();
    sleep(3 * SECOND).await;

    // These are more events than the old owner has room for, and it may not start any.
    let last = append(&link, "ann", 6_000, 1).await;
    assert!(calls.take().await.is_empty());
    let _new = calls.start(&link, &registers.store).await;
    sleep(5 * SECOND).await;

    lease_writes.close();
    old.wait(last, SOON).await.unwrap();
    assert_eq!(calls.take().await.len(), 6_000);
}

#[tokio::test(start_paused = true)]
async fn an_owner_reloads_a_progress_that_someone_else_has_written() {
    let (link, calls) = (Link::default(), Calls::default());
    let reactor = calls.start(&link, &link).await;
    reactor.wait(link.deposit("ann").await, SOON).await.unwrap();

    let stored = link.load("reactor/mails").await.unwrap().unwrap();
    link.save("reactor/mails", stored.revision, stored.value.to_vec())
        .await
        .unwrap();
    reactor.wait(link.deposit("bob").await, SOON).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn no_stream_catches_up_on_events_that_have_replaced_lost_ones() {
    let (link, progress, calls) = (Link::default(), Memory::new(), Calls::default());
    link.deposit_stamped("long").await;
    link.deposit_stamped("long").await;
    let old = calls.start(&link, &progress).await;
    assert_eq!(calls.take().await, ["long"]);
    old.close().await.unwrap();

    *link.store.lock() = Memory::with_shards(16);
    link.deposit_stamped("long").await;
    link.deposit_stamped("long").await;
    let new = calls.start(&link, &progress).await;
    assert!(calls.take().await.is_empty());
    assert_eq!(new.health().await.unwrap_err().kind(), ErrorKind::Corrupt);
}

#[tokio::test(start_paused = true)]
async fn a_stream_that_starts_to_catch_up_during_a_read_for_another_misses_nothing() {
    let (link, calls) = (Link::default(), Calls::default());
    *link.store.lock() = Memory::with_shards(1);
    for key in ["gone1", "gone1", "gone2", "gone2"] {
        link.deposit(key).await;
    }
    let reactor = calls.start(&link, &link).await;
    assert_eq!(calls.take().await.len(), 2);

    // The read for the second stream starts after the events of the first.
    link.has_slow_reads.store(true, Ordering::Relaxed);
    for (stream, parked) in reactor.parked().into_iter().rev() {
        assert!(reactor.skip(&stream, parked.position()).await.unwrap());
        sleep(SECOND / 100).await;
    }

    sleep(SECOND).await;
    assert_eq!(calls.take().await, ["gone2", "gone1"]);
}
