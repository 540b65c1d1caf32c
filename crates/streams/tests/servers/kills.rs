//! Killed consumers lose no entries, and entries that cannot be handled do not block others.
//!
//! The consumers are processes of this program, which end by SIGKILL. `STREAMS_KILLS` is their number; the
//! default is 2.

use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    io::{BufRead, BufReader, Write as _},
    process::{Child, Command, ExitCode, Stdio},
    sync::{Arc, Mutex, PoisonError},
    thread,
    time::Duration,
};

use streams::{Backoff, Consumer, Options, Record, Stream as _};
use testkit::{Backend, Failed, Setup, Suite, Trials, eventually};
use tokio::sync::oneshot;

mod open;
mod stall;

/// Passes to a child process the backend, the URL and the name of its stream.
const WORKER: &str = "STREAMS_TEST_WORKER";
const KEYS: usize = 40;
const PER_KILL: usize = 600;
/// One entry in this many cannot be handled.
const POISON: usize = 97;
const TIMEOUT: Duration = Duration::from_secs(90);

pub(crate) fn trials() -> Trials {
    let mut trials = kill_trials();
    trials.add("stall", stall::trials());
    trials
}

fn kill_trials() -> Trials {
    let kills = env::var("STREAMS_KILLS")
        .ok()
        .and_then(|kills| kills.parse().ok())
        .unwrap_or(2);

    let setup = |backend: Backend, is_compiled: bool, feature: &str| {
        if is_compiled {
            Setup::asynchronous(async move |_: &usize, url: &str| kill(backend, url, kills).await)
        } else {
            Setup::not_compiled(feature)
        }
    };

    let redis = |backend| setup(backend, cfg!(feature = "redis"), "redis");
    let kafka = |backend| setup(backend, cfg!(feature = "kafka"), "kafka");

    Suite::new(
        vec![kills],
        |_| "killed_consumers_lose_nothing_and_poison_holds_up_no_other_record",
    )
    .on(Backend::Memory, setup(Backend::Memory, true, ""))
    .on(
        Backend::Disk,
        setup(Backend::Disk, cfg!(feature = "disk"), "disk"),
    )
    .on(Backend::Redis, redis(Backend::Redis))
    .on(Backend::Valkey, redis(Backend::Valkey))
    .on(Backend::RedisCluster, redis(Backend::RedisCluster))
    .on(Backend::Kafka, kafka(Backend::Kafka))
    .on(Backend::KafkaCluster, kafka(Backend::KafkaCluster))
    .on(
        Backend::Postgres,
        setup(Backend::Postgres, cfg!(feature = "postgres"), "postgres"),
    )
    .extended()
    .deadline(Duration::from_secs(60 + 15 * kills as u64) + TIMEOUT)
    .into()
}

/// The handled entries, in order.
type HandledLog = Arc<Mutex<Vec<(usize, usize)>>>;

async fn kill(backend: Backend, url: &str, kills: usize) -> Result<(), Failed> {
    let scratch = testkit::Scratch::new()?;
    let url = if backend == Backend::Disk {
        scratch.path().display().to_string()
    } else {
        url.to_owned()
    };

    let name = testkit::unique("kills");
    let total = (kills + 1) * PER_KILL;
    let (stream, dead) = open::open(backend, &url, &name).await?;
    let records = (0..total).map(|number| {
        let payload = format!("{} {number}", number % KEYS);
        Record::new(payload).with_key(format!("k{}", number % KEYS))
    });

    for appended in stream.append(records.collect()).await {
        appended?;
    }

    let (stream, dead) = if backend == Backend::Disk {
        // A directory belongs to one process at a time, and now the consumers need it.
        drop((stream, dead));
        open::open(Backend::Memory, &url, &name).await?
    } else {
        (stream, dead)
    };

    let handled = HandledLog::default();
    let count = || handled.lock().unwrap_or_else(PoisonError::into_inner).len();

    // The in-memory stream belongs to this process.
    let is_own = matches!(backend, Backend::Memory | Backend::Disk);
    let start = |_| Life::start(backend, &url, &name, &stream, &dead, &handled);
    let mut lives: Vec<Life> = (0..if is_own { 1 } else { 2 })
        .map(start)
        .collect::<Result<_, _>>()?;

    for round in 0..kills {
        let wanted = (round + 1) * PER_KILL * 3 / 4;
        wait("entries are handled", || count() >= wanted);
        lives.remove(0).kill();
        lives.push(start(0)?);
    }

    let poison: BTreeSet<usize> = (0..total).filter(|number| number % POISON == 0).collect();
    let seen = || {
        handled
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .iter()
            .map(|it| it.1)
            .collect::<BTreeSet<_>>()
    };

    wait("everything is handled", || seen().len() >= total - poison.len());
    // The next consumer moves the remaining ones to the dead letters.
    let dead = if backend == Backend::Disk {
        lives.drain(..).for_each(Life::kill);
        let (stream, dead) = open::open(backend, &url, &name).await?;

        lives.push(Life::start(
            Backend::Memory,
            &url,
            &name,
            &stream,
            &dead,
            &handled,
        )?);

        dead
    } else {
        dead
    };

    let doctor = Consumer::join(&dead, "doctor", Options::new()).await?;
    let mut buried = BTreeSet::new();
    while buried.len() < poison.len() {
        let letters = tokio::time::timeout(TIMEOUT, doctor.take(100)).await??;
        buried.extend(
            letters
                .iter()
                .filter_map(|letter| Some(read(letter.payload())?.1)),
        );

        doctor.ack_all(&letters);
    }

    assert_eq!(
        buried, poison,
        "poison, and nothing else, goes to the dead letters"
    );
    assert_eq!(seen().len(), total - poison.len());

    // Apart from repetitions, the entries of a key were handled in order.
    let mut known = BTreeSet::new();
    let mut firsts = BTreeMap::<usize, Vec<usize>>::new();
    for (key, number) in &*handled.lock().unwrap_or_else(PoisonError::into_inner) {
        if known.insert(*number) {
            firsts.entry(*key).or_default().push(*number);
        }
    }

    assert!(firsts.values().all(|numbers| numbers.is_sorted()), "{firsts:?}");
    drop((doctor, lives));
    open::remove(backend, &url, &name).await
}

