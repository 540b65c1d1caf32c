//! Rebuilds the filter at intervals while the load test uses it, and records the time and the memory of each
//! rebuild for the report.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use bench::{
    __private::format::{bytes, grouped, nanos},
    Fact, Label,
};
use clock::{Clock, PreciseClock};
use filters::Rebuilt;
use parking_lot::Mutex;
use tokio::{runtime::Handle, sync::Notify, task::JoinHandle, time::timeout};

/// Runs rebuilds one after the other, and records their results.
#[derive(Debug, Default)]
pub(crate) struct Rebuilds {
    stop_signal: Notify,
    task: Mutex<Option<JoinHandle<()>>>,
    statistics: Mutex<Statistics>,
}

#[derive(Clone, Debug, Default)]
struct Statistics {
    succeeded: u64,
    /// The number of keys that the last rebuild read from the database.
    scanned: u64,
    /// The number of keys that were inserted during rebuilds, and carried over into the new filters.
    carried: u64,
    longest: Duration,
    total_time: Duration,
    /// The peak memory of the process beyond its memory at the start of the rebuild.
    extra_memory: Option<u64>,
    failed: u64,
    error: Option<String>,
}

impl Rebuilds {
    /// Calls `rebuild` on `runtime` after each pause of `interval`, until [`stop`](Self::stop).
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
            while timeout(interval, rebuilds.stop_signal.notified()).await.is_err() {
                let clock = PreciseClock::new();
                let memory = MemoryWatch::start();
                let began = clock.now();

                let rebuilt = rebuild().await;
                rebuilds
                    .statistics
                    .lock()
                    .add(rebuilt, clock.now().since(began), memory.finish());
            }
        });

        *self.task.lock() = Some(task);
    }

    /// Waits for the current rebuild, and starts no more. If a rebuild has panicked, the panic continues
    /// here.
    pub(crate) async fn stop(&self) {
        // `notify_one` stores the signal, so the task finds it after a rebuild that is running now.
        self.stop_signal.notify_one();
        let task = self.task.lock().take();
        if let Some(task) = task
            && let Err(error) = task.await
            && let Ok(panic) = error.try_into_panic()
        {
            std::panic::resume_unwind(panic);
        }
    }

    /// The error of the last rebuild that failed.
    pub(crate) fn error(&self) -> Option<String> {
        self.statistics.lock().error.clone()
    }

    /// Returns the line of the report about the rebuilds, or `None` if there was none.
    pub(crate) fn fact(&self) -> Option<Fact> {
        let statistics = self.statistics.lock().clone();
        let Statistics {
            succeeded,
            scanned,
            carried,
            longest,
            total_time,
            extra_memory,
            failed,
            ..
        } = statistics;

        if succeeded + failed == 0 {
            return None;
        }

        let format_time = |time: Duration| nanos(time.as_nanos() as f64);
        let mean = format_time(total_time / u32::try_from(succeeded.max(1)).unwrap_or(u32::MAX));
        let extra_memory = extra_memory.map_or_else(|| "unknown".to_owned(), bytes);

        let value = format!(
            "{succeeded} while it served, {failed} failed; {} keys in the last, {} carried over in all; {mean} each, {} the \
             longest; {extra_memory} of extra memory at most",
            grouped(scanned),
            grouped(carried),
            format_time(longest)
        );
        Some(Fact::new(
            Label::new("filter_rebuilds", "filter: rebuilds"),
            value,
        ))
    }
}

impl Statistics {
    fn add(&mut self, rebuilt: anyhow::Result<Rebuilt>, took: Duration, extra_memory: Option<u64>) {
        match rebuilt {
            Ok(rebuilt) => {
                self.succeeded += 1;
                self.scanned = rebuilt.scanned;
                self.carried += rebuilt.carried;
                self.longest = self.longest.max(took);
                self.total_time += took;
                self.extra_memory = self.extra_memory.max(extra_memory);
            }
            Err(error) => {
                self.failed += 1;
                self.error = Some(bench::describe_error(&error));
            }
        }
    }
}

/// A thread that samples the resident memory of this process, to find its peak during a rebuild.
struct MemoryWatch {
    before: Option<u64>,
    should_stop: Arc<AtomicBool>,
    sampler: thread::JoinHandle<Option<u64>>,
}

impl MemoryWatch {
    const SAMPLE_INTERVAL: Duration = Duration::from_millis(1);

    fn start() -> Self {
        let should_stop = Arc::new(AtomicBool::new(false));
        let stop_flag = Arc::clone(&should_stop);

        let sampler = thread::spawn(move || {
            let mut peak = bench::resident_bytes();
            while !stop_flag.load(Ordering::Relaxed) {
                thread::sleep(Self::SAMPLE_INTERVAL);
                peak = peak.max(bench::resident_bytes());
            }
            peak
        });

        Self {
            before: bench::resident_bytes(),
            should_stop,
            sampler,
        }
    }

    /// Stops the thread, and returns the largest increase of the memory in bytes.
    fn finish(self) -> Option<u64> {
        self.should_stop.store(true, Ordering::Relaxed);
        // The result is `None` if the thread has panicked, or if the system does not report resident memory.
        let peak = self.sampler.join().ok()??;
        Some(peak.saturating_sub(self.before?))
    }
}
