//! `patterns streams peek`, `purge` and `remove-group`, on every storage that another process can open.

use std::{assert_matches, time::Duration};

use serde_json::{Value, json};
use streams::{Backend, Backoff, Consumer, Options, Record, Stream};
use testkit::{Backend as Server, Ended, Failed, Trials, on_storages, tests, unique};

use crate::PATTERNS;

/// Clears the screen in two ways, and reverses the text after it.
const ESCAPES: &str = "\u{1b}[2J\u{9b}2J\u{202e}";

pub(crate) fn trials() -> Trials {
    let storages = [
        (Server::Disk, true),
        (Server::Redis, true),
        (Server::Kafka, cfg!(feature = "kafka")),
        (Server::Postgres, cfg!(feature = "postgres")),
    ];
    let scenario = async |storage: &str| peek_and_purge(storage).await;

    let mut trials = Trials::from(tests![the_examples_in_the_help_fit_80_columns]);
    trials.add(
        "storages",
        on_storages("an_operator_peeks_at_a_queue_and_purges_it", &storages, scenario).into(),
    );
    let scenario = async |storage: &str| lists_at_their_limits(storage).await;
    let name = "a_list_says_so_only_if_it_is_incomplete";
    trials.add(
        "limits",
        on_storages(name, &[(Server::Disk, true)], scenario).into(),
    );
    #[cfg(feature = "postgres")]
    {
        let scenario = async |url: &str| purge_beside_a_transaction(url).await;
        let name = "a_purge_fails_while_a_transaction_holds_old_records";
        trials.add(
            "locks",
            on_storages(name, &[(Server::Postgres, true)], scenario).into(),
        );
    }
    trials
}

fn the_examples_in_the_help_fit_80_columns() {
    let mut command = PATTERNS.command("streams --help");
    let output = command.env("COLUMNS", "200").output().unwrap();
    let help = String::from_utf8(output.stdout).unwrap();

    let (_, rest) = help.split_once("Examples:\n").unwrap();
    let (examples, _) = rest.split_once("Exit codes").unwrap();
    assert!(
        examples.contains(" peek ") && examples.contains(" purge "),
        "{help}"
    );
    assert!(examples.lines().all(|line| line.len() <= 80), "{help}");
}

async fn peek_and_purge(storage: &str) -> Result<(), Failed> {
    let name = unique("queue");
    fill(storage, &name).await?;

    let command = |arguments: &str| format!("streams --backend '{storage}' {arguments}");
    let run = |arguments: &str| {
        let ended = PATTERNS.run(&command(arguments));
        assert_eq!(ended.code, Some(0), "{arguments}: {}", ended.stderr);
        assert!(
            !ended.stdout.contains(['\u{1b}', '\u{9b}', '\u{202e}']),
            "{ended:?}"
        );
        ended.stdout
    };

    let table = run(&format!("peek {name} --group workers --limit 1"));
    let lines: Vec<Vec<_>> = table
        .lines()
        .map(|line| line.split_whitespace().collect())
        .collect();
    assert_eq!(lines[0], ["ID", "ATTEMPTS", "RETRY", "IN", "KEY", "PAYLOAD"]);
    assert_matches!(
        lines[1][..],
        [_, "1", _, "s", "ann", "[2J", "2J", "failed", ..],
        "{table}"
    );
    assert!(
        table.len() < 400 && table.ends_with("raise --limit.\n"),
        "{table}"
    );

    let listed = run(&format!("peek {name} --group workers --json"));
    let listed: Vec<Value> = listed
        .lines()
        .map(serde_json::from_str)
        .collect::<Result<_, _>>()?;
    let [failed, fresh] = &listed[..] else {
        panic!("{listed:?}")
    };
    assert_eq!(
        (&failed["key"], &failed["attempts"]),
        (&json!(format!("ann{ESCAPES}")), &json!(1))
    );
    assert!(failed["retry_in_seconds"].as_f64() > Some(1_800.0), "{failed}");
    assert_eq!(
        (&fresh["payload"], &fresh["retry_in_seconds"]),
        (&json!([255, 0]), &Value::Null)
    );

    assert_eq!(run(&format!("peek {name} --json")).lines().count(), 3);

    for action in ["peek", "purge", "remove-group", "blocked"] {
        let reason = "has no group wrokers, only audit, workers";
        refuses(&command(&format!("{action} {name} --group wrokers")), reason);
        refuses(
            &command(&format!("{action} {name}x --group workers")),
            "there is no stream",
        );
    }

    assert_eq!(run(&format!("purge {name} --group workers")), "discarded: 2\n");
    assert_eq!(
        run(&format!("groups {name}")),
        "GROUP    LAG  CONSUMERS\naudit    3    0\nworkers  0    0\n"
    );

    assert_eq!(
        run(&format!("remove-group {name} --group audit")),
        "removed: audit\n"
    );
    assert!(!run(&format!("groups {name}")).contains("audit"));

    // A new worker gets only new records. While it runs, nobody can purge its group, or open its directory.
    let jobs = streams::open(&Backend::open(storage).await?, &name).await?;
    jobs.append_one(job("new")).await?;
    let worker = Consumer::join(&jobs, "workers", Options::new().lease(Duration::from_secs(60))).await?;
    let running = worker.take(1).await?.remove(0);
    assert_eq!(running.payload(), "new");

    if jobs.capability().shared {
        for action in ["purge", "remove-group"] {
            let command = command(&format!("{action} {name} --group workers"));
            tokio::task::spawn_blocking(move || refuses(&command, "has consumers")).await?;
        }
        assert_eq!(jobs.waiting("workers").await?, 1);
    }

    worker.ack(&running);
    Ok(worker.close().await?)
}