fn wait(what: &str, condition: impl FnMut() -> bool) {
    tokio::task::block_in_place(|| eventually(TIMEOUT, what, condition));
}

/// A consumer: a process, or a task if the stream is in this process.
enum Life {
    Process(Child, Option<thread::JoinHandle<()>>),
    Task(Option<oneshot::Sender<()>>),
}

impl Life {
    fn start(
        backend: Backend,
        url: &str,
        name: &str,
        stream: &Arc<dyn streams::DynStream>,
        dead: &Arc<dyn streams::DynStream>,
        handled: &HandledLog,
    ) -> Result<Self, Failed> {
        let handled = Arc::clone(handled);
        if backend == Backend::Memory {
            let stream = Arc::clone(stream);
            let dead = Arc::clone(dead);
            let (kill, killed) = oneshot::channel();

            tokio::spawn(async move {
                let Ok(consumer) = Consumer::join(&stream, "g", options(dead)).await else {
                    return;
                };

                let note = |it| handled.lock().unwrap_or_else(PoisonError::into_inner).push(it);
                tokio::select! {
                    _ = consume(&consumer, note) => {}
                    _ = killed => consumer.abandon(),
                }
            });

            return Ok(Self::Task(Some(kill)));
        }

        let task = format!("{backend} {url} {name}");
        let mut child = Command::new(env::current_exe()?)
            .env(WORKER, task)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()?;

        let lines = child.stdout.take().map(BufReader::new);
        let reader = thread::spawn(move || {
            for line in lines.into_iter().flat_map(BufRead::lines).map_while(Result::ok) {
                handled
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .extend(read(line.as_bytes()));
            }
        });

        Ok(Self::Process(child, Some(reader)))
    }

    /// Returns once all of its output is read.
    fn kill(self) {
        drop(self);
    }
}

/// Kills the process at the end of the test.
impl Drop for Life {
    fn drop(&mut self) {
        match self {
            Self::Process(child, reader) => {
                let _ = child.kill().and_then(|()| child.wait());
                let _ = reader.take().map(thread::JoinHandle::join);
            }
            Self::Task(kill) => _ = kill.take().map(|kill| kill.send(())),
        }
    }
}

/// Parses the key and the number.
fn read(payload: &[u8]) -> Option<(usize, usize)> {
    let (key, number) = str::from_utf8(payload).ok()?.split_once(' ')?;
    Some((key.parse().ok()?, number.parse().ok()?))
}

fn options(dead: Arc<dyn streams::DynStream>) -> Options {
    let backoff = Backoff::times(5)
        .first(Duration::from_millis(2))
        .max_delay(Duration::from_millis(10));
    Options::new()
        .retry(backoff)
        .lease(Duration::from_secs(1))
        .dead_letters(dead)
}

/// Handles entries until the process is killed.
async fn consume(consumer: &Consumer, mut note: impl FnMut((usize, usize))) -> streams::Result<()> {
    loop {
        for delivery in consumer.take(16).await? {
            match read(delivery.payload()) {
                Some((_, number)) if number % POISON == 0 => _ = consumer.fail(&delivery, "poison"),
                Some(it) => {
                    note(it);
                    consumer.ack(&delivery);
                }
                None => {}
            }
        }
    }
}

/// Runs a consumer if this process is a child of the test.
pub(crate) fn child() -> Option<ExitCode> {
    env::var(WORKER).ok().map(|task| work(&task))
}

fn work(task: &str) -> ExitCode {
    let [backend, url, name] = task.split(' ').collect::<Vec<_>>()[..] else {
        return ExitCode::FAILURE;
    };

    let work = async {
        let backend = backend.parse::<Backend>()?;
        let (stream, dead) = open::open(backend, url, name).await?;
        let consumer = Consumer::join(&stream, "g", options(dead)).await?;

        let note = |(key, number)| {
            // The reader may have ended.
            let _ = writeln!(std::io::stdout(), "{key} {number}");
        };

        consume(&consumer, note).await?;
        Ok::<(), Failed>(())
    };

    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build();

    match runtime.map(|runtime| runtime.block_on(work)) {
        Ok(Ok(())) => ExitCode::SUCCESS,
        _ => ExitCode::FAILURE,
    }
}
