//! The data of earlier releases keeps its meaning, and 0.2.0 reads what this one stores.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use cqrs::{
    Checkpoint, CommandId, CommandIds, Error, EventHandler, Feed, HandlerResult, Memory, Polling, Position,
    Reactor, Recorded, Result,
    backend::{Batch, Capability, CheckpointStore},
};
use parking_lot::Mutex;
use testkit::SplitMix64;
use tokio::time::sleep;

use crate::{
    bank::SOON,
    link::{Link, MINUTE, SECOND},
};

/// Records the position and the id of each call. The name of an account says how its events end.
#[derive(Clone, Default)]
struct Calls(Arc<Mutex<Vec<(Position, CommandId)>>>);

impl EventHandler for Calls {
    async fn handle(&self, event: &Recorded<'_>, ids: CommandIds<'_>) -> HandlerResult {
        self.0.lock().push((event.position(), ids.command(0)));

        match event.key().trim_end_matches(char::is_numeric) {
            "busy" => {
                return Err(Error::transient("the circuit is open")
                    .with_retry_after(MINUTE)
                    .into());
            }
            "slow" => sleep(SECOND / 5).await,
            "long" => sleep(7 * SECOND).await,
            _ => {}
        }
        Ok(())
    }
}

impl Calls {
    async fn start(&self, link: &Link) -> Reactor {
        Reactor::builder("mails")
            .start_at_beginning()
            .start(link, link, self.clone())
            .await
            .unwrap()
    }

    fn count(&self) -> usize {
        self.0.lock().len()
    }

    /// The ids of all calls for the event at `position`.
    fn ids(&self, position: Position) -> Vec<CommandId> {
        let calls = self.0.lock();
        let of_event = calls.iter().filter(|(at, _)| *at == position);
        of_event.map(|(_, id)| *id).collect()
    }
}

/// The id that releases up to 0.1.2 give to the command of an event.
fn earlier_id(position: Position) -> CommandId {
    CommandId::following("mails", position, 0)
}

/// Stores a progress as releases up to 0.1.2 do: the format 1, a round, and a checkpoint after its length.
async fn save_earlier_progress(link: &Link, seen: Position) {
    let text = Checkpoint::from(seen).to_string();
    let length = (text.len() as u32).to_le_bytes();
    let progress = [&[1][..], &[0; 8], &length, text.as_bytes()].concat();
    link.save("reactor/mails", 0, progress).await.unwrap();
}

/// The lease of an instance of 0.1.12 or 0.2.0: the format 1, an id, the duration in milliseconds, and a claim.
fn earlier_lease(claim: u64) -> Vec<u8> {
    [&[1][..], &[7; 16], &3_000_u32.to_le_bytes(), &claim.to_le_bytes()].concat()
}

