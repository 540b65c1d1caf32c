//! What an importer does if a call is slow or fails, or its process is paused. The tests run in memory, on a paused clock.

use std::{
    future::ready,
    sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed},
};

use backends::{Backend, Error};
use parking_lot::Mutex;
use tokio::time::advance;

use super::*;
use crate::{
    Consumer, Memory, Options, dead,
    jobs::{
        Counts,
        local::{Local, Workers},
        queue::Site,
        rule::Rule,
        time::wall_time,
    },
    memory::MemoryJobs,
};

/// The usual time of a push, and of a batch of timers. It is so long that a probe follows each batch.
const BATCH_TIME: Duration = Duration::from_millis(1_200);
/// These take several batches, because a fetch divides its limit among the partitions.
const BACKLOG: usize = 500;
const MILLI: Duration = Duration::from_millis(1);
/// By then, every import has ended.
const LATER: Duration = Duration::from_mins(2);

/// A kind of job beside its stream of 0.2, whose records are all in one partition.
struct Kind {
    queue: Arc<Queue>,
    jobs: Arc<MemoryJobs>,
    stream: SharedStream,
    partition: u32,
    /// The records that a probe counts, although they do not exist.
    miscounted: AtomicU64,
    /// The number of batches of due timers that are left.
    timer_batches: AtomicU64,
    old_workers: AtomicUsize,
    /// Whether probes fail.
    is_down: AtomicBool,
    holdup: Mutex<Option<Holdup>>,
}

/// What happens instead of the usual time of the next call with this name. A probe counts only during an import.
struct Holdup(&'static str, BoxFuture<'static, ()>);

/// An importer in its own task.
struct Running {
    gate: watch::Receiver<Gate>,
    _stop: watch::Sender<()>,
}

impl Kind {
    async fn with_records(count: usize) -> Arc<Self> {
        let backend = Backend::open("memory:").await.unwrap();
        let queue = Queue::open_at(&Site::Memory, &backend, "memory", "task").await;
        let stream = crate::open(&backend, "task").await.unwrap();
        let records = vec![Record::new("1").with_key("ann"); count];
        let ids = stream.append(records).await.all().unwrap();

        Arc::new(Self {
            queue: Arc::new(queue.unwrap()),
            jobs: MemoryJobs::open(&backend, "task").await.unwrap(),
            stream,
            partition: ids.first().map_or(0, |id| id.partition),
            miscounted: AtomicU64::new(0),
            timer_batches: AtomicU64::new(0),
            old_workers: AtomicUsize::new(0),
            is_down: AtomicBool::new(false),
            holdup: Mutex::default(),
        })
    }

    async fn with_letter() -> Arc<Self> {
        let kind = Self::with_records(1).await;
        let letters: SharedStream = Arc::new(Memory::new("task.dead"));
        let options = Options::new().dead_letters(letters.clone());
        let worker = Consumer::join(&kind.stream, GROUP, options).await.unwrap();
        assert!(worker.reject(&worker.take(1).await.unwrap()[0], "no such user"));
        sleep(BATCH_TIME).await;
        worker.close().await.unwrap();

        // A queue looks for letters only where 0.2 could store them.
        assert!(kind.queue.letters.set(letters).is_ok());
        kind
    }

    fn hold_up(&self, call: &'static str, holdup: impl Future<Output = ()> + Send + 'static) {
        *self.holdup.lock() = Some(Holdup(call, Box::pin(holdup)));
    }

    async fn take_time(&self, call: &str, usual_time: Duration) {
        let holdup = self.holdup.lock().take_if(|holdup| holdup.0 == call);
        match holdup {
            Some(holdup) => holdup.1.await,
            None => sleep(usual_time).await,
        }
    }

