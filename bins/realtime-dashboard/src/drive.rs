//! Starts a subcommand, or sets up the load test of a single board: the board on its backend, the workers
//! that report to it, the watcher that checks its leaders, and the pages that show them.

use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::{Arc, atomic::AtomicU64},
};

use backends::{Redis, Storage};
use bench::{ExitStatus, Report};
use binkit::LoadRun;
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
    report::{add_observations, highlights},
    serve,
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
        Some(Command::Serve(args)) => serve::serve(args),
        Some(Command::Bench(args)) => bench_service::run(args),
        None => binkit::drive(args, |run| {
            let test = BoardTest { args, run };
            match run.target.storage() {
                Storage::Memory => test.run_in_memory(),
                Storage::Redis(redis) => test.run_on_redis(redis),
                #[cfg(feature = "kafka")]
                Storage::Kafka(_) => test.run_on_kafka(),
                _ => Err(run.target.not_built_in()),
            }
        }),
    }
}

/// A load test, apart from its board.
struct BoardTest<'a> {
    args: &'a Args,
    run: &'a LoadRun<'a>,
}

impl BoardTest<'_> {
    fn run_in_memory(&self) -> anyhow::Result<ExitStatus> {
        let board = Arc::new(Leaderboard::new(self.limits())?);
        self.measure(&board, None)
    }

    fn run_on_redis(&self, redis: &Redis) -> anyhow::Result<ExitStatus> {
        let open = RedisBoard::open(redis.clone(), self.run.target.name(), self.args.k);
        let board = Arc::new(self.run.target.block_on(open)?);
        let to_remove = Arc::clone(&board);
        self.run.target.defer(async move { to_remove.remove().await });

        self.measure(&board, None)
    }

    #[cfg(feature = "kafka")]
    fn run_on_kafka(&self) -> anyhow::Result<ExitStatus> {
        let join =
            leaderboard::BusBoard::join(self.run.target.kafka_bus()?, "reports".parse()?, self.limits());
        let (board, replica) = self.run.target.block_on(join)?;
        let bus_replica = BusReplica {
            replica,
            points: vec![0; self.args.participants as usize],
            transit: Arc::new(crate::transit::BusProgress::new()),
        };

        self.measure(&board, Some(bus_replica))
    }

    fn limits(&self) -> Limits {
        Limits {
            participants: self.args.participants,
            highest: MAX_POINTS,
            leaders: self.args.k,
        }
    }

    /// Runs the test on a board, and reports it. `bus_replica` is there if the board is built from the
    /// messages of a bus.
    fn measure<B: Board + Clone + 'static>(
        &self,
        board: &B,
        bus_replica: Option<BusReplica>,
    ) -> anyhow::Result<ExitStatus> {
        let args = self.args;
        let page_times = Arc::new(PageTimes::new());

        let state = Arc::new(RunState {
            board: board.clone(),
            game: Game::new(args.participants),
            gate: Gate::new(self.run.config.concurrency),
            keys: binkit::keys(args.participants.into(), args.distribution)?,
            batch: args.batch(),
            read_share: args.reads,
            is_remote: !args.location.is_memory(),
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

        *state.watcher.lock() = Some(self.run.target.runtime().spawn(watcher.watch()));

        // Adds the details of this test to the report, after the run.
        let complete = |report: &mut Report| {
            args.describe(report);
            add_observations(&state, report);
        };

        let workload = ScoreWorkload {
            state: Arc::clone(&state),
            durability: self.run.target.durability(),
            warmup_updates: AtomicU64::new(0),
            flush_error: Mutex::default(),
        };
        let measured = self.run.measure(workload, complete)?;
        self.run
            .write(measured, |_| highlights(&state.observations.lock().leaders))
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

        // The server stops when the run is over, which is when `last_board` gets the number of the last list
        // of leaders.
        let mut last_board = state.page_times.last_board.subscribe();
        let shutdown = async move { drop(last_board.wait_for(Option::is_some).await) };
        let runtime = self.run.target.runtime();
        let address = http::serve(runtime, address, page.router(board.clone()), Box::pin(shutdown))?;
        if args.serve.is_some() {
            bench::print_error(&format!("the page is at http://{address}"));
        }

        for _ in 0..args.pages {
            let reader = pages::read(address, Arc::clone(&state.page_times));
            state.pages.lock().push(runtime.spawn(reader));
        }

        if !args.stall_page {
            return Ok(None);
        }
        Ok(Some(self.run.target.block_on(pages::open_feed(address))?))
    }
}
