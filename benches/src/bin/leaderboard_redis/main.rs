//! Compares score updates on a Redis server with redis-benchmark.
//!
//! Both have 512 updates in flight, and redis-benchmark sends a command for each. Each round gets its own
//! `--seed`, because a repeated seed would raise no score.

use std::{process::ExitCode, sync::Arc};

use backends::{Backend, Config, Redis, Storage};
use bench::{__private::format, BoxError, Machine, Rng};
use clap::Parser;
use leaderboard::{Board, RedisBoard, Score};
use peers::server::{self, in_flight, redis_benchmark, row, timed};

/// Compares reports to a leaderboard on a Redis with redis-benchmark, which sends ZADD GT to a set of the same size
#[derive(Parser)]
#[command(
    name = "leaderboard_redis",
    after_help = "Exit codes: 0 all bars met, 1 failed, 2 usage, 3 a bar was missed"
)]
struct Args {
    /// The server
    #[arg(long, default_value = "redis://127.0.0.1:6379")]
    url: String,
    /// Number of participants on the board
    #[arg(long, default_value = "2M", value_parser = format::parse_count)]
    participants: u64,
    /// Updates of each in a round
    #[arg(long, default_value = "200k", value_parser = format::parse_count)]
    requests: u64,
    /// Updates in flight
    #[arg(long, default_value_t = 512)]
    depth: u64,
    /// Interleaved rounds
    #[arg(long, default_value_t = 7)]
    rounds: usize,
}

/// The target for the throughput, relative to redis-benchmark with the same number of requests in flight.
const BAR: f64 = 0.8;
const NAME: &str = "peers";
const SET: &str = "peers:leaderboard";

fn main() -> ExitCode {
    server::main(run)
}

async fn run(args: &Args) -> Result<bool, BoxError> {
    let load = Machine::this().load.unwrap_or(f64::NAN);
    bench::print(&format!(
        "{} participants, {} updates a round, {} rounds, {} at a time; load average {load:.1}\n\n",
        args.participants, args.requests, args.rounds, args.depth
    ))?;
    let redis = Redis::connect(&Config::parse(&args.url)?).await?;
    // A benchmark works on any server.
    let backend = Backend::from(redis).unchecked();
    let [Storage::Redis(redis)] = backend.storages() else {
        return Err("--url does not name a Redis".into());
    };
    let board = Arc::new(RedisBoard::open(redis.clone(), NAME, 20).await?);
    // All participants are added before the measurement, so that both subjects use a board of this size.
    let all: Vec<Score> = (0..args.participants as u32)
        .map(|participant| Score {
            points: 1,
            participant,
        })
        .collect();
    let mut bare = redis::Client::open(args.url.as_str())?
        .get_multiplexed_async_connection()
        .await?;
    // An interrupted run leaves its scores, and the same updates would not raise them.
    board.remove().await?;
    redis::cmd("UNLINK").arg(SET).query_async::<()>(&mut bare).await?;

    for scores in all.chunks(8_192) {
        board.report(scores).await?;
        let mut add = redis::cmd("ZADD");
        add.arg(SET);
        for score in scores {
            // Formatted like the random numbers of redis-benchmark.
            add.arg(score.points).arg(format!("{:012}", score.participant));
        }
        add.query_async::<()>(&mut bare).await?;
    }
    let (mut ours, mut theirs) = (Vec::new(), Vec::new());
    for round in 0..args.rounds {
        for turn in 0..2 {
            if (round + turn) % 2 == 0 {
                ours.push(report(args, &board, round as u64).await?);
            } else {
                let raise = ["ZADD", SET, "GT", "__rand_int__", "__rand_int__"];
                theirs.push(
                    redis_benchmark(&args.url, args.requests, args.depth, args.participants, &raise)?.0,
                );
            }
        }
    }
    let met = row("score updates, to redis-benchmark", &ours, &theirs, BAR);
    board.remove().await?;
    redis::cmd("UNLINK").arg(SET).query_async::<()>(&mut bare).await?;
    met
}

/// Reports random points for random participants. Two reports are in flight, each with half of the updates.
async fn report(args: &Args, board: &Arc<RedisBoard>, round: u64) -> Result<f64, BoxError> {
    let (together, participants) = ((args.depth / 2).max(1), args.participants);
    let each = args.requests / together / 2;
    let board = Arc::clone(board);
    let report = move |index: u64| {
        let board = Arc::clone(&board);
        let score = |number| {
            let mut rng = Rng::new(round, index * together + number);
            Score {
                points: 1 + rng.below(participants) as u32,
                participant: rng.below(participants) as u32,
            }
        };
        let scores: Vec<Score> = (0..together).map(score).collect();
        async move { board.report(&scores).await }
    };
    timed(each * 2 * together, in_flight(2, each, report)).await
}
