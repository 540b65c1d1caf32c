//! Starts a subcommand, or sets up the load test of a single board: the board on its backend, the workers
//! that report to it, the watcher that checks its leaders, and the pages that show them.
//!
//! The report compares the run with a *ceiling*: the throughput of a simpler operation on the same backend.

use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicU32, AtomicU64, Ordering},
    },
};

use backends::Redis;
use bench::{
    Config, Durability, ExitStatus, Highlight, Label, Rng, RunArgs, Survives, Usage, format::grouped,
};
use binkit::{Backend, Ceiling, Fact, Part, Report, Runtime, alone, servers};
use leaderboard::{Board, Leaderboard, Limits, RedisBoard, Score, page::Page};
use parking_lot::Mutex;
use servicekit::http;
use tokio::sync::watch;

use crate::{
    Args,
    args::Command,
    bench_service,
    game::{Game, MAX_POINTS},
    gate::Gate,
    names,
    page_times::PageTimes,
    pages, serve,
    state::RunState,
    watcher::{BusReplica, Watcher},
    workload::ScoreWorkload,
};

/// Runs the service or the load test that the flags describe.
///
/// # Errors
///
/// If the flags contradict each other, a server is unreachable, or the report cannot be written.
pub fn drive(args: &Args) -> anyhow::Result<ExitStatus> {
    match &args.command {
        Some(Command::Serve(args)) => return serve::serve(args),
        Some(Command::Bench(args)) => return bench_service::run(args),
        None => args.check().map_err(Usage)?,
    }

    // Fill in the default concurrency of the backend. The batch size is passed in, so the one that comes back
    // is not needed.
    let (run, _) = binkit::defaults::concurrency_and_batch(
        "realtime-dashboard",
        args.backend,
        &args.run(),
        Some(args.batch()),
    );
    let config = run.config(None).in_batches(args.batch());

    // Connections and pages outlive the run.
    let runtime = Runtime::with_threads(1)?;
    let test = LoadTest {
        args,
        run,
        config,
        runtime,
    };

    let url = args.url.as_deref().unwrap_or_else(|| args.backend.url());
    match args.backend {
        Backend::Memory => test.run_in_memory(),
        Backend::Redis | Backend::RedisCluster => test.run_on_redis(url),
        #[cfg(feature = "kafka")]
        Backend::Kafka | Backend::KafkaCluster => test.run_on_kafka(url),
        _ => unreachable!("the flags accept no other backend"),
    }
}

/// A load test, apart from its board.
struct LoadTest<'a> {
    args: &'a Args,
    run: RunArgs,
    config: Config,
    runtime: Runtime,
}

