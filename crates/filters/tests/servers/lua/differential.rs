//! Runs random operations on a server and on the rule in Rust, and compares the results.

#![expect(clippy::unwrap_used, reason = "a test fails by a panic")]

use std::{env, sync::Arc, time::Duration};

use filters::{
    Answer, Blocked, Error, ErrorKind, Filter, HostedBloom, Insert, Membership, Plan, Result, Scan,
    backend::BoxFuture,
};
use redis::{FromRedisValue, cmd};
use testkit::{Failed, SplitMix64};
use tokio::task::JoinSet;

const TASKS: u64 = 8;
/// The size of the header of a stored filter, in bytes.
const HEADER: usize = 64;
/// Longer than any test, so that the server keeps all announced keys.
const IN_DOUBT: Duration = Duration::from_hours(40 * 24);

const COUNTED: [&str; 7] = [
    "announced",
    "announced while another is built",
    "announced in several calls",
    "absent",
    "maybe",
    "rebuilt",
    "given up",
];

pub(crate) async fn run(url: &str) -> Result<(), Failed> {
    let number = |name, or| env::var(name).map_or(or, |number| number.parse().expect(name));
    let steps = number("LUA_STEPS", 2_000);
    let seed = number("LUA_SEED", 1_u64);

    let mut tasks = JoinSet::new();
    for task in 0..TASKS {
        let url = url.to_owned();
        let random = SplitMix64(seed.wrapping_mul(1_000_003) + task);
        tasks.spawn(async move { Run::new(&url, random).await.go(steps / TASKS).await });
    }

    let mut counts = [0; COUNTED.len()];
    while let Some(run) = tasks.join_next().await {
        counts.iter_mut().zip(run?).for_each(|(sum, count)| *sum += count);
    }

    // An operation that rarely occurs would not be tested.
    for (what, count) in COUNTED.iter().zip(counts) {
        assert!(count > steps / 500, "{what}: {count} times in {steps} steps");
    }
    Ok(())
}

/// A filter with a single segment and two handles.
struct Run {
    handles: [Arc<HostedBloom>; 2],
    raw: backends::Redis,
    stem: String,
    random: SplitMix64,
    serving: Option<Blocked>,
    building: Option<Blocked>,
    /// The keys in doubt, in the order of their announcement.
    announced: Vec<u64>,
    counts: [u64; COUNTED.len()],
}

impl Run {
    async fn new(url: &str, random: SplitMix64) -> Self {
        let config = backends::Config::parse(url)
            .unwrap()
            .request_timeout(Duration::from_secs(60));
        let connect = || async { backends::Redis::connect(&config).await.unwrap() };
        let prefix = testkit::unique("differential");
        let builder = HostedBloom::builder()
            .prefix(&prefix)
            .segments(1)
            .in_doubt(IN_DOUBT);

        let handles = [
            Arc::new(builder.clone().build(connect().await).unwrap()),
            Arc::new(builder.build(connect().await).unwrap()),
        ];
        let raw = connect().await;
        let stem = format!("{{{prefix}:0}}:");
        let serving = None;
        let building = None;

        let announced = Vec::new();
        let counts = Default::default();

        Self {
            handles,
            raw,
            stem,
            random,
            serving,
            building,
            announced,
            counts,
        }
    }

    async fn go(mut self, steps: u64) -> [u64; COUNTED.len()] {
        for _ in 0..steps {
            match self.random.below(40) {
                0..4 => self.rebuild().await,
                4 => {
                    self.handle().remove().await.unwrap();
                    self.serving = None;
                    self.announced = Vec::new();
                }
                _ => self.step().await,
            }

            self.compare().await;
        }

        self.handles[0].remove().await.unwrap();
        self.counts
    }

    fn handle(&mut self) -> Arc<HostedBloom> {
        Arc::clone(self.random.of(&[&self.handles[0], &self.handles[1]]))
    }

    /// Returns one of a few keys, so that some repeat. The hashes with all bits unset or all set are among
    /// them.
    fn key(&mut self) -> u64 {
        let key = self.random.below(5_000);
        if key < 2 {
            key.wrapping_neg()
        } else {
            SplitMix64(key).bits()
        }
    }

    fn keys(&mut self) -> Vec<u64> {
        let most = self.random.of(&[1, 1, 1, 10, 10, 100, 300]);
        let count = self.random.below(most + 1);
        (0..count).map(|_| self.key()).collect()
    }

