//! Takes the simulated services (*targets*) down for a while, in turn and at even intervals.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{task::JoinSet, time::sleep};

#[derive(Debug)]
pub(crate) struct Outages {
    /// For each target, whether it is down.
    targets: Vec<Arc<AtomicBool>>,
    length: Duration,
    /// An outage begins each time this many requests were sent. `None` for a run that ends by time, whose
    /// outages follow the clock.
    every: Option<u64>,
    /// The number of outages that are planned, and of those that have begun.
    count: u64,
    begun: AtomicU64,
    requests: AtomicU64,
    in_progress: Mutex<JoinSet<()>>,
}

impl Outages {
    /// Spreads `count` outages over a run of `total` requests or `duration`.
    pub(crate) fn new(
        targets: Vec<Arc<AtomicBool>>,
        count: u64,
        length: Duration,
        total: u64,
        duration: Option<Duration>,
    ) -> Arc<Self> {
        // `count` outages divide the run into `count + 1` equal parts.
        let every = duration.is_none().then(|| (total / (count + 1)).max(1));
        Arc::new(Self {
            targets,
            length,
            every,
            count,
            begun: AtomicU64::new(0),
            requests: AtomicU64::new(0),
            in_progress: Mutex::default(),
        })
    }

    /// Starts outages by the clock, if the run ends by time.
    pub(crate) fn start(self: &Arc<Self>, duration: Option<Duration>) {
        let Some(duration) = duration else { return };
        let parts = self.count as u32 + 1;

        let outages = Arc::clone(self);
        self.in_progress.lock().spawn(async move {
            for _ in 1..parts {
                sleep(duration / parts).await;
                outages.begin();
            }
        });
    }

    /// Counts a request, and begins an outage if one is due.
    pub(crate) fn count(&self) {
        let number = self.requests.fetch_add(1, Ordering::Relaxed) + 1;
        if self.every.is_some_and(|every| number.is_multiple_of(every)) {
            self.begin();
        }
    }

    fn begin(&self) {
        let number = self.begun.fetch_add(1, Ordering::AcqRel);
        if number >= self.count {
            return;
        }

        let is_down = Arc::clone(&self.targets[number as usize % self.targets.len()]);
        let length = self.length;
        is_down.store(true, Ordering::Release);
        self.in_progress.lock().spawn(async move {
            sleep(length).await;
            is_down.store(false, Ordering::Release);
        });
    }

    /// Waits for the end of all outages that have begun.
    pub(crate) async fn wait_for_end(&self) {
        let mut in_progress = std::mem::take(&mut *self.in_progress.lock());
        while in_progress.join_next().await.is_some() {}

        for is_down in &self.targets {
            is_down.store(false, Ordering::Release);
        }
    }

    /// Number of outages so far.
    pub(crate) fn number(&self) -> u64 {
        self.begun.load(Ordering::Acquire).min(self.count)
    }
}
