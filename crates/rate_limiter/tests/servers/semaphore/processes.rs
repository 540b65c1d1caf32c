//! Four processes work under one semaphore while they are killed and paused. `SEMAPHORE_KILLS` sets the number of kills
//! in the long run.
//!
//! Each process writes to a shared journal for how long it has been at work without seeing `lost` resolve. The times
//! are those of the system's monotonic clock, which all processes share.

use std::{
    collections::HashMap,
    env,
    fs::{self, File},
    io::{self, Write as _},
    path::Path,
    process::{Child, Command, ExitCode, Stdio},
    time::Duration,
};

use rate_limiter::{Backend, Permit, Semaphore};
use rustix::{
    process::{Pid, Signal, kill_process},
    time::{ClockId, clock_gettime},
};
use testkit::{Scratch, SplitMix64, Test, Trials, block_on, block_on_threads, tests};
use tokio::{task::spawn_blocking, time::sleep};

use super::{DEADLINE, Fixture, KEY, Outcome, is_ready, on_single_servers, until, until_held};

/// Pass the server and the name of the semaphore to a child process.
const URL: &str = "SEMAPHORE_TEST_URL";
const NAME: &str = "SEMAPHORE_TEST_NAME";

const LIMIT: u32 = 3;
const LEASE: Duration = Duration::from_millis(600);
const STEP: Duration = Duration::from_millis(10);

pub(super) fn trials() -> Trials {
    let quick = tests![|test, url| block_on(test(url))?; a_few_kills_and_pauses_never_exceed_the_limit];
    let long = tests![|test, url| block_on(test(url))?; many_kills_and_pauses_never_exceed_the_limit];

    let long = on_single_servers(long).on(testkit::Backend::RedisCluster, Test::setup());
    let deadline = Duration::from_secs(1_000);
    on_single_servers(quick)
        .and(long.extended())
        .deadline(deadline)
        .into()
}

async fn a_few_kills_and_pauses_never_exceed_the_limit(url: &str) -> Outcome {
    kill_and_pause(&Fixture::new(url), 3).await
}

async fn many_kills_and_pauses_never_exceed_the_limit(url: &str) -> Outcome {
    let kills = env::var("SEMAPHORE_KILLS").map_or(Ok(30), |kills| kills.parse())?;
    kill_and_pause(&Fixture::new(url), kills).await
}

async fn kill_and_pause(fixture: &Fixture, kills: usize) -> Outcome {
    let semaphore = fixture.process(LIMIT).await?;
    let scratch = Scratch::new()?;
    let path = scratch.path().join("journal");

    let start = || Process::start(fixture, &path);
    let mut processes = [start()?, start()?, start()?, start()?];

    // The run goes on until it has had the cases that could break the limit.
    let is_telling = |journal: Journal| journal.losses > 0 && journal.most_at_work() >= LIMIT;
    let mut round = 0;
    while round < kills || !is_telling(Journal::read(&path)?) {
        let (paused, killed) = (round % 4, (round + 1) % 4);
        processes[paused].until_at_work(&path).await?;
        processes[paused].signal(Signal::STOP)?;

        // One pause in three is too short to lose a permit.
        sleep(if round % 3 == 2 { LEASE / 3 } else { LEASE * 2 }).await;
        processes[paused].signal(Signal::CONT)?;

        processes[killed].until_at_work(&path).await?;
        processes[killed] = start()?;
        round += 1;
    }

    for process in &processes {
        process.until_at_work(&path).await?;
    }
    drop(processes);
    assert_eq!(Journal::read(&path)?.most_at_work(), LIMIT);

    // The server may still execute the last request of a killed process, so these calls may have to wait.
    until_held(&semaphore, 0).await?;
    let mut permits = Vec::new();
    for _ in 0..LIMIT {
        permits.push(semaphore.acquire(KEY, DEADLINE).await?);
    }
    for permit in permits {
        permit.release().await?;
    }
    Ok(())
}

/// A child process, which is killed when this is dropped.
struct Process(Child);

