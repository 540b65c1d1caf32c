//! Runs one case, which is a choice of a pattern on a backend: starts its storage, runs its command, and
//! looks after the server before and after each run.

use backends::{Config, Scheme};
use bench::{Durability, Measurement, Report, Survives};
use binkit::{Leftovers, Runtime, servers};

use super::{
    backend::Kind,
    durability,
    plan::{Addresses, Case, Load, Plan},
    progress::Progress,
    results::{Outcome, SERVER_MEMORY, SERVER_MEMORY_ADDED},
    servers::Storage,
};
use crate::child::{POLL_INTERVAL, Runner};

/// What all runs of the command share.
pub(super) struct Shared {
    pub(super) runner: Runner,
    pub(super) progress: Progress,
    /// For the requests that the comparison itself sends to servers.
    pub(super) runtime: Runtime,
}

/// A case, and the storage on which it runs.
pub(super) struct RunningCase<'a> {
    plan: &'a Plan,
    pub(super) case: &'a Case,
    /// What the writes of a private Redis are made to survive.
    pub(super) persistence: Survives,
    storage: Option<CaseStorage>,
    /// Known after the first run that has a report.
    pub(super) durability: Option<Durability>,
    /// Why keys of a run have stayed on a server.
    pub(super) cleanup_error: Option<String>,
}

/// The servers that were started for a case: that of its backend, and that of a cache if it
/// has one.
struct CaseStorage {
    backend: Storage,
    cache: Option<(Kind, Storage)>,
}

/// The Redis that a case uses, as its backend or as its cache.
struct UsedRedis {
    config: Config,
    is_private: bool,
}

impl<'a> RunningCase<'a> {
    pub(super) fn new(plan: &'a Plan, case: &'a Case, persistence: Survives) -> Self {
        Self {
            plan,
            case,
            persistence: if case.variant.needs_fsync {
                Survives::PowerCut
            } else {
                persistence
            },
            storage: None,
            durability: None,
            cleanup_error: None,
        }
    }

    /// Runs the case once, and counts that in the progress. Returns a report whose invariants held, or else
    /// the fault. A run that Ctrl-C has cut short is [`Outcome::NotRun`]: it is neither comparable nor a
    /// failure.
    pub(super) fn run(&mut self, load: Load, shared: &mut Shared) -> Result<Report, Outcome> {
        if shared.runner.is_interrupted() {
            return Err(Outcome::NotRun);
        }

        let case = self.case;
        let setting = case.value.as_ref().map_or("", |value| &value.setting);
        let name = [
            self.plan.pattern.name,
            case.variant.name,
            &case.backend.label,
            setting,
        ];
        shared.progress.begin_run(&name, load);
        let result = self.run_command(load, shared);
        shared.progress.end_run();

        if shared.runner.is_interrupted() {
            return Err(Outcome::NotRun);
        }
        let report = result.map_err(|error| Outcome::Failed {
            reason: bench::describe_error(&error),
        })?;

        match report.invariants.iter().find(|invariant| !invariant.held) {
            Some(broken) => Err(Outcome::Broken {
                reason: format!("{}: {}", broken.label, broken.detail),
            }),
            None => Ok(report),
        }
    }

    /// Stops the private servers of the case. A later run starts new ones.
    pub(super) fn stop(&mut self) {
        self.storage = None;
    }

    fn run_command(&mut self, load: Load, shared: &mut Shared) -> anyhow::Result<Report> {
        let storage = match &self.storage {
            Some(storage) => storage,
            None => self
                .storage
                .insert(CaseStorage::start(self.case, self.persistence)?),
        };
        anyhow::ensure!(!shared.runner.is_interrupted(), "interrupted");

        let addresses = Addresses {
            url: storage.backend.url(),
            cache_url: storage.cache.as_ref().and_then(|(_, cache)| cache.url()),
        };
        let arguments = self.plan.arguments(self.case, &addresses, load);

        let redis = storage.redis(self.case.backend.kind);
        let memory_before = redis
            .as_ref()
            .and_then(|redis| shared.runtime.block_on(servers::used_memory(&redis.config)));
        let leftovers = Leftovers::from_now();

        let result = shared.runner.run_load_test(&arguments, || shared.progress.tick());

        if let Some(redis) = redis.filter(|redis| !redis.is_private)
            && let Err(error) = redis.remove(leftovers, shared)
            // A run that has failed, as on a server that is down, has the better message.
            && result.is_ok()
        {
            self.cleanup_error = Some(bench::describe_error(&error));
        }

        let mut report = result?;
        if let (Some(before), Some(after)) = (memory_before, report.measure(SERVER_MEMORY))
            // Some commands measure that themselves.
            && report.measure(SERVER_MEMORY_ADDED).is_none()
        {
            let added = (after - before).max(0.0) as u64;
            let name = "memory that the run added";
            report
                .measures
                .push(Measurement::bytes(SERVER_MEMORY_ADDED, name, added));
        }

        if self.durability.is_none() {
            let kind = self.case.backend.kind;
            let of_storage =
                durability::of_storage(self.plan.pattern, kind, &storage.backend, &shared.runtime);
            self.durability = Some(durability::weaker(of_storage, report.durability.as_ref()));
        }
        Ok(report)
    }
}

impl CaseStorage {
    fn start(case: &Case, persistence: Survives) -> anyhow::Result<Self> {
        let cache = match &case.cache {
            // The rows are in the database, so their cache needs no persistence.
            Some((kind, source)) => Some((*kind, source.start(Survives::ProcessExit)?)),
            None => None,
        };

        Ok(Self {
            backend: case.source.start(persistence)?,
            cache,
        })
    }

    fn redis(&self, backend_kind: Kind) -> Option<UsedRedis> {
        let (kind, storage) = match &self.cache {
            Some((kind, cache)) => (*kind, cache),
            None => (backend_kind, &self.backend),
        };

        let config = storage.config(kind)?;
        matches!(config.scheme(), Scheme::Redis | Scheme::RedisCluster).then(|| UsedRedis {
            config,
            is_private: matches!(storage, Storage::Redis(_) | Storage::Cluster(_)),
        })
    }
}

impl UsedRedis {
    /// Removes the keys of the last run. A second Ctrl-C ends that early.
    fn remove(&self, leftovers: Leftovers, shared: &mut Shared) -> anyhow::Result<()> {
        let Some(pid) = shared.runner.last_pid() else {
            return Ok(());
        };

        shared.runtime.block_on(async {
            let mut removal = Box::pin(leftovers.remove(&self.config, pid));
            while !shared.runner.is_interrupted_twice() {
                if let Ok(result) = tokio::time::timeout(POLL_INTERVAL, &mut removal).await {
                    return result;
                }
                shared.progress.tick();
            }
            anyhow::bail!("interrupted")
        })
    }
}
