//! Processes that are killed while they run sagas on disk, and others that finish these sagas.

use std::{
    env,
    os::unix::process::ExitStatusExt,
    process::{Child, Command, Output, Stdio},
    sync::Arc,
    time::Duration,
};

use backends::{
    __private::disk::rusqlite::{self, params},
    Disk,
};
use clock::{Clock, Time, WallClock};
use saga::{
    DiskLog, Engine, EngineBuilder, HandlerResult, Key, ListFilter, Operator, Phase, Recovered, SagaId,
    SagaLog, rusqlite_0_39::DiskBarrier,
};
use testkit::{Scratch, SplitMix64};

use crate::world::{Effects, Fate, Mortal, Participants, SHAPES, Trip, World, check, saga, trips};

const FOLDER: &str = "SAGA_TEST_FOLDER";
/// The task of a child process: `shape plot id end`, `leave count` or `recover`.
const TASK: &str = "SAGA_TEST_TASK";

struct OnDisk {
    disk: Disk,
    barrier: DiskBarrier,
}

const TABLES: &[&str] = &["CREATE TABLE effects (
    name TEXT PRIMARY KEY, acted INTEGER NOT NULL DEFAULT 0, undone INTEGER NOT NULL DEFAULT 0) STRICT"];

impl OnDisk {
    async fn open(disk: &Disk) -> Self {
        disk.migrate("test_effects", TABLES).await.unwrap();
        Self {
            disk: disk.clone(),
            barrier: DiskBarrier::open(disk.clone(), "test").await.unwrap(),
        }
    }

    async fn effects(&self) -> Effects {
        let read = self.disk.read("effects", |connection| {
            let mut all = connection.prepare("SELECT name, acted, undone FROM effects")?;
            all.query_map([], |row| Ok((row.get(0)?, (row.get(1)?, row.get(2)?))))?
                .collect()
        });
        read.await.unwrap()
    }
}

fn count(
    connection: &rusqlite::Connection,
    name: &str,
    acted: u32,
    undone: u32,
) -> rusqlite::Result<HandlerResult> {
    let sql = "INSERT INTO effects VALUES (?1, ?2, ?3)
        ON CONFLICT DO UPDATE SET acted = acted + ?2, undone = undone + ?3";
    connection
        .prepare_cached(sql)?
        .execute(params![name, acted, undone])?;
    Ok(Ok(()))
}

impl Participants for OnDisk {
    async fn act(&self, key: Key<'_>) -> HandlerResult {
        let name = format!("{}/{}", key.saga, key.step);
        self.barrier
            .act(key, move |connection| count(connection, &name, 1, 0))
            .await
    }

    async fn undo(&self, key: Key<'_>) -> HandlerResult {
        let name = format!("{}/{}", key.saga, key.step);
        self.barrier
            .undo(key, move |connection, ()| count(connection, &name, 0, 1))
            .await
    }
}

/// A clock that is a minute ahead. For it, all leases of killed processes have ended, but not those of its
/// own process.
#[derive(Debug)]
struct Ahead;

impl Clock for Ahead {
    fn now(&self) -> Time {
        WallClock.now() + Duration::from_secs(60)
    }
}

type Process = Engine<Trip, World<OnDisk>, Mortal<DiskLog>>;

async fn process(disk: &Disk, shape: usize, fate: &Arc<Fate>, is_repaired: bool) -> Process {
    builder(disk, shape, fate, is_repaired).await.build().unwrap()
}

async fn builder(
    disk: &Disk,
    shape: usize,
    fate: &Arc<Fate>,
    is_repaired: bool,
) -> EngineBuilder<Trip, World<OnDisk>, Mortal<DiskLog>> {
    let log = DiskLog::open(disk.clone(), &format!("shape-{shape}"))
        .await
        .unwrap();
    let participants = OnDisk::open(disk).await;
    let fate = Arc::clone(fate);

    let world = World {
        participants,
        fate: Arc::clone(&fate),
        log: Arc::new(log.clone()),
        is_repaired,
    };
    Engine::builder(saga(shape), world, Mortal(log, fate)).manual_recovery()
}

/// The child process of the tests below. It runs under the name of the first one.
#[expect(clippy::print_stdout, reason = "the parent reads these lines")]
async fn lives_until_it_is_killed(folder: &str, task: &str) {
    let disk = Disk::open(folder).await.unwrap();
    let task: Vec<&str> = task.split(' ').collect();
    match task[..] {
        ["run", shape, plot, id, end] => {
            let [shape, plot]: [usize; 2] = [shape, plot].map(|number| number.parse().unwrap());
            let fate = Fate::after(Some(end.parse().unwrap()), true);

            for shape in 0..SHAPES {
                _ = process(&disk, shape, &fate, false)
                    .await
                    .take_over()
                    .await
                    .unwrap();
            }

            let process = process(&disk, shape, &fate, false).await;
            let _ = process.execute(id, trips(shape)[plot].clone()).await.unwrap();
        }
        ["leave", count] => {
            let fate = Fate::after(Some(400), true);
            let process = process(&disk, 5, &fate, false).await;

            let run = |n: u64| {
                let process = process.clone();
                tokio::spawn(async move { process.execute(n, Trip::default()).await })
            };

            let sagas: Vec<_> = (0..count.parse().unwrap()).map(run).collect();
            for saga in sagas {
                let _ = saga.await.unwrap().unwrap();
            }
        }
        _ => {
            let builder = builder(&disk, 5, &Fate::after(None, false), false).await;
            let recovered = builder.clock(Ahead).build().unwrap().recover().await.unwrap();
            println!("\nrecovered {} {}", recovered.completed, recovered.taken);
        }
    }

    disk.close().await;
}

