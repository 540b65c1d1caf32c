//! The flags of the command, and the settings that follow from them.
//!
//! A *decision* allows or denies one request. `--batch` sends many decisions in one round trip. `--lease`
//! instead takes tokens from the server in advance, and decides in memory.

use std::path::PathBuf;

use bench::{ExitStatus, KeyDistribution, Report, RunArgs};
use binkit::{
    Backend, Compare, GivenFlags, Keyspace, LoadTest, Location, Setup, Target, TextArgs, count_in, servers,
};
use clap::{Arg, Parser};
use rate_limiter::{Limit, Part, Quota};
#[cfg(feature = "replay")]
use tracekit::{ExampleArgs, TraceArgs};

use crate::{
    all_algorithms::Algorithms,
    check::MAX_KEYS,
    quota_flag::{QuotaFlag, algorithms_of},
};

const EXAMPLES: &str = "\
Examples:
  rate-limiter                                  10M decisions in memory, each checked against its quota
  rate-limiter --algorithm all                  compare all algorithms in one table
  rate-limiter --trace access.log --quota 60/min
                                                whom this quota would have denied among your own clients
  rate-limiter --quota '100/s burst 20' --keys 1M
                                                one million clients with this quota
  rate-limiter --backend redis                  limits in Redis, many decisions in a round trip
  rate-limiter --backend redis --batch 1        one call for each decision
  rate-limiter --backend redis-cluster --lease 1000
                                                permits taken in batches, decisions in memory
  rate-limiter --backend postgres --lease 100   limits in PostgreSQL
  rate-limiter --rate 200k --arrivals poisson   latency at a given load
  rate-limiter --report out/rate-limiter.html   a report as one HTML page with plots
  rate-limiter --virtual-time --seed 7          a simulated clock: the same outcome each time";

/// The flags that have another meaning in a replay, for `--help`.
const REPLAYS: &str = "\
Replays (--trace):
  - --algorithm applies to the quotas that name no algorithm.
  - If the file has no times, --rate spaces the requests evenly.
  - The worst burst is the most that one client got within one period of the quota, in requests or in their cost.";

/// Load test a rate limiter (token bucket, GCRA, leaky bucket, windows)
#[derive(Clone, Debug, Parser)]
#[command(
    name = "rate-limiter",
    version,
    after_help = format!("{EXAMPLES}\n\n{REPLAYS}\n\n{}", ExitStatus::HELP),
)]
#[command(mut_arg(
    "backend",
    Location::help("Where the state of the limits is stored", Self::BACKENDS)
))]
#[command(mut_arg("backend", with_missing_features))]
#[cfg_attr(not(feature = "replay"), command(args = crate::without_replay::flags()))]
#[command(mut_args(bench::in_summary(&["algorithm", "quota", "keys", "trace"])))]
pub struct Args {
    #[command(flatten)]
    pub(crate) given: GivenFlags,
    #[command(flatten)]
    pub(crate) location: Location,
    /// Algorithm: token-bucket, gcra, leaky-bucket, leaky-bucket-queue, fixed-window, sliding-window-counter,
    /// sliding-window-log, several with commas, or all. A table of several shows the most grants that the busiest
    /// key got within one period of the quota (worst burst), and the most that the algorithm may admit (max)
    #[arg(long, default_value = "token-bucket")]
    pub(crate) algorithm: Algorithms,
    /// Quota of each key, like 100/s, '100/s burst 20' or '10/s and 1000/month'; windows ignore the burst.
    /// With --trace, it may be repeated [default: one that admits about half; 60/min with --trace]
    #[arg(long, allow_hyphen_values = true)]
    pub(crate) quota: Vec<QuotaFlag>,
    /// Number of the most denied clients that a replay of --trace names; without this flag, the short report has 3
    #[cfg(feature = "replay")]
    #[arg(long, default_value = "10", value_name = "N", requires = "trace", value_parser = binkit::count_in::<usize>(0..=u32::MAX.into()))]
    pub(crate) top: usize,
    /// Number of keys, such as clients
    #[arg(long, default_value = "100k", value_name = "N", value_parser = count_in::<u64>(1..=MAX_KEYS))]
    pub(crate) keys: u64,
    /// Key distribution: uniform, zipf:EXPONENT or hotspot:FRACTION:SHARE
    #[arg(long, default_value = "zipf:0.99")]
    pub(crate) distribution: KeyDistribution,
    #[command(flatten)]
    pub(crate) server: ServerArgs,
    #[cfg(feature = "replay")]
    #[command(flatten)]
    pub(crate) trace: TraceArgs,
    #[cfg(feature = "replay")]
    #[command(flatten)]
    pub(crate) example: ExampleArgs,
    #[command(flatten)]
    pub(crate) run: RunArgs,
    #[command(flatten)]
    pub(crate) text: TextArgs,
}

