//! Starts a subcommand, or sets up the load test of a single board: the board on its backend, the workers
//! that report to it, the watcher that checks its leaders, and the pages that show them.

use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
};

use backends::Redis;
use bench::{Ceiling, Config, ExitStatus, Fact, Report, Rng, RunArgs, Usage, format::grouped};
use binkit::{Backend, Part, Runtime, alone, servers};
use leaderboard::{Board, Leaderboard, Limits, RedisBoard, page::Page};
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
    pages,
    run_state::RunState,
    serve,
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

    let limits = Limits {
        participants: args.participants,
        highest: MAX_POINTS,
        leaders: args.k,
    };

    let url = args.url.as_deref().unwrap_or_else(|| args.backend.url());
    match args.backend {
        Backend::Memory => {
            let points = BarePoints((0..args.participants).map(|_| AtomicU32::new(0)).collect());
            let ceiling = alone(&test.config, "points alone, without ranks and leaders", points)?;
            let ceiling = binkit::in_batches(ceiling, args.batch());
            test.measure(
                &Arc::new(Leaderboard::new(limits)?),
                None,
                vec![ceiling],
                Vec::new,
            )
        }
        Backend::Redis | Backend::RedisCluster => {
            let config = servers::config("--url", url)?;
            let redis = test.runtime.block_on(Redis::connect(&config))?;
            let board = Arc::new(RedisBoard::new(redis, &servers::run_name("dashboard"), args.k)?);
            let memory = || test.runtime.block_on(servers::memory(&config));
            let ceiling = servers::redis_ceiling(&config, test.config.concurrency, args.batch());
            let status = test.measure(&board, None, Vec::from_iter(ceiling), memory);
            let removed = test.runtime.block_on(board.remove());
            status.and_then(|status| Ok(removed.map(|()| status)?))
        }
        #[cfg(feature = "kafka")]
        Backend::Kafka | Backend::KafkaCluster => {
            let bus = test.runtime.block_on(binkit::kafka::bus(url, "dashboard"))?;
            let join = leaderboard::BusBoard::join(bus.clone(), "reports".parse()?, limits);
            let (board, replica) = test.runtime.block_on(join)?;

            let bus_replica = BusReplica {
                replica,
                points: vec![0; args.participants as usize],
                scores: 0,
            };

            let status = test.measure(&board, Some(bus_replica), Vec::new(), Vec::new);
            let removed = test.runtime.block_on(bus.remove_topics());
            status.and_then(|status| Ok(removed.map(|()| status)?))
        }
        _ => unreachable!("checked before"),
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
    /// Runs the test on a board, and reports it. `bus_replica` is there if the board is built from the
    /// messages of a bus. `ceilings` are throughputs to compare with. `server_facts` is called after the run.
    fn measure<B: Board + Clone + 'static>(
        &self,
        board: &B,
        bus_replica: Option<BusReplica>,
        ceilings: Vec<Ceiling>,
        server_facts: impl FnOnce() -> Vec<Fact>,
    ) -> anyhow::Result<ExitStatus> {
        let args = self.args;
        let page_times = Arc::new(PageTimes::new().map_err(anyhow::Error::from_boxed)?);

        let shared = Arc::new(RunState {
            board: board.clone(),
            game: Game::new(args.participants),
            gate: Gate::new(self.config.concurrency),
            keys: binkit::keys(args.participants.into(), args.distribution)?,
            batch: args.batch(),
            reads: args.reads,
            is_remote: args.backend != Backend::Memory,
            is_over: watch::Sender::new(false),
            watcher: Mutex::default(),
            observations: Mutex::default(),
            page_times: Arc::clone(&page_times),
            pages: Mutex::default(),
        });

        let page = Page::new(names::name);
        let _stalled = self.serve(board, &page, &shared)?;

        let watcher = Watcher {
            shared: Arc::clone(&shared),
            page,
            interval: args.every,
            leaders: args.k,
            bus: bus_replica,
        };

        *shared.watcher.lock() = Some(self.runtime.spawn(watcher.watch()));

        let complete = |report: &mut Report| {
            args.describe(report);
            report.ceilings.extend(ceilings);
            let observations = shared.observations.lock();
            report.add_fact("updates on the board", grouped(shared.gate.updates()));

            let shown = format!(
                "{}, {} changed",
                grouped(observations.shown),
                grouped(observations.changed)
            );
            report.add_fact("boards shown", shown);

            if observations.skipped > 0 {
                report.add_fact("looks while reports were open", grouped(observations.skipped));
            }

            report.stages.extend(page_times.to_page.report("to open page"));
            report.facts.extend(server_facts());
        };

        let workload = ScoreWorkload(Arc::clone(&shared));
        binkit::drive("realtime-dashboard", &self.run, &self.config, workload, complete)
    }

    /// Serves the page if it is needed, and opens the pages that were requested. Returns the connection of
    /// the page that reads nothing.
    fn serve<B: Board + Clone + 'static>(
        &self,
        board: &B,
        page: &Page,
        shared: &Arc<RunState<B>>,
    ) -> anyhow::Result<Option<tokio::net::TcpStream>> {
        let args = self.args;
        let any_port =
            (args.pages > 0 || args.stall_page).then_some(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)));
        let Some(address) = args.serve.or(any_port) else {
            return Ok(None);
        };

        let listener = self.runtime.block_on(http::listen("--serve", address))?;
        let address = listener.local_addr()?;

        if args.serve.is_some() {
            bench::print_error(&format!("the page is at http://{address}"));
        }

        let mut is_over = shared.page_times.last_board.subscribe();
        let ended = async move { drop(is_over.wait_for(Option::is_some).await) };
        self.runtime
            .spawn(http::serve(listener, page.router(board.clone()), Box::pin(ended)));

        let pages = (0..args.pages).map(|_| {
            self.runtime
                .spawn(pages::read(address, Arc::clone(&shared.page_times)))
        });
        shared.pages.lock().extend(pages);

        let stalled = args
            .stall_page
            .then(|| self.runtime.block_on(pages::open_feed(address)));
        stalled.transpose()
    }
}

/// The ceiling for a board in memory: it only stores points, which every board has to do.
struct BarePoints(Box<[AtomicU32]>);

impl Part for BarePoints {
    type Input = (u32, u32);

    fn input(&self, rng: &mut Rng) -> (u32, u32) {
        (
            rng.below(self.0.len() as u64) as u32,
            rng.below(MAX_POINTS.into()) as u32,
        )
    }

    async fn op(&self, (participant, points): &(u32, u32)) -> bool {
        self.0[*participant as usize].fetch_max(*points, Ordering::Relaxed);
        true
    }
}