#[tokio::test(start_paused = true)]
async fn a_takeover_waits_for_the_lease_of_an_earlier_release_whatever_it_claims() {
    // The first owner has no work in progress. The last is 0.1.2, which stores no claim.
    let without_claim = earlier_lease(0)[..21].to_vec();
    for lease in [earlier_lease(0), earlier_lease(u64::MAX), without_claim] {
        let (link, calls) = (Link::default(), Calls::default());
        link.save("reactor-lease/mails", 0, lease).await.unwrap();
        let written = link.deposit("ann").await;

        // The stored duration counts, not the shorter one of this instance.
        let builder = Reactor::builder("mails").start_at_beginning().lease(SECOND);
        let reactor = builder.start(&link, &link, calls.clone()).await.unwrap();
        sleep(SECOND * 29 / 10).await;
        assert_eq!((reactor.is_owner(), calls.count()), (false, 0));

        reactor.wait(written, SECOND).await.unwrap();
        assert_eq!((reactor.is_owner(), calls.count()), (true, 1));
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_owner_stores_a_lease_in_the_form_that_0_2_0_reads() {
    let link = Link::default();
    let reactor = Calls::default().start(&link).await;
    reactor.wait(link.deposit("ann").await, SOON).await.unwrap();
    sleep(MINUTE).await;

    let stored = link.load("reactor-lease/mails").await.unwrap().unwrap().value;
    // The format 1, a random id, and the duration in milliseconds.
    assert_eq!((stored[0], &stored[17..]), (1, &3_000_u32.to_le_bytes()[..]));
}

#[tokio::test(start_paused = true)]
async fn replicas_that_start_at_any_time_handle_no_event_twice() {
    for seed in 0..10 {
        let mut random = SplitMix64(seed);
        let link = Link::default();
        link.is_slow.store(seed % 2 == 1, Ordering::Relaxed);
        let calls = Calls::default();

        let mut replicas = Vec::new();
        let mut written = Checkpoint::default();
        for _ in 0..60 {
            if replicas.is_empty() || random.below(4) == 0 {
                replicas.push(calls.start(&link).await);
            }

            let kind = if random.below(15) == 0 { "long" } else { "slow" };
            written.advance(link.deposit(&format!("{kind}{}", random.below(5))).await);
            sleep(Duration::from_millis(random.below(1_500))).await;
        }

        replicas[0].wait(written, 10 * MINUTE).await.unwrap();
        assert_eq!(calls.count(), 60, "seed {seed}");
    }
}

/// One event with this stamp.
#[derive(Clone, Debug)]
struct OneEvent(u64);

impl Feed for OneEvent {
    fn capability(&self) -> Capability {
        Capability::new("one", 1).stamps()
    }

    async fn read_shard(&self, shard: u32, after: u64, _: usize) -> Result<Batch> {
        let mut batch = Batch::builder(shard);
        if after == 0 {
            assert!(batch.push(1, "account-ann", 1, ("deposited", 1), b"", &[]));
            batch.set_stamp(self.0);
        }
        Ok(batch.build(true))
    }

    async fn wait_for_events(&self, _: &Checkpoint, _: Polling) -> Result<()> {
        std::future::pending().await
    }

    fn known_end(&self, _: u32) -> Option<u64> {
        None
    }

    async fn health(&self) -> Result<()> {
        Ok(())
    }

    async fn close(&self) -> Result<()> {
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn events_that_earlier_releases_wrote_keep_their_ids() {
    let first = Position { shard: 0, number: 1 };
    let mut random = SplitMix64(1);

    // 0.1.1 wrote no stamps, and 0.1.2 any number below 2^63.
    for stamp in (0..100).map(|_| random.below(1 << 63)).chain([0]) {
        let calls = Calls::default();
        let reactor = Reactor::builder("mails")
            .start_at_beginning()
            .start(&OneEvent(stamp), &Memory::new(), calls.clone())
            .await;
        reactor.unwrap().wait(first, SOON).await.unwrap();
        assert_eq!(calls.ids(first), [earlier_id(first)]);
    }
}

/// Later releases have to derive the same id, or a retry after an upgrade repeats its command.
#[tokio::test(start_paused = true)]
async fn the_id_for_a_stamp_never_changes() {
    let first = Position { shard: 0, number: 1 };
    let calls = Calls::default();
    let feed = OneEvent(0x7fa5_c3e1_0000_0007);

    let reactor = Reactor::builder("mails")
        .start_at_beginning()
        .start(&feed, &Memory::new(), calls.clone())
        .await;
    reactor.unwrap().wait(first, SOON).await.unwrap();
    let id = CommandId(178_000_982_949_428_080_585_314_917_752_671_699_697);
    assert_eq!(calls.ids(first), [id]);
}

#[tokio::test(start_paused = true)]
async fn an_event_that_an_earlier_release_may_have_begun_keeps_its_ids() {
    let link = Link::default();
    let calls = Calls::default();

    // 0.1.2 has handled events of an upgraded writer and of an old one, and has crashed during the next.
    link.deposit_stamped("ann").await;
    save_earlier_progress(&link, link.deposit_unstamped("ann").await).await;
    let begun = link.deposit_stamped("busy1").await;

    let reactor = calls.start(&link).await;
    reactor.ready(SOON).await.unwrap();
    let later = link.deposit_stamped("busy2").await;
    sleep(SECOND / 2).await;

    // Both events are retried by the next instance.
    drop(reactor);
    let _reactor = calls.start(&link).await;
    sleep(MINUTE + 10 * SECOND).await;

    let (begun_ids, later_ids) = (calls.ids(begun), calls.ids(later));
    assert!(begun_ids.len() > 1 && later_ids.len() > 1);
    assert!(begun_ids.iter().all(|id| *id == earlier_id(begun)));
    assert!(later_ids.iter().all(|id| *id == later_ids[0]));
    assert_ne!(later_ids[0], earlier_id(later));
}

#[tokio::test(start_paused = true)]
async fn a_reactor_that_begins_anew_after_an_upgrade_repeats_the_same_ids() {
    let link = Link::default();
    let calls = Calls::default();

    // 0.1.2 has stopped. The new release writes an event before it starts its reactor.
    save_earlier_progress(&link, link.deposit_unstamped("ann").await).await;
    let written = link.deposit_stamped("bob").await;
    calls.start(&link).await.wait(written, SOON).await.unwrap();

    let anew = Reactor::builder("mails")
        .start_at_beginning()
        .start(&link, &Memory::new(), calls.clone())
        .await;
    anew.unwrap().wait(written, SOON).await.unwrap();

    let ids = calls.ids(written);
    assert_eq!(ids, [ids[0], ids[0]]);
    assert_ne!(ids[0], earlier_id(written));
}

#[tokio::test(start_paused = true)]
async fn earlier_releases_read_the_stored_progress() {
    let link = Link::default();
    let reactor = Calls::default().start(&link).await;
    let mut written = Checkpoint::default();
    for number in 0..40 {
        written.advance(link.deposit_stamped(&format!("ann{number}")).await);
    }
    reactor.wait(written.clone(), SOON).await.unwrap();

    // They expect the format 1, a round, the length of a checkpoint, and its text. Parked streams would
    // follow.
    let stored = link.load("reactor/mails").await.unwrap().unwrap().value;
    let (head, text) = stored.split_at(13);
    assert_eq!(head[0], 1);
    assert_eq!(head[9..], (text.len() as u32).to_le_bytes());
    assert_eq!(str::from_utf8(text).unwrap().parse().ok(), Some(written));
}
