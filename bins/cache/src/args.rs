//! The command line flags, and the rules for their combinations.
//!
//! The *store* (`--backend`) holds the cache's *entries*. The *database* (`--db`) holds the *rows* of which
//! they are copies. A write changes the row, and then *invalidates* its entry.

use std::{path::PathBuf, str::FromStr, time::Duration};

use backends::Scheme;
use bench::{
    __private::format::{parse_count, parse_duration, parse_share, percentage, seconds},
    ExitStatus, KeyDistribution, Report, RunArgs,
};
use binkit::{Backend, GivenFlags, LoadTest, Location, Setup, Target, TextArgs, count_in, servers};
use cache::{Ack, Protocol};
use cachekit::{DatabaseArgs, EntryArgs, SizeArgs, parse_positive};
use clap::{Parser, ValueEnum};
use tracekit::{ExampleArgs, TraceArgs};

use crate::{row::MIN_PAYLOAD, version_tracker::MAX_ROWS};

const EXAMPLES: &str = "\
Examples:
  cache                                         10M reads and writes in memory, then a search for stale entries
  cache --trace access.log                      the hit rate of your own requests, by size and policy
  cache --no-cache --db-latency 1ms --concurrency 256 --duration 5s
                                                the database alone, for comparison
  cache --capacity 1% --policy lru              a smaller cache with another eviction policy
  cache --protocol delete-after --db-latency 8ms --concurrency 2000 --requests 80k \\
      --rows 4k --distribution uniform --capacity 40k --writes 30%
                                                deleting after a write, as is usual, leaves stale entries
  cache --protocol lease --db-latency 8ms --concurrency 2000 --requests 80k --rows 4k \\
      --distribution uniform --capacity 40k --writes 30%
                                                leases leave none under the same load
  cache --replica-lag 50%:20ms --evict 1000/s   loads from a replica that lags behind
  cache --backend redis --concurrency 64 --requests 1M
                                                entries in Redis
  cache --backend tiered --concurrency 64 --requests 1M
                                                copies in memory in front of Redis
  cache --backend redis --kill-store 2s --duration 10s --concurrency 64
                                                a Redis that is killed every 2 s; the run starts its own
  cache --backend redis-cluster --fail-over 5s --ack replicas:1 --duration 20s \\
      --concurrency 64
                                                failovers in a cluster; the run starts its own
  cache --db postgres --requests 100k --concurrency 64
                                                rows in PostgreSQL; needs cargo's --features postgres
  cache --report out/cache.html                 a report as one HTML page with plots";

/// The flags that have another meaning in a replay, for `--help`.
const REPLAYS: &str = "\
Replays (--trace):
  - The report has the hit rate of each policy, or of --policy, at up to 12 sizes. --capacity adds a
    size.
  - Nothing expires unless you pass --ttl.";

/// Load test cache-aside in memory or on Redis, and check for stale entries
#[derive(Debug, Parser)]
#[command(name = "cache", version, after_help = format!("{EXAMPLES}\n\n{REPLAYS}\n\n{}", ExitStatus::HELP))]
#[command(mut_arg(
    "backend",
    Location::help(
        "Where cache entries are stored (tiered is Redis with copies in memory)",
        Self::BACKENDS
    )
))]
#[command(mut_args(bench::in_summary(&["db", "protocol", "capacity", "policy", "ttl", "rows", "trace"])))]
pub struct Args {
    #[command(flatten)]
    pub(crate) given: GivenFlags,
    #[command(flatten)]
    pub(crate) location: Location,
    #[command(flatten)]
    pub(crate) db: DatabaseArgs,
    /// Consistency level of loads and writes in the database [default: quorum]
    #[arg(long)]
    pub(crate) consistency: Option<Level>,
    #[command(flatten)]
    pub(crate) cache: CacheArgs,
    #[command(flatten)]
    pub(crate) workload: WorkloadArgs,
    #[command(flatten)]
    pub(crate) faults: FaultArgs,
    #[command(flatten)]
    pub(crate) trace: TraceArgs,
    #[command(flatten)]
    pub(crate) example: ExampleArgs,
    #[command(flatten)]
    pub(crate) run: RunArgs,
    #[command(flatten)]
    pub(crate) text: TextArgs,
}

/// A short timeout: operations query the database instead of waiting for a server that was killed or frozen.
pub(crate) const FAULT_TIMEOUT: Duration = Duration::from_millis(250);

/// How many replicas of a row a load and a write wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Level {
    Quorum,
    One,
}

binkit::shown_as_flags!(Level);

