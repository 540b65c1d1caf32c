//! Injects faults into the store while it is in use.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bench::{__private::format::grouped, Fact, Keys, Label, Rng};
use cache::Store;
use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    sync::watch,
    task::{JoinHandle, spawn_blocking},
    time::{Instant, MissedTickBehavior, interval, interval_at},
};

use crate::{Args, row::Value, servers::PrivateServers};

const MAX_FREEZE: Duration = Duration::from_secs(1);

/// The injected faults, which continue until [`stop`](Self::stop).
pub(crate) struct Faults {
    seed: u64,
    /// Becomes `true` when the faults are to stop.
    stop_signal: watch::Sender<bool>,
    tasks: Mutex<Vec<JoinHandle<Result<(), String>>>>,
    counts: Arc<Counts>,
}

#[derive(Debug, Default)]
struct Counts {
    evicted: AtomicU64,
    killed: AtomicU64,
    frozen: AtomicU64,
    failed_over: AtomicU64,
    cut_off: AtomicU64,
}

impl Faults {
    /// Starts the faults that the flags request, on `store` and on the servers that the run has started.
    pub(crate) fn start<T: Store<u64, Value> + Clone>(
        args: &Args,
        runtime: &Handle,
        servers: &PrivateServers,
        store: &T,
        keys: &Keys,
    ) -> Self {
        let faults = Self {
            seed: args.run.seed,
            stop_signal: watch::Sender::new(false),
            tasks: Mutex::default(),
            counts: Arc::default(),
        };

        let flags = &args.faults;
        if let Some(per_second) = flags.evict {
            faults.start_evictions(runtime, store.clone(), keys.clone(), per_second);
        }

        if let (Some(server), Some(period)) = (servers.master.clone(), flags.kill_store) {
            faults.repeat(runtime, period, move |counts| {
                counts.killed.fetch_add(1, Ordering::Relaxed);
                Ok(server.lock().restart()?)
            });
        }

        if let (Some(server), Some(period)) = (servers.master.clone(), flags.freeze_store) {
            faults.repeat(runtime, period, move |counts| {
                // Keep the lock, so that a kill waits until the server continues.
                let server = server.lock();
                counts.frozen.fetch_add(1, Ordering::Relaxed);
                server.freeze()?;
                std::thread::sleep((period / 4).min(MAX_FREEZE));
                Ok(server.thaw()?)
            });
        }

        // A master is killed or frozen only as long as a replica can replace it.
        if let (Some(cluster), Some(period)) = (servers.cluster.clone(), flags.fail_over) {
            let lag = flags.fail_over_lag.unwrap_or_default();
            faults.repeat(runtime, period, move |counts| {
                if cluster.lock().fail_over(lag)? {
                    counts.failed_over.fetch_add(1, Ordering::Relaxed);
                }
                Ok(())
            });
        }

        if let (Some(cluster), Some(period)) = (servers.cluster.clone(), flags.cut_off) {
            faults.repeat(runtime, period, move |counts| {
                if cluster.lock().cut_off()? {
                    counts.cut_off.fetch_add(1, Ordering::Relaxed);
                }
                Ok(())
            });
        }
        faults
    }

    /// Removes `per_second` keys each second from `store`, drawn from the distribution of the requests.
    fn start_evictions<T: Store<u64, Value>>(&self, runtime: &Handle, store: T, keys: Keys, per_second: f64) {
        const TICK: Duration = Duration::from_millis(10);

        let counts = Arc::clone(&self.counts);
        let seed = self.seed;

        let mut stop_signal = self.stop_signal.subscribe();
        let task = runtime.spawn(async move {
            let mut ticks = interval(TICK);
            // The evictions that are owed; a fraction carries over to the next tick.
            let mut pending_evictions = 0.0;

            // Numbers the evictions, so that each one draws its key with a different generator.
            let mut index = 0;
            loop {
                tokio::select! {
                    _ = stop_signal.wait_for(|should_stop| *should_stop) => return Ok(()),
                    _ = ticks.tick() => {}
                }
                pending_evictions += per_second * TICK.as_secs_f64();

                while pending_evictions >= 1.0 {
                    pending_evictions -= 1.0;
                    index += 1;
                    // The constant, "evic" in ASCII, separates these draws from others with the same seed.
                    let key = keys.choose(&mut Rng::new(seed ^ 0x6576_6963, index));

                    // A removal fails while the store is down. That is no error of the run, and is not
                    // counted.
                    if store.remove(&key).await.is_ok() {
                        counts.evicted.fetch_add(1, Ordering::Relaxed);
                    }
                }
            }
        });

        self.tasks.lock().push(task);
    }

    /// Whether a replica has replaced its master.
    pub(crate) fn has_failed_over(&self) -> bool {
        let Counts {
            failed_over, cut_off, ..
        } = &*self.counts;
        failed_over.load(Ordering::Relaxed) + cut_off.load(Ordering::Relaxed) > 0
    }

    /// Injects `fault` at an interval, on a thread that may block.
    fn repeat(
        &self,
        runtime: &Handle,
        period: Duration,
        fault: impl Fn(&Counts) -> anyhow::Result<()> + Clone + Send + 'static,
    ) {
        let counts = Arc::clone(&self.counts);
        let mut stop_signal = self.stop_signal.subscribe();
        let task = runtime.spawn(async move {
            let mut ticks = interval_at(Instant::now() + period, period);
            // A fault may take longer than the period. The missed ones must not follow in a burst.
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

            loop {
                tokio::select! {
                    _ = stop_signal.wait_for(|should_stop| *should_stop) => return Ok(()),
                    _ = ticks.tick() => {}
                }

                let (fault, counts) = (fault.clone(), Arc::clone(&counts));
                let result = spawn_blocking(move || fault(&counts))
                    .await
                    .map_err(|error| error.to_string())?;
                result.map_err(|error| bench::describe_error(&error))?;
            }
        });

        self.tasks.lock().push(task);
    }

    /// Stops the injection of faults.
    pub(crate) fn stop(&self) {
        self.stop_signal.send_replace(true);
    }

    /// Waits until the last fault has ended and all servers run again.
    pub(crate) async fn wait_until_stopped(&self) -> Result<(), String> {
        let tasks: Vec<_> = self.tasks.lock().drain(..).collect();
        for task in tasks {
            task.await.map_err(|error| error.to_string())??;
        }
        Ok(())
    }

    pub(crate) fn facts(&self) -> impl Iterator<Item = Fact> {
        let counts = [
            (
                Label::new("keys_evicted", "fault: keys evicted"),
                &self.counts.evicted,
            ),
            (
                Label::new("servers_killed", "fault: servers killed"),
                &self.counts.killed,
            ),
            (
                Label::new("servers_frozen", "fault: servers frozen"),
                &self.counts.frozen,
            ),
            (
                Label::new("masters_killed", "fault: masters killed and replaced"),
                &self.counts.failed_over,
            ),
            (
                Label::new("masters_frozen", "fault: masters frozen and replaced"),
                &self.counts.cut_off,
            ),
        ];

        counts.into_iter().filter_map(|(name, count)| {
            let count = count.load(Ordering::Relaxed);
            (count > 0).then(|| Fact::new(name, grouped(count)))
        })
    }
}
