//! The flags for a run against a server, and the settings that follow from them and the other flags.
//!
//! A *decision* allows or denies one request. `--batch` sends many decisions in one round trip. `--lease`
//! instead takes tokens from the server in advance, and decides in memory.

use std::path::PathBuf;

use binkit::{Backend, Report, count_in, defaults};
use rate_limiter::{Limit, Part, Quota};

use crate::{
    Args,
    quota_flag::{QuotaFlag, algorithms_of},
};

const MAX_BATCH_SIZE: usize = 10_000;
/// The largest lease where leases are the default.
const DEFAULT_LEASE: u32 = 1_000;

#[derive(clap::Args, Clone, Debug)]
#[command(next_help_heading = "Servers")]
pub(crate) struct ServerArgs {
    /// URL of the server; for scylla with a keyspace, which is created if it is missing [default: the one
    /// that scripts/backends starts]
    #[arg(long)]
    url: Option<String>,
    /// Decisions in one round trip to Redis [default: enough to saturate it; 1 with --concurrency or --rate]
    #[arg(long, value_name = "N")]
    pub(crate) batch: Option<usize>,
    /// Take permits from the server in batches of up to N, and decide in memory; a batch is at most 10 ms
    /// of the quota [default: 1000 on scylla with a --quota of 200/s or more]
    #[arg(long, value_name = "N", value_parser = count_in::<u32>(0..=u32::MAX.into()))]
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
    pub(crate) fn check(&self, backend: Backend) -> Result<(), String> {
        if backend == Backend::Kafka {
            let message = "kafka cannot keep limits, since a log has no read-modify-write; \
                           use --backend memory, redis or postgres";
            return Err(message.to_owned());
        }

        backend.check(self.url.as_deref(), "rate-limiter", is_feature_enabled)?;

        if let Some(flag) = self.unsupported_flag(backend) {
            return Err(format!("{flag} does not go with --backend {backend}"));
        }

        if self.tally.as_ref().is_some_and(|path| path.as_os_str() == "-") {
            return Err("--tally -: standard output has the report; name a file".to_owned());
        }

        let groups_decisions = self.lease.is_some() || self.batch_size() > 1;
        if self.wait.is_some() && groups_decisions {
            return Err("--wait goes with neither --lease nor --batch".to_owned());
        }

        if self.lease == Some(0) || !(1..=MAX_BATCH_SIZE).contains(&self.batch_size()) {
            return Err("--lease takes at least 1, --batch from 1 to 10,000".to_owned());
        }
        Ok(())
    }

    /// The first flag that is given although `backend` does not support it.
    fn unsupported_flag(&self, backend: Backend) -> Option<&'static str> {
        if backend == Backend::Memory {
            if self.lease.is_some() {
                return Some("--lease");
            }
            if self.share.is_some() {
                return Some("--share");
            }
            if self.tally.is_some() {
                return Some("--tally");
            }
        }

        if !matches!(backend, Backend::Redis | Backend::RedisCluster) {
            // With a lease, a batch is decided in memory, whatever the server is.
            if self.batch_size() != 1 && self.lease.is_none() {
                return Some("--batch");
            }
            if self.wait.is_some() {
                return Some("--wait");
            }
        }

        None
    }

    /// The number of decisions in one batch.
    pub(crate) fn batch_size(&self) -> usize {
        self.batch.unwrap_or(1)
    }

    /// The value of `--url`, or else the URL of the local server that `scripts/backends` starts.
    pub(crate) fn url(&self, backend: Backend) -> String {
        if let Some(url) = &self.url {
            return url.clone();
        }

        // The URL of a CQL server has to name a keyspace.
        let keyspace = if backend == Backend::Scylla {
            "/rate_limiter"
        } else {
            ""
        };
        format!("{}{keyspace}", backend.url())
    }
}

// `Args` has all flags of the program; its field `server` has those above.
impl Args {
    /// A copy in which `--concurrency`, `--batch` and `--lease`, unless given, have values that saturate the
    /// backend.
    pub(crate) fn with_defaults(&self) -> Self {
        // Leased permits are spent in memory, and a decision that waits for replicas cannot be batched.
        let can_batch = self.server.lease.is_none() && self.server.wait.is_none();
        let fixed_batch_size = if can_batch {
            self.server.batch
        } else {
            Some(self.server.batch_size())
        };

        let (run, batch_size) =
            defaults::concurrency_and_batch("rate-limiter", self.backend, &self.run, fixed_batch_size);

        let mut args = self.clone();
        args.run = run;
        args.server.batch = Some(batch_size);

        // A decision in CQL takes several rounds of Paxos, so that store is meant to hand out leases.
        if self.backend == Backend::Scylla && !self.server.no_lease && self.quota.iter().any(allows_leases) {
            args.server.lease = self.server.lease.or(Some(DEFAULT_LEASE));
        }
        args
    }

    /// A rough guess of the decisions per second at full speed, from which the default quota is calculated.
    pub(crate) fn expected_rate(&self) -> f64 {
        if self.backend == Backend::Memory {
            10_000_000.0
        } else if self.server.lease.is_some() {
            3_000_000.0
        } else if self.backend == Backend::Scylla {
            1_000.0
        } else if self.server.batch_size() > 1 {
            100_000.0
        } else {
            40_000.0
        }
    }

    /// Adds the flags that affect the measurement to the report.
    pub(crate) fn add_to_report(&self, limit: &Limit, report: &mut Report) {
        report.add_flag("backend", self.backend);
        report.add_flag("algorithm", algorithms_of(limit));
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

/// Whether this program was built with the Cargo feature of a backend.
fn is_feature_enabled(feature: &str) -> bool {
    match feature {
        "scylla" => cfg!(feature = "scylla"),
        "postgres" => cfg!(feature = "postgres"),
        // Redis is always built in.
        _ => true,
    }
}

#[test]
fn cql_leases_by_default_where_the_quota_allows_it() {
    use clap::Parser;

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