    fn start(self: &Arc<Self>) -> Running {
        let (gate_sender, gate) = watch::channel(Gate::Unknown);
        let (stop, stopped) = watch::channel(());
        let (queue, store) = (Arc::clone(&self.queue), Arc::clone(self));
        tokio::spawn(Importer::new(queue, store, Arc::default(), gate_sender, true).run(stopped));
        Running { gate, _stop: stop }
    }

    async fn counts(&self) -> Counts {
        self.queue.counts().await.unwrap()
    }
}

impl Local for Kind {
    type Error = Error;

    const POLL_INTERVAL: Duration = LATER;

    fn write<T: Send + 'static>(
        &self,
        op: &'static str,
        step: impl Fn(&mut Rule<'_, Error>) -> Result<T> + Send + Sync + 'static,
    ) -> BoxFuture<'_, Result<T>> {
        Box::pin(async move {
            if op == "push" {
                self.take_time(op, BATCH_TIME).await;
            }
            self.jobs.write(op, step).await
        })
    }

    fn workers(&self) -> &Workers {
        self.jobs.workers()
    }

    fn check(&self) -> BoxFuture<'_, Result<()>> {
        self.jobs.check()
    }

    fn clear(&self) -> BoxFuture<'_, Result<()>> {
        self.jobs.clear()
    }

    fn old_stream(&self) -> Option<&dyn Legacy> {
        Some(self)
    }
}

impl Legacy for Kind {
    fn probe(&self) -> BoxFuture<'_, Result<Option<Probe>>> {
        Box::pin(async move {
            if self.is_down.load(Relaxed) {
                return Err(self.queue.error(ErrorKind::Unavailable, "import", "no answer"));
            }

            let groups = self.stream.groups().await?;
            let importers = groups.first().map_or(0, |group| group.consumers);
            match importers {
                0 => sleep(MILLI).await,
                _ => self.take_time("probe", MILLI).await,
            }

            let records = self.stream.waiting(GROUP).await? + self.miscounted.load(Relaxed);
            Ok(Some(Probe {
                now: wall_time(),
                old_workers: self.old_workers.load(Relaxed),
                importers,
                records,
                spread: Spread([(self.partition, records)].into()),
                has_timers: self.timer_batches.load(Relaxed) > 0,
            }))
        })
    }

    fn stream(&self) -> BoxFuture<'_, Result<SharedStream>> {
        Box::pin(ready(Ok(self.stream.clone())))
    }

    fn idle_interval(&self) -> Duration {
        BUSY_INTERVAL
    }

    fn import_timers(&self, _: u64) -> BoxFuture<'_, Result<Option<u64>>> {
        Box::pin(async move {
            sleep(BATCH_TIME).await;
            Ok((self.timer_batches.fetch_sub(1, Relaxed) > 1).then_some(0))
        })
    }
}

impl Running {
    /// Waits until the gate is one that `is_awaited` accepts, and returns it.
    async fn until(&mut self, is_awaited: impl FnMut(&Gate) -> bool) -> Gate {
        let gate = timeout(LATER, self.gate.wait_for(is_awaited)).await;
        *gate.unwrap().unwrap()
    }

    async fn until_keys_may_run(&mut self) {
        self.until(|gate| gate.horizon() > Some(0)).await;
    }
}

/// Unlike a sleep, this lets no other timer fire before the time has passed. Those then fire before it returns.
async fn pause_process(duration: Duration) {
    advance(duration).await;
    sleep(MILLI).await;
}

#[tokio::test(start_paused = true)]
async fn records_are_imported_once_although_a_push_outlasts_the_lease() {
    let kind = Kind::with_records(BACKLOG).await;
    kind.hold_up("push", sleep(3 * IMPORT_LEASE));

    let _importers = [kind.start(), kind.start()];
    sleep(LATER).await;
    assert_eq!(kind.counts().await.waiting, BACKLOG as u64);
}