fn child(folder: &Scratch, task: &str) -> Child {
    Command::new(env::current_exe().unwrap())
        .args([
            "--exact",
            "extended::kills::whenever_a_process_is_killed_the_next_one_finishes_what_it_left",
            "--nocapture",
        ])
        .env(FOLDER, folder.path())
        .env(TASK, task)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap()
}

/// Returns whether the child was killed. Panics if it failed in any other way.
fn was_killed(output: &Output, task: &str) -> bool {
    let killed = output.status.signal() == Some(9);
    let said = String::from_utf8_lossy(&output.stderr);

    assert!(
        killed || output.status.success(),
        "{task}: {:?}: {said}",
        output.status
    );

    killed
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn whenever_a_process_is_killed_the_next_one_finishes_what_it_left() {
    if let (Ok(folder), Ok(task)) = (env::var(FOLDER), env::var(TASK)) {
        return lives_until_it_is_killed(&folder, &task).await;
    }

    let wanted: u64 = env::var("SAGA_KILLS").map_or(40, |kills| kills.parse().unwrap());
    let scratch = Scratch::new().unwrap();
    let mut random = SplitMix64(wanted);
    let mut kills = 0;
    let mut id = 0;

    let mut sagas = Vec::new();
    while kills < wanted {
        let shape = random.below(SHAPES as u64) as usize;
        let plot = random.below(trips(shape).len() as u64);

        // The sagas that undo most have about ten points for each step.
        let end = random.below(6 * crate::world::steps(shape) as u64 + 6);
        let task = format!("run {shape} {plot} saga-{id} {end}");
        kills += u64::from(was_killed(
            &child(&scratch, &task).wait_with_output().unwrap(),
            &task,
        ));
        sagas.push((shape, format!("saga-{id}"), task));
        id += 1;
    }

    let disk = Disk::open(scratch.path()).await.unwrap();
    let fate = Fate::after(None, false);

    for shape in 0..SHAPES {
        let process = process(&disk, shape, &fate, true).await;
        let all = |recovered: Recovered| recovered.completed + recovered.undone + recovered.parked;
        let recovered = process.take_over().await.unwrap();
        assert_eq!((recovered.taken, recovered.foreign, recovered.failed), (0, 0, 0));

        let operator = Operator::new(process.log().0.clone());
        let parked = operator
            .list(ListFilter::Parked, None, usize::MAX >> 1)
            .await
            .unwrap();
        for head in &parked {
            operator.retry(&head.saga).await.unwrap();
        }

        assert_eq!(all(process.take_over().await.unwrap()), parked.len() as u64);
    }

    let effects = OnDisk::open(&disk).await.effects().await;
    for (shape, id, task) in sagas {
        let operator = Operator::new(
            DiskLog::open(disk.clone(), &format!("shape-{shape}"))
                .await
                .unwrap(),
        );

        let history = operator.show(&SagaId::from(id.as_str())).await.unwrap();
        check(
            &id,
            history.map_or("undone", |history| history.outcome()),
            shape,
            &effects,
            &task,
        );
    }

    println!("{kills} processes were killed, over {id} sagas");
    disk.close().await;
}

#[tokio::test]
async fn of_two_processes_that_recover_one_finishes_each_saga() {
    let scratch = Scratch::new().unwrap();
    assert!(was_killed(
        &child(&scratch, "leave 60").wait_with_output().unwrap(),
        "leave"
    ));

    let disk = Disk::open(scratch.path()).await.unwrap();
    let log = DiskLog::open(disk.clone(), "shape-5").await.unwrap();
    let unfinished = log.list(ListFilter::Due(1 << 53), None, 100).await.unwrap().len() as u64;
    assert!(unfinished > 0);

    let two = [child(&scratch, "recover"), child(&scratch, "recover")];
    let mut completed = 0;
    for child in two {
        let output = child.wait_with_output().unwrap();
        assert!(!was_killed(&output, "recover"));

        let said = String::from_utf8_lossy(&output.stdout).into_owned();
        let line = said
            .lines()
            .find_map(|line| line.strip_prefix("recovered "))
            .unwrap();

        completed += line.split(' ').next().unwrap().parse::<u64>().unwrap();
    }

    assert_eq!(completed, unfinished, "each by one of them");
    let effects = OnDisk::open(&disk).await.effects().await;

    for head in log.list(ListFilter::All, None, 100).await.unwrap() {
        assert_eq!((head.phase, head.length), (Phase::Ended, 7), "{head:?}");
        check(head.saga.as_str(), "completed", 5, &effects, "two recover");
    }
    disk.close().await;
}
