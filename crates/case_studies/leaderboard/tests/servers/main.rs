//! Runs the same reports against the leaderboard on every backend.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

use std::process::ExitCode;

use backends::Result;
use leaderboard::{Board, Leaderboard, Limits, Score, Standing};
use testkit::{Backend, Scratch, Setup, SplitMix64, Suite, Trials, on_storages, unique};

mod named;
mod options;
#[cfg(feature = "http")]
mod pages;
#[cfg(feature = "kafka")]
mod topics;

const LIMITS: Limits = Limits {
    participants: 3_000,
    highest: 100_000,
    leaders: 20,
};

const CASES: [&str; 3] = [
    "it_is_that_of_a_sort",
    "equals_share_a_rank",
    "late_and_repeated_reports_change_nothing",
];

fn main() -> ExitCode {
    let mut trials = Trials::default();
    trials.add("boards", boards_trials());
    #[cfg(feature = "http")]
    {
        trials.add("pages", pages::trials());
        trials.add("pages", pages::trials_on_redis());
    }
    trials.main()
}

fn boards_trials() -> Trials {
    let durable = [
        (Backend::Disk, cfg!(feature = "disk")),
        (Backend::Redis, cfg!(feature = "redis")),
        (Backend::Kafka, cfg!(feature = "kafka")),
    ];

    Suite::new(CASES.to_vec(), |case| case)
        .on(
            Backend::Memory,
            Setup::asynchronous(async |case: &&str, _url| Ok(run(case, &Leaderboard::new(LIMITS)?).await?)),
        )
        .on(Backend::Redis, redis())
        .on(Backend::Valkey, redis())
        .on(Backend::RedisCluster, redis())
        .on(Backend::Kafka, kafka())
        .on(Backend::KafkaCluster, kafka())
        .and(
            Suite::new(named::CASES.to_vec(), |case| case)
                .on(Backend::Memory, boards(Backend::Memory, true))
                .on(Backend::Disk, boards(Backend::Disk, cfg!(feature = "disk")))
                .on(Backend::Redis, boards(Backend::Redis, cfg!(feature = "redis")))
                .on(Backend::Valkey, boards(Backend::Valkey, cfg!(feature = "redis")))
                .on(
                    Backend::RedisCluster,
                    boards(Backend::RedisCluster, cfg!(feature = "redis")),
                )
                .on(Backend::Kafka, boards(Backend::Kafka, cfg!(feature = "kafka")))
                .on(
                    Backend::KafkaCluster,
                    boards(Backend::KafkaCluster, cfg!(feature = "kafka")),
                ),
        )
        .and(on_storages(
            "boards_are_there_again",
            &durable,
            async |text: &str| Ok(named::opens_again(text).await?),
        ))
        .and(topics())
        .deadline(std::time::Duration::from_secs(180))
        .into()
}

async fn run(case: &str, board: &impl Board) -> Result<()> {
    let score = |participant, points| Score { points, participant };
    match case {
        "it_is_that_of_a_sort" => {
            let mut random = SplitMix64(9);
            let mut points = vec![0; LIMITS.participants as usize];
            for _ in 0..10 {
                // More than fit in one command.
                let scores: Vec<_> = (0..700)
                    .map(|_| score(random.below(3_000) as u32, random.below(5_000) as u32))
                    .collect();
                board.report(&scores).await?;
                scores.iter().for_each(|score| {
                    let most = &mut points[score.participant as usize];
                    *most = score.points.max(*most);
                });
            }

            let mut sorted: Vec<_> = (0..)
                .zip(&points)
                .map(|(participant, points)| score(participant, *points))
                .collect();
            sorted.retain(|score| score.points > 0);
            sorted.sort_by(|a, b| b.cmp(a));
            assert_eq!(board.leaders().await?, sorted[..20]);
            assert_eq!(board.ranked().await?, sorted.len() as u64);

            for Score { points, participant } in sorted.iter().step_by(97).copied() {
                let rank = sorted.iter().filter(|other| other.points > points).count() as u64 + 1;
                assert_eq!(
                    board.standing(participant).await?,
                    Some(Standing { rank, points })
                );
            }
        }
        "equals_share_a_rank" => {
            board
                .report(&[
                    score(1, 10),
                    score(2, 20),
                    score(3, 20),
                    score(4, 30),
                    score(5, 0),
                ])
                .await?;

            let mut ranks = Vec::new();
            for participant in 1..=5 {
                ranks.push(board.standing(participant).await?.map(|standing| standing.rank));
            }

            assert_eq!(ranks, [Some(4), Some(2), Some(2), Some(1), None]);
            assert_eq!(
                board.leaders().await?,
                [score(4, 30), score(3, 20), score(2, 20), score(1, 10)]
            );
        }
        _ => {
            board.report(&[score(1, 10)]).await?;
            board.report(&[score(1, 30), score(1, 20)]).await?;
            board.report(&[score(1, 10)]).await?;
            assert_eq!(board.leaders().await?, [score(1, 30)]);
            assert_eq!(board.ranked().await?, 1);
        }
    }

    Ok(())
}

