//! A process that is killed while it runs sagas, and another one that finishes them.

use std::{
    env, fs, io,
    path::{Path, PathBuf},
    process::{Command, ExitCode},
    time::Duration,
};

use saga::{
    Call, Engine, HandlerError, HandlerResult, KafkaLog, ListFilter, Operator, Recovered, Saga, SagaLog, Step,
};
use testkit::{Failed, Scratch, eventually};
use tokio::{
    runtime::Runtime,
    task::{JoinSet, block_in_place},
};

use super::open;

/// The task of the child process: the URL, the name of the log and the directory, each on a line.
const TASK: &str = "SAGA_TEST_TASK";
const STEPS: [&str; 3] = ["reserve", "charge", "ship"];
const AT_ONCE: usize = 16;

/// Each step creates a file, and its compensation removes the file.
type Process = Engine<u64, PathBuf, KafkaLog>;

fn process(folder: &Path, log: KafkaLog) -> saga::Result<Process> {
    let steps = STEPS.map(|name| Step::new(name, act).undo(undo));
    Engine::builder(Saga::new(steps), folder.to_owned(), log)
        .manual_recovery()
        .build()
}

fn file(call: &Call<PathBuf>) -> PathBuf {
    call.join(format!("{}.{}", call.key().saga, call.key().step))
}

/// Refuses one in three in the end.
async fn act(n: &mut u64, call: &Call<PathBuf>) -> HandlerResult {
    if call.key().step == STEPS[2] && n.is_multiple_of(3) {
        return Err(HandlerError::permanent("no van"));
    }
    Ok(fs::write(file(call), "")?)
}

async fn undo(_: &mut u64, call: &Call<PathBuf>) -> HandlerResult {
    match fs::remove_file(file(call)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error.into()),
        _ => Ok(()),
    }
}

/// In the child process of the test below, runs sagas until it is killed.
pub(crate) fn child() -> Option<ExitCode> {
    let task = env::var(TASK).ok()?;
    let [url, name, folder] = task.lines().collect::<Vec<_>>().try_into().unwrap();

    Runtime::new().unwrap().block_on(async {
        let process = process(Path::new(folder), open(url, name).await.unwrap()).unwrap();
        let mut sagas = JoinSet::new();
        for n in 0..u64::MAX {
            let process = process.clone();
            sagas.spawn(async move { process.execute(n, n).await.unwrap() });
            if sagas.len() == AT_ONCE {
                let _ = sagas.join_next().await.unwrap().unwrap();
            }
        }
    });

    Some(ExitCode::SUCCESS)
}

pub(crate) async fn finished(url: String) -> Result<(), Failed> {
    let scratch = Scratch::new()?;
    let name = testkit::unique("saga");
    let task = format!("{url}\n{name}\n{}", scratch.path().display());
    let mut child = Command::new(env::current_exe()?).env(TASK, task).spawn()?;
    let files = || fs::read_dir(scratch.path()).map_or(0, Iterator::count);

    block_in_place(|| {
        eventually(Duration::from_secs(60), "sagas of the child", || files() > 100);
        child.kill()?;
        child.wait()
    })?;

    let log = open(&url, &name).await?;
    let Recovered {
        completed,
        undone,
        failed,
        ..
    } = process(scratch.path(), log.clone())?.take_over().await?;

    assert!(
        (1..=AT_ONCE as u64).contains(&(completed + undone)) && failed == 0,
        "{completed}, {undone}"
    );

    let operator = Operator::new(log.clone());
    let mut expected = 0;
    for head in log.list(ListFilter::All, None, usize::MAX).await? {
        let is_refused = head.saga.as_str().parse::<u64>()?.is_multiple_of(3);
        let outcome = operator.show(&head.saga).await?.ok_or("it was listed")?.outcome();

        assert_eq!(
            outcome,
            if is_refused { "undone" } else { "completed" },
            "{}",
            head.saga
        );

        let done = STEPS.map(|step| scratch.path().join(format!("{}.{step}", head.saga)).exists());
        assert_eq!(done, [!is_refused; 3], "{}", head.saga);
        expected += if is_refused { 0 } else { 3 };
    }

    assert_eq!(files(), expected, "whatever was begun is in the log");
    Ok(log.remove().await?)
}
