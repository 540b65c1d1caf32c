//! An event that ends its process is parked, and crashes of any other cause park nothing.
//!
//! Each process is a runtime of its own. Dropping that with a running reactor leaves the lease behind, as a crash does.

use std::{
    collections::BTreeSet,
    future::pending,
    mem::ManuallyDrop,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use cqrs::{CommandIds, EventHandler, HandlerResult, Memory, Reactor, Recorded, backend::CheckpointStore};
use parking_lot::Mutex;
use tokio::{
    runtime,
    sync::Notify,
    time::{sleep, timeout},
};

use crate::link::{Link, MINUTE, SECOND};

const CUSTOMERS: usize = 100;
const CALL: Duration = Duration::from_millis(50);

/// Sends a mail for each event. A call for one of the `deadly` customers ends the process instead.
#[derive(Clone, Default)]
struct Mails {
    deadly: &'static [&'static str],
    /// How long such a call runs before that.
    dies_after: Duration,
    has_died: Arc<Notify>,
    /// The calls for the customers with lower numbers never return.
    hanging: usize,
    sent: Arc<Mutex<BTreeSet<String>>>,
}

impl EventHandler for Mails {
    async fn handle(&self, event: &Recorded<'_>, _: CommandIds<'_>) -> HandlerResult {
        if self.deadly.contains(&event.key()) {
            if !self.dies_after.is_zero() {
                sleep(self.dies_after).await;
            }
            self.has_died.notify_one();
            pending::<()>().await;
        }

        if event
            .key()
            .parse()
            .is_ok_and(|customer: usize| customer < self.hanging)
        {
            pending::<()>().await;
        }

        sleep(CALL).await;
        self.sent.lock().insert(event.key().to_owned());
        Ok(())
    }
}

/// A store with an event for each customer, and the handler that its processes run.
struct Shop {
    link: Link,
    mails: Mails,
}

impl Shop {
    fn new(deadly: &'static [&'static str], dies_after: Duration) -> Self {
        let link = Link::default();
        *link.store.lock() = Memory::new();
        in_process(async {
            for customer in 0..CUSTOMERS {
                link.deposit(&customer.to_string()).await;
            }
        });

        let mails = Mails {
            deadly,
            dies_after,
            ..Mails::default()
        };
        Self { link, mails }
    }

    /// Like [`run_from_start`](Self::run_from_start), but calls `body` only once the process is the owner.
    fn run<T>(&self, body: impl AsyncFnOnce(&Reactor) -> T) -> Option<T> {
        self.run_from_start(async |reactor| {
            while !reactor.is_owner() {
                sleep(Duration::from_millis(1)).await;
            }
            body(reactor).await
        })
    }

    /// Runs a process, which calls `body`, and is then killed. Returns `None` if an event ends it first.
    fn run_from_start<T>(&self, body: impl AsyncFnOnce(&Reactor) -> T) -> Option<T> {
        in_process(async {
            let mails = Mails {
                has_died: Arc::default(),
                ..self.mails.clone()
            };
            let builder = Reactor::builder("mails").start_at_beginning();
            let reactor = builder
                .start(&self.link, &self.link, mails.clone())
                .await
                .unwrap();

            // A killed process does not release the lease.
            let reactor = ManuallyDrop::new(reactor);
            tokio::select! {
                biased;
                () = mails.has_died.notified() => None,
                output = body(&reactor) => Some(output),
            }
        })
    }

    /// Starts processes until one lasts for five minutes. Returns the number of crashes, and the streams that are then parked.
    fn run_until_stable(&self) -> (usize, Vec<String>) {
        let parked = async |reactor: &Reactor| {
            sleep(5 * MINUTE).await;
            let parked = reactor.parked().into_iter().map(|(stream, _)| stream).collect();
            reactor.close().await.unwrap();
            parked
        };
        (0..30)
            .find_map(|crashes| Some((crashes, self.run(parked)?)))
            .expect("every process crashes")
    }

    fn sent(&self) -> usize {
        self.mails.sent.lock().len()
    }

    /// Returns how often the record of crashes was written.
    async fn crash_writes(&self) -> u64 {
        let register = self.link.load("reactor-crashes/mails").await.unwrap();
        register.map_or(0, |register| register.revision)
    }
}

fn in_process<T>(body: impl Future<Output = T>) -> T {
    let runtime = runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build();
    runtime.unwrap().block_on(body)
}

#[test]
fn a_deadly_event_is_parked_after_five_crashes_and_stays_so() {
    for dies_after in [Duration::ZERO, CALL, 10 * SECOND, 4 * MINUTE] {
        let shop = Shop::new(&["7"], dies_after);

        assert_eq!(
            shop.run_until_stable(),
            (5, vec!["account-7".into()]),
            "{dies_after:?}"
        );
        assert_eq!(shop.sent(), CUSTOMERS - 1);
        assert_eq!(shop.run_until_stable(), (0, vec!["account-7".into()]));

        let health = shop.run(async |reactor| {
            assert_eq!(reactor.replay().await.unwrap(), 1);
            reactor.health().await.unwrap_err().to_string()
        });
        assert!(health.unwrap().contains("keeps ending during its call"));
    }
}

#[test]
fn each_of_several_deadly_events_is_parked() {
    let shop = Shop::new(&["7", "8", "70"], CALL);

    let (crashes, parked) = shop.run_until_stable();
    assert_eq!(parked, ["account-7", "account-70", "account-8"]);
    assert!(crashes <= 2 + 3 * 3, "{crashes}");
    assert_eq!(shop.sent(), CUSTOMERS - 3);
}