impl Process {
    fn start(fixture: &Fixture, journal: &Path) -> Outcome<Self> {
        let mut command = Command::new(env::current_exe()?);
        command.env(URL, &fixture.url).env(NAME, &fixture.name);
        command.stdin(Stdio::piped());
        command.stdout(File::options().create(true).append(true).open(journal)?);
        Ok(Self(command.spawn()?))
    }

    fn signal(&self, signal: Signal) -> Outcome {
        Ok(kill_process(Pid::from_child(&self.0), signal)?)
    }

    /// Waits for the next step of work. A process that starves fails here.
    async fn until_at_work(&self, journal: &Path) -> Outcome {
        let since = now();
        let is_new =
            |(&(process, _), &end): (&(u64, u64), &u64)| process == u64::from(self.0.id()) && end > since;
        let has_worked = async || Journal::read(journal).is_ok_and(|journal| journal.work.iter().any(is_new));
        until("the process is at work", has_worked).await
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[derive(Default)]
struct Journal {
    /// For each process and the start of a piece of work, the last time at which it still had its permit.
    work: HashMap<(u64, u64), u64>,
    losses: usize,
}

impl Journal {
    fn read(path: &Path) -> Outcome<Self> {
        let text = fs::read_to_string(path)?;
        let mut journal = Self::default();

        // The last line may be incomplete.
        for line in text.split_inclusive('\n').filter(|line| line.ends_with('\n')) {
            let numbers: Vec<u64> = line
                .split_whitespace()
                .filter_map(|word| word.parse().ok())
                .collect();
            match numbers[..] {
                [process, start, end] => drop(journal.work.insert((process, start), end)),
                _ => journal.losses += usize::from(line == "lost\n"),
            }
        }
        Ok(journal)
    }

    fn most_at_work(&self) -> u32 {
        let mut events: Vec<_> = self
            .work
            .iter()
            .flat_map(|(&(_, start), &end)| [(start, 1), (end, -1)])
            .collect();
        events.sort_unstable();

        let counts = events.iter().scan(0_i32, |at_work, (_, change)| {
            *at_work += change;
            Some(*at_work)
        });
        counts.max().unwrap_or(0).unsigned_abs()
    }
}

/// Runs a child process; `None` in any other process.
pub(crate) fn child() -> Option<ExitCode> {
    let (url, name) = (env::var(URL).ok()?, env::var(NAME).ok()?);

    let outcome: Outcome = block_on_threads(2, async {
        let semaphore = Semaphore::open(&Backend::open(&url).await?, &name, LIMIT).await?;
        for worker in 0..3 {
            tokio::spawn(keep_working(semaphore.clone().lease(LEASE)?, worker));
        }

        // The input ends if the test is killed.
        spawn_blocking(|| io::stdin().read_line(&mut String::new())).await??;
        Ok(())
    });
    Some(outcome.map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS))
}

async fn keep_working(semaphore: Semaphore, worker: u64) -> io::Result<()> {
    let mut random = SplitMix64(now() + worker);
    loop {
        // A pause can make a call fail.
        let Ok(permit) = semaphore.acquire(KEY, DEADLINE).await else {
            sleep(STEP).await;
            continue;
        };

        // Some work takes longer than a lease.
        let steps = if random.below(20) == 0 {
            80
        } else {
            2 + random.below(10)
        };
        work(&permit, steps).await?;

        if random.below(2) == 0 {
            let _ = permit.release().await;
        }
    }
}

async fn work(permit: &Permit, steps: u64) -> io::Result<()> {
    let start = now();
    for _ in 0..steps {
        sleep(STEP).await;

        // The time is read first, so the permit was not lost yet at that time.
        let time = now();
        if is_ready(permit.lost()) {
            return io::stdout().write_all(b"lost\n");
        }
        io::stdout().write_all(format!("{} {start} {time}\n", std::process::id()).as_bytes())?;
    }
    Ok(())
}

/// In nanoseconds.
fn now() -> u64 {
    let time = clock_gettime(ClockId::Monotonic);
    time.tv_sec.unsigned_abs() * 1_000_000_000 + time.tv_nsec.unsigned_abs()
}
