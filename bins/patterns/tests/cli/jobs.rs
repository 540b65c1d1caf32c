//! `patterns jobs`, as a load test and as an operator's tool, and `patterns streams list`.

use std::{
    fmt::Display,
    fs,
    process::Stdio,
    time::{Duration, SystemTime},
};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use streams::{
    __private::Queue,
    Backend, Consumer, Delivery, HandlerError, Options, Record, Stream,
    jobs::{Job, JobId, Jobs},
};
use testkit::{Backend as Server, Failed, Scratch, Trials, on_storages, tests, unique};
use tokio::time::{interval, timeout};

use crate::PATTERNS;

/// The time from 1970 to 2100-01-01.
const UNTIL_2100: Duration = Duration::from_hours(47_482 * 24);
/// Clears the screen of a terminal.
const CLEAR: &str = "\u{1b}[2J";

#[derive(Serialize, Deserialize)]
struct Remind(u64);

impl Job for Remind {
    const KIND: &str = "remind";
}

/// The jobs that a service has left: two dead ones, a waiting one, and one that is scheduled for 2100.
struct Shop {
    storage: String,
    kind: String,
    dead: [JobId; 2],
    waiting: JobId,
    scheduled: JobId,
}

pub(crate) fn trials() -> Trials {
    let storages = [
        (Server::Disk, true),
        (Server::Redis, true),
        (Server::RedisCluster, true),
        (Server::Postgres, cfg!(feature = "postgres")),
    ];
    let on_disk = [(Server::Disk, true)];
    let on_kafka = [(Server::Kafka, cfg!(feature = "kafka"))];
    let mut trials = Trials::default();

    let scenario = async |storage: &str| run_all_sorts_of_jobs(storage).await;
    let name = "a_run_keeps_the_guarantees_and_removes_its_jobs";
    trials.add("load", on_storages(name, &storages, scenario).into());

    let scenario = async |url: &str| {
        assert_guarantees(&format!("--backend '{url}' --workers 2"));
        PATTERNS.refuses(
            &format!("jobs --backend '{url}' list"),
            1,
            "use `patterns streams`",
        );
        Ok(())
    };
    let name = "a_run_on_kafka_has_plain_and_ordered_jobs";
    trials.add("plain", on_storages(name, &on_kafka, scenario).into());

    let scenario = async |storage: &str| {
        let shop = Shop::create(storage, &unique("shop")).await?;
        list_and_show(&shop)?;
        change(&shop)?;
        refuse_a_misspelt_kind(&shop);
        shop.remove().await
    };
    let name = "an_operator_lists_and_changes_jobs";
    trials.add("operator", on_storages(name, &storages, scenario).into());

    // Other tests create and remove kinds and streams on the shared servers.
    let scenario = async |directory: &str| list_kinds(directory).await;
    let name = "an_operator_lists_all_kinds_whatever_their_names";
    trials.add("kinds", on_storages(name, &on_disk, scenario).into());

    let scenario = async |directory: &str| list_streams(directory).await;
    let name = "an_operator_lists_all_streams_and_the_times_of_dead_letters";
    trials.add("list", on_storages(name, &on_disk, scenario).into());

    let flags = tests![
        a_full_backlog_holds_up_the_producers,
        mistakes_in_the_flags_are_refused_and_create_nothing,
    ];
    trials.add("flags", flags.into());
    trials
}

async fn run_all_sorts_of_jobs(storage: &str) -> Result<(), Failed> {
    let mix = "--tenants 3 --priorities 3 --long 5% --long-work 20ms";
    let process = assert_guarantees(&format!("--backend '{storage}' {mix}"));

    let backend = Backend::open(storage).await?;
    let kinds = Queue::names(&backend).await?;
    let is_left = |kind: &String| kind.ends_with(&format!("-{process:x}.work"));
    assert!(!kinds.iter().any(is_left), "{kinds:?}");
    Ok(backend.close().await?)
}

/// Runs a load test with many ordered and failing jobs, and returns the id of its process.
fn assert_guarantees(flags: &str) -> u32 {
    let scratch = Scratch::new().unwrap();
    let path = scratch.path().join("report.json");
    let load = "-n 300 -c 8 --ordered 50% --keys 10 --work 2ms --failing 10% --quiet";

    let mut command = PATTERNS.command(&format!("jobs {flags} {load} --json '{}'", path.display()));
    let process = command
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let id = process.id();
    let output = process.wait_with_output().unwrap();
    assert!(output.status.success(), "{output:?}");

    let report: bench::Report = serde_json::from_slice(&fs::read(path).unwrap()).unwrap();
    assert_eq!(report.completed.count, 300);
    assert_eq!(report.invariants.iter().filter(|check| check.held).count(), 5);
    id
}

fn a_full_backlog_holds_up_the_producers() {
    let (code, report, _) = PATTERNS.report("jobs -n 10 -c 10 --backlog 1 --work 20ms");
    assert_eq!(code, 0);
    assert!(report["completed"]["elapsed_s"].as_f64().unwrap() >= 0.2);
}