/// Adds the features that this build lacks to the help of `--backend`.
fn with_missing_features(backend: Arg) -> Arg {
    let mut missing: Vec<_> = Args::BACKENDS
        .iter()
        .filter_map(|kind| kind.missing_feature())
        .collect();
    missing.dedup();

    match backend.get_help() {
        Some(help) if !missing.is_empty() => {
            let help = format!(
                "{help} [not built in: {}; add them to cargo's --features]",
                missing.join(", ")
            );
            backend.help(help)
        }
        _ => backend,
    }
}

/// The largest lease where leases are the default.
const DEFAULT_LEASE: u32 = 1_000;

#[derive(clap::Args, Clone, Debug)]
#[command(next_help_heading = "Servers")]
pub(crate) struct ServerArgs {
    /// Decisions in one round trip to Redis; --requests is rounded up to whole batches [default: enough to
    /// saturate it; 1 with --concurrency or --rate]
    #[arg(long, value_name = "N", value_parser = count_in::<usize>(1..=10_000))]
    pub(crate) batch: Option<usize>,
    /// Take permits from the server in batches of up to N, and decide in memory; a batch is at most 10 ms
    /// of the quota [default: 1000 on scylla with a --quota of 200/s or more]
    #[arg(long, value_name = "N", value_parser = count_in::<u32>(1..=u32::MAX.into()))]
    pub(crate) lease: Option<u32>,
    /// Ask the server for each decision, also where leases are the default
    #[arg(long, conflicts_with = "lease")]
    no_lease: bool,
    /// Wait until this many replicas have received each decision [Redis]
    #[arg(long, value_name = "REPLICAS")]
    pub(crate) wait: Option<u32>,
    /// Share the quotas with other processes that use the same name
    #[arg(long, value_name = "NAME")]
    pub(crate) share: Option<String>,
    /// Write the number of admissions of each key to a file, as lines of key,count
    #[arg(long, value_name = "FILE")]
    pub(crate) tally: Option<PathBuf>,
}

impl ServerArgs {
    /// Checks that these flags fit `backend` and each other. The error is a message for the user.
    fn check(&self, backend: Backend, given: &GivenFlags) -> Result<(), String> {
        if backend == Backend::Kafka {
            let message = "kafka cannot keep limits, since a log has no read-modify-write; \
                           use --backend memory, redis or postgres";
            return Err(message.to_owned());
        }

        let choice = format!("--backend {backend}");
        if backend.is_memory() {
            given.refuse(&["lease", "share", "tally"], &choice, "use a server")?;
        }
        if !backend.is_redis() {
            given.refuse(&["wait"], &choice, "use --backend redis")?;

            // With a lease, a batch is decided in memory, whatever the server is.
            if self.batch_size() > 1 && self.lease.is_none() {
                given.refuse(&["batch"], &choice, "use --backend redis")?;
            }
        }

        if self.tally.as_ref().is_some_and(|path| path.as_os_str() == "-") {
            return Err("--tally -: standard output has the report; name a file".to_owned());
        }

        let groups_decisions = self.lease.is_some() || self.batch_size() > 1;
        if self.wait.is_some() && groups_decisions {
            return Err("--wait goes with neither --lease nor --batch".to_owned());
        }

        Ok(())
    }

    /// The number of decisions in one batch.
    pub(crate) fn batch_size(&self) -> usize {
        self.batch.unwrap_or(1)
    }
}

impl LoadTest for Args {
    const BACKENDS: &[Backend] = &[
        Backend::Memory,
        Backend::Redis,
        Backend::RedisCluster,
        Backend::Scylla,
        Backend::Postgres,
    ];
    const NEEDS_REAL_TIME: Option<&str> = None;

