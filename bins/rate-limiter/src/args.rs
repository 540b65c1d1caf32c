//! Flags for limits that a server keeps.

use std::path::PathBuf;

use bench::Report;
use binkit::{Backend, count_in, defaults};
use clap::Args;
use rate_limiter::Limit;

#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Servers")]
pub(crate) struct ServerArgs {
    /// URL of the server; for scylla with an existing keyspace [default: the one that scripts/backends
    /// starts]
    #[arg(long)]
    url: Option<String>,
    /// Decisions in one round trip to Redis [default: what loads the server; 1 with --concurrency or --rate]
    #[arg(long, value_name = "N")]
    pub(crate) batch: Option<usize>,
    /// Take permits from the server in batches of up to N, and decide in memory; a batch is at most 10 ms
    /// of the quota
    #[arg(long, value_name = "N", value_parser = count_in::<u32>(0..=u32::MAX.into()))]
    pub(crate) lease: Option<u32>,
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
    pub(crate) fn check(&self, backend: Backend) -> Result<(), String> {
        if backend == Backend::Kafka {
            let text = "kafka cannot keep limits, since a log has no read-modify-write; \
                        use --backend memory, redis or postgres";
            return Err(text.to_owned());
        }

        let has = |feature: &str| match feature {
            "scylla" => cfg!(feature = "scylla"),
            "postgres" => cfg!(feature = "postgres"),
            _ => true,
        };

        backend.check(self.url.as_deref(), "rate-limiter", has)?;
        let is_redis = matches!(backend, Backend::Redis | Backend::RedisCluster);

        // Each flag, whether it is given, and whether the backend supports it.
        let flags = [
            ("--lease", self.lease.is_some(), backend != Backend::Memory),
            ("--share", self.share.is_some(), backend != Backend::Memory),
            ("--tally", self.tally.is_some(), backend != Backend::Memory),
            ("--batch", self.batch() != 1, is_redis || self.lease.is_some()),
            ("--wait", self.wait.is_some(), is_redis),
        ];

        for (flag, is_given, is_supported) in flags {
            if is_given && !is_supported {
                return Err(format!("{flag} does not go with --backend {backend}"));
            }
        }

        if self.wait.is_some() && (self.lease.is_some() || self.batch() > 1) {
            return Err("--wait goes with neither --lease nor --batch".to_owned());
        }

        if self.lease == Some(0) || !(1..=10_000).contains(&self.batch()) {
            return Err("--lease takes at least 1, --batch from 1 to 10,000".to_owned());
        }
        Ok(())
    }

    /// The number of decisions in one operation.
    pub(crate) fn batch(&self) -> usize {
        self.batch.unwrap_or(1)
    }

    pub(crate) fn url(&self, backend: Backend) -> String {
        let keyspace = if backend == Backend::Scylla {
            "/rate_limiter"
        } else {
            ""
        };

        self.url
            .clone()
            .unwrap_or_else(|| format!("{}{keyspace}", backend.url()))
    }
}

impl crate::Args {
    /// These flags, with the concurrency and the batch size that load the backend where the user has set
    /// none.
    pub(crate) fn with_defaults(&self) -> Self {
        // Leased permits are spent in memory, and a decision that waits for replicas cannot be batched.
        let can_batch = self.server.lease.is_none() && self.server.wait.is_none();
        let batch = self.server.batch.or((!can_batch).then_some(1));
        let (run, batch) = defaults::concurrency_and_batch("rate-limiter", self.backend, &self.run, batch);

        let mut args = Self { run, ..self.clone() };
        args.server.batch = Some(batch);
        args
    }

    /// A rough guess of the decisions per second at full speed, from which the default quota is calculated.
    pub(crate) fn expected_rate(&self) -> f64 {
        match (self.backend, self.server.lease, self.server.batch()) {
            (Backend::Memory, ..) => 10e6,
            (_, Some(_), _) => 3e6,
            (Backend::Scylla, ..) => 1e3,
            (_, None, 2..) => 1e5,
            _ => 4e4,
        }
    }

    /// Adds the flags that affect the measurement to the report.
    pub(crate) fn describe(&self, limit: &Limit, report: &mut Report) {
        report.add_flag("backend", self.backend);
        for part in limit.parts() {
            report.add_flag("algorithm", part.algorithm());
            report.add_flag("quota", part.quota());
        }

        report.add_flag("keys", self.keys);
        report.add_flag("distribution", self.distribution);
    }
}
