//! What the tests share: recipients, clocks, and a provider that responds as the test says.

use std::{
    collections::HashMap,
    fmt,
    future::{pending, poll_fn},
    sync::{Arc, Mutex},
    task::Poll,
    time::Duration,
};

use clock::{ManualClock, Time};
use notification::{
    BoxFuture, Category, Channel, Outcome, OutgoingMessage, Provider, Queue, RecipientId, Recipients,
    Verdict, WorkerConfig,
    backend::{ProviderKind, Settled},
};

pub(crate) const SECOND: Duration = Duration::from_secs(1);
/// Longer than anything in these tests takes.
pub(crate) const LONG: Duration = Duration::from_secs(30);

/// A clock that stands at noon of 1 July 2026, in UTC.
pub(crate) fn noon() -> ManualClock {
    ManualClock::at(Time::ZERO + Duration::from_secs(1_782_907_200))
}

/// Recipients who can opt out of `news`, but not of `security`.
pub(crate) fn recipients() -> Arc<Recipients> {
    Arc::new(Recipients::new([Category::new("news"), Category::mandatory("security")]).unwrap())
}

pub(crate) const ADA: RecipientId = RecipientId(0);

/// Waits until `condition` holds, while other tasks run.
pub(crate) async fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let holds = async {
        while !condition() {
            tokio::task::yield_now().await;
        }
    };

    assert!(
        tokio::time::timeout(LONG, holds).await.is_ok(),
        "{what}: still not so"
    );
}

/// Lets a queue check its timers once.
pub(crate) async fn look(queue: &Queue) {
    let mut tending = queue.run_timers();
    poll_fn(|context| Poll::Ready(tending.as_mut().poll(context).is_ready())).await;
}

/// Takes all messages that are due now.
pub(crate) async fn take(queue: &Queue, channel: Channel) -> Vec<OutgoingMessage> {
    let queued: u64 = queue.counts().await.unwrap().queued[channel as usize]
        .iter()
        .sum();

    if queued == 0 {
        Vec::new()
    } else {
        queue.take(channel, false, 1_000, None).await.unwrap()
    }
}

/// Settles a letter with `verdict`.
pub(crate) async fn settle(queue: &Queue, message: &OutgoingMessage, verdict: Verdict) {
    let settled = Settled {
        handle: message.handle,
        channel: message.channel,
        verdict,
    };
    queue.settle(vec![settled], ProviderKind::Sending).await.unwrap();
}

type Answer = dyn Fn(&OutgoingMessage) -> Option<Outcome> + Send + Sync;

/// A provider whose responses the test gives. Without a response, it never returns.
pub(crate) struct Scripted {
    answer: Box<Answer>,
    workers: WorkerConfig,
    /// All messages that were handed over.
    pub(crate) messages: Mutex<Vec<OutgoingMessage>>,
    /// Messages that the provider is sending now.
    under_way: Mutex<HashMap<String, u32>>,
}

impl Scripted {
    pub(crate) fn new(
        answer: impl Fn(&OutgoingMessage) -> Option<Outcome> + Send + Sync + 'static,
    ) -> Arc<Self> {
        Self::with(
            WorkerConfig {
                general: 4,
                reserved: 1,
                batch_size: 1,
            },
            answer,
        )
    }

    pub(crate) fn with(
        workers: WorkerConfig,
        answer: impl Fn(&OutgoingMessage) -> Option<Outcome> + Send + Sync + 'static,
    ) -> Arc<Self> {
        let (messages, under_way) = Default::default();
        Arc::new(Self {
            answer: Box::new(answer),
            workers,
            messages,
            under_way,
        })
    }

    pub(crate) fn count(&self) -> usize {
        self.messages.lock().unwrap().len()
    }
}

impl fmt::Debug for Scripted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Scripted")
    }
}

/// Marks a message as under way until it is dropped.
struct UnderWay<'a>(&'a Scripted, String);

impl Drop for UnderWay<'_> {
    fn drop(&mut self) {
        self.0.under_way.lock().unwrap().remove(&self.1);
    }
}

impl Provider for Scripted {
    fn name(&self) -> &str {
        "scripted"
    }

    fn workers(&self) -> WorkerConfig {
        self.workers
    }

    fn send<'a>(&'a self, message: &'a OutgoingMessage) -> BoxFuture<'a, Outcome> {
        Box::pin(async {
            let name = message.name();
            let earlier = self.under_way.lock().unwrap().insert(name.clone(), 1);
            assert_eq!(earlier, None, "two attempts of {name} at once");

            let _under_way = UnderWay(self, name);
            self.messages.lock().unwrap().push(message.clone());

            match (self.answer)(message) {
                Some(outcome) => {
                    tokio::task::yield_now().await;
                    outcome
                }
                None => pending().await,
            }
        })
    }
}

pub(crate) fn later() -> Outcome {
    Outcome::Later {
        after: None,
        why: "503".into(),
    }
}