#[tokio::test(start_paused = true)]
async fn letters_are_imported_once_although_a_push_outlasts_the_lease() {
    let kind = Kind::with_letter().await;
    kind.hold_up("push", sleep(3 * IMPORT_LEASE));

    let _importers = [kind.start(), kind.start()];
    sleep(LATER).await;
    assert_eq!(kind.counts().await.dead, 1);
}

#[tokio::test(start_paused = true)]
async fn keys_wait_for_all_records_after_a_pause_of_the_process() {
    for call in ["probe", "push"] {
        let kind = Kind::with_records(BACKLOG).await;
        kind.hold_up(call, pause_process(2 * MAX_SILENCE));

        let mut importer = kind.start();
        importer.until_keys_may_run().await;
        assert!(kind.holdup.lock().is_none(), "no {call} was paused");
        assert_eq!(kind.stream.waiting(GROUP).await.unwrap(), 0, "paused in a {call}");
    }
}

#[tokio::test(start_paused = true)]
async fn miscounted_records_are_given_up_after_a_silence_without_the_pauses() {
    for pause in [Duration::ZERO, IMPORT_LEASE / 2] {
        let kind = Kind::with_records(0).await;
        kind.miscounted.store(1, Relaxed);
        kind.hold_up("probe", pause_process(pause));

        let started_at = Instant::now();
        kind.start().until_keys_may_run().await;
        let error = started_at.elapsed().abs_diff(pause + MAX_SILENCE);
        assert!(
            error <= HEARTBEAT_INTERVAL,
            "off by {error:?} after a pause of {pause:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn jobs_without_a_key_pass_only_a_backlog_of_timers() {
    for (batches, has_backlog) in [(1, false), (5, true)] {
        let kind = Kind::with_records(0).await;
        kind.timer_batches.store(batches, Relaxed);

        let mut importer = kind.start();
        let first = importer.until(|gate| *gate != Gate::Unknown).await;
        assert_eq!(first == Gate::Importing, has_backlog, "{first:?}");
        assert_eq!(kind.timer_batches.load(Relaxed), batches - 1);

        importer.until_keys_may_run().await;
        assert_eq!(kind.timer_batches.load(Relaxed), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn an_importer_outlives_the_stream_of_its_letters() {
    let kind = Kind::with_letter().await;
    let letters = kind.queue.letters().await.unwrap().unwrap();
    let mut reader = letters.join(dead::GROUP, LATER).await.unwrap();
    reader.heartbeat(&[]).await.unwrap();

    // The stream closes while the importer waits for the other reader.
    let mut importer = kind.start();
    importer.until_keys_may_run().await;
    sleep(IMPORT_LEASE).await;
    letters.close().await.unwrap();

    kind.stream
        .append_one(Record::new("2").with_key("ann"))
        .await
        .unwrap();
    sleep(LATER).await;
    assert_eq!(kind.counts().await.waiting, 1);
}

#[tokio::test(start_paused = true)]
async fn only_old_workers_that_vanish_in_an_outage_get_time_to_come_back() {
    let cases = [
        (1, LATER, IMPORT_LEASE),
        (1, Duration::ZERO, Duration::ZERO),
        (0, LATER, Duration::ZERO),
    ];
    for (old_workers, outage, grace) in cases {
        let kind = Kind::with_records(0).await;
        kind.old_workers.store(old_workers, Relaxed);
        let mut importer = kind.start();
        importer.until(|gate| *gate != Gate::Unknown).await;

        kind.is_down.store(true, Relaxed);
        sleep(outage).await;
        kind.old_workers.store(0, Relaxed);
        kind.is_down.store(false, Relaxed);

        // The importer's next probe comes within a second.
        let (ended_at, expected) = (Instant::now(), grace..grace + 2 * HEARTBEAT_INTERVAL);
        importer.gate.mark_unchanged();
        importer.gate.changed().await.unwrap();
        importer.until_keys_may_run().await;
        let waited = ended_at.elapsed();
        assert!(
            expected.contains(&waited),
            "{waited:?} after an outage of {outage:?}"
        );
    }
}