#[derive(clap::Args, Debug)]
#[command(next_help_heading = "Cache")]
pub(crate) struct CacheArgs {
    /// How writes keep the cache up to date: lease, delete-after or delete-first
    #[arg(long, default_value = "lease")]
    pub(crate) protocol: Protocol,
    /// Send every read and write to the database, to see what the cache gains
    #[arg(long)]
    pub(crate) no_cache: bool,
    #[command(flatten)]
    pub(crate) entries: EntryArgs,
    /// Serve an expired entry for this long while it is loaded again
    #[arg(long, value_name = "TIME", default_value = "0s", value_parser = parse_duration)]
    pub(crate) stale_for: Duration,
    /// Where an invalidation must have arrived before a write returns: none, replicas:N, fsync:local or
    /// fsync:local+N
    #[arg(long, default_value = "none", value_parser = parse_ack)]
    pub(crate) ack: Ack,
    /// Trust the server when it reports an invalidation as on disk, without testing it at the start
    #[arg(long)]
    pub(crate) trust_fsync: bool,
}

#[derive(clap::Args, Clone, Debug)]
#[command(next_help_heading = "Rows and operations")]
pub(crate) struct WorkloadArgs {
    /// Number of rows
    #[arg(long, default_value = "1M", value_name = "N", value_parser = count_in::<u64>(1..=MAX_ROWS))]
    pub(crate) rows: u64,
    /// Key distribution: uniform, zipf:EXPONENT or hotspot:FRACTION:SHARE
    #[arg(long, default_value = "zipf:0.99")]
    pub(crate) distribution: KeyDistribution,
    /// Share of the operations that write
    #[arg(long, value_name = "SHARE", default_value = "5%", value_parser = parse_share)]
    pub(crate) writes: f64,
    /// Share of the reads that ask for absent rows
    #[arg(long, value_name = "SHARE", default_value = "0%", value_parser = parse_share)]
    pub(crate) absent: f64,
    #[command(flatten)]
    pub(crate) size: SizeArgs,
}

#[derive(clap::Args, Debug)]
#[command(next_help_heading = "Faults")]
pub(crate) struct FaultArgs {
    /// Mean latency of the simulated database, which varies by up to a half
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub(crate) db_latency: Option<Duration>,
    /// Serve this share of the loads from a replica that is behind by this time, like 50%:20ms
    #[arg(long, value_name = "SHARE:TIME")]
    pub(crate) replica_lag: Option<ReplicaLag>,
    /// Evict this many keys per second
    #[arg(long, value_name = "N/s", value_parser = parse_rate)]
    pub(crate) evict: Option<f64>,
    /// Lose this share of the invalidations on their way to the cache
    #[arg(long, value_name = "SHARE", value_parser = parse_share)]
    pub(crate) lose_invalidations: Option<f64>,
    /// Start a Redis or a cluster for this run, on loopback, and stop it at the end
    #[arg(long)]
    pub(crate) spawn_store: bool,
    /// Start a replica of it as well; for a cluster, one of each of its three masters
    #[arg(long)]
    pub(crate) spawn_replica: bool,
    /// Program to start [default: redis-server or valkey-server from the path, or what scripts/backends has
    /// fetched]
    #[arg(long, value_name = "PATH")]
    pub(crate) redis_server: Option<PathBuf>,
    /// Kill the server at this interval and restart it [starts a server]
    #[arg(long, value_name = "TIME", value_parser = parse_positive)]
    pub(crate) kill_store: Option<Duration>,
    /// Freeze the server at this interval, for a quarter of it but at most 1 s [starts a server]
    #[arg(long, value_name = "TIME", value_parser = parse_positive)]
    pub(crate) freeze_store: Option<Duration>,
    /// Kill a master of the cluster at this interval, for good, so that its replica takes over [starts a
    /// cluster]
    #[arg(long, value_name = "TIME", value_parser = parse_positive)]
    pub(crate) fail_over: Option<Duration>,
    /// Disconnect the replica for this long before its master is killed, so that it misses writes
    #[arg(long, value_name = "TIME", requires = "fail_over", value_parser = parse_positive)]
    pub(crate) fail_over_lag: Option<Duration>,
    /// Freeze a master at this interval until its replica has taken over, then resume it [starts a cluster]
    #[arg(long, value_name = "TIME", value_parser = parse_positive)]
    pub(crate) cut_off: Option<Duration>,
}

/// The most replicas that `--ack` may ask for.
const MAX_ACK_REPLICAS: u32 = 1_000;

