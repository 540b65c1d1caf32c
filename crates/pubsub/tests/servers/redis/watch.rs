//! Publishers that number their messages, and a subscriber that checks that every missing number was
//! reported.

use std::{
    collections::{BTreeSet, HashMap},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use pubsub::{Bus, Event, Message, Options, Pattern, RedisBus, Topic};
use testkit::Failed;
use tokio::{task::JoinHandle, time::Instant};

pub(crate) const LONG: Duration = Duration::from_secs(40);
/// A subscription works again within a second. The rest is for the servers and the test, which has the
/// machine to itself.
pub(crate) const IN_TIME: Duration = Duration::from_millis(1_300);
/// The request timeout; short, so that an unresponsive server is noticed soon.
const TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) async fn connect(url: &str) -> Result<RedisBus, Failed> {
    connect_within(url, TIMEOUT).await
}

/// Connects with a long timeout, for connections that must survive. A server that is not scheduled for a
/// while is not abandoned.
pub(crate) async fn connect_patiently(url: &str) -> Result<RedisBus, Failed> {
    connect_within(url, LONG).await
}

async fn connect_within(url: &str, timeout: Duration) -> Result<RedisBus, Failed> {
    let config = backends::Config::parse(url)?.request_timeout(timeout);
    Ok(RedisBus::new(backends::Redis::connect(&config).await?)?)
}

/// Waits until `condition` holds, and returns how long that took.
pub(crate) async fn until(what: &str, mut condition: impl FnMut() -> bool) -> Duration {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < LONG, "{what}: still not so");
        look_again().await;
    }
    start.elapsed()
}

pub(crate) async fn look_again() {
    let mut moments = tokio::time::interval(Duration::from_millis(5));
    moments.tick().await;
    moments.tick().await;
}

/// One publisher for each topic, which numbers its messages.
pub(crate) struct Publishers {
    stop: Arc<AtomicBool>,
    tasks: Vec<JoinHandle<(Topic, BTreeSet<u64>)>>,
}

/// The messages that the bus reported as published, by topic.
pub(crate) type Published = HashMap<Topic, BTreeSet<u64>>;

impl Publishers {
    pub(crate) fn start(bus: &RedisBus, topics: &[&str]) -> Result<Self, Failed> {
        let stop = Arc::new(AtomicBool::new(false));
        let mut tasks = Vec::new();
        for topic in topics {
            let bus = bus.clone();
            let topic = Topic::parse(topic)?;
            let stop = Arc::clone(&stop);

            tasks.push(tokio::spawn(async move {
                let mut published = BTreeSet::new();
                for number in 1.. {
                    // The last message must arrive, because it marks the end.
                    let is_last = stop.load(Ordering::Relaxed);
                    if bus.publish(Message::new(&topic, "")).await.is_ok() {
                        published.insert(number);
                        if is_last {
                            break;
                        }
                    } else {
                        look_again().await;
                    }
                }

                (topic, published)
            }));
        }

        Ok(Self { stop, tasks })
    }

    pub(crate) async fn stop(self) -> Result<Published, Failed> {
        self.stop.store(true, Ordering::Relaxed);
        let mut published = HashMap::new();
        for task in self.tasks {
            published.extend([task.await?]);
        }
        Ok(published)
    }
}

/// The topic and number of a message, or a reported loss.
type Got = Option<(Topic, u64)>;

/// The events of a subscription, in order.
pub(crate) struct Watch {
    got: Arc<Mutex<Vec<Got>>>,
    holes: Arc<AtomicUsize>,
    reader: JoinHandle<()>,
}

impl Watch {
    pub(crate) async fn start(bus: &RedisBus, pattern: &str) -> Result<Self, Failed> {
        let options = Options::new().capacity(1_000_000);
        let mut subscription = bus.subscribe(&Pattern::parse(pattern)?, options).await?;
        let got = Arc::new(Mutex::new(Vec::new()));
        let holes = Arc::new(AtomicUsize::new(0));
        let log = Arc::clone(&got);
        let count = Arc::clone(&holes);

        let reader = tokio::spawn(async move {
            while let Some(event) = subscription.next().await {
                log.lock().push(match event {
                    Event::Message(message) => Some((message.topic().clone(), message.origin().sequence)),
                    Event::Gap(_) | Event::Lagged(_) => {
                        count.fetch_add(1, Ordering::Relaxed);
                        None
                    }
                    Event::Closed => break,
                });
            }
        });

        Ok(Self { got, holes, reader })
    }

    /// Returns how many losses were reported.
    pub(crate) fn holes(&self) -> usize {
        self.holes.load(Ordering::Relaxed)
    }

    pub(crate) fn messages(&self) -> usize {
        let got = self.got.lock();
        got.len() - self.holes()
    }

    /// Waits for the last message of a topic, and returns how many losses were reported until then.
    pub(crate) async fn holes_until_the_end(
        &self,
        published: &Published,
        topic: &str,
    ) -> Result<usize, Failed> {
        self.wait_for_the_end(published, &Topic::parse(topic)?).await;
        Ok(self.holes())
    }

    async fn wait_for_the_end(&self, published: &Published, topic: &Topic) {
        let end = published[topic].last().map(|last| (topic.clone(), *last));
        until("the last message arrives", || {
            self.got.lock().iter().rev().any(|got| *got == end)
        })
        .await;
    }

    /// Checks that each message of these topics arrived once and in order, or that a loss was reported in its
    /// place. During a failover, a message may arrive late there. Returns how many are missing.
    pub(crate) async fn check(self, published: &Published, topics: &[&str]) -> Result<usize, Failed> {
        let mut missing = 0;
        for topic in topics {
            let topic = Topic::parse(topic)?;
            let numbers = &published[&topic];
            self.wait_for_the_end(published, &topic).await;

            let mut last = 0;
            let mut is_told = false;

            let mut holes = BTreeSet::new();
            for got in &*self.got.lock() {
                let Some((_, number)) = got.as_ref().filter(|(of, _)| *of == topic) else {
                    is_told |= got.is_none();
                    continue;
                };

                if *number < last {
                    assert!(holes.remove(number), "{topic}: {number} came after {last}");
                    continue;
                }

                holes.extend(last + 1..*number);
                let between = numbers.range(last + 1..*number).count();
                assert!(
                    between == 0 || is_told,
                    "{topic}: {between} missing between {last} and {number}"
                );
                assert!(*number > last, "{topic}: {number} came twice");
                last = *number;
                is_told = false;
            }

            missing += numbers.intersection(&holes).count();
        }

        self.reader.abort();
        Ok(missing)
    }
}
