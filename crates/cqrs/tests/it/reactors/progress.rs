//! A reactor keeps going whatever fails, has one owner at a time, and says so when it cannot go on.

use std::{
    collections::{HashMap, HashSet},
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use cqrs::{
    Aggregates, Checkpoint, CommandError, CommandIds, Error, ErrorKind, EventError, EventHandler,
    HandlerError, HandlerResult, Memory, Position, Reactor, Recorded, SharedStore, View,
    backend::CheckpointStore,
};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use crate::{
    bank::{Account, Balances, BankCommand, SOON},
    link::{Link, MINUTE, SECOND},
};

/// Records its calls. The name of an account says how its events fail, until the mailer is mended.
#[derive(Clone, Default)]
struct Mailer {
    calls: Arc<Mutex<Vec<(String, u64, Instant)>>>,
    is_repaired: Arc<AtomicBool>,
}

impl EventHandler for Mailer {
    async fn handle(&self, event: &Recorded<'_>, _: CommandIds<'_>) -> HandlerResult {
        self.calls
            .lock()
            .push((event.key().to_owned(), event.version(), Instant::now()));
        if self.is_repaired.load(Ordering::Relaxed) {
            return Ok(());
        }

        let busy = || Error::permanent("too many requests").with_retry_after(MINUTE);
        match event.key().trim_end_matches(char::is_numeric) {
            "gone" => return Err(HandlerError::permanent("no such customer")),
            "first" if event.version() == 1 => return Err(HandlerError::permanent("no address")),
            "down" => return Err(HandlerError::transient("connection refused")),
            "busy" => return Err(CommandError::<&str>::Failed(busy()).into()),
            "refused" => return Err(CommandError::Refused("sold out").into()),
            "unknown" => return Err(EventError::unknown("paid", 9).into()),
            "hung" => pending().await,
            "slow" => sleep(SECOND / 10).await,
            "long" => sleep(MINUTE).await,
            _ => {}
        }
        Ok(())
    }
}

impl Mailer {
    async fn start(&self, link: &Link) -> Reactor {
        Reactor::builder("mails")
            .start_at_beginning()
            .start(link, link, self.clone())
            .await
            .unwrap()
    }

    fn versions(&self, key: &str) -> Vec<u64> {
        let calls = self.calls.lock();
        calls
            .iter()
            .filter(|call| call.0 == key)
            .map(|call| call.1)
            .collect()
    }
}

async fn illness(follower: &cqrs::Follower) -> String {
    follower.health().await.unwrap_err().to_string()
}

#[tokio::test(start_paused = true)]
async fn thousands_of_failing_streams_stop_no_other() {
    let link = Link::default();
    for number in 0..1_100 {
        link.deposit(&format!("gone{number}")).await;
        link.deposit(&format!("busy{number}")).await;
    }

    let mailer = Mailer::default();
    let reactor = mailer.start(&link).await;
    reactor.ready(SOON).await.unwrap();
    reactor.wait(link.deposit("ann").await, SECOND).await.unwrap();
    assert_eq!((reactor.parked().len(), reactor.waiting().len()), (1_100, 1_100));

    // The stored progress shrinks again with the work that waits.
    mailer.is_repaired.store(true, Ordering::Relaxed);
    sleep(2 * MINUTE).await;
    assert_eq!(reactor.replay().await.unwrap(), 0);
    let stored = link.load("reactor/mails").await.unwrap().unwrap();
    // What remains is a position and a stamp for each shard.
    assert!(stored.value.len() < 550, "{} bytes", stored.value.len());
}

#[tokio::test(start_paused = true)]
async fn the_error_of_a_handler_decides_what_becomes_of_its_event() {
    let link = Link::default();
    let mailer = Mailer::default();
    let reactor = mailer.start(&link).await;
    for key in ["gone", "refused", "unknown", "down", "busy"] {
        link.deposit(key).await;
    }

    sleep(MINUTE - SECOND).await;
    let parked: Vec<_> = reactor.parked().into_iter().map(|(stream, _)| stream).collect();
    assert_eq!(parked, ["account-gone", "account-refused", "account-unknown"]);
    let reasons: Vec<_> = reactor
        .parked()
        .iter()
        .map(|(_, parked)| parked.reason().to_owned())
        .collect();
    assert_eq!(
        reasons,
        [
            "no such customer",
            "sold out",
            r#"unknown event "paid" of version 9"#
        ]
    );
    assert!(mailer.versions("down").len() > 10);
    assert_eq!(mailer.versions("busy"), [1]);

    sleep(2 * SECOND).await;
    assert_eq!(mailer.versions("busy"), [1, 1]);

    // An operator retries single streams.
    mailer.is_repaired.store(true, Ordering::Relaxed);
    for stream in ["account-busy", "account-gone"] {
        assert!(reactor.retry(stream).await.unwrap());
    }
    sleep(10 * SECOND).await;
    assert_eq!((reactor.parked().len(), reactor.waiting().len()), (2, 0));
    assert!(!reactor.retry("account-gone").await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn an_event_that_is_postponed_too_often_is_parked_also_across_restarts() {
    let link = Link::default();
    let mailer = Mailer::default();
    link.deposit("busy").await;
    link.deposit("down").await;
    let start = async || {
        let builder = Reactor::builder("mails")
            .start_at_beginning()
            .max_postponements(3);
        builder.start(&link, &link, mailer.clone()).await.unwrap()
    };

    let reactor = start().await;
    sleep(MINUTE + SECOND).await;
    reactor.close().await.unwrap();
    assert_eq!(mailer.versions("busy").len(), 2);

    let reactor = start().await;
    reactor.ready(SOON).await.unwrap();
    assert_eq!(reactor.waiting()[0].1.reason(), "too many requests");
    sleep(10 * MINUTE).await;
    assert_eq!(mailer.versions("busy").len(), 4);

    // Failures without a delay do not count.
    let parked = reactor.parked();
    assert_eq!(parked.len(), 1);
    assert!(
        parked[0].1.reason().contains("after 3 postponements"),
        "{parked:?}"
    );

    assert!(reactor.retry("account-busy").await.unwrap());
    sleep(10 * MINUTE).await;
    assert_eq!(mailer.versions("busy").len(), 8);
}

#[tokio::test(start_paused = true)]
async fn a_message_has_another_id_than_that_of_a_lost_event() {
    #[derive(Clone, Default)]
    struct Messages(Arc<Mutex<Vec<String>>>);

    impl EventHandler for Messages {
        async fn handle(&self, _: &Recorded<'_>, ids: CommandIds<'_>) -> HandlerResult {
            self.0.lock().push(ids.message());
            Ok(())
        }
    }

    let messages = Messages::default();
    let publish = async |link: &Link, last: Position| {
        let started = Reactor::builder("mails")
            .start_at_beginning()
            .start(link, &Memory::new(), messages.clone())
            .await;
        started.unwrap().wait(last, SOON).await.unwrap();
        messages.0.lock().pop().unwrap()
    };

    let [lost, restored, unstamped] = [(); 3].map(|()| Link::default());
    let position = lost.deposit_stamped("ann").await;
    assert_eq!(restored.deposit_stamped("ann").await, position);
    assert_eq!(unstamped.deposit_unstamped("ann").await, position);

    let id = publish(&lost, position).await;
    assert_eq!(publish(&lost, position).await, id);
    assert_ne!(publish(&restored, position).await, id);
    assert_eq!(publish(&unstamped, position).await, position.to_string());

    // A store in memory loses its events in a restart. Its writers take another path if they do not know its type.
    let mut ids = HashSet::new();
    for _restart in 0..2 {
        let [plain, shared] = [(); 2].map(|()| Link::default());
        assert_eq!(plain.deposit("ann").await, position);
        let store: SharedStore = Arc::new(shared.store());
        let accounts = Aggregates::<Account, _>::new(&store);
        accounts.execute("ann", BankCommand::Deposit(1)).await.unwrap();

        for link in [plain, shared] {
            let id = publish(&link, position).await;
            assert_eq!(publish(&link, position).await, id);
            assert!(ids.insert(id), "{ids:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_reactor_that_began_at_the_end_notices_a_loss_of_earlier_events() {
    let link = Link::default();
    let progress = Memory::new();
    let start = async || {
        let builder = Reactor::builder("mails").start_at_end();
        builder.start(&link, &progress, Mailer::default()).await.unwrap()
    };

    link.deposit_stamped("ann").await;
    start().await.close().await.unwrap();
    *link.store.lock() = Memory::with_shards(16);
    link.deposit_stamped("ann").await;

    let reactor = start().await;
    reactor.ready(SOON).await.unwrap_err();
    assert!(illness(&reactor).await.contains("has lost events"));
}

#[tokio::test(start_paused = true)]
async fn a_delay_of_the_crates_own_error_postpones_an_event() {
    #[derive(Clone, Default)]
    struct Busy(Arc<Mutex<u32>>);

    impl EventHandler for Busy {
        async fn handle(&self, _: &Recorded<'_>, _: CommandIds<'_>) -> HandlerResult {
            *self.0.lock() += 1;
            Err(Error::transient("too many requests")
                .with_retry_after(MINUTE)
                .into())
        }
    }

    let link = Link::default();
    let busy = Busy::default();
    link.deposit("ann").await;
    let _reactor = Reactor::builder("mails")
        .start_at_beginning()
        .start(&link, &link, busy.clone())
        .await
        .unwrap();

    sleep(MINUTE + SECOND).await;
    assert_eq!(*busy.0.lock(), 2);
}

#[tokio::test(start_paused = true)]
async fn calls_that_hang_delay_others_once_and_can_be_skipped() {
    let link = Link::default();
    let mailer = Mailer::default();
    let reactor = mailer.start(&link).await;

    let start = Instant::now();
    let mut hung = HashMap::new();
    for number in 0..10 {
        hung.insert(
            format!("account-hung{number}"),
            link.deposit(&format!("hung{number}")).await,
        );
        reactor.wait(link.deposit("ann").await, SOON).await.unwrap();
    }
    assert!(start.elapsed() < 2 * SECOND, "{:?}", start.elapsed());

    // A call that is still running has not failed.
    sleep(MINUTE).await;
    reactor.health().await.unwrap();
    assert!(reactor.status().last_error.unwrap().contains("no answer"));

    for (stream, position) in hung {
        assert!(reactor.skip(&stream, position).await.unwrap());
        reactor.wait(position, SOON).await.unwrap();
    }
    reactor.health().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn health_names_a_stream_that_makes_no_progress() {
    let link = Link::default();
    let mailer = Mailer::default();
    let reactor = mailer.start(&link).await;
    let position = link.deposit("down").await;

    sleep(SECOND).await;
    reactor.health().await.unwrap();
    sleep(MINUTE).await;
    let cause = illness(&reactor).await;
    assert!(
        cause.contains("account-down") && cause.contains("connection refused"),
        "{cause}"
    );

    mailer.is_repaired.store(true, Ordering::Relaxed);
    reactor.wait(position, SOON).await.unwrap();
    reactor.health().await.unwrap();

    let balances = Balances::default();
    balances.cursed.store(1, Ordering::Relaxed);
    let view = View::follow(&link, balances);
    view.ready(SOON).await.unwrap();
    assert!(illness(&view).await.contains("this amount is cursed"));
}

#[tokio::test(start_paused = true)]
async fn health_fails_only_while_nothing_succeeds() {
    let link = Link::default();
    let reactor = Mailer::default().start(&link).await;
    reactor.wait(link.deposit("ann").await, SOON).await.unwrap();

    // Neither postponed events nor a single failing stream among others count.
    link.deposit("busy1").await;
    link.deposit("busy2").await;
    link.deposit("down1").await;
    sleep(5 * MINUTE).await;
    reactor.health().await.unwrap();

    link.deposit("down2").await;
    sleep(MINUTE).await;
    assert!(illness(&reactor).await.contains("connection refused"));

    reactor.wait(link.deposit("ann").await, SOON).await.unwrap();
    reactor.health().await.unwrap();

    // Streams that have kept failing while another one succeeded are no outage.
    sleep(MINUTE).await;
    reactor.health().await.unwrap();

    // Events that were given up no longer count, although nothing has succeeded since.
    let first = link.deposit("down3").await;
    let second = link.deposit("down4").await;
    sleep(MINUTE).await;
    reactor.health().await.unwrap_err();
    assert!(reactor.skip("account-down3", first).await.unwrap());
    assert!(reactor.skip("account-down4", second).await.unwrap());
    reactor.health().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_skip_that_is_dropped_repeats_no_event() {
    let link = Link::default();
    let mailer = Mailer::default();
    let keys: Vec<_> = (0..20).map(|number| format!("first{number}")).collect();
    for key in keys.iter().cycle().take(3 * keys.len()) {
        link.deposit(key).await;
    }
    let reactor = mailer.start(&link).await;
    sleep(10 * SECOND).await;

    // No call is given the time that a write takes.
    link.is_slow.store(true, Ordering::Relaxed);
    for _ in 0..100 {
        for (stream, parked) in reactor.parked() {
            let skip = reactor.skip(&stream, parked.position());
            timeout(SECOND / 20, skip).await.unwrap_err();
        }
        sleep(SECOND / 10).await;
    }

    sleep(MINUTE).await;
    assert!(reactor.parked().is_empty());
    for key in &keys {
        assert_eq!(mailer.versions(key), [1, 2, 3], "{key}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_skip_that_cannot_be_stored_fails_and_is_stored_later() {
    let link = Link::default();
    let mailer = Mailer::default();
    let refused = link.deposit("first").await;
    let next = link.deposit("first").await;
    let reactor = mailer.start(&link).await;
    reactor.wait(next, SOON).await.unwrap_err();

    link.lacks_standby.store(true, Ordering::Relaxed);
    let error = reactor.skip("account-first", refused).await.unwrap_err();
    assert!(error.to_string().contains("no standby"), "{error}");
    sleep(MINUTE).await;
    assert_eq!(mailer.versions("first"), [1]);

    link.lacks_standby.store(false, Ordering::Relaxed);
    reactor.wait(next, SOON).await.unwrap();
    assert_eq!(mailer.versions("first"), [1, 2]);
}

#[tokio::test(start_paused = true)]
async fn an_owner_that_is_cut_off_stops_before_another_begins() {
    let link = Link::default();
    *link.store.lock() = Memory::with_shards(1);
    let links = [link.another(), link];
    let mailers = [Mailer::default(), Mailer::default()];
    let first = mailers[0].start(&links[0]).await;
    let second = mailers[1].start(&links[1]).await;

    second.ready(SOON).await.unwrap();
    assert_eq!(second.replay().await.unwrap_err().kind(), ErrorKind::Unavailable);

    // These keep the first owner busy for 6 s without a write of its progress.
    links[0].is_cut.store(true, Ordering::Relaxed);
    let cut_at = Instant::now();
    let accounts = Aggregates::<Account, _>::new(&links[0].store());
    for number in 0..1_000 {
        let key = format!("slow{number}");
        tokio::task::unconstrained(accounts.execute(&key, BankCommand::Deposit(1)))
            .await
            .unwrap();
    }

    sleep(5 * SECOND).await;
    let first_ended = mailers[0].calls.lock().last().unwrap().2;
    let second_began = mailers[1].calls.lock().first().unwrap().2;
    assert!(first_ended > cut_at + SECOND);
    assert!(first_ended < second_began && second_began <= cut_at + 4 * SECOND);
    assert!(illness(&first).await.contains("lease"));

    links[0].is_cut.store(false, Ordering::Relaxed);
    sleep(5 * SECOND).await;
    assert_eq!(mailers[0].calls.lock().last().unwrap().2, first_ended);
    assert!(second.is_owner() && !first.is_owner());
    first.health().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn progress_counts_only_once_a_write_of_it_is_confirmed() {
    let link = Link::default();
    let mailer = Mailer::default();
    let reactor = mailer.start(&link).await;
    reactor.ready(SOON).await.unwrap();

    link.lacks_standby.store(true, Ordering::Relaxed);
    let position = link.deposit("ann").await;
    reactor.wait(position, MINUTE).await.unwrap_err();
    assert!(illness(&reactor).await.contains("no standby"));

    link.lacks_standby.store(false, Ordering::Relaxed);
    reactor.wait(position, MINUTE).await.unwrap();
    assert_eq!(mailer.versions("ann"), [1]);
}

#[tokio::test(start_paused = true)]
async fn a_rolling_deployment_repeats_no_event() {
    let link = Link::default();
    let mailer = Mailer::default();
    let mut written = Checkpoint::default();
    for number in 0..2_000 {
        written.advance(link.deposit(&format!("slow{}", number % 40)).await);
    }

    let mut old = mailer.start(&link).await;
    for _ in 0..5 {
        let new = mailer.start(&link).await;
        sleep(SECOND + SECOND / 20).await;
        old.close().await.unwrap();
        assert_eq!(old.health().await.unwrap_err().kind(), ErrorKind::Closed);
        old = new;
    }

    old.wait(written, 10 * MINUTE).await.unwrap();
    for number in 0..40 {
        let versions = mailer.versions(&format!("slow{number}"));
        assert!(versions.iter().copied().eq(1..=50), "{versions:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_deployment_waits_for_a_long_call_within_the_time_to_drain() {
    let link = Link::default();
    let mailer = Mailer::default();
    let builder = Reactor::builder("mails").start_at_beginning().drain(2 * MINUTE);
    let old = builder.start(&link, &link, mailer.clone()).await.unwrap();
    let new = mailer.start(&link).await;
    let written = link.deposit("long").await;
    sleep(SECOND).await;

    old.close().await.unwrap();
    new.wait(written, 2 * MINUTE).await.unwrap();
    sleep(MINUTE).await;
    assert!(new.is_owner());
    assert_eq!(mailer.versions("long"), [1]);
}

#[tokio::test(start_paused = true)]
async fn closing_reports_the_calls_that_it_aborts() {
    let link = Link::default();
    let mailer = Mailer::default();
    let old = mailer.start(&link).await;
    let written = link.deposit("hung").await;
    sleep(SECOND).await;

    let error = old.close().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Timeout, "{error}");

    mailer.is_repaired.store(true, Ordering::Relaxed);
    mailer.start(&link).await.wait(written, MINUTE).await.unwrap();
    assert_eq!(mailer.versions("hung"), [1, 1]);
}

#[tokio::test(start_paused = true)]
async fn a_reactor_that_is_dropped_is_replaced_at_once() {
    let link = Link::default();
    drop(Mailer::default().start(&link).await);

    let reactor = Mailer::default().start(&link).await;
    reactor
        .wait(link.deposit("ann").await, SECOND / 10)
        .await
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn after_a_restore_a_reactor_goes_back_with_its_progress_or_stops() {
    let link = Link::default();
    let mailers = [Mailer::default(), Mailer::default()];
    let together = mailers[0].start(&link).await;
    let apart = Reactor::builder("mails")
        .start_at_beginning()
        .start(&link, &Memory::new(), mailers[1].clone())
        .await
        .unwrap();

    let lost = link.deposit("ann").await;
    for reactor in [&together, &apart] {
        reactor.wait(lost, SOON).await.unwrap();
    }

    // The backup is empty. The log then grows to the same length.
    *link.store.lock() = Memory::with_shards(16);
    let accounts = Aggregates::<Account, _>::new(&link.store());
    accounts.execute("ann", BankCommand::Deposit(2)).await.unwrap();
    sleep(MINUTE).await;
    let later = link.deposit("ann").await;

    together.wait(later, SOON).await.unwrap();
    together.health().await.unwrap();
    assert_eq!(mailers[0].versions("ann"), [1, 1, 2]);

    sleep(MINUTE).await;
    assert!(illness(&apart).await.contains("has lost events"));
    assert_eq!(mailers[1].versions("ann"), [1]);
}