    async fn step(&mut self) {
        let handle = self.handle();
        let mut keys = self.keys();
        if self.random.below(2) == 0 {
            let answers = handle.check(&keys).await.unwrap();
            for (key, answer) in keys.iter().zip(answers) {
                let expected = self
                    .serving
                    .as_ref()
                    .is_none_or(|serving| serving.contains_hash(*key));
                assert_eq!(answer, Answer::from_found(expected), "{key:x}");
                self.counts[3 + usize::from(expected)] += 1;
            }

            return;
        }

        handle.announce(&keys).await.unwrap().settle();
        for filter in [&self.serving, &self.building].into_iter().flatten() {
            keys.iter().for_each(|key| _ = filter.insert_hash(*key));
        }

        self.counts[0] += 1;
        self.counts[1] += u64::from(self.building.is_some());
        self.counts[2] += u64::from(keys.len() > 100);
        keys.sort_unstable();
        keys.dedup();
        self.announced.append(&mut keys);
    }

    async fn rebuild(&mut self) {
        let items = 1 + self.random.below(3_000);
        let bits = 1 + self.random.below(20);
        let positions = 1 + self.random.below(32) as u32;
        let plan = Plan::for_bits(items, bits as f64)
            .unwrap()
            .with_positions(positions)
            .unwrap();
        let handle = self.handle();

        let fails = self.random.below(3) == 0;
        let mut carried = self.announced.clone();
        let left = self.random.below(5);

        let mut scan = Steps {
            run: self,
            plan,
            left,
            fails,
            given: Vec::new(),
        };

        let rebuilt = handle.rebuild(plan, &mut scan).await;
        let given = scan.given;
        let built = self.building.take();
        self.counts[5 + usize::from(fails)] += 1;

        if fails {
            assert_eq!(rebuilt.unwrap_err().kind(), ErrorKind::Unavailable);
            return;
        }

        carried.sort_unstable();
        carried.dedup();
        assert_eq!(rebuilt.unwrap().carried, carried.len() as u64);

        let built = built.unwrap();
        carried
            .iter()
            .chain(&given)
            .for_each(|key| _ = built.insert_hash(*key));
        self.serving = Some(built);
    }

    async fn ask<T: FromRedisValue>(&self, name: &str) -> T {
        let mut command = cmd("GET");
        command.arg(format!("{}{name}", self.stem));
        command
            .query_async(&mut self.raw.connection().unwrap())
            .await
            .unwrap()
    }

    /// Compares every byte on the server.
    async fn compare(&self) {
        let head: Option<Vec<u8>> = self.ask("head").await;
        let head = head.unwrap_or_else(|| vec![0; 84]);
        let number = |at: usize| u64::from_be_bytes(head[at..at + 8].try_into().unwrap());

        for (letter, at, expected) in [('e', 16, &self.serving), ('b', 50, &self.building)] {
            let Some(expected) = expected else {
                assert_eq!(number(at), 0, "there is no such table");
                continue;
            };

            let table: Vec<u8> = self
                .ask(&format!("{letter}{}:{:016x}", number(at), number(at + 8)))
                .await;
            let expected = &expected.encode(0)[HEADER..];
            let differ = table
                .iter()
                .zip(expected)
                .position(|(ours, theirs)| ours != theirs);

            assert_eq!((table.len(), differ), (expected.len(), None), "{letter}");
        }

        let mut recent = Vec::new();
        for window in ["recent:0", "recent:1"] {
            let window: Option<Vec<u8>> = self.ask(window).await;
            let window = window.unwrap_or_default();
            let (hashes, rest) = window.as_chunks();
            assert!(rest.is_empty());
            // The hashes follow the mark.
            recent.extend(hashes.iter().skip(1).map(|hash| u64::from_be_bytes(*hash)));
        }

        // If a window has ended in the meantime, the next one may come first.
        recent.sort_unstable();
        let mut announced = self.announced.clone();
        announced.sort_unstable();

        assert!(
            recent == announced,
            "{} keys in doubt, not {}",
            recent.len(),
            announced.len()
        );
    }
}

/// A scan with random operations between its batches.
struct Steps<'a> {
    run: &'a mut Run,
    plan: Plan,
    left: u64,
    fails: bool,
    given: Vec<u64>,
}

impl Scan for Steps<'_> {
    fn next<'a>(&'a mut self, hashes: &'a mut Vec<u64>) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async {
            if self.run.building.is_none() {
                self.run.building = Some(Blocked::new(self.plan)?);
                self.run.compare().await;
            }

            if self.left == 0 {
                return if self.fails {
                    Err(Error::new(
                        ErrorKind::Unavailable,
                        "rows",
                        "scan",
                        "the database is gone",
                    ))
                } else {
                    Ok(false)
                };
            }

            self.left -= 1;
            self.run.step().await;
            self.run.compare().await;

            let mut keys = self.run.keys();
            self.given.extend_from_slice(&keys);
            hashes.append(&mut keys);
            Ok(true)
        })
    }
}
