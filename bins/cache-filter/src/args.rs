//! The command line flags, and the rules for their combinations.
//!
//! The *store* (`--backend`) holds the cache's *entries*, and the *database* (`--db`) holds the *rows*. The
//! *filter* is asked before both, to answer reads of absent keys. Its *plan* is its size and its number of
//! *positions*, the bits that it sets for each key.

use std::{path::PathBuf, time::Duration};

use bench::{
    __private::format::{parse_duration, parse_share, percentage, seconds},
    ExitStatus, KeyDistribution, Report, RunArgs,
};
use binkit::{Backend, GivenFlags, LoadTest, Location, Setup, Target, TextArgs, count_in, servers};
use cachekit::{DatabaseArgs, EntryArgs, SizeArgs, parse_positive};
use clap::Parser;
use tracekit::{ExampleArgs, TraceArgs};

use crate::{
    NAME,
    filter_name::FilterName,
    hasher::{AnyHasher, HashName},
    row::{MAX_ITEMS, MIN_PAYLOAD},
    size::parse_bytes,
};

const EXAMPLES: &str = "\
Examples:
  cache-filter                                  10M reads in memory, 9 in 10 of absent rows
  cache-filter --filter none                    the same without a filter
  cache-filter --trace access.log               the database calls that each filter saves on your own requests
  cache-filter --items 10M --capacity 100k --fpr 0.000008
                                                a filter with a false-positive rate of 0.0008 %
  cache-filter --items 31M --capacity 100k --memory 95MB
                                                a filter of 95 MB
  cache-filter --writes 5% --rebuild-every 1s --duration 10s
                                                new rows, and a filter that is rebuilt while it serves
  cache-filter --backend redis --concurrency 64 --requests 1M
                                                cache entries in Redis, the filter in front of it
  cache-filter --compare-filters --items 10M    all kinds of filters on the same keys
  cache-filter --report out/cache-filter.html   a report as one HTML page with plots";

const URL_HELP: &str = "URL of the server for cache entries and for a hosted filter [default: the one that scripts/backends starts]";

/// What a replay does with the flags and the file, for `--help`.
const REPLAYS: &str = "\
Replays (--trace):
  - The report has the database calls without a filter and with each kind, or with --filter. --items
    is the number of rows in your database. The filter's size, --capacity, --ttl and --negative-ttl
    apply too.
  - The status of a request is found under common names such as status, response_code and
    EdgeResponseStatus.";

/// Load test a Bloom filter or a similar filter in front of a cache
#[derive(Debug, Parser)]
#[command(name = NAME, version, after_help = format!("{EXAMPLES}\n\n{REPLAYS}\n\n{}", ExitStatus::HELP))]
#[command(mut_arg("backend", Location::help("Where cache entries are stored", Self::BACKENDS)))]
#[command(mut_arg("url", |flag| flag.help(URL_HELP)))]
#[command(mut_args(bench::in_summary(&["db", "filter", "bits", "items", "compare-filters", "trace"])))]
pub struct Args {
    #[command(flatten)]
    pub(crate) given: GivenFlags,
    #[command(flatten)]
    pub(crate) location: Location,
    #[command(flatten)]
    pub(crate) db: DatabaseArgs,
    #[command(flatten)]
    pub(crate) filter: FilterArgs,
    #[command(flatten, next_help_heading = "Cache")]
    pub(crate) entries: EntryArgs,
    #[command(flatten)]
    pub(crate) rows: RowArgs,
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

#[derive(clap::Args, Debug)]
#[command(next_help_heading = "Filter")]
pub(crate) struct FilterArgs {
    /// Filter in front of the cache: none; bloom, blocked, split, counting, fuse8, fuse16, ribbon or rfilter,
    /// each in memory; or hosted, on the server that has the cache entries
    #[arg(long, default_value = "bloom")]
    pub(crate) filter: FilterName,
    /// Bits of the filter per row [default: 10]
    #[arg(long, value_name = "N")]
    pub(crate) bits: Option<f64>,
    /// Bits of the whole filter, instead of bits per row
    #[arg(long, value_name = "N", value_parser = binkit::positive, conflicts_with_all = ["bits", "fpr", "memory"])]
    pub(crate) total_bits: Option<u64>,
    /// Number of hash functions [default: 7, or the best for --bits]
    #[arg(long, value_name = "N")]
    pub(crate) positions: Option<u32>,
    /// Choose the size of the filter by this false-positive rate, like 0.01
    #[arg(long, value_name = "RATE", conflicts_with_all = ["bits", "positions", "memory"])]
    pub(crate) fpr: Option<f64>,
    /// Choose the size of the filter by this amount of memory, like 95MB
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes, conflicts_with = "bits")]
    pub(crate) memory: Option<u64>,
    /// Hash function for keys: xxh3 or sip
    #[arg(long, value_name = "HASH", default_value = "xxh3")]
    pub(crate) hash: HashName,
    /// Seed of the hash function; keep it secret where clients choose the keys
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub(crate) hash_seed: u64,
    /// Rebuild the filter from the database at this interval, while it serves
    #[arg(long, value_name = "TIME", value_parser = parse_positive)]
    pub(crate) rebuild_every: Option<Duration>,
    /// Keep the filter in this directory, with a journal of new keys; the next run continues with it
    #[arg(long, value_name = "DIR")]
    pub(crate) folder: Option<PathBuf>,
    /// Compare every kind of filter on the same keys, without a cache; --fail-on applies to each kind,
    /// --hgrm only to the --filter kind
    #[arg(long)]
    pub(crate) compare_filters: bool,
}

