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
    down_flags: Vec<Arc<AtomicBool>>,
    /// How long an outage lasts.
    length: Duration,
    trigger: Trigger,
    planned: u64,
    /// How often an outage was triggered. Only the first `planned` of them take place.
    triggered: AtomicU64,
    /// Whether the measurement has begun. A warm-up has no planned outages.
    has_started: AtomicBool,
    sent_requests: AtomicU64,
    /// The tasks that begin and end outages.
    timers: Mutex<JoinSet<()>>,
}

/// What begins an outage.
#[derive(Clone, Copy, Debug)]
enum Trigger {
    /// Each time that so many requests were sent.
    Requests(u64),
    /// Each time that so much time has passed.
    Time(Duration),
}

impl Outages {
    /// Spreads `planned` outages over a run: over its `run_duration` if it has one, or else over its
    /// `total_requests`.
    pub(crate) fn new(
        down_flags: Vec<Arc<AtomicBool>>,
        planned: u64,
        length: Duration,
        total_requests: u64,
        run_duration: Option<Duration>,
    ) -> Arc<Self> {
        // The outages divide the run into equal parts.
        let parts = planned + 1;
        let trigger = match run_duration {
            Some(duration) => Trigger::Time(duration / parts as u32),
            None => Trigger::Requests((total_requests / parts).max(1)),
        };

        Arc::new(Self {
            down_flags,
            length,
            trigger,
            planned,
            triggered: AtomicU64::new(0),
            has_started: AtomicBool::new(false),
            sent_requests: AtomicU64::new(0),
            timers: Mutex::default(),
        })
    }

    /// Starts to count requests, or the time if the run ends by time.
    pub(crate) fn start(self: &Arc<Self>) {
        self.has_started.store(true, Ordering::Relaxed);
        let Trigger::Time(period) = self.trigger else {
            return;
        };

        let outages = Arc::clone(self);
        self.timers.lock().spawn(async move {
            for _ in 0..outages.planned {
                sleep(period).await;
                outages.begin_next();
            }
        });
    }

    /// Counts a request, and begins an outage if one is due.
    pub(crate) fn on_request(&self) {
        if !self.has_started.load(Ordering::Relaxed) {
            return;
        }

        let sent = self.sent_requests.fetch_add(1, Ordering::Relaxed) + 1;
        if let Trigger::Requests(period) = self.trigger
            && sent.is_multiple_of(period)
        {
            self.begin_next();
        }
    }

    /// Takes the next target down, unless all planned outages have begun.
    fn begin_next(&self) {
        let index = self.triggered.fetch_add(1, Ordering::AcqRel);
        if index >= self.planned {
            return;
        }

        let target = index as usize % self.down_flags.len();
        let is_down = Arc::clone(&self.down_flags[target]);
        is_down.store(true, Ordering::Release);

        let length = self.length;
        self.timers.lock().spawn(async move {
            sleep(length).await;
            is_down.store(false, Ordering::Release);
        });
    }

    /// Takes all targets down, until [`wait_for_end`](Self::wait_for_end).
    pub(crate) fn take_all_down(&self) {
        for is_down in &self.down_flags {
            is_down.store(true, Ordering::Release);
        }
    }

    /// Waits for the end of all outages that have begun.
    pub(crate) async fn wait_for_end(&self) {
        let mut timers = std::mem::take(&mut *self.timers.lock());
        while timers.join_next().await.is_some() {}

        // An outage that began during the wait has its timer in the new set, so it is ended here.
        for is_down in &self.down_flags {
            is_down.store(false, Ordering::Release);
        }
    }

    /// Number of outages so far.
    pub(crate) fn begun(&self) -> u64 {
        self.triggered.load(Ordering::Acquire).min(self.planned)
    }
}
