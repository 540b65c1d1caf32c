//! Injects faults into the store while it is in use.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bench::{Fact, Keys, Rng, format::grouped};
use cache::Store;
use launcher::RedisServer;
use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    sync::watch,
    task::{JoinHandle, spawn_blocking},
    time::{Instant, MissedTickBehavior, interval, interval_at},
};

use crate::{Args, cluster::Cluster, row::Value, servers::PrivateServers};

/// The injected faults, which continue until [`end`](Self::end).
pub(crate) struct Faults {
    seed: u64,
    end: watch::Sender<bool>,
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
    /// Starts the faults that the flags request, on `store` and on the private servers.
    pub(crate) fn start<T: Store<u64, Value> + Clone>(
        args: &Args,
        runtime: &Handle,
        servers: &PrivateServers,
        store: &T,
        keys: &Keys,
    ) -> Self {
        let end = watch::Sender::new(false);
        let counts = Arc::default();

        let faults = Self {
            seed: args.run.seed,
            end,
            tasks: Mutex::default(),
            counts,
        };

        let intervals = &args.faults;
        if let Some(per_second) = intervals.evict {
            faults.evict(runtime, store.clone(), keys.clone(), per_second);
        }

        if let (Some(server), Some(every)) = (&servers.master, intervals.kill_store) {
            faults.kill(runtime, Arc::clone(server), every);
        }

        if let (Some(server), Some(every)) = (&servers.master, intervals.freeze_store) {
            faults.freeze(runtime, Arc::clone(server), every);
        }

        if let (Some(cluster), Some(every)) = (&servers.cluster, intervals.fail_over) {
            let lag = intervals.fail_over_lag.unwrap_or_default();
            faults.fail_over(runtime, Arc::clone(cluster), every, lag);
        }

        if let (Some(cluster), Some(every)) = (&servers.cluster, intervals.cut_off) {
            faults.cut_off(runtime, Arc::clone(cluster), every);
        }
        faults
    }

    /// Removes `per_second` keys each second from `store`, drawn from the distribution of the requests.
    fn evict<T: Store<u64, Value>>(&self, runtime: &Handle, store: T, keys: Keys, per_second: f64) {
        const STEP: Duration = Duration::from_millis(10);

        let counts = Arc::clone(&self.counts);
        let seed = self.seed;

        let mut end = self.end.subscribe();
        let task = runtime.spawn(async move {
            let mut ticks = interval(STEP);
            // The evictions that are owed; a fraction carries over to the next tick.
            let mut due = 0.0;

            let mut index = 0;
            loop {
                tokio::select! {
                    _ = end.wait_for(|end| *end) => return Ok(()),
                    _ = ticks.tick() => {}
                }
                due += per_second * STEP.as_secs_f64();

                while due >= 1.0 {
                    due -= 1.0;
                    index += 1;
                    // The constant, "evic" in ASCII, separates these draws from others with the same seed.
                    let key = keys.choose(&mut Rng::new(seed ^ 0x6576_6963, index));

                    // A store that is down has nothing to lose.
                    if store.remove(&key).await.is_ok() {
                        counts.evicted.fetch_add(1, Ordering::Relaxed);
                    }
                }
            }
        });

        self.tasks.lock().push(task);
    }

    /// Kills and restarts `server` at an interval.
    fn kill(&self, runtime: &Handle, server: Arc<Mutex<RedisServer>>, every: Duration) {
        let counts = Arc::clone(&self.counts);
        let fault = move || {
            counts.killed.fetch_add(1, Ordering::Relaxed);
            Ok(server.lock().restart()?)
        };
        self.repeat(runtime, every, Arc::new(fault));
    }

    /// Freezes `server` for a while at an interval.
    fn freeze(&self, runtime: &Handle, server: Arc<Mutex<RedisServer>>, every: Duration) {
        const MAX_FREEZE: Duration = Duration::from_secs(1);

        let counts = Arc::clone(&self.counts);
        let fault = move || {
            // Keep the lock, so that a kill waits until the server continues.
            let server = server.lock();
            counts.frozen.fetch_add(1, Ordering::Relaxed);
            server.freeze()?;
            std::thread::sleep((every / 4).min(MAX_FREEZE));
            Ok(server.thaw()?)
        };

        self.repeat(runtime, every, Arc::new(fault));
    }

    /// Kills a master of `cluster` permanently at an interval, as long as a replica can replace it. The
    /// replica misses the writes of the time `lag` before.
    fn fail_over(&self, runtime: &Handle, cluster: Arc<Mutex<Cluster>>, every: Duration, lag: Duration) {
        let counts = Arc::clone(&self.counts);
        let fault = move || {
            let done = cluster.lock().fail_over(lag)?;
            counts.failed_over.fetch_add(u64::from(done), Ordering::Relaxed);
            Ok(())
        };

        self.repeat(runtime, every, Arc::new(fault));
    }

    /// Freezes a master of `cluster` at an interval until its replica has replaced it.
    fn cut_off(&self, runtime: &Handle, cluster: Arc<Mutex<Cluster>>, every: Duration) {
        let counts = Arc::clone(&self.counts);
        let fault = move || {
            let done = cluster.lock().cut_off()?;
            counts.cut_off.fetch_add(u64::from(done), Ordering::Relaxed);
            Ok(())
        };

        self.repeat(runtime, every, Arc::new(fault));
    }

    /// Whether a replica has replaced its master.
    pub(crate) fn failed_over(&self) -> bool {
        let Counts {
            failed_over, cut_off, ..
        } = &*self.counts;
        failed_over.load(Ordering::Relaxed) + cut_off.load(Ordering::Relaxed) > 0
    }

    /// Injects `fault` at an interval, on a thread that may block.
    fn repeat(
        &self,
        runtime: &Handle,
        every: Duration,
        fault: Arc<dyn Fn() -> anyhow::Result<()> + Send + Sync>,
    ) {
        let mut end = self.end.subscribe();
        let task = runtime.spawn(async move {
            let mut ticks = interval_at(Instant::now() + every, every);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

            loop {
                tokio::select! {
                    _ = end.wait_for(|end| *end) => return Ok(()),
                    _ = ticks.tick() => {}
                }

                let fault = Arc::clone(&fault);
                let done = spawn_blocking(move || fault())
                    .await
                    .map_err(|error| error.to_string())?;
                done.map_err(|error| format!("{error:#}"))?;
            }
        });

        self.tasks.lock().push(task);
    }

    /// Stops the injection of faults.
    pub(crate) fn end(&self) {
        self.end.send_replace(true);
    }

    /// Waits until the last fault has ended and all servers run again.
    pub(crate) async fn ended(&self) -> Result<(), String> {
        let tasks: Vec<_> = self.tasks.lock().drain(..).collect();
        for task in tasks {
            task.await.map_err(|error| error.to_string())??;
        }
        Ok(())
    }

    pub(crate) fn facts(&self) -> impl Iterator<Item = Fact> {
        let counts = [
            ("fault: keys evicted", &self.counts.evicted),
            ("fault: servers killed", &self.counts.killed),
            ("fault: servers frozen", &self.counts.frozen),
            ("fault: masters killed and replaced", &self.counts.failed_over),
            ("fault: masters frozen and replaced", &self.counts.cut_off),
        ];

        counts.into_iter().filter_map(|(name, count)| {
            let count = count.load(Ordering::Relaxed);
            (count > 0).then(|| Fact::new(name, grouped(count)))
        })
    }
}