#[derive(clap::Args, Clone, Debug)]
#[command(next_help_heading = "Rows and operations")]
pub(crate) struct RowArgs {
    /// Number of rows at the start
    #[arg(long, default_value = "1M", value_name = "N", value_parser = count_in::<u64>(1..=MAX_ITEMS))]
    pub(crate) items: u64,
    /// Share of the reads that ask for existing rows. With --trace, the share of keys that exist. It
    /// overrides the file's status field, so pass it if that field is missing or has your application's own
    /// codes
    #[arg(long, value_name = "SHARE", default_value = "10%", value_parser = parse_share)]
    pub(crate) present_share: f64,
    /// Key distribution of these reads: uniform, zipf:EXPONENT or hotspot:FRACTION:SHARE
    #[arg(long, default_value = "zipf:0.99")]
    pub(crate) distribution: KeyDistribution,
    /// Share of the operations that insert a new row
    #[arg(long, value_name = "SHARE", default_value = "0%", value_parser = parse_share)]
    pub(crate) writes: f64,
    #[command(flatten)]
    pub(crate) size: SizeArgs,
}

#[derive(clap::Args, Debug)]
#[command(next_help_heading = "Faults")]
pub(crate) struct FaultArgs {
    /// Latency of the simulated database
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub(crate) db_latency: Option<Duration>,
    /// Fault: leave this share of the rows out of the filter. The final check must detect it
    #[arg(long, value_name = "SHARE", value_parser = parse_share)]
    pub(crate) lose_keys: Option<f64>,
}

impl LoadTest for Args {
    const BACKENDS: &[Backend] = &[Backend::Memory, Backend::Redis, Backend::RedisCluster];
    const NEEDS_REAL_TIME: Option<&str> = cachekit::NEEDS_REAL_TIME;

    fn check(&self) -> Result<(), String> {
        if self.db.kind == Backend::Postgres {
            return Err(format!(
                "{NAME} cannot use postgres as its database; use --db memory"
            ));
        }

        self.db.check(NAME, self.store())?;
        self.check_store_and_database_flags()?;
        self.check_filter()?;

        self.rows.size.check(MIN_PAYLOAD)?;
        // The plan is discarded. Making it fails for a size that no filter can have.
        self.plan(self.planned_keys())?;

        if self.filter.hash == HashName::Sip && self.is_filter_persistent() {
            bench::print_error(
                "cache-filter: --hash sip: the hashes of the standard library may change in its next release, and a stored or shared filter is then rebuilt; xxh3 is stable",
            );
        }

        Ok(())
    }

    fn setup(&self) -> Setup {
        let server = Location::new(self.server(), self.location.url().map(str::to_owned));
        let target = Target::builder(NAME, &server).name(servers::run_name("cache-filter-bench"));
        Setup::new(target, &self.run, self.text)
            .workers(cachekit::workers(self.server(), self.db.kind))
            .batch(self.rows.size.batch)
    }
}

impl Args {
    /// Where the entries are stored. With a hosted filter, `--url` alone names only the server of that filter.
    pub(crate) fn store(&self) -> Backend {
        if self.filter.filter == FilterName::Hosted && !self.given.contains("backend") {
            Backend::Memory
        } else {
            self.location.kind()
        }
    }

    /// The server for the entries and for a hosted filter. With the entries in memory, it is a single Redis.
    fn server(&self) -> Backend {
        match self.store() {
            Backend::Memory if self.uses_redis() => Backend::Redis,
            backend => backend,
        }
    }

    fn check_store_and_database_flags(&self) -> Result<(), String> {
        let choice = format!("--backend {}", self.store());
        let refuse = |flag, advice| self.given.refuse(&[flag], &choice, advice);
        if !self.uses_redis() {
            refuse("url", "use --backend URL, or --filter hosted")?;
        }
        if !self.store().is_memory() {
            refuse("capacity", "the server decides how much it holds")?;
            refuse("policy", "use --backend memory")?;
        }

        let choice = format!("--db {}", self.db.kind);
        let refuse = |flag, advice| self.given.refuse(&[flag], &choice, advice);
        if self.db.kind.is_memory() {
            refuse("db-url", "use --db scylla or scylla-cluster")
        } else {
            refuse("db-latency", "use --db memory")
        }
    }

