//! Rebuilds the filter while it is in use.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use bench::{
    Fact,
    format::{bytes, grouped, nanos},
};
use clock::{Clock, PreciseClock};
use filters::Rebuilt;
use parking_lot::Mutex;
use tokio::{runtime::Handle, sync::Notify, task::JoinHandle, time::timeout};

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
    /// The number of keys that the last rebuild read from the database.
    scanned: u64,
    /// The number of keys that were inserted during rebuilds, and carried over into the new filters.
    carried: u64,
    longest: Duration,
    total_time: Duration,
    /// The peak memory of the process beyond its memory at the start of the rebuild.
    extra: Option<u64>,
    failed: u64,
    error: Option<String>,
}

impl Rebuilds {
    /// Calls `rebuild` on `runtime` after each pause of `interval`, until [`end`](Self::end).
    pub(crate) fn start<F>(
        self: &Arc<Self>,
        runtime: &Handle,
        interval: Duration,
        rebuild: impl Fn() -> F + Send + 'static,
    ) where
        F: Future<Output = anyhow::Result<Rebuilt>> + Send,
    {
        let rebuilds = Arc::clone(self);
        let task = runtime.spawn(async move {
            // The timeout is the pause between two rebuilds; a notification ends the loop.
            while timeout(interval, rebuilds.stop.notified()).await.is_err() {
                let clock = PreciseClock::new();
                let memory = MemoryWatch::watch();
                let began = clock.now();

                let rebuilt = rebuild().await;
                rebuilds
                    .statistics
                    .lock()
                    .add(rebuilt, clock.now().since(began), memory.end());
            }
        });

        *self.task.lock() = Some(task);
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
            total_time,
            extra,
            failed,
            ..
        } = statistics;

        if done + failed == 0 {
            return None;
        }

        let of = |time: Duration| nanos(time.as_nanos() as f64);
        let mean = of(total_time / u32::try_from(done.max(1)).unwrap_or(u32::MAX));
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
                self.total_time += took;
                self.extra = self.extra.max(extra);
            }
            Err(error) => {
                self.failed += 1;
                self.error = Some(format!("{error:#}"));
            }
        }
    }
}

/// A thread that reads the memory of this process repeatedly.
struct MemoryWatch {
    before: Option<u64>,
    has_ended: Arc<AtomicBool>,
    reader: thread::JoinHandle<Option<u64>>,
}

impl MemoryWatch {
    const STEP: Duration = Duration::from_millis(1);

    fn watch() -> Self {
        let has_ended = Arc::new(AtomicBool::new(false));
        let must_end = Arc::clone(&has_ended);

        let reader = thread::spawn(move || {
            let mut peak = bench::resident_bytes();
            while !must_end.load(Ordering::Relaxed) {
                thread::sleep(Self::STEP);
                peak = peak.max(bench::resident_bytes());
            }
            peak
        });

        Self {
            before: bench::resident_bytes(),
            has_ended,
            reader,
        }
    }

    /// The largest increase of the memory.
    fn end(self) -> Option<u64> {
        self.has_ended.store(true, Ordering::Relaxed);
        let peak = self.reader.join().ok()??;
        Some(peak.saturating_sub(self.before?))
    }
}
