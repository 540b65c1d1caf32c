//! `patterns streams list` and `scheduled`, and the times of dead letters.

use std::{
    assert_matches,
    time::{Duration, SystemTime},
};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use streams::{
    Backend, Consumer, Options, Record, Stream,
    jobs::{Job, Jobs, Schedule},
};
use testkit::{Backend as Server, Failed, Trials, on_storages, unique};
use tokio::time::{interval, timeout};

use crate::PATTERNS;

/// The time from 1970 to 2100-01-01.
const UNTIL_2100: Duration = Duration::from_hours(47_482 * 24);
const DAY: Duration = Duration::from_hours(24);

#[derive(Serialize, Deserialize)]
struct Remind(u64);

impl Job for Remind {
    const KIND: &str = "remind";
}

pub(crate) fn trials() -> Trials {
    let storages = [
        (Server::Disk, true),
        (Server::Redis, true),
        (Server::Postgres, cfg!(feature = "postgres")),
    ];
    let on_disk = [(Server::Disk, true)];
    let mut trials = Trials::default();

    let scenario = async |storage: &str| list_scheduled_jobs(storage).await;
    let name = "an_operator_lists_scheduled_jobs";
    trials.add("scheduled", on_storages(name, &storages, scenario).into());

    // Other tests create and remove streams on the shared servers.
    let scenario = async |directory: &str| list_streams(directory).await;
    let name = "an_operator_lists_all_streams_and_the_times_of_dead_letters";
    trials.add("list", on_storages(name, &on_disk, scenario).into());
    trials
}

async fn list_scheduled_jobs(storage: &str) -> Result<(), Failed> {
    let name = unique("shop");
    schedule_four_jobs(storage, &name).await?;
    let command = |flags: &str| format!("streams --backend '{storage}' scheduled {name}.remind {flags}");

    let table = succeeds(&command("--limit 3"));
    let rows: Vec<Vec<_>> = table
        .lines()
        .map(|row| row.split_whitespace().collect())
        .collect();
    assert_eq!(rows[0], ["DUE", "IN", "TYPE", "KEY", "PAYLOAD"]);
    assert_eq!(rows[1][2..], ["s", "ago", "unique", "overdue", "4"]);
    assert_matches!(
        rows[2][..],
        ["2100-01-01T00:00:00Z", _, "s", "repeated", _, "1"],
        "{table}"
    );
    assert_eq!(rows[3][2..], ["s", "unique", "trial", "[2J", "2"], "{table}");
    assert!(table.ends_with("raise --limit.\n"), "{table}");
    assert!(!succeeds(&command("--limit 4")).contains("--limit"));

    let lines = parse_lines(&succeeds(&command("--json")))?;
    let [overdue, _, trial, delayed] = &lines[..] else {
        panic!("{lines:?}")
    };
    assert!(overdue["due_in_seconds"].as_f64().unwrap() < 0.0, "{overdue}");
    assert!(delayed["due_in_seconds"].as_f64().unwrap() > 0.0, "{delayed}");
    assert_eq!(trial["key"], "trial\u{1b}[2J");
    assert_eq!(
        ["due", "type", "key", "payload"].map(|member| delayed[member].clone()),
        [
            json!("2100-01-03T00:00:00.000Z"),
            json!("delayed"),
            Value::Null,
            json!("3")
        ]
    );

    // The first call must not create the stream for the second.
    for _ in 0..2 {
        let misspelt = format!("streams --backend '{storage}' scheduled {name}.remnid");
        let ended = PATTERNS.run(&misspelt);
        assert_eq!(ended.code, Some(1), "{ended:?}");
        assert!(ended.stderr.contains("there is no stream"), "{ended:?}");
    }
    Ok(())
}

async fn list_streams(directory: &str) -> Result<(), Failed> {
    let run = |arguments: &str| succeeds(&format!("streams --backend '{directory}' {arguments}"));
    assert_eq!(run("list"), "STREAM  SCHEDULED  WAITING  DEAD\n");

    schedule_four_jobs(directory, "shop").await?;
    let before = Timestamp::now().as_millisecond();
    reject_one_of_three_orders(directory).await?;
    let after = Timestamp::now().as_millisecond();

    let expected = "STREAM       SCHEDULED  WAITING  DEAD\n\
                    orders       0          2        1\n\
                    shop.remind  3          1        0\n";
    assert_eq!(run("list"), expected);
    assert_eq!(
        parse_lines(&run("list --json"))?[1],
        json!({ "stream": "shop.remind", "scheduled": 3, "waiting": 1, "dead": 0 })
    );

    let letter: Value = serde_json::from_str(&run("dead orders --json"))?;
    let time: Timestamp = letter["time"].as_str().unwrap().parse()?;
    assert!((before..=after).contains(&time.as_millisecond()), "{letter}");
    assert!(run("dead orders").contains(&format!("{time:.0}")));
    Ok(())
}

/// Leaves one job that is overdue, and a repeated, a unique and a delayed one on the first three days of 2100.
async fn schedule_four_jobs(storage: &str, name: &str) -> Result<(), Failed> {
    let backend = Backend::open(storage).await?.unchecked();
    let jobs = Jobs::open(&backend, name).await?;

    let is_stored = async {
        let mut ticks = interval(Duration::from_millis(10));
        while jobs.counts::<Remind>().await.unwrap().scheduled == 0 {
            ticks.tick().await;
        }
    };
    let worker = jobs.worker().repeat(Schedule::every(UNTIL_2100), Remind(1));
    timeout(Duration::from_secs(60), worker.run_until(is_stored)).await??;

    let new_year = SystemTime::UNIX_EPOCH + UNTIL_2100;
    let trial = jobs.push(&Remind(2)).unique("trial\u{1b}[2J");
    trial.at(new_year + DAY).await?;
    jobs.push(&Remind(3)).at(new_year + 2 * DAY).await?;
    jobs.push(&Remind(4)).unique("overdue").await?;

    drop(jobs);
    Ok(backend.close().await?)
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