    fn check_filter(&self) -> Result<(), String> {
        const NOTHING_TO_BUILD: &str = "there is nothing to build; use --filter bloom";
        const ON_SERVER: &str = "the server keeps it; use a filter in memory, like --filter bloom";
        const FIXED: &str = "this filter has a fixed value; leave it out, or use --filter bloom";

        let args = &self.filter;
        let choice = format!("--filter {}", args.filter);
        let refuse = |flags: &[&str], advice| self.given.refuse(flags, &choice, advice);

        // A comparison builds filters even with `--filter none`, so the flags for them are allowed then.
        if args.filter == FilterName::None && !args.compare_filters {
            let sizes = ["bits", "positions", "total-bits", "fpr", "memory"];
            refuse(&sizes, NOTHING_TO_BUILD)?;
            refuse(&["rebuild-every", "lose-keys"], NOTHING_TO_BUILD)?;
        }

        match args.filter {
            FilterName::None => refuse(&["folder"], NOTHING_TO_BUILD)?,
            FilterName::Hosted => refuse(&["folder"], ON_SERVER)?,
            FilterName::Local(_) => {}
        }
        if !args.filter.has_bits() {
            refuse(&["total-bits", "bits", "memory"], FIXED)?;
        }
        if !args.filter.has_positions() {
            refuse(&["positions"], FIXED)?;
        }

        if args.folder.is_some() && self.faults.lose_keys.is_some() {
            return Err("--lose-keys does not go with --folder: the next run would continue with a filter that lacks rows; \
                        leave one of them out"
                .to_owned());
        }

        if args.compare_filters {
            self.check_comparison_flags()?;
        }

        Ok(())
    }

    /// Checks that `--hgrm` has one kind of filter to describe.
    fn check_comparison_flags(&self) -> Result<(), String> {
        let output = &self.run.output;
        if output.hgrm.is_none() {
            return Ok(());
        }

        if !matches!(self.filter.filter, FilterName::Local(_)) {
            return Err(
                "--hgrm records the latencies of one kind of filter; choose one, like --filter bloom"
                    .to_owned(),
            );
        }
        if [&output.json, &output.report]
            .into_iter()
            .flatten()
            .any(|path| bench::is_stdout(path))
        {
            return Err(
                "with --compare-filters, --hgrm already prints to standard output; send the other reports to files".to_owned(),
            );
        }
        Ok(())
    }

    /// Whether the entries or the filter are on a Redis server.
    pub(crate) fn uses_redis(&self) -> bool {
        !self.store().is_memory() || self.filter.filter == FilterName::Hosted
    }

    /// Whether the filter is stored outside this process, in a directory or on a server.
    fn is_filter_persistent(&self) -> bool {
        self.filter.folder.is_some() || self.filter.filter == FilterName::Hosted
    }

    pub(crate) fn hasher(&self) -> AnyHasher {
        AnyHasher::new(self.filter.hash, self.filter.hash_seed)
    }

    /// Adds the flags that decide what is measured to the report.
    pub(crate) fn describe(&self, report: &mut Report) {
        self.entries.describe(report);
        self.rows.size.describe(report);
        report.add_algorithm("filter", self.filter.filter);
        report.add_flag("backend", self.store());
        if self.filter.filter == FilterName::Hosted && self.store().is_memory() {
            report.subject.servers.push("filter on Redis".to_owned());
        }
        report.add_server("db", "database", self.db.kind);
        report.add_flag("items", self.rows.items);
        report.add_flag("present-share", percentage(self.rows.present_share));
        report.add_flag("distribution", self.rows.distribution);
        report.add_flag("writes", percentage(self.rows.writes));

        if self.store().is_memory() {
            report.add_flag("capacity", self.entries.capacity(self.rows.items));
            report.add_algorithm("policy", self.entries.policy_name());
        }

        if self.filter.filter != FilterName::None {
            report.add_flag(
                "hash",
                format!("{}, seed {}", self.filter.hash, self.filter.hash_seed),
            );

            // `check` has already made this plan, so it does not fail here.
            if let Ok(plan) = self.plan(self.planned_keys()) {
                if self.filter.filter.has_bits() {
                    report.add_flag("bits", format!("{:.4}", plan.bits()));
                }
                if self.filter.filter.has_positions() {
                    report.add_flag("positions", plan.positions());
                }
            }
        }

        report.add_optional_flag("total-bits", self.filter.total_bits);
        report.add_optional_flag("fpr", self.filter.fpr);
        report.add_optional_flag("memory", self.filter.memory);
        report.add_optional_flag("rebuild-every", self.filter.rebuild_every.map(seconds));
        report.add_optional_flag(
            "folder",
            self.filter.folder.as_ref().map(|folder| folder.display()),
        );
        report.add_condition("db-latency", self.faults.db_latency.map(seconds));
        report.add_condition("lose-keys", self.faults.lose_keys.map(percentage));
    }
}