fn mistakes_in_the_flags_are_refused_and_create_nothing() {
    let scratch = Scratch::new().unwrap();
    let missing = scratch.path().join("missing");

    for (flags, reason) in [
        ("--backend kafka --tenants 2", "do not go with Kafka"),
        ("--backend kafka --priorities 2", "do not go with Kafka"),
        ("--backend kafka --delayed 1%", "do not go with Kafka"),
        ("--priorities 10", "use 2 to 9"),
        ("--work 1h", "at most 240s"),
        ("list", "name the directory or the server"),
        ("list --state dead", "<KIND>"),
        ("list shop.remind --state late", "`scheduled`, `waiting`"),
        ("show shop.remind first", "is a number"),
        ("cancel shop.remind", "<ID>"),
        ("discard shop.remind", "<ID>"),
        ("retry shop.remind 7 --all", "cannot be used with"),
        ("--slots 2 list", "--slots cannot come before"),
        (
            &format!("--backend '{}' list", missing.display()),
            "there is no directory",
        ),
    ] {
        PATTERNS.refuses(&format!("jobs {flags}"), 2, reason);
    }
    assert!(!missing.exists());
}

fn list_and_show(shop: &Shop) -> Result<(), Failed> {
    let Shop {
        dead: [first, second],
        waiting,
        scheduled,
        ..
    } = shop;
    assert_eq!(shop.ids("")?, [*second, *first, *waiting, *scheduled]);
    assert_eq!(shop.ids("--state dead")?, [*second, *first]);
    assert_eq!(shop.ids("--state running")?, []);
    assert!(shop.run("list", "--limit 3").ends_with("raise --limit.\n"));
    assert!(!shop.run("list", "--limit 4").contains("--limit"));

    let expected = format!(
        "ID STATE DUE ATTEMPTS KEY PAYLOAD ERROR {scheduled} scheduled 2100-01-01T00:00:00Z 0 trial [2J 4 -"
    );
    assert_eq!(words(&shop.run("list", "--state scheduled")), expected);

    let text = words(&shop.run("show", first));
    for part in [
        "state dead attempts 1 priority 2 key - tenant acme",
        "payload 1",
        "no mailbox [2J",
    ] {
        assert!(text.contains(part), "{text}");
    }

    let job: Value = serde_json::from_str(&shop.run("show", format!("{scheduled} --json")))?;
    assert_eq!(job["key"], format!("trial{CLEAR}"));
    assert_eq!(job["due_at"], "2100-01-01T00:00:00.000Z");
    assert_eq!((&job["payload"], &job["started_at"]), (&json!(4), &Value::Null));
    Ok(())
}

fn change(shop: &Shop) -> Result<(), Failed> {
    let Shop {
        dead: [first, second],
        waiting,
        scheduled,
        kind,
        ..
    } = shop;

    // A job in the wrong state is named, and does not keep the others from being changed.
    let partly = shop.command("discard", format!("{waiting} {first} {first}"));
    PATTERNS.refuses(
        &partly,
        1,
        &format!("discarded: 1 of 2; job {waiting} is waiting"),
    );
    for action in ["show", "cancel", "retry"] {
        PATTERNS.refuses(
            &shop.command(action, first),
            1,
            &format!("there is no job {first}"),
        );
    }

    assert_eq!(
        shop.run("cancel", format!("{waiting} {scheduled}")),
        "cancelled: 2\n"
    );
    assert_eq!(shop.run("retry", "--all"), "retried: 1\n");
    assert_eq!(shop.ids("--state waiting")?, [*second]);
    assert_eq!(shop.run("discard", "--all"), "discarded: 0\n");
    assert_eq!(shop.run("retry", scheduled), "retried: 1\n");
    assert_eq!(shop.ids("--state cancelled")?, [*waiting]);
    assert_eq!(shop.ids("--state scheduled")?, [*scheduled]);

    assert_eq!(shop.run("pause", ""), format!("paused: {kind}\n"));
    assert_eq!(shop.run("resume", ""), format!("resumed: {kind}\n"));
    Ok(())
}

fn refuse_a_misspelt_kind(shop: &Shop) {
    // No call may create the kind for the next.
    for (action, id) in [("pause", ""), ("list", ""), ("retry", "--all"), ("show", "1")] {
        let command = shop.command(action, id).replace(".remind", ".remnid");
        PATTERNS.refuses(&command, 1, "there is no kind of job");
    }
}

