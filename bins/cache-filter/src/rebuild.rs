//! Rebuilds the filter while it is in use.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use anyhow::bail;
use bench::{
    Fact,
    format::{bytes, grouped, nanos},
};
use bytes::Bytes;
use cache::Store;
use clock::{Clock, PreciseClock};
use filters::{Membership, Rebuilt};
use parking_lot::Mutex;
use tokio::{sync::Notify, task::JoinHandle};

use crate::{Args, filter::LossyScan, size::Size, workload::RunState};

/// Runs rebuilds one after the other, and records their results.
#[derive(Debug, Default)]
pub(crate) struct Rebuilds {
    stop: Notify,
    task: Mutex<Option<JoinHandle<()>>>,
    statistics: Mutex<Statistics>,
}

#[derive(Clone, Debug, Default)]
struct Statistics {
    done: u64,
    scanned: u64,
    carried: u64,
    longest: Duration,
    all: Duration,
    /// The peak memory of the process beyond its memory at the start of the rebuild.
    extra: Option<u64>,
    failed: u64,
    error: Option<String>,
}

/// The interval of rebuilds, and the parameters of the new filters.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RebuildSettings {
    pub(crate) every: Duration,
    pub(crate) size: Size,
    /// The minimum number of keys to plan for.
    pub(crate) planned: u64,
}

impl Rebuilds {
    /// Starts the rebuilds, which continue until [`end`](Self::end).
    pub(crate) fn start<T: Store<u64, Bytes>>(
        shared: &Arc<RunState<T>>,
        settings: RebuildSettings,
        args: &Args,
    ) {
        let lose = (args.faults.lose_keys.unwrap_or_default(), args.run.seed);
        let copy = Arc::clone(shared);

        let task = shared.handle.spawn(async move {
            let rebuilds = &copy.rebuilds;
            while tokio::time::timeout(settings.every, rebuilds.stop.notified())
                .await
                .is_err()
            {
                let clock = PreciseClock::new();
                let memory = MemoryWatch::watch();
                let began = clock.now();
                let rebuilt = copy.rebuild(settings, lose).await;
                rebuilds
                    .statistics
                    .lock()
                    .add(rebuilt, clock.now().since(began), memory.end());
            }
        });

        *shared.rebuilds.task.lock() = Some(task);
    }

    /// Waits for the current rebuild, and starts no more.
    pub(crate) async fn end(&self) {
        self.stop.notify_one();
        let task = self.task.lock().take();
        if let Some(task) = task
            && let Err(error) = task.await
            && let Ok(panic) = error.try_into_panic()
        {
            std::panic::resume_unwind(panic);
        }
    }

    /// The error of a failed rebuild.
    pub(crate) fn error(&self) -> Option<String> {
        self.statistics.lock().error.clone()
    }

    pub(crate) fn fact(&self) -> Option<Fact> {
        let statistics = self.statistics.lock().clone();
        let Statistics {
            done,
            scanned,
            carried,
            longest,
            all,
            extra,
            failed,
            ..
        } = statistics;

        if done + failed == 0 {
            return None;
        }

        let of = |time: Duration| nanos(time.as_nanos() as f64);
        let mean = of(all / u32::try_from(done.max(1)).unwrap_or(u32::MAX));
        let extra = extra.map_or_else(|| "unknown".to_owned(), bytes);

        let value = format!(
            "{done} while it served, {failed} failed; {} keys in the last, {} carried over in all; {mean} each, {} the \
             longest; {extra} of extra memory at most",
            grouped(scanned),
            grouped(carried),
            of(longest)
        );
        Some(Fact::new("filter: rebuilds", value))
    }
}

impl Statistics {
    fn add(&mut self, rebuilt: anyhow::Result<Rebuilt>, took: Duration, extra: Option<u64>) {
        match rebuilt {
            Ok(rebuilt) => {
                self.done += 1;
                self.scanned = rebuilt.scanned;
                self.carried += rebuilt.carried;
                self.longest = self.longest.max(took);
                self.all += took;
                self.extra = self.extra.max(extra);
            }
            Err(error) => {
                self.failed += 1;
                self.error = Some(format!("{error:#}"));
            }
        }
    }
}

impl<T: Store<u64, Bytes>> RunState<T> {
    async fn rebuild(&self, settings: RebuildSettings, (share, seed): (f64, u64)) -> anyhow::Result<Rebuilt> {
        let Some(filter) = &self.filter else {
            bail!("there is no filter")
        };

        // If more rows were inserted than planned, allow for a quarter more.
        let items = settings
            .planned
            .max(self.keys.count() + self.inserts.begun() * 5 / 4);
        let plan = settings.size.plan(items).map_err(anyhow::Error::msg)?;

        let mut scan = LossyScan {
            scan: self.cache.source().inner.rows.scan(self.hasher).await?,
            share,
            seed,
        };
        Ok(filter.rebuild(plan, &mut scan).await?)
    }
}

/// A thread that reads the memory of this process repeatedly.
struct MemoryWatch {
    before: Option<u64>,
    over: Arc<AtomicBool>,
    reader: thread::JoinHandle<Option<u64>>,
}

impl MemoryWatch {
    const STEP: Duration = Duration::from_millis(1);

    fn watch() -> Self {
        let over = Arc::new(AtomicBool::new(false));
        let is_over = Arc::clone(&over);

        let reader = thread::spawn(move || {
            let mut most = bench::resident_bytes();
            while !is_over.load(Ordering::Relaxed) {
                thread::sleep(Self::STEP);
                most = most.max(bench::resident_bytes());
            }
            most
        });

        Self {
            before: bench::resident_bytes(),
            over,
            reader,
        }
    }

    /// The largest increase of the memory.
    fn end(self) -> Option<u64> {
        self.over.store(true, Ordering::Relaxed);
        let most = self.reader.join().ok()??;
        Some(most.saturating_sub(self.before?))
    }
}