impl LoadTest<'_> {
    fn run_in_memory(&self) -> anyhow::Result<ExitStatus> {
        let points = BarePoints((0..self.args.participants).map(|_| AtomicU32::new(0)).collect());
        let ceiling = alone(
            &self.config,
            Label::new("bare_array", "points alone, without ranks and leaders"),
            points,
        )?;
        // The ceiling was measured in single scores, but an operation of the run is a batch.
        let ceiling = binkit::in_batches(ceiling, self.args.batch());

        let board = Arc::new(Leaderboard::new(self.limits())?);
        self.measure(&board, None, Some(ceiling), Vec::new)
    }

    fn run_on_redis(&self, url: &str) -> anyhow::Result<ExitStatus> {
        let server = servers::config("--url", url)?;
        let redis = self.runtime.block_on(Redis::connect(&server))?;
        let board = Arc::new(RedisBoard::new(
            redis,
            &servers::run_name("dashboard"),
            self.args.k,
        )?);
        let ceiling = servers::redis_ceiling(&server, self.config.concurrency, self.args.batch());

        let server_memory = || self.runtime.block_on(servers::memory(&server));
        let result = self.measure(&board, None, ceiling, server_memory);

        // The board is removed after a failed run too, whose error then comes first.
        let removal = self.runtime.block_on(board.remove());
        let status = result?;
        removal?;
        Ok(status)
    }

    #[cfg(feature = "kafka")]
    fn run_on_kafka(&self, url: &str) -> anyhow::Result<ExitStatus> {
        use binkit::kafka::{Brokers, Traffic};

        let brokers = self.runtime.block_on(Brokers::connect(url, "dashboard"))?;
        let join = leaderboard::BusBoard::join(brokers.bus().clone(), "reports".parse()?, self.limits());
        let (board, replica) = self.runtime.block_on(join)?;
        let bus_replica = BusReplica {
            replica,
            points: vec![0; self.args.participants as usize],
            transit: Arc::new(crate::transit::Transit::new().map_err(anyhow::Error::from_boxed)?),
        };

        // An operation is one message, with a byte for the version and 8 bytes for each score.
        let traffic = Traffic {
            workers: self.config.concurrency,
            messages_per_op: 1,
            payload_bytes: 1 + 8 * self.args.batch(),
        };
        // As on Redis, the run does without a ceiling that cannot be measured.
        let ceiling = self.runtime.block_on(brokers.ceiling(traffic)).ok();

        let result = self.measure(&board, Some(bus_replica), ceiling, Vec::new);

        // The topics are removed after a failed run too, whose error then comes first.
        let removal = self.runtime.block_on(brokers.bus().remove_topics());
        let status = result?;
        removal?;
        Ok(status)
    }

    /// What an acknowledged update survives.
    fn durability(&self) -> Result<Durability, Usage> {
        let Args { backend, url, .. } = self.args;
        if backend.is_memory() {
            return Ok(Durability::new(Survives::Nothing, "in memory"));
        }

        let server = backend.config(url.as_deref())?;
        Ok(self.runtime.block_on(servers::durability(&server)))
    }

    fn limits(&self) -> Limits {
        Limits {
            participants: self.args.participants,
            highest: MAX_POINTS,
            leaders: self.args.k,
        }
    }

    /// Runs the test on a board, and reports it. `bus_replica` is there if the board is built from the
    /// messages of a bus. `server_facts` is called after the run.
    fn measure<B: Board + Clone + 'static>(
        &self,
        board: &B,
        bus_replica: Option<BusReplica>,
        ceiling: Option<Ceiling>,
        server_facts: impl FnOnce() -> Vec<Fact>,
    ) -> anyhow::Result<ExitStatus> {
        let args = self.args;
        let page_times = Arc::new(PageTimes::new().map_err(anyhow::Error::from_boxed)?);

        let state = Arc::new(RunState {
            board: board.clone(),
            game: Game::new(args.participants),
            gate: Gate::new(self.config.concurrency),
            keys: binkit::keys(args.participants.into(), args.distribution)?,
            batch: args.batch(),
            read_share: args.reads,
            is_remote: args.backend != Backend::Memory,
            transit: bus_replica.as_ref().map(|bus| Arc::clone(&bus.transit)),
            is_over: watch::Sender::new(false),
            watcher: Mutex::default(),
            observations: Mutex::default(),
            page_times,
            pages: Mutex::default(),
        });

        let page = Page::new(names::name);
        // With `--stall-page`, this connection stays open and unread until the run is over.
        let _stalled_connection = self.serve_pages(board, &page, &state)?;

        let watcher = Watcher {
            state: Arc::clone(&state),
            page,
            interval: args.every,
            leaders: args.k,
            bus: bus_replica,
        };

        *state.watcher.lock() = Some(self.runtime.spawn(watcher.watch()));

        // Adds the details of this test to the report, after the run.
        let complete = |report: &mut Report| {
            args.describe(report);
            report.ceilings.extend(ceiling);
            add_observations(&state, report);
            report.facts.extend(server_facts());
        };

        let workload = ScoreWorkload {
            state: Arc::clone(&state),
            durability: self.durability()?,
            warmup_updates: AtomicU64::new(0),
            flush_error: Mutex::default(),
        };
        let measured = binkit::measure("realtime-dashboard", &self.run, &self.config, workload, complete)?;
        args.text.write(&self.run.output, measured, |_| {
            highlights(&state.observations.lock().leaders)
        })
    }

    /// Serves the page if it is needed, and opens the pages that were requested. Returns the connection of
    /// the page that reads nothing.
    fn serve_pages<B: Board + Clone + 'static>(
        &self,
        board: &B,
        page: &Page,
        state: &Arc<RunState<B>>,
    ) -> anyhow::Result<Option<tokio::net::TcpStream>> {
        let args = self.args;
        let opens_pages = args.pages > 0 || args.stall_page;
        let address = match args.serve {
            Some(address) => address,
            // Port 0 takes any free one.
            None if opens_pages => SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
            None => return Ok(None),
        };

        let listener = self.runtime.block_on(http::listen("--serve", address))?;
        let address = listener.local_addr()?;

        if args.serve.is_some() {
            bench::print_error(&format!("the page is at http://{address}"));
        }

        // The server stops when the run is over, which is when `last_board` gets the number of the last list
        // of leaders.
        let mut last_board = state.page_times.last_board.subscribe();
        let shutdown = async move { drop(last_board.wait_for(Option::is_some).await) };
        self.runtime.spawn(http::serve(
            listener,
            page.router(board.clone()),
            Box::pin(shutdown),
        ));

        for _ in 0..args.pages {
            let task = self
                .runtime
                .spawn(pages::read(address, Arc::clone(&state.page_times)));
            state.pages.lock().push(task);
        }

        if !args.stall_page {
            return Ok(None);
        }
        Ok(Some(self.runtime.block_on(pages::open_feed(address))?))
    }
}

/// Adds to the report what the watcher and the pages have seen.
fn add_observations<B>(state: &RunState<B>, report: &mut Report) {
    let observations = state.observations.lock();
    let shown = format!(
        "{}, {} changed",
        grouped(observations.shown),
        grouped(observations.changed)
    );

    report.add_fact(
        Label::new("updates", "updates on the board"),
        grouped(state.gate.updates()),
    );
    report.add_fact(Label::new("boards_shown", "boards shown"), shown);
    if observations.skipped > 0 {
        report.add_fact(
            Label::new("samples_skipped", "looks while reports were open")
                .shown_as("samples skipped during updates"),
            grouped(observations.skipped),
        );
    }

    report
        .stages
        .extend(state.page_times.to_page.report("to open page"));
}

/// The first two places of the final board, which lead the report.
fn highlights(leaders: &[Score]) -> Vec<Highlight> {
    let places = ["1st place", "2nd place"].into_iter().zip(leaders);
    places
        .map(|(place, score)| {
            let note = format!("points for {}", names::name(score.participant));
            Highlight::new(place, grouped(score.points.into()), note)
        })
        .collect()
}

/// The ceiling for a board in memory: it only stores points, which every board has to do.
struct BarePoints(Box<[AtomicU32]>);

impl Part for BarePoints {
    type Input = Score;

    fn input(&self, rng: &mut Rng) -> Score {
        let participant = rng.below(self.0.len() as u64) as u32;
        let points = rng.below(MAX_POINTS.into()) as u32;
        Score { points, participant }
    }

    async fn op(&self, score: &Score) -> bool {
        self.0[score.participant as usize].fetch_max(score.points, Ordering::Relaxed);
        true
    }
}