async fn list_kinds(directory: &str) -> Result<(), Failed> {
    let command = |arguments: &str| format!("jobs --backend '{directory}' {arguments}");
    let run = |arguments: &str| succeeds(&command(arguments));
    assert_eq!(run("list"), "KIND  SCHEDULED  WAITING  RUNNING  DEAD  PAUSED\n");

    Shop::create(directory, "shop").await?;
    run("pause shop.remind");
    let expected = "KIND         SCHEDULED  WAITING  RUNNING  DEAD  PAUSED\n\
                    shop.remind  1          1        0        2     yes\n";
    assert_eq!(run("list"), expected);
    PATTERNS.refuses(&command("list remind"), 1, r#"among ["shop.remind"]"#);

    run("resume shop.remind");
    assert_eq!(run("discard shop.remind --all"), "discarded: 2\n");
    let counts = json!({ "kind": "shop.remind", "scheduled": 1, "waiting": 1, "running": 0, "dead": 0, "paused": false });
    assert_eq!(parse_lines(&run("list --json"))?, [counts]);

    // This name is stored as a substitute, and both find the jobs.
    let other = Shop::create(directory, "my shop {eu}").await?;
    let kinds = parse_lines(&run("list --json"))?;
    assert_eq!((kinds.len(), &kinds[1]["dead"]), (2, &json!(2)));
    let substitute = kinds[1]["kind"].as_str().unwrap();
    assert_ne!(substitute, other.kind);
    assert_eq!(run(&format!("retry {substitute} --all")), "retried: 2\n");
    assert_eq!(other.ids("--state waiting")?.len(), 3);
    Ok(())
}

async fn list_streams(directory: &str) -> Result<(), Failed> {
    let run = |arguments: &str| succeeds(&format!("streams --backend '{directory}' {arguments}"));
    assert_eq!(run("list"), "STREAM  WAITING  DEAD\n");

    let before = Timestamp::now().as_millisecond();
    reject_one_of_three_orders(directory).await?;
    let after = Timestamp::now().as_millisecond();

    assert_eq!(run("list"), "STREAM  WAITING  DEAD\norders  2        1\n");
    assert_eq!(
        parse_lines(&run("list --json"))?,
        [json!({ "stream": "orders", "waiting": 2, "dead": 1 })]
    );

    let letter: Value = serde_json::from_str(&run("dead orders --json"))?;
    let time: Timestamp = letter["time"].as_str().unwrap().parse()?;
    assert!((before..=after).contains(&time.as_millisecond()), "{letter}");
    assert!(run("dead orders").contains(&format!("{time:.0}")));
    Ok(())
}

impl Shop {
    async fn create(storage: &str, name: &str) -> Result<Self, Failed> {
        let backend = Backend::open(storage).await?.unchecked();
        let jobs = Jobs::open(&backend, name).await?;

        let mut dead = [JobId::from(0); 2];
        for (count, id) in (1..).zip(&mut dead) {
            *id = jobs.push(&Remind(count)).priority(2).fair_by("acme").await?;
            let has_died = async {
                let mut ticks = interval(Duration::from_millis(10));
                while jobs.counts::<Remind>().await.unwrap().dead < count {
                    ticks.tick().await;
                }
            };
            let fail =
                async |_: Remind, _: Delivery| Err(HandlerError::permanent(format!("no mailbox{CLEAR}")));
            timeout(
                Duration::from_secs(60),
                jobs.worker().on(fail).run_until(has_died),
            )
            .await??;
        }

        let waiting = jobs.push(&Remind(3)).await?;
        let trial = jobs.push(&Remind(4)).unique(format!("trial{CLEAR}"));
        let scheduled = trial.at(SystemTime::UNIX_EPOCH + UNTIL_2100).await?;

        drop(jobs);
        backend.close().await?;
        Ok(Self {
            storage: storage.to_owned(),
            kind: format!("{name}.remind"),
            dead,
            waiting,
            scheduled,
        })
    }

    fn command(&self, action: &str, rest: impl Display) -> String {
        format!(
            "jobs --backend '{}' {action} '{}' {rest}",
            self.storage, self.kind
        )
    }

    #[track_caller]
    fn run(&self, action: &str, rest: impl Display) -> String {
        succeeds(&self.command(action, rest))
    }

    /// The ids that `list` prints with these flags.
    fn ids(&self, flags: &str) -> serde_json::Result<Vec<JobId>> {
        let jobs = parse_lines(&self.run("list", format!("{flags} --json")))?;
        jobs.iter().map(|job| JobId::deserialize(&job["id"])).collect()
    }

    async fn remove(self) -> Result<(), Failed> {
        let backend = Backend::open(&self.storage).await?;
        Queue::open(&backend, &self.kind).await?.remove().await?;
        Ok(backend.close().await?)
    }
}

async fn reject_one_of_three_orders(storage: &str) -> Result<(), Failed> {
    let backend = Backend::open(storage).await?;
    let orders = streams::open(&backend, "orders").await?;
    for _ in 0..3 {
        orders.append_one(Record::new("paid")).await?;
    }

    let mails = Consumer::join(&orders, "mails", Options::new()).await?;
    mails.reject(&mails.take(1).await?.remove(0), "no mailbox");
    mails.close().await?;

    drop((mails, orders));
    Ok(backend.close().await?)
}

#[track_caller]
fn succeeds(command: &str) -> String {
    let ended = PATTERNS.run(command);
    assert_eq!(ended.code, Some(0), "{command}: {}", ended.stderr);
    assert!(!ended.stdout.contains('\u{1b}'), "{ended:?}");
    ended.stdout
}

fn parse_lines(text: &str) -> serde_json::Result<Vec<Value>> {
    text.lines().map(serde_json::from_str).collect()
}

/// The text with single spaces between its words.
fn words(text: &str) -> String {
    Vec::from_iter(text.split_whitespace()).join(" ")
}