/// Parses `--ack`. The flag accepts fewer levels than [`Ack`] has: `replicas:0` and an fsync only on replicas
/// are refused.
fn parse_ack(text: &str) -> Result<Ack, String> {
    let invalid = || {
        format!(
            "{text:?} is not an acknowledgement level; use none, replicas:N, fsync:local or fsync:local+N"
        )
    };

    let ack = text.parse().map_err(|_| invalid())?;
    let is_supported = match ack {
        Ack::None => true,
        Ack::Replicas(replicas) => (1..=MAX_ACK_REPLICAS).contains(&replicas),
        Ack::Fsync { local, replicas } => local && replicas <= MAX_ACK_REPLICAS,
    };

    if is_supported { Ok(ack) } else { Err(invalid()) }
}

/// The value of `--replica-lag`: a replica that is behind by `delay` serves this `share` of the loads.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct ReplicaLag {
    pub(crate) share: f64,
    pub(crate) delay: Duration,
}

impl FromStr for ReplicaLag {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (share, delay) = text
            .split_once(':')
            .ok_or_else(|| format!("{text:?}: write it like 50%:20ms"))?;
        Ok(Self {
            share: parse_share(share)?,
            delay: parse_duration(delay)?,
        })
    }
}

/// Parses a rate such as `100/s`.
fn parse_rate(text: &str) -> Result<f64, String> {
    let number = text
        .strip_suffix("/s")
        .ok_or_else(|| format!("{text:?}: write it like 100/s"))?;

    match parse_count(number)? {
        0 => Err("the rate must be above zero".to_owned()),
        count => Ok(count as f64),
    }
}

impl LoadTest for Args {
    const BACKENDS: &[Backend] = &[
        Backend::Memory,
        Backend::Redis,
        Backend::RedisCluster,
        Backend::Tiered,
    ];
    const NEEDS_REAL_TIME: Option<&str> = cachekit::NEEDS_REAL_TIME;

    fn check(&self) -> Result<(), String> {
        self.db.check("cache", self.location.kind())?;
        self.check_store_flags()?;
        self.check_database_flags()?;
        self.check_ack()?;

        if self.cache.no_cache {
            let advice = "the database gets single requests, and there is no store";
            if !self.location.is_memory() {
                return Err(format!("--backend does not go with --no-cache: {advice}"));
            }
            if self.workload.size.batch > 1 {
                return Err(format!("--batch does not go with --no-cache: {advice}"));
            }
        }

        self.workload.size.check(MIN_PAYLOAD)
    }

    fn setup(&self) -> Setup {
        let mut target = Target::builder("cache", &self.location).name(servers::run_name("cache-bench"));
        if self.fails_over() {
            target = target.timeout(Scheme::RedisCluster, FAULT_TIMEOUT);
        } else if self.faults.kill_store.is_some() || self.faults.freeze_store.is_some() {
            target = target.timeout(Scheme::Redis, FAULT_TIMEOUT);
        }

        Setup::new(target, &self.run, self.text)
            .workers(cachekit::workers(self.location.kind(), self.db.kind))
            .batch(self.workload.size.batch)
    }
}

impl Args {
    /// Refuses flags that the store of `--backend` does not support.
    fn check_store_flags(&self) -> Result<(), String> {
        let backend = self.location.kind();
        let choice = format!("--backend {backend}");
        let refuse = |flags: &[&str], advice| self.given.refuse(flags, &choice, advice);

        if backend.is_memory() {
            let advice = "use --backend redis, redis-cluster or tiered";
            refuse(&["spawn-store", "spawn-replica", "redis-server"], advice)?;
        }

        if !matches!(backend, Backend::Redis | Backend::Tiered) {
            refuse(&["kill-store", "freeze-store"], "use --backend redis or tiered")?;
        }

        if backend != Backend::RedisCluster {
            let advice = "a replica takes the place of a master in a cluster; use --backend redis-cluster";
            refuse(&["fail-over", "cut-off"], advice)?;
        }

        if !matches!(backend, Backend::Memory | Backend::Tiered) {
            let advice = "the server decides how much it holds; use --backend memory or tiered";
            refuse(&["capacity"], advice)?;
        }

        if !backend.is_memory() {
            refuse(&["policy"], "use --backend memory")?;
        }

        if self.starts_server() && self.location.url().is_some() {
            return Err(
                "--url: faults act only on a server that this binary starts itself; remove either --url, or \
                all of --spawn-store, --spawn-replica, --redis-server, --kill-store, --freeze-store, --fail-over \
                and --cut-off"
                    .to_owned(),
            );
        }

        Ok(())
    }

    /// Refuses flags that the database of `--db` does not support.
    fn check_database_flags(&self) -> Result<(), String> {
        let db = self.db.kind;
        let choice = format!("--db {db}");
        let refuse = |flags: &[&str], advice| self.given.refuse(flags, &choice, advice);

        if db.is_memory() {
            refuse(&["db-url"], "use --db postgres, scylla or scylla-cluster")?;
        } else {
            refuse(&["db-latency", "replica-lag"], "use --db memory")?;
        }

        if !matches!(db, Backend::Scylla | Backend::ScyllaCluster) {
            refuse(&["consistency"], "use --db scylla or scylla-cluster")?;
        }

        Ok(())
    }

