//! The command `bench`: it creates links, and then follows or searches them. Each phase has a report, which
//! shows the store beside a *ceiling*: the speed of a plain data structure and, with `--url`, of bare
//! requests to the server in the same run.

use std::{
    path::PathBuf,
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use anyhow::Context;
use backends::Scheme;
use bench::{
    ExitStatus, Highlight, KeyDistribution, Label, RunArgs,
    format::{bytes, grouped, nanos, parse_count, quantity},
    resident_bytes,
};
use binkit::{Ceiling, Fact, Report, Runtime, TextArgs, alone, servers};
use clap::ValueEnum;
use clock::{Clock, PreciseClock};
use url_shortener::{Key, Memory, Numbering, Shortener};

use crate::{
    ceilings::{Array, Table},
    check::Links,
    clean_up,
    ledger::{Ledger, URL_LEN},
    store_access::{StoreAccess, now},
    workload::create::CreateWorkload,
    workload::resolve::ResolveWorkload,
    workload::search::SearchWorkload,
};

#[expect(clippy::doc_markdown, reason = "shown as help, where brackets would be noise")]
#[derive(Clone, Debug, clap::Args)]
#[command(mut_args(bench::in_summary(&["work", "url", "clean-up", "rate"])))]
pub(crate) struct Args {
    /// What to measure: create makes links, resolve follows them, search finds them by a part of their text;
    /// all does the first two
    #[arg(long, default_value = "all")]
    work: Phases,
    /// Store links in this directory, which must be new or empty [default: in memory]
    #[arg(long, value_name = "DIRECTORY")]
    data: Option<PathBuf>,
    /// Store links on this Redis, Valkey, PostgreSQL, ScyllaDB or Cassandra, like redis://127.0.0.1 or
    /// scylla://127.0.0.1/short
    #[arg(long, value_name = "URL", conflicts_with = "data")]
    url: Option<String>,
    /// Remove the links from the server of --url afterwards [default: they stay]
    #[arg(long)]
    clean_up: bool,
    /// Ask the directory or the server for every link, without a cache in front of it
    #[arg(long)]
    no_cache: bool,
    /// Number of owners
    #[arg(long, value_name = "N", default_value = "1000", value_parser = parse_count)]
    owners: u64,
    /// Distribution of requests over links: uniform, zipf:EXPONENT or hotspot:FRACTION:SHARE
    #[arg(long, default_value = "uniform")]
    distribution: KeyDistribution,
    /// Search among this many links of one owner; outside of memory, --work resolve --duration follows this
    /// many
    #[arg(long, value_name = "N", default_value = "100k", value_parser = parse_count)]
    links: u64,
    /// Follow this many links at once, so that memory accesses overlap
    #[arg(long, value_name = "N", default_value = "1", value_parser = parse_count)]
    batch: u64,
    /// Count a click for each request
    #[arg(long)]
    clicks: bool,
    #[command(flatten)]
    run: RunArgs,
    #[command(flatten)]
    text: TextArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Phases {
    Create,
    Resolve,
    Search,
    All,
}

binkit::shown_as_flags!(Phases);

/// The most links whose codes a run records for its checks.
const MAX_LINKS: u64 = 1 << 27;
/// The highest value of `--links`.
const MAX_SEARCHED_LINKS: u64 = 1 << 24;
/// The memory that the [`Ledger`] takes for each link.
const LEDGER_BYTES_PER_LINK: u64 = 8;
/// With fewer links, the process grows mostly by the histograms of the runner.
const MIN_LINKS_FOR_MEMORY: u64 = 100_000;
/// The default of `--requests` in `RunArgs`. With this value, the flag is taken as not given.
const DEFAULT_REQUESTS: u64 = 10_000_000;
/// How long searches take, unless `--requests` or `--duration` is given.
const DEFAULT_SEARCH_DURATION: Duration = Duration::from_secs(10);

/// With `--work all`, two reports share one screen. The first one gets too few rows for a histogram.
const ROWS_OF_CREATE: usize = 8;
const SCREEN_ROWS: usize = 24;

impl Args {
    /// Returns an error for flags that do not fit together.
    pub(crate) fn check(&self) -> Result<(), String> {
        self.run.check()?;
        self.run.require_real_time("a store has no clock of its own")?;

        if !(1..=1_000_000).contains(&self.owners) {
            return Err("--owners: use from 1 to 1,000,000".to_owned());
        }

        if !(1..=10_000).contains(&self.batch) {
            return Err("--batch: use from 1 to 10,000".to_owned());
        }

        if self.batch > 1 && self.work != Phases::Resolve {
            return Err("--batch applies to --work resolve only".to_owned());
        }

        if self.run.requests > MAX_LINKS {
            return Err(format!(
                "--requests: at most {MAX_LINKS} links can be checked one by one"
            ));
        }

        if !(1..=MAX_SEARCHED_LINKS).contains(&self.links) {
            return Err(format!("--links: use from 1 to {MAX_SEARCHED_LINKS}"));
        }

        if self.work == Phases::All && self.run.output.is_file() {
            return Err("a file holds one report: choose one --work: create, resolve or search".to_owned());
        }

        if self.clicks && matches!(self.work, Phases::Create | Phases::Search) {
            return Err("--clicks applies to --work resolve only".to_owned());
        }

        if let Some(directory) = &self.data
            && crate::storage::has_data(directory)
        {
            return Err(format!(
                "--data: {} has links already; name another directory",
                directory.display()
            ));
        }

        Ok(())
    }

    /// Whether the links are neither on a disk nor on a server.
    fn is_in_memory(&self) -> bool {
        self.data.is_none() && self.url.is_none()
    }

    /// The server or cluster of `--url`, if it names one.
    fn server(&self) -> Option<backends::Config> {
        servers::config("--url", self.url.as_deref()?).ok()
    }

    /// The links that a phase creates or follows.
    fn links_in(&self, store: StoreAccess, ledger: Ledger) -> Links {
        Links {
            store,
            ledger,
            seed: self.run.seed,
            now: now(),
        }
    }

    /// Returns these flags with a higher default concurrency if the links are on a disk or a server.
    fn with_defaults(&self) -> Self {
        let mut args = self.clone();
        if !self.is_in_memory() {
            args.run = binkit::defaults::concurrency_on_disk("url-shortener", &self.run);
        }

        args
    }
}

/// Opens the store, and runs the phases that `--work` selects.
pub(crate) fn drive(args: &Args) -> anyhow::Result<ExitStatus> {
    let args = &args.with_defaults();
    let runtime = Runtime::new()?;
    let name = servers::run_name("url-shortener");
    let mut store = match (&args.data, &args.url) {
        (Some(directory), _) => runtime.block_on(StoreAccess::disk(directory))?,
        (None, Some(url)) => runtime.block_on(StoreAccess::server(url, &name))?,
        (None, None) => StoreAccess::memory(args.run.seed),
    };
    if args.no_cache {
        store = store.without_cache();
    }

    let status = run_phases(args, &runtime, store, &name);

    // The links are removed after a failed run too, whose error then comes first.
    let removal = match args.server() {
        Some(server) if args.clean_up => runtime.block_on(clean_up::remove(&server, &name)),
        _ => Ok(()),
    };
    let status = status?;
    removal.with_context(|| format!("--clean-up: the links called {name} were not removed"))?;
    Ok(status)
}

fn run_phases(args: &Args, runtime: &Runtime, store: StoreAccess, name: &str) -> anyhow::Result<ExitStatus> {
    let server = Server::measure(args, runtime, name)?;
    let server = server.as_ref();

    // The ledger records the code of each link, for the checks and for the phase that follows links. A run
    // that is limited by time creates an unknown number of links.
    let max_links = if args.run.duration.is_some() {
        MAX_LINKS
    } else {
        args.run.requests
    };
    let ledger = Ledger::new(max_links as usize);

    match args.work {
        Phases::Create => create(args, &store, &ledger, server),
        Phases::Resolve => {
            create_unmeasured(args, &store, &ledger)?;
            resolve(args, store, ledger, server)
        }
        Phases::Search => search(args, runtime, store, server),
        Phases::All => match create(args, &store, &ledger, server)? {
            ExitStatus::Ok => resolve(args, store, ledger, server),
            failure => Ok(failure),
        },
    }
}

/// The server or cluster of `--url`, for what the reports say about it.
struct Server<'a> {
    config: backends::Config,
    /// The throughput of bare requests, one at a time for each worker.
    ceiling: Option<Ceiling>,
    runtime: &'a Runtime,
    /// The warning that the links stay, unless the run removes them.
    leftovers: Option<Highlight>,
}

impl<'a> Server<'a> {
    /// Measures the ceiling. Returns `None` unless `--url` names one server or cluster.
    fn measure(args: &Args, runtime: &'a Runtime, name: &str) -> anyhow::Result<Option<Self>> {
        let Some(config) = args.server() else {
            return Ok(None);
        };

        let batch = 1;
        let ceiling = binkit::bare_requests(&config, &args.run.config(None), batch, runtime)?;
        let warning =
            format!("the links stay on the server as {name}; a run with --clean-up removes its own");
        Ok(Some(Self {
            config,
            ceiling,
            runtime,
            leftovers: (!args.clean_up).then(|| Highlight::warning(warning)),
        }))
    }

    /// Adds the ceiling, in operations of `batch` links, and the memory that a Redis uses now.
    fn add_to(&self, report: &mut Report, batch: usize) {
        let ceiling = self.ceiling.clone();
        report
            .ceilings
            .extend(ceiling.map(|ceiling| binkit::in_batches(ceiling, batch)));

        if matches!(self.config.scheme(), Scheme::Redis | Scheme::RedisCluster) {
            report
                .facts
                .extend(self.runtime.block_on(servers::memory(&self.config)));
        }
    }
}

/// The result of a phase, followed by what the run leaves on `server`.
fn highlights(result: Highlight, server: Option<&Server<'_>>) -> Vec<Highlight> {
    let leftovers = server.and_then(|server| server.leftovers.clone());
    [result].into_iter().chain(leftovers).collect()
}

/// Creates links at full speed and without a report, so that they can be followed.
fn create_unmeasured(args: &Args, store: &StoreAccess, ledger: &Ledger) -> anyhow::Result<()> {
    // With `--duration`, `--requests` has its default, which takes minutes to hours outside of memory.
    let links = if args.run.duration.is_some() && !args.is_in_memory() {
        args.links
    } else {
        args.run.requests
    };

    let unpaced = RunArgs {
        rate: None,
        duration: None,
        ..args.run.clone()
    };
    let mut config = unpaced.config(None).alone(bench::Amount::Requests(links));
    config.warmup = None;

    bench::run(create_workload(args, store, ledger), &config).map_err(anyhow::Error::from_boxed)?;
    Ok(())
}

fn create_workload(args: &Args, store: &StoreAccess, ledger: &Ledger) -> CreateWorkload {
    CreateWorkload {
        links: args.links_in(store.clone(), ledger.clone()),
        owners: (0..args.owners)
            .map(|owner| format!("owner-{owner}").into())
            .collect(),
        memory_before: Arc::default(),
    }
}

/// Measures how fast links are created, and records their codes in `ledger`.
fn create(
    args: &Args,
    store: &StoreAccess,
    ledger: &Ledger,
    server: Option<&Server<'_>>,
) -> anyhow::Result<ExitStatus> {
    let config = args.run.config(None);
    // The ceiling is a plain table, measured alone. It finds a link by its URL, but not a URL by its code.
    let ceiling = alone(
        &config,
        Label::new("bare_table", "a table of URLs behind locks, without the way back")
            .shown_as("a bare table of URLs behind locks"),
        Table::new(),
    )?;

    let workload = create_workload(args, store, ledger);
    let memory_before = Arc::clone(&workload.memory_before);

    let measured = binkit::measure("url-shortener", &args.run, &config, workload, |report| {
        report.add_flag("work", "create");
        report.add_flag("store", store.name());
        report.add_flag("owners", args.owners);
        report.ceilings.push(ceiling);
        if let Some(server) = server {
            server.add_to(report, 1);
        }

        if matches!(store, StoreAccess::Memory(_))
            && let Some(&Some(memory_before)) = memory_before.get()
            && let Some(memory_after) = resident_bytes()
        {
            add_memory_fact(report, memory_after.saturating_sub(memory_before), ledger);
        }
    })?;

    let rows = if args.work == Phases::All {
        ROWS_OF_CREATE
    } else {
        SCREEN_ROWS
    };
    args.text
        .within(rows)
        .write(&args.run.output, measured, |report| {
            let is_large = report.completed().count >= MIN_LINKS_FOR_MEMORY;
            let memory = report
                .fact("link_memory")
                .filter(|_| is_large)
                .map(|fact| format!(", {}", fact.value));
            let note = format!("short URLs{}", memory.unwrap_or_default());
            let created = Highlight::new("created", grouped(report.completed().count), note);
            let is_last_phase = args.work == Phases::Create || report.verdict.exit_code != 0;
            highlights(created, server.filter(|_| is_last_phase))
        })
}

/// Reports the memory of a link. `growth` is how many bytes the process has grown while it created the links.
fn add_memory_fact(report: &mut Report, growth: u64, ledger: &Ledger) {
    let links = ledger.end().max(1) as u64;
    // The ledger has grown too, but belongs to the load test and not to the store.
    let per_link = (growth / links).saturating_sub(LEDGER_BYTES_PER_LINK);

    let value = format!("{per_link} bytes each, {} in all", bytes(per_link * links));
    let fact = Fact::new(Label::new("link_memory", "memory of links to * bytes"), value);
    report.facts.push(fact.filled_with(URL_LEN));
}

/// Measures how fast the links in `ledger` are followed.
fn resolve(
    args: &Args,
    store: StoreAccess,
    ledger: Ledger,
    server: Option<&Server<'_>>,
) -> anyhow::Result<ExitStatus> {
    let batch = args.batch as usize;
    let config = args.run.config(None).in_batches(batch);
    let links = ledger.end();
    let keys = binkit::keys(links as u64, args.distribution)?;
    // The ceiling counts single links, and is converted to operations of `batch` links.
    let ceiling = binkit::in_batches(
        alone(
            &config,
            Label::new("bare_array", "an array of URLs"),
            Array::new(links),
        )?,
        batch,
    );

    // A separate shortener in memory only counts the clicks; links are followed in `store`.
    let clicks = args
        .clicks
        .then(|| Shortener::builder(Memory::new(Numbering::Scattered(Key::random()))).build());

    let store_name = store.name();

    let workload = ResolveWorkload {
        links: args.links_in(store, ledger),
        keys,
        batch,
        wrong_visits: AtomicU64::new(0),
        clicks,
    };

    let measured = binkit::measure("url-shortener", &args.run, &config, workload, |report| {
        report.add_flag("work", "resolve");
        report.add_flag("store", store_name);
        report.add_flag("links", links);
        report.add_flag("distribution", args.distribution);
        report.add_flag("batch", batch);
        report.add_switch("no-cache", args.no_cache);

        if args.clicks {
            report.add_flag("clicks", "counted");
        }

        if batch > 1 {
            add_rates_of_links(report, batch, config.concurrency);
        }

        report.ceilings.push(ceiling);
        if let Some(server) = server {
            server.add_to(report, batch);
        }
    })?;

    let mut rows = SCREEN_ROWS;
    if args.work == Phases::All {
        args.run.output.print("\n")?;
        rows -= ROWS_OF_CREATE;
    }
    args.text
        .within(rows)
        .write(&args.run.output, measured, |report| {
            let note = format!("visits to {} short URLs", grouped(links as u64));
            let redirected = Highlight::new("redirected", grouped(report.completed().count), note);
            highlights(redirected, server)
        })
}

/// Reports how many links were followed a second, in a run whose operations follow `batch` links each.
fn add_rates_of_links(report: &mut Report, batch: usize, concurrency: usize) {
    let format_rate = |per_s: f64| format!("{}/s, {batch} at once", quantity(per_s));

    let links = (report.summary.operations * batch as u64) as f64;
    let elapsed_s = report.summary.elapsed_s.max(f64::MIN_POSITIVE);
    report.add_fact(
        Label::new("links_per_s", "links followed"),
        format_rate(links / elapsed_s),
    );

    // The throughput if creating inputs and checking results took no time.
    if let Some(service_time) = &report.service {
        let parallel_workers = concurrency.min(report.machine.cpus) as f64;
        let per_s = parallel_workers * batch as f64 * 1e9 / service_time.mean_ns.max(1.0);
        report.add_fact(
            Label::new("links_per_service_s", "links followed, by service time"),
            format_rate(per_s),
        );
    }
}

/// Creates `--links` links of one owner, and measures searches among them.
fn search(
    args: &Args,
    runtime: &Runtime,
    store: StoreAccess,
    server: Option<&Server<'_>>,
) -> anyhow::Result<ExitStatus> {
    let mut run = args.run.clone();
    if run.requests == DEFAULT_REQUESTS && run.duration.is_none() {
        run.duration = Some(DEFAULT_SEARCH_DURATION);
    }

    let store_name = store.name();
    let links = args.links;
    let ledger = Ledger::new(links as usize);

    let workload = SearchWorkload {
        store,
        ledger,
        links,
        seed: run.seed,
        missed: AtomicU64::new(0),
    };

    let clock = PreciseClock::new();
    // The first search is timed separately, since most stores still read the links into memory then.
    let first_search_time = runtime.block_on(async {
        workload.create_links().await?;
        let start = clock.now();
        // Only its time matters here. The measured searches check their results.
        workload.first_search().await?;
        anyhow::Ok(clock.now().since(start))
    })?;

    let measured = binkit::measure("url-shortener", &run, &run.config(None), workload, |report| {
        report.add_flag("work", "search");
        report.add_flag("store", store_name);
        report.add_flag("links", links);
        report.add_switch("no-cache", args.no_cache);
        report.add_fact(
            Label::new("first_search", "first search"),
            nanos(first_search_time.as_nanos() as f64),
        );
        if let Some(server) = server {
            server.add_to(report, 1);
        }
    })?;

    args.text.write(&run.output, measured, |report| {
        let note = format!("searches among {} short URLs", grouped(links));
        let answered = Highlight::new("answered", grouped(report.completed().count), note);
        highlights(answered, server)
    })
}