    fn check(&self) -> Result<(), String> {
        self.server.check(self.location.kind(), &self.given)?;
        if self.run.virtual_time && !self.location.is_memory() {
            return Err(format!(
                "--virtual-time: the backend {} has a clock of its own",
                self.location.kind()
            ));
        }
        if self.quota.len() > 1 {
            return Err("--quota can be repeated only with --trace".to_owned());
        }

        if let [QuotaFlag::Limit(text, _)] = &self.quota[..]
            && self.given.contains("algorithm")
        {
            return Err(format!(
                "--quota '{text}' already determines the algorithm; leave --algorithm out"
            ));
        }

        binkit::keys(self.keys, self.distribution).map_err(|usage| usage.0)?;

        let writes_file = self.run.output.is_file() || self.server.tally.is_some();
        if writes_file && self.algorithm.as_slice().len() != 1 {
            return Err("a file holds one report: choose one algorithm, not all".to_owned());
        }
        Ok(())
    }

    fn setup(&self) -> Setup {
        let ServerArgs {
            batch, lease, wait, ..
        } = self.server;
        // Processes share their quotas by using the same name.
        let name = match &self.server.share {
            Some(name) => format!("rate-limiter:{name}"),
            None => servers::run_name("rate-limiter"),
        };
        let target = Target::builder("rate-limiter", &self.location)
            .name(name)
            .keyspace(Keyspace::Permanent("rate_limiter"));

        let mut setup = Setup::new(target, &self.run, self.text).batch(batch.unwrap_or(1));
        if lease.is_some() {
            setup = setup.compare(Compare::WithNothing);
        }

        // Leased permits are spent in memory, and a decision that waits for replicas cannot be batched.
        let batch = batch.or((lease.is_some() || wait.is_some()).then_some(1));
        match self.location.kind() {
            Backend::Redis | Backend::RedisCluster => setup.workers(1_024).batches(batch, 32, 100),
            Backend::Postgres => setup.workers(1_024),
            Backend::Scylla => setup.workers(64),
            _ => setup,
        }
    }
}

impl Args {
    /// A copy in which `--batch` and `--lease`, unless given, have values that saturate the backend.
    pub(crate) fn with_defaults(&self) -> Self {
        let mut args = self.clone();
        args.server.batch = Some(self.setup().batch);

        // A decision in CQL takes a round of Paxos, so that store is meant to hand out leases.
        if self.location.kind() == Backend::Scylla
            && !self.server.no_lease
            && self.quota.iter().any(allows_leases)
        {
            args.server.lease = self.server.lease.or(Some(DEFAULT_LEASE));
        }
        args
    }

    /// A rough guess of the decisions per second at full speed, from which the default quota is calculated.
    pub(crate) fn expected_rate(&self) -> f64 {
        if self.location.is_memory() {
            10_000_000.0
        } else if self.server.lease.is_some() {
            3_000_000.0
        } else if self.location.kind() == Backend::Scylla {
            1_000.0
        } else if self.server.batch_size() > 1 {
            100_000.0
        } else {
            40_000.0
        }
    }

    /// Adds the flags that affect the measurement to the report.
    pub(crate) fn add_to_report(&self, limit: &Limit, report: &mut Report) {
        report.add_flag("backend", self.location.kind());
        report.add_algorithm("algorithm", algorithms_of(limit));
        match (&self.quota[..], limit.parts().next()) {
            ([QuotaFlag::Limit(text, _)], _) => report.add_flag("quota", text),
            (_, part) => report.add_optional_flag("quota", part.map(Part::quota)),
        }

        report.add_flag("keys", self.keys);
        report.add_flag("distribution", self.distribution);
    }
}

/// Whether a lease can have more than one permit. It has at most the burst, and what flows in within 10 ms.
fn allows_leases(flag: &QuotaFlag) -> bool {
    let per_second = |quota: &Quota| quota.tokens() as f64 / quota.period().as_secs_f64();
    flag.quotas()
        .iter()
        .all(|quota| per_second(quota) >= 200.0 && quota.burst() > 1)
}

#[test]
fn cql_leases_by_default_where_the_quota_allows_it() {
    for (flags, lease) in [
        ("--backend scylla --quota 200/s", Some(1_000)),
        ("--backend scylla --quota 200/s --lease 5", Some(5)),
        ("--backend scylla --quota 200/s --no-lease", None),
        ("--backend scylla --quota 199/s", None),
        ("--backend redis --quota 200/s", None),
    ] {
        let args = Args::parse_from(["rate-limiter"].into_iter().chain(flags.split(' ')));
        assert_eq!(args.with_defaults().server.lease, lease, "{flags}");
    }
}