    /// Refuses acknowledgements that the store or the protocol cannot give.
    fn check_ack(&self) -> Result<(), String> {
        if self.cache.ack != Ack::None {
            if self.location.is_memory() {
                return Err(format!(
                    "--ack {}: the memory of a process has no replicas and no disk; use --backend redis",
                    self.cache.ack
                ));
            }

            if self.cache.protocol != Protocol::Lease {
                return Err(format!(
                    "--ack {}: {} deletes without waiting for replicas; use --protocol lease",
                    self.cache.ack, self.cache.protocol
                ));
            }
        }

        if self.cache.trust_fsync && !matches!(self.cache.ack, Ack::Fsync { .. }) {
            return Err("--trust-fsync: this flag needs --ack fsync:local".to_owned());
        }

        Ok(())
    }

    /// Whether the run starts its own Redis, as every fault of a server requires.
    pub(crate) const fn starts_server(&self) -> bool {
        let faults = &self.faults;
        faults.spawn_store
            || faults.spawn_replica
            || faults.redis_server.is_some()
            || faults.kill_store.is_some()
            || faults.freeze_store.is_some()
            || self.fails_over()
    }

    /// The flags of the faults that make calls fail, if any is given.
    pub(crate) fn injected_faults(&self) -> Option<String> {
        let faults = &self.faults;
        let flags = [
            ("--lose-invalidations", faults.lose_invalidations.is_some()),
            ("--kill-store", faults.kill_store.is_some()),
            ("--freeze-store", faults.freeze_store.is_some()),
            ("--fail-over", faults.fail_over.is_some()),
            ("--cut-off", faults.cut_off.is_some()),
        ];

        let given: Vec<_> = flags.iter().filter(|flag| flag.1).map(|flag| flag.0).collect();
        (!given.is_empty()).then(|| given.join(", "))
    }

    /// Whether replicas are to replace their masters.
    pub(crate) const fn fails_over(&self) -> bool {
        self.faults.fail_over.is_some() || self.faults.cut_off.is_some()
    }

    /// The number of entries that a store in memory holds.
    pub(crate) fn capacity(&self) -> u64 {
        self.cache.entries.capacity(self.workload.rows)
    }

    /// Adds the flags that affect the measurement to the report.
    pub(crate) fn describe(&self, report: &mut Report) {
        self.cache.entries.describe(report);
        self.workload.size.describe(report);
        report.add_flag("backend", self.location.kind());
        report.add_server("db", "database", self.db.kind);
        report.add_algorithm("protocol", self.cache.protocol);
        report.add_flag("ack", self.cache.ack);
        report.add_flag("stale-for", seconds(self.cache.stale_for));
        report.add_flag("rows", self.workload.rows);
        report.add_flag("distribution", self.workload.distribution);
        report.add_flag("writes", percentage(self.workload.writes));
        report.add_flag("absent", percentage(self.workload.absent));

        if matches!(self.location.kind(), Backend::Memory | Backend::Tiered) {
            report.add_flag("capacity", self.capacity());
        }

        if self.location.is_memory() {
            report.add_algorithm("policy", self.cache.entries.policy_name());
        }

        self.describe_faults(report);
        report.add_condition_switch("no-cache", self.cache.no_cache);
        report.add_switch("trust-fsync", self.cache.trust_fsync);
        report.add_optional_flag("consistency", self.consistency);
    }

    fn describe_faults(&self, report: &mut Report) {
        let faults = &self.faults;
        report.add_condition("db-latency", faults.db_latency.map(seconds));

        let lag = faults
            .replica_lag
            .map(|lag| format!("{}:{}", percentage(lag.share), seconds(lag.delay)));
        report.add_condition("replica-lag", lag);

        report.add_condition("evict", faults.evict.map(|count| format!("{count}/s")));
        report.add_condition("lose-invalidations", faults.lose_invalidations.map(percentage));
        report.add_switch("spawn-store", self.starts_server());
        report.add_switch("spawn-replica", faults.spawn_replica);
        report.add_condition("kill-store", faults.kill_store.map(seconds));
        report.add_condition("freeze-store", faults.freeze_store.map(seconds));
        report.add_condition("fail-over", faults.fail_over.map(seconds));
        report.add_optional_flag("fail-over-lag", faults.fail_over_lag.map(seconds));
        report.add_condition("cut-off", faults.cut_off.map(seconds));
    }
}
