//! Reactions to events: messages that are published in order, and commands that are executed once.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use cqrs::{
    Aggregates, Checkpoint, CommandError, CommandIds, Error, ErrorKind, EventHandler, HandlerResult, Memory,
    Reactor, Recorded,
};
use parking_lot::Mutex;
use testkit::SplitMix64;
use tokio::time::Instant;

use crate::bank::{Account, BankCommand, Happened, SOON};

mod crashes;
mod ownership;
mod progress;
mod retries;
mod slots;
mod upgrades;

/// Records the published messages by stream. Refuses all of them until a certain time.
#[derive(Clone)]
struct Broker {
    taken: Arc<Mutex<HashMap<String, Vec<u64>>>>,
    refuses_until: Instant,
    /// Whether events of the account `b` are refused for good.
    refuses_b: Arc<AtomicBool>,
}

impl Broker {
    fn new(refuses_for: Duration) -> Self {
        let refuses_until = Instant::now() + refuses_for;
        Self {
            taken: Arc::default(),
            refuses_until,
            refuses_b: Arc::default(),
        }
    }

    fn versions(&self, stream: &str) -> Vec<u64> {
        self.taken.lock().get(stream).cloned().unwrap_or_default()
    }
}

impl EventHandler for Broker {
    async fn handle(&self, event: &Recorded<'_>, _: CommandIds<'_>) -> HandlerResult {
        // Stands for a round trip.
        tokio::time::sleep(Duration::from_millis(1)).await;
        let refused = |kind| Err(Error::new(kind, "broker", "publish", "not now").into());

        if Instant::now() < self.refuses_until {
            return refused(ErrorKind::Unavailable);
        }

        if event.key() == "b" && self.refuses_b.load(Ordering::Relaxed) {
            return refused(ErrorKind::Invalid);
        }

        self.taken
            .lock()
            .entry(event.stream().to_owned())
            .or_default()
            .push(event.version());

        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn what_a_broker_refuses_for_a_minute_is_published_in_order() {
    let store = Memory::new();
    let accounts = Aggregates::<Account, _>::new(&store);
    let broker = Broker::new(Duration::from_secs(60));
    let reactor = Reactor::builder("broker")
        .start(&store, &store, broker.clone())
        .await
        .unwrap();

    let mut all = Checkpoint::default();
    for round in 0..100 {
        for account in 0..30 {
            let done = accounts
                .execute(&account.to_string(), BankCommand::Deposit(round))
                .await
                .unwrap();
            all.advance(done.position);
        }

        tokio::time::sleep(Duration::from_secs(1)).await;
        assert!(round > 55 || broker.taken.lock().is_empty());
    }

    reactor.wait(all, Duration::from_secs(600)).await.unwrap();

    for account in 0..30 {
        assert!(
            broker
                .versions(&format!("account-{account}"))
                .into_iter()
                .eq(1..=100)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_reactor_goes_on_where_it_was_and_keeps_what_it_has_parked() {
    let store = Memory::new();
    let accounts = Aggregates::<Account, _>::new(&store);
    let broker = Broker::new(Duration::ZERO);
    broker.refuses_b.store(true, Ordering::Relaxed);

    for round in 1..=3 {
        let reactor = Reactor::builder("broker")
            .start(&store, &store, broker.clone())
            .await
            .unwrap();

        for account in ["a", "b"] {
            accounts
                .execute(account, BankCommand::Deposit(round))
                .await
                .unwrap();
        }

        let last = accounts.execute("a", BankCommand::Deposit(round)).await.unwrap();
        reactor.wait(last.position, SOON).await.unwrap();
        let b = accounts.current("b").await.unwrap().position;
        assert_eq!(
            reactor.wait(b, SOON).await.unwrap_err().kind(),
            ErrorKind::Corrupt
        );
        assert_eq!(reactor.parked().len(), 1);
    }

    assert_eq!(broker.versions("account-a"), [1, 2, 3, 4, 5, 6]);
    assert!(broker.versions("account-b").is_empty());

    // Parked streams are retried once at each start, and by `replay`.
    let reactor = Reactor::builder("broker")
        .start(&store, &store, broker.clone())
        .await
        .unwrap();
    assert_eq!(reactor.replay().await.unwrap(), 1);
    broker.refuses_b.store(false, Ordering::Relaxed);
    assert_eq!(reactor.replay().await.unwrap(), 0);
    assert_eq!(broker.versions("account-b"), [1, 2, 3]);
}

#[tokio::test(start_paused = true)]
async fn a_start_handles_new_events_before_it_retries_what_is_parked() {
    let store = Memory::new();
    let accounts = Aggregates::<Account, _>::new(&store);
    let broker = Broker::new(Duration::ZERO);
    broker.refuses_b.store(true, Ordering::Relaxed);

    let old = Reactor::builder("broker")
        .start_at_beginning()
        .start(&store, &store, broker.clone())
        .await
        .unwrap();
    let parked = accounts
        .execute("b", BankCommand::Deposit(1))
        .await
        .unwrap()
        .position;
    assert_eq!(
        old.wait(parked, SOON).await.unwrap_err().kind(),
        ErrorKind::Corrupt
    );
    drop(old);
    broker.refuses_b.store(false, Ordering::Relaxed);

    let new = Reactor::builder("broker")
        .start(&store, &store, broker.clone())
        .await
        .unwrap();
    let next = accounts
        .execute("a", BankCommand::Deposit(1))
        .await
        .unwrap()
        .position;
    new.wait(next, SOON).await.unwrap();
    assert!(broker.versions("account-b").is_empty());
    new.wait(parked, SOON).await.unwrap();
    assert_eq!(broker.versions("account-b"), [1]);
}

#[tokio::test(start_paused = true)]
async fn the_next_release_goes_on_with_what_the_last_one_has_parked() {
    let store = Memory::new();
    let accounts = Aggregates::<Account, _>::new(&store);
    let broker = Broker::new(Duration::ZERO);
    broker.refuses_b.store(true, Ordering::Relaxed);

    let old = Reactor::builder("broker")
        .start_at_beginning()
        .start(&store, &store, broker.clone())
        .await
        .unwrap();
    let mut last = accounts
        .execute("b", BankCommand::Deposit(1))
        .await
        .unwrap()
        .position;
    assert_eq!(old.wait(last, SOON).await.unwrap_err().kind(), ErrorKind::Corrupt);
    drop(old);

    for _ in 0..3_000 {
        last = accounts
            .execute("b", BankCommand::Deposit(1))
            .await
            .unwrap()
            .position;
    }

    broker.refuses_b.store(false, Ordering::Relaxed);
    let new = Reactor::builder("broker")
        .start(&store, &store, broker.clone())
        .await
        .unwrap();
    new.wait(last, SOON).await.unwrap();
    assert!(broker.versions("account-b").into_iter().eq(1..=3_001));
    assert_eq!(new.status().parked, 0);
}

/// Webhooks of customers, some of which fail. Records the events of each stream in order.
#[derive(Clone, Default)]
struct Hooks {
    taken: Arc<Mutex<HashMap<String, Vec<u64>>>>,
    down: Arc<Mutex<HashMap<String, Disruption>>>,
}

#[derive(Clone, Copy)]
enum Disruption {
    Refused,
    Hangs,
}

impl EventHandler for Hooks {
    async fn handle(&self, event: &Recorded<'_>, _: CommandIds<'_>) -> HandlerResult {
        let disruption = self.down.lock().get(event.key()).copied();
        match disruption {
            Some(Disruption::Refused) => {
                return Err(Error::new(ErrorKind::Unavailable, "hook", "post", "connection refused").into());
            }
            Some(Disruption::Hangs) => {
                tokio::time::sleep(Duration::from_secs(60)).await;
                return Err(Error::new(ErrorKind::Timeout, "hook", "post", "no answer").into());
            }
            None => {}
        }

        self.taken
            .lock()
            .entry(event.key().to_owned())
            .or_default()
            .push(event.version());

        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_that_fails_holds_up_no_other() {
    let store = Memory::new();
    let accounts = Aggregates::<Account, _>::new(&store);
    let hooks = Hooks::default();

    for (round, disruption) in (1..).zip([Disruption::Refused, Disruption::Hangs]) {
        let customers = 200;
        let acme = format!("acme-{round}");
        hooks.down.lock().insert(acme.clone(), disruption);

        let reactor = Reactor::builder("hooks")
            .start_at_beginning()
            .start(&store, &store, hooks.clone())
            .await
            .unwrap();
        let first = accounts
            .execute(&acme, BankCommand::Deposit(1))
            .await
            .unwrap()
            .position;

        for customer in 0..customers {
            accounts.execute(&acme, BankCommand::Deposit(1)).await.unwrap();
            let done = accounts
                .execute(&customer.to_string(), BankCommand::Deposit(1))
                .await
                .unwrap();
            reactor.wait(done.position, SOON).await.unwrap();
        }

        let status = reactor.status();
        assert_eq!((status.parked, status.waiting), (0, 1));

        let disruption = status.last_error.unwrap();
        assert!(
            disruption.contains(&acme)
                && (disruption.contains("refused") || disruption.contains("no answer"))
        );

        let error = reactor.wait(first, Duration::from_secs(1)).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Timeout);
        assert!(error.to_string().contains(&acme), "{error}");

        // A restart neither repeats nor skips events.
        drop(reactor);
        let reactor = Reactor::builder("hooks")
            .start_at_beginning()
            .start(&store, &store, hooks.clone())
            .await
            .unwrap();
        hooks.down.lock().clear();

        let last = accounts
            .execute(&acme, BankCommand::Deposit(1))
            .await
            .unwrap()
            .position;
        reactor.wait(last, 4 * SOON).await.unwrap();
        assert!(hooks.taken.lock()[&acme].iter().copied().eq(1..=customers + 2));

        for customer in 0..customers {
            assert!(
                hooks.taken.lock()[&customer.to_string()]
                    .iter()
                    .copied()
                    .eq(1..=round)
            );
        }

        let status = reactor.status();
        assert_eq!((status.waiting, status.last_error), (0, None));
    }
}

/// Never returns for the accounts `hung-*`, and takes a second for the others. Records when it is called for
/// those.
#[derive(Clone, Default)]
struct Slow {
    calls: Arc<Mutex<Vec<Instant>>>,
}

impl EventHandler for Slow {
    async fn handle(&self, event: &Recorded<'_>, _: CommandIds<'_>) -> HandlerResult {
        if event.key().starts_with("hung-") {
            return std::future::pending().await;
        }

        self.calls.lock().push(Instant::now());
        tokio::time::sleep(Duration::from_secs(1)).await;
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn streams_that_start_after_a_timeout_get_their_own_time() {
    let store = Memory::with_shards(1);
    let accounts = Aggregates::<Account, _>::new(&store);

    // The first 16 streams take all tasks of the reactor until they time out.
    let hung = (0..16).map(|number| format!("hung-{number}"));
    let healthy = (0..48).map(|number| number.to_string());
    let mut last = cqrs::Position::default();
    for key in hung.chain(healthy) {
        last = accounts
            .execute(&key, BankCommand::Deposit(1))
            .await
            .unwrap()
            .position;
    }

    let start = Instant::now();
    let slow = Slow::default();
    let reactor = Reactor::builder("slow")
        .start_at_beginning()
        .start(&store, &store, slow.clone())
        .await
        .unwrap();
    reactor.wait(last, Duration::from_secs(60)).await.unwrap();

    // A stream that is parked without a cause frees its task, and so lets the next one start too early.
    let seconds: Vec<u64> = slow
        .calls
        .lock()
        .iter()
        .map(|call| (*call - start).as_secs())
        .collect();
    assert_eq!(seconds, [[5; 16], [6; 16], [7; 16]].concat());
    assert_eq!(reactor.status().waiting, 16);
}

/// Fails temporarily or for good, or takes long, at random.
struct Moody {
    random: Mutex<SplitMix64>,
    taken: Arc<Mutex<HashMap<String, Vec<u64>>>>,
}

impl EventHandler for Moody {
    async fn handle(&self, event: &Recorded<'_>, _: CommandIds<'_>) -> HandlerResult {
        let mood = self.random.lock().below(40);
        if mood == 0 {
            tokio::time::sleep(Duration::from_secs(20)).await;
        }

        match mood {
            1..8 => return Err(Error::new(ErrorKind::Unavailable, "moody", "react", "not now").into()),
            8..10 => return Err(Error::new(ErrorKind::Invalid, "moody", "react", "never").into()),
            _ => {}
        }

        self.taken
            .lock()
            .entry(event.key().to_owned())
            .or_default()
            .push(event.version());

        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn whatever_fails_each_stream_is_done_once_and_in_its_order() {
    for seed in 0..20 {
        let store = Memory::with_shards(1 + seed as u32 % 3);
        let taken = Arc::default();
        let accounts = Aggregates::<Account, _>::new(&store);
        let moody = Moody {
            random: Mutex::new(SplitMix64(seed)),
            taken: Arc::clone(&taken),
        };
        let reactor = Reactor::builder("moody")
            .start_at_beginning()
            .start(&store, &store, moody)
            .await
            .unwrap();

        let mut random = SplitMix64(!seed);
        let mut all = Checkpoint::default();

        let mut counts = [0; 20];
        for _ in 0..600 {
            let account = random.below(20);
            all.advance(
                accounts
                    .execute(&account.to_string(), BankCommand::Deposit(1))
                    .await
                    .unwrap()
                    .position,
            );

            counts[account as usize] += 1;
            if random.below(50) == 0 {
                tokio::time::sleep(Duration::from_secs(random.below(10))).await;
            }
        }

        reactor
            .wait(all, Duration::from_secs(100_000))
            .await
            .unwrap_or(());
        while reactor.replay().await.unwrap() > 0 {}

        for (account, count) in counts.into_iter().enumerate() {
            let taken = taken
                .lock()
                .get(&account.to_string())
                .cloned()
                .unwrap_or_default();

            assert!(
                taken.iter().copied().eq(1..=count),
                "seed {seed}, account {account}: {taken:?}"
            );
        }
    }
}

/// Reacts to each deposit with deposits to two bonus accounts.
struct Bonus(Aggregates<Account>);

impl EventHandler for Bonus {
    async fn handle(&self, event: &Recorded<'_>, ids: CommandIds<'_>) -> HandlerResult {
        let Some(account) = event.key().strip_prefix("of-") else {
            return Ok(());
        };

        if let Ok(Happened::Deposited(_)) = event.decode() {
            for (index, key) in [account, "bank"].into_iter().enumerate() {
                let id = ids.command(index as u16);
                match self
                    .0
                    .execute_once(id, &format!("bonus-{key}"), BankCommand::Deposit(1))
                    .await
                {
                    Ok(_) | Err(CommandError::Refused(_)) => {}
                    Err(CommandError::Failed(error)) => return Err(error.into()),
                    Err(_) => return Ok(()),
                }
            }
        }

        Ok(())
    }
}

#[tokio::test]
async fn commands_that_follow_are_done_once_however_often_they_are_sent() {
    let store = Memory::new();
    let accounts = Aggregates::<Account, _>::new(&store);

    for round in 0..10 {
        for account in 0..20 {
            accounts
                .execute(&format!("of-{account}"), BankCommand::Deposit(round))
                .await
                .unwrap();
        }
    }

    let all: Checkpoint = {
        let mut all = Checkpoint::default();
        for account in 0..20 {
            all.advance(accounts.current(&format!("of-{account}")).await.unwrap().position);
        }
        all
    };

    // Each reactor begins with the first event, as if the progress of the previous one had been lost.
    for _ in 0..3 {
        let reactor = Reactor::builder("bonus")
            .start_at_beginning()
            .start(&store, &Memory::new(), Bonus(accounts.clone()))
            .await
            .unwrap();
        reactor.wait(all.clone(), SOON).await.unwrap();
    }

    assert_eq!(accounts.current("bonus-bank").await.unwrap().state.balance, 200);

    for account in 0..20 {
        assert_eq!(
            accounts
                .current(&format!("bonus-{account}"))
                .await
                .unwrap()
                .version,
            10
        );
    }
}
