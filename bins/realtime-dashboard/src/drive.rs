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
use leaderboard::{Board, Leaderboard, RedisBoard, Shape, page::Page};
use parking_lot::Mutex;
use servicekit::http;
use tokio::sync::watch;

use crate::{
    Args,
    args::Command,
    game::{Game, HIGHEST},
    gate::Gate,
    load, names, pages, serve,
    watch::{BusReplica, Watcher, WatcherState},
    workload::{RunState, ScoreWorkload},
};

/// Runs the service or the load test that the flags describe.
///
/// # Errors
///
/// If the flags contradict each other, a server is unreachable, or the report cannot be written.
pub fn drive(args: &Args) -> anyhow::Result<ExitStatus> {
    match &args.command {
        Some(Command::Serve(args)) => return serve::serve(args),
        Some(Command::Load(args)) => return load::load(args),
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
    let setting = RunSettings {
        args,
        run,
        config,
        runtime,
    };

    let shape = Shape {
        participants: args.participants,
        highest: HIGHEST,
        leaders: args.k,
    };

    let url = args.url.as_deref().unwrap_or_else(|| args.backend.url());
    match args.backend {
        Backend::Memory => {
            let points = Points((0..args.participants).map(|_| AtomicU32::new(0)).collect());
            let ceiling = alone(&setting.config, "points alone, without ranks and leaders", points)?;
            let ceiling = binkit::in_batches(ceiling, args.batch());
            setting.measure(&Arc::new(Leaderboard::new(shape)?), None, vec![ceiling], Vec::new)
        }
        Backend::Redis | Backend::RedisCluster => {
            let config = servers::config("--url", url)?;
            let redis = setting.runtime.block_on(Redis::connect(&config))?;
            let board = Arc::new(RedisBoard::new(redis, &servers::run_name("dashboard"), args.k)?);
            let memory = || setting.runtime.block_on(servers::memory(&config));
            let ceiling = servers::redis_ceiling(&config, setting.config.concurrency, args.batch());
            let status = setting.measure(&board, None, Vec::from_iter(ceiling), memory);
            let removed = setting.runtime.block_on(board.remove());
            status.and_then(|status| Ok(removed.map(|()| status)?))
        }
        #[cfg(feature = "kafka")]
        Backend::Kafka | Backend::KafkaCluster => {
            let bus = setting.runtime.block_on(binkit::kafka::bus(url, "dashboard"))?;
            let join = leaderboard::BusBoard::join(bus.clone(), "reports".parse()?, shape);
            let (board, replica) = setting.runtime.block_on(join)?;

            let log = BusReplica {
                replica,
                points: vec![0; args.participants as usize],
                scores: 0,
            };

            let status = setting.measure(&board, Some(log), Vec::new(), Vec::new);
            let removed = setting.runtime.block_on(bus.remove_topics());
            status.and_then(|status| Ok(removed.map(|()| status)?))
        }
        _ => unreachable!("checked before"),
    }
}

/// The settings of a run.
struct RunSettings<'a> {
    args: &'a Args,
    run: RunArgs,
    config: Config,
    runtime: Runtime,
}

impl RunSettings<'_> {
    fn measure<B: Board + Clone + 'static>(
        &self,
        board: &B,
        log: Option<BusReplica>,
        ceilings: Vec<Ceiling>,
        more: impl FnOnce() -> Vec<Fact>,
    ) -> anyhow::Result<ExitStatus> {
        let args = self.args;
        let seen = Arc::new(WatcherState::new().map_err(anyhow::Error::from_boxed)?);

        let shared = Arc::new(RunState {
            board: board.clone(),
            game: Game::new(args.participants),
            gate: Gate::new(self.config.concurrency),
            keys: binkit::keys(args.participants.into(), args.distribution)?,
            batch: args.batch(),
            reads: args.reads,
            is_remote: args.backend != Backend::Memory,
            is_over: watch::Sender::new(false),
            watching: Mutex::default(),
            seen: Arc::clone(&seen),
            pages: Mutex::default(),
        });

        let page = Page::new(names::name);
        let _stalled = self.serve(board, &page, &shared)?;

        let watcher = Watcher {
            shared: Arc::clone(&shared),
            page,
            every: args.every,
            leaders: args.k,
            log,
        };

        *shared.watching.lock() = Some(self.runtime.spawn(watcher.watch()));

        let complete = |report: &mut Report| {
            args.describe(report);
            report.ceilings.extend(ceilings);
            let watched = seen.watched.lock();
            report.add_fact("updates on the board", grouped(shared.gate.updates()));

            let shown = format!("{}, {} changed", grouped(watched.shown), grouped(watched.changed));
            report.add_fact("boards shown", shown);

            if watched.skipped > 0 {
                report.add_fact("looks while reports were open", grouped(watched.skipped));
            }

            report.stages.extend(seen.to_page.report("to open page"));
            report.facts.extend(more());
        };

        let workload = ScoreWorkload(Arc::clone(&shared));
        binkit::drive("realtime-dashboard", &self.run, &self.config, workload, complete)
    }

    /// Serves the page if it is needed, and opens the pages that were asked for. Returns the connection of
    /// the page that reads nothing.
    fn serve<B: Board + Clone + 'static>(
        &self,
        board: &B,
        page: &Page,
        shared: &Arc<RunState<B>>,
    ) -> anyhow::Result<Option<tokio::net::TcpStream>> {
        let args = self.args;
        let own = (args.pages > 0 || args.stall_page).then_some(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)));
        let Some(address) = args.serve.or(own) else {
            return Ok(None);
        };

        let listener = self.runtime.block_on(http::listen("--serve", address))?;
        let address = listener.local_addr()?;

        if args.serve.is_some() {
            bench::complain(&format!("the page is at http://{address}"));
        }

        let mut is_over = shared.seen.last.subscribe();
        let ended = async move { drop(is_over.wait_for(Option::is_some).await) };
        self.runtime
            .spawn(http::serve(listener, page.router(board.clone()), Box::pin(ended)));

        let pages =
            (0..args.pages).map(|_| self.runtime.spawn(pages::read(address, Arc::clone(&shared.seen))));
        shared.pages.lock().extend(pages);

        let stalled = args
            .stall_page
            .then(|| self.runtime.block_on(pages::ask(address)));
        stalled.transpose()
    }
}

/// The least that every board has to do: to store points.
struct Points(Box<[AtomicU32]>);

impl Part for Points {
    type Input = (u32, u32);

    fn input(&self, rng: &mut Rng) -> (u32, u32) {
        (
            rng.below(self.0.len() as u64) as u32,
            rng.below(HIGHEST.into()) as u32,
        )
    }

    async fn op(&self, (participant, points): &(u32, u32)) -> bool {
        self.0[*participant as usize].fetch_max(*points, Ordering::Relaxed);
        true
    }
}