/// New boards for each case, on a storage that a text names.
fn boards(storage: Backend, is_compiled: bool) -> Setup<&'static str> {
    if !is_compiled {
        return Setup::not_compiled(storage.name());
    }

    Setup::asynchronous(async move |case: &&str, url| {
        let scratch = Scratch::new()?;
        let text = if storage == Backend::Disk {
            &*scratch.path().to_string_lossy()
        } else {
            url
        };

        let backend = backends::Backend::open(text).await?;
        let name = unique("boards");
        named::run(case, leaderboard::open(&backend, &name).await?).await?;
        Ok(named::delete(&backend, &name).await?)
    })
}

#[cfg(feature = "redis")]
fn redis() -> Setup<&'static str> {
    Setup::asynchronous(async |case: &&str, url| {
        let redis = backends::Redis::connect(&backends::Config::parse(url)?).await?;
        let board = leaderboard::RedisBoard::open(redis, &unique("test"), LIMITS.leaders).await?;
        run(case, &board).await?;
        Ok(board.remove().await?)
    })
}

#[cfg(not(feature = "redis"))]
fn redis() -> Setup<&'static str> {
    Setup::not_compiled("redis")
}

/// A board that reads each report back before the call returns.
#[cfg(feature = "kafka")]
#[derive(Debug)]
struct Read<B> {
    board: leaderboard::BusBoard<B>,
    replica: tokio::sync::Mutex<leaderboard::Replica>,
}

#[cfg(feature = "kafka")]
impl<B: pubsub::Bus> Board for Read<B> {
    async fn report(&self, scores: &[Score]) -> Result<()> {
        self.board.report(scores).await?;
        let mut replica = self.replica.lock().await;

        let mut read = 0;
        while read < scores.len() {
            let Some(reported) = replica.next().await? else {
                break;
            };
            read += reported.len();
        }

        Ok(())
    }

    async fn leaders(&self) -> Result<Vec<Score>> {
        self.board.leaders().await
    }

    async fn standing(&self, participant: u32) -> Result<Option<Standing>> {
        self.board.standing(participant).await
    }

    async fn ranked(&self) -> Result<u64> {
        self.board.ranked().await
    }
}

#[cfg(feature = "kafka")]
fn kafka() -> Setup<&'static str> {
    use leaderboard::BusBoard;

    Setup::asynchronous(async |case: &&str, url| {
        let config = backends::Config::parse(url)?.request_timeout(std::time::Duration::from_secs(20));
        let prefix = format!("{}.", unique("board"));
        let bus = pubsub::KafkaBus::builder()
            .prefix(&prefix)
            .build(backends::Kafka::connect(&config).await?)?;
        let (board, replica) = BusBoard::join(bus.clone(), "season".parse()?, LIMITS).await?;
        let board = Read {
            board,
            replica: replica.into(),
        };

        run(case, &board).await?;
        // A later member reads all reports.
        let (again, mut replica) = BusBoard::join(bus.clone(), "season".parse()?, LIMITS).await?;
        while again.leaders().await? != board.leaders().await? {
            replica.next().await?;
        }

        Ok(bus.remove_topics().await?)
    })
}

#[cfg(not(feature = "kafka"))]
fn kafka() -> Setup<&'static str> {
    Setup::not_compiled("kafka")
}

#[cfg(feature = "kafka")]
fn topics() -> Suite<&'static str> {
    let run = || Setup::asynchronous(async |case: &&str, url| topics::run(case, url).await);
    let suite = Suite::new(topics::CASES.to_vec(), |case| case);
    suite.on(Backend::Kafka, run()).on(Backend::KafkaCluster, run())
}

#[cfg(not(feature = "kafka"))]
fn topics() -> Suite<&'static str> {
    Suite::new(Vec::new(), |case| case)
}