async fn lists_at_their_limits(directory: &str) -> Result<(), Failed> {
    let backend = Backend::open(directory).await?;
    let jobs = streams::open(&backend, "jobs").await?;
    let dead = streams::open(&backend, "jobs.dead").await?;

    // Two records become dead letters, and two block their keys.
    let worker = Consumer::join(&jobs, "workers", Options::new().dead_letters(dead)).await?;
    for key in ["a", "b", "c", "d"] {
        jobs.append_one(Record::new("job").with_key(key)).await?;
        let delivery = worker.take(1).await?.remove(0);
        if key < "c" {
            worker.reject(&delivery, "bad");
        } else {
            worker.retry_after(&delivery, Duration::from_hours(1));
        }
        worker.flush().await?;
    }
    worker.close().await?;

    let large = streams::open(&backend, "large").await?;
    for payload in [vec![b'x'; 16 << 20], vec![b'y']] {
        large.append_one(Record::new(payload)).await?;
    }
    drop((worker, jobs, large));
    backend.close().await?;

    let run = |arguments: &str| {
        let Ended { code, stdout, stderr } =
            PATTERNS.run(&format!("streams --backend '{directory}' {arguments}"));
        assert_eq!(code, Some(0), "{arguments}: {stderr}");
        (stdout.lines().count(), stderr)
    };
    for list in [
        "peek jobs --group workers",
        "peek jobs",
        "blocked jobs --group workers",
        "dead jobs",
    ] {
        let note = "There are more: raise --limit.\n";
        assert_eq!(
            run(&format!("{list} --json --limit 1")),
            (1, note.to_owned()),
            "{list}"
        );
        for limit in [2, 3] {
            assert_eq!(
                run(&format!("{list} --json --limit {limit}")),
                (2, String::new()),
                "{list}"
            );
        }
    }

    let (lines, warning) = run("peek large");
    assert!(
        lines == 2 && warning.contains("maximum size"),
        "{lines}: {warning}"
    );
    Ok(())
}

#[cfg(feature = "postgres")]
async fn purge_beside_a_transaction(url: &str) -> Result<(), Failed> {
    let postgres = backends::Postgres::connect(&backends::Config::parse(url)?).await?;
    let name = unique("queue");
    let jobs = streams::PostgresStream::open_with_partitions(postgres.clone(), &name, 1).await?;
    jobs.create_group_at_end("workers").await?;
    let append = format!("SELECT patterns.stream_append1('{name}', NULL, 'old')");
    postgres.query("append", &append, &[]).await?;

    let mut connection = postgres.connection().await?;
    let tx = connection.transaction().await?;
    jobs.append_in(&tx, &[job("in progress")]).await?;

    let purge = format!("streams --backend '{url}' purge {name} --group workers");
    refuses(&purge, "a transaction was appending");
    tx.commit().await?;

    assert_eq!(PATTERNS.run(&purge).stdout, "discarded: 2\n");
    assert_eq!(jobs.waiting("workers").await?, 0);
    Ok(jobs.remove().await?)
}

/// Asserts that the command fails with one line that contains `reason`. It may also warn of the server's settings,
/// for example of a Redis without an append-only file.
#[track_caller]
fn refuses(command: &str, reason: &str) {
    let ended = PATTERNS.run(command);
    let is_error = |line: &&str| !line.starts_with("warning: ");
    let errors: Vec<_> = ended.stderr.lines().filter(is_error).collect();

    assert_eq!(
        (ended.code, &*ended.stdout),
        (Some(1), ""),
        "{command}: {ended:?}"
    );
    assert_matches!(errors[..], [error] if error.contains(reason),
        "{command}: {ended:?}");
}

fn job(payload: impl Into<Vec<u8>>) -> Record {
    Record::new(payload.into()).with_key(format!("ann{ESCAPES}"))
}

/// Leaves three records for `audit`. Of these, `workers` has handled the first and failed the second.
async fn fill(storage: &str, name: &str) -> Result<(), Failed> {
    let backend = Backend::open(storage).await?;
    let jobs = streams::open(&backend, name).await?;
    jobs.create_group_at_end("audit").await?;
    for record in [
        job("handled"),
        job(format!("failed {}", "x".repeat(1_000))),
        job([255, 0]),
    ] {
        jobs.append_one(record).await?;
    }

    let hour = Duration::from_hours(1);
    let worker = Consumer::join(
        &jobs,
        "workers",
        Options::new().retry(Backoff::times(100).first(hour).max_delay(hour)),
    )
    .await?;
    worker.ack_all(&worker.take(1).await?);
    worker.fail(&worker.take(1).await?[0], "down");
    worker.close().await?;

    jobs.close().await?;
    Ok(backend.close().await?)
}