#[test]
fn a_retry_gives_a_deadly_event_one_more_call() {
    let mut shop = Shop::new(&["7"], CALL);
    shop.run_until_stable();
    let retry = async |reactor: &Reactor| {
        assert!(reactor.retry("account-7").await.unwrap());
        sleep(MINUTE).await;
        reactor.close().await.unwrap();
    };

    assert_eq!(shop.run(retry), None);
    assert_eq!(shop.run_until_stable(), (0, vec!["account-7".into()]));

    shop.mails.deadly = &[];
    assert_eq!(shop.run(retry), Some(()));
    assert_eq!(shop.run_until_stable(), (0, vec![]));
    assert_eq!(shop.sent(), CUSTOMERS);
}

#[test]
fn a_deadly_event_can_be_skipped() {
    let shop = Shop::new(&["7"], CALL);
    shop.run_until_stable();

    let is_skipped = shop.run(async |reactor| {
        let (stream, parked) = &reactor.parked()[0];
        reactor.skip(stream, parked.position()).await.unwrap()
    });
    assert_eq!(is_skipped, Some(true));
    assert_eq!(shop.run_until_stable(), (0, vec![]));
}

#[test]
fn kills_in_the_middle_of_other_calls_park_nothing() {
    // Each process lasts for at least one call, and is killed at the same point.
    for millis in [55, 65, 105, 125, 175] {
        let shop = Shop::new(&[], Duration::ZERO);
        for _ in 0..20 {
            shop.run(async |_| sleep(Duration::from_millis(millis)).await);
        }

        assert_eq!(shop.run_until_stable(), (0, vec![]), "killed after {millis} ms");
        assert_eq!(shop.sent(), CUSTOMERS);
    }
}

#[test]
fn calls_are_recorded_only_for_a_minute_after_two_crashes_in_a_row() {
    let shop = Shop::new(&[], Duration::ZERO);
    let is_recorded = async |reactor: &Reactor| {
        sleep(SECOND).await;
        let before = shop.crash_writes().await;
        reactor
            .wait(shop.link.deposit("ann").await, MINUTE)
            .await
            .unwrap();
        shop.crash_writes().await > before
    };

    assert_eq!(shop.run(is_recorded), Some(false));
    assert_eq!(shop.run(is_recorded), Some(false));

    let now_and_later = shop.run(async |reactor| {
        let now = is_recorded(reactor).await;
        sleep(MINUTE).await;
        (now, is_recorded(reactor).await)
    });
    assert_eq!(now_and_later, Some((true, false)));
    assert_eq!(shop.run(is_recorded), Some(false));
}

#[test]
fn a_call_waits_until_it_can_be_recorded() {
    let shop = Shop::new(&[], Duration::ZERO);
    for _ in 0..2 {
        shop.run(async |_| sleep(SECOND).await);
    }

    shop.run(async |reactor| {
        sleep(SECOND / 10).await;
        shop.link.is_cut.store(true, Relaxed);
        let position = shop.link.deposit("ann").await;
        assert!(timeout(SECOND, reactor.wait(position, MINUTE)).await.is_err());
        assert_eq!(shop.sent(), CUSTOMERS);

        shop.link.is_cut.store(false, Relaxed);
        reactor.wait(position, MINUTE).await.unwrap();
    });
    assert_eq!(shop.sent(), CUSTOMERS + 1);
}

#[test]
fn suspects_that_hang_delay_other_streams_only_briefly() {
    let mut shop = Shop::new(&[], Duration::ZERO);
    shop.mails.hanging = 20;
    for _ in 0..3 {
        shop.run(async |_| sleep(MINUTE).await);
    }

    shop.run(async |reactor| {
        for _ in 0..5 {
            let position = shop.link.deposit("ann").await;
            reactor.wait(position, 11 * SECOND).await.unwrap();
            sleep(2 * MINUTE).await;
        }
    });
}

#[test]
fn a_deadly_event_parks_nothing_in_another_reactor_of_its_process() {
    /// Its call for the deadly event is harmless, but slow.
    struct Archive;

    impl EventHandler for Archive {
        async fn handle(&self, event: &Recorded<'_>, _: CommandIds<'_>) -> HandlerResult {
            if event.key() == "7" {
                sleep(4 * SECOND).await;
            }
            Ok(())
        }
    }

    let shop = Shop::new(&["7"], CALL);
    let parked = async |mails: &Reactor| {
        let builder = Reactor::builder("archive").start_at_beginning();
        let archive = builder.start(&shop.link, &shop.link, Archive).await.unwrap();

        // A killed process does not release the lease.
        let archive = ManuallyDrop::new(archive);
        sleep(5 * MINUTE).await;
        (mails.parked().len(), archive.parked().len())
    };

    assert_eq!((0..30).find_map(|_| shop.run_from_start(parked)), Some((1, 0)));
}

#[test]
fn owners_that_lose_their_lease_and_live_on_park_nothing() {
    let mut shop = Shop::new(&[], Duration::ZERO);
    shop.mails.hanging = 1;

    in_process(async {
        let start = async |link: Link| {
            let builder = Reactor::builder("mails").start_at_beginning();
            let reactor = builder.start(&link, &link, shop.mails.clone()).await;
            (reactor.unwrap(), link)
        };
        let instances = [start(shop.link.another()).await, start(shop.link.another()).await];
        sleep(10 * SECOND).await;

        // Each owner is cut off in the middle of the same slow call, until the other instance has taken over.
        for _ in 0..10 {
            let (_, link) = instances.iter().find(|(reactor, _)| reactor.is_owner()).unwrap();
            link.is_down.store(true, Relaxed);
            sleep(10 * SECOND).await;
            link.is_down.store(false, Relaxed);
            sleep(10 * SECOND).await;
        }

        for (reactor, _) in &instances {
            assert_eq!(reactor.parked().len(), 0);
        }
    });
}
