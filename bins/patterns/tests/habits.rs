//! What all load tests have in common: short flags, `--backend`, advice and progress.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

use std::{
    fs,
    io::{BufRead, BufReader},
    process::{Child, ChildStderr, Stdio},
};

use rustix::process::{Pid, Signal, kill_process};
use testkit::{Binary, Scratch};

const PATTERNS: Binary = Binary::new(env!("CARGO_BIN_EXE_patterns"));

/// The load tests that can use a directory, with little data.
const ON_DISK: [&str; 6] = [
    "saga --customers 10 --items 10",
    "cqrs --accounts 10",
    "hinted-handoff --outages 0 --keys 100",
    "jobs",
    "url-shortener bench --work create",
    "notification bench --people 100",
];
const OTHERS: [&str; 8] = [
    "rate-limiter",
    "leaky-bucket",
    "circuit-breaker --fleet 3",
    "cache",
    "cache-filter",
    "pubsub",
    "leaderboard",
    "stock-exchange",
];

/// A load test with its own `TMPDIR`. It is killed when it is dropped.
struct LoadTest {
    process: Child,
    stderr: BufReader<ChildStderr>,
    temporary: Scratch,
}

impl LoadTest {
    fn start(flags: &str) -> Self {
        let temporary = Scratch::new().unwrap();
        let mut command = PATTERNS.command(flags);
        command.env("TMPDIR", temporary.path());

        let mut process = command
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let stderr = BufReader::new(process.stderr.take().unwrap());
        Self {
            process,
            stderr,
            temporary,
        }
    }

    fn lines(&mut self) -> impl Iterator<Item = String> {
        (&mut self.stderr).lines().map(Result::unwrap)
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.process), signal).unwrap();
    }

    fn exit_code(&mut self) -> Option<i32> {
        self.process.wait().unwrap().code()
    }

    fn directories(&self) -> usize {
        fs::read_dir(self.temporary.path()).unwrap().count()
    }
}

impl Drop for LoadTest {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[test]
fn every_load_test_has_the_short_flags() {
    for command in ON_DISK.into_iter().chain(OTHERS) {
        PATTERNS.refuses(&format!("{command} -n x"), 2, "for '--requests <");
        PATTERNS.refuses(&format!("{command} -c x"), 2, "for '--concurrency <");
        // The length of that run follows from its entries and its rate.
        if command != "leaky-bucket" {
            PATTERNS.refuses(&format!("{command} -z x"), 2, "for '--duration <");
        }
    }
}

#[test]
fn disk_is_listed_only_where_it_works() {
    for command in ["saga", "cqrs", "hinted-handoff", "jobs"] {
        PATTERNS.refuses(
            &format!("{command} --backend dsk"),
            2,
            "one of memory, disk, redis",
        );
    }
    PATTERNS.refuses("pubsub --backend disk", 2, "one of memory, redis");
}

#[test]
fn an_address_without_its_scheme_is_refused_and_neither_shown_nor_created() {
    let scratch = Scratch::new().unwrap();
    let commands = ON_DISK.into_iter().chain(OTHERS).chain(["saga list"]);

    for command in commands {
        for flags in [
            "--backend app:secret@host/shop",
            "--url app:secret@host/shop",
            "--backend secret@host",
        ] {
            // Without the colon, an operator's command looks for a directory of this name.
            if command == "saga list" && !flags.contains(':') {
                continue;
            }

            let mut command = PATTERNS.command(&format!("{command} {flags}"));
            let output = command.current_dir(scratch.path()).output().unwrap();
            let error = String::from_utf8(output.stderr).unwrap();
            assert_eq!(output.status.code(), Some(2), "{command:?}: {error}");
            assert!(
                error.contains("--") && !error.contains("secret"),
                "{command:?}: {error}"
            );
        }
    }
    assert_eq!(fs::read_dir(scratch.path()).unwrap().count(), 0);
}

#[test]
fn a_url_does_not_go_with_memory() {
    for command in ON_DISK.into_iter().chain(OTHERS) {
        let flags = format!("{command} --backend memory --url redis://127.0.0.1");
        PATTERNS.refuses(&flags, 2, "--backend URL");
    }
}

#[test]
fn the_backend_may_come_before_or_after_a_subcommand() {
    let scratch = Scratch::new().unwrap();
    let backend = format!("--backend {}", scratch.path().display());
    let links = scratch.path().join("links.csv");
    fs::write(&links, "keyword,url\nsale,https://example.com/sale\n").unwrap();

    for flags in [
        format!("saga {backend} --customers 10 --items 10 -n 10 -c 2"),
        format!("url-shortener {backend} import {}", links.display()),
    ] {
        let ended = PATTERNS.run(&flags);
        assert_eq!(ended.code, Some(0), "{ended:?}");
    }

    for (command, subcommand, expected) in [
        ("saga", "list", "10 sagas"),
        ("url-shortener", "export", "https://example.com/sale"),
        ("streams", "list --json", ""),
        ("jobs", "list", "PAUSED"),
        ("notification", "bench --people 100 -n 10", "on disk"),
    ] {
        for flags in [
            format!("{command} {backend} {subcommand}"),
            format!("{command} {subcommand} {backend}"),
        ] {
            let ended = PATTERNS.run(&flags);
            assert!(
                ended.code == Some(0) && ended.stdout.contains(expected),
                "{flags}: {ended:?}"
            );
        }
    }
}

#[test]
fn no_flag_before_a_subcommand_is_ignored() {
    for (flags, reason) in [
        ("saga --requests 5 list", "--requests cannot come before"),
        (
            "stock-exchange --url redis://127.0.0.1 serve",
            "--url cannot come before",
        ),
        (
            "stock-exchange --backend redis serve",
            "the journal of an exchange is a file",
        ),
        (
            "stock-exchange --backend redis bench",
            "the service has its own storage",
        ),
        (
            "leaderboard --backend redis bench",
            "the service has its own storage",
        ),
        (
            "leaderboard --backend memory: serve --data boards",
            "--data cannot be used with --backend",
        ),
        ("streams list", "--backend is missing"),
    ] {
        PATTERNS.refuses(flags, 2, reason);
    }
}

#[test]
fn the_temporary_directory_is_removed_after_a_run_and_after_an_error() {
    for command in ON_DISK {
        for (flags, code) in [("", 0), ("--virtual-time", 2)] {
            let mut run = LoadTest::start(&format!("{command} --backend disk -n 10 -c 2 {flags}"));
            let stderr: Vec<_> = run.lines().collect();
            assert_eq!(
                (run.exit_code(), run.directories()),
                (Some(code), 0),
                "{command}: {stderr:?}"
            );
        }
    }
}

#[test]
fn the_temporary_directory_is_removed_after_ctrl_c() {
    let runs =
        ON_DISK.map(|command| LoadTest::start(&format!("{command} --backend disk -n 10k -c 2 --rate 5")));

    for (command, mut run) in ON_DISK.into_iter().zip(runs) {
        assert!(run.lines().any(|line| line.contains(" left")), "{command}");
        assert_eq!(run.directories(), 1, "{command}");

        run.signal(Signal::INT);
        assert_eq!((run.exit_code(), run.directories()), (Some(130), 0), "{command}");
    }
}

#[test]
fn the_temporary_directory_is_removed_after_a_second_signal() {
    let mut run = LoadTest::start("cqrs --accounts 10 --backend disk -c 2 --rate 5");
    assert!(run.lines().any(|line| line.contains(" left")));

    // Two signals of the same kind may be delivered as one.
    run.signal(Signal::INT);
    run.signal(Signal::TERM);
    assert_eq!((run.exit_code(), run.directories()), (Some(130), 0));
}

#[test]
fn disk_keeps_a_named_directory_and_refuses_flags_for_servers() {
    let scratch = Scratch::new().unwrap();
    let folder = scratch.path().display();
    let ended = PATTERNS.run(&format!(
        "cqrs --accounts 10 -n 10 -c 2 --backend disk --folder {folder}"
    ));
    assert_eq!(ended.code, Some(0), "{ended:?}");
    assert_ne!(fs::read_dir(scratch.path()).unwrap().count(), 0);

    PATTERNS.refuses(
        "cqrs --backend disk --url redis://127.0.0.1",
        2,
        "--url goes only with the name of a server",
    );
    PATTERNS.refuses(
        "saga --backend disk --backend memory",
        2,
        "cannot be used multiple times",
    );
    PATTERNS.refuses("cqrs --backend disk --shards 2", 2, "--shards does not go with");
    PATTERNS.refuses("saga list --backend disk", 2, "name the directory or the server");
}

#[test]
fn only_a_long_run_of_the_default_length_gets_advice_and_only_once() {
    let runs =
        ["", "-n 10M", "-z 1h"].map(|length| LoadTest::start(&format!("bench noop --rate 10 {length}")));

    let advice = runs.map(|mut run| {
        let lines = run.lines().skip_while(|line| line.ends_with("unknown")).take(5);
        lines.filter(|line| line.contains("--duration 30s")).count()
    });
    assert_eq!(advice, [1, 0, 0]);
}

#[test]
fn slow_steps_are_announced_unless_the_run_is_quiet() {
    let mut warming_up = LoadTest::start("bench noop --rate 10 --warmup 60s -n 1");
    let mut draining = LoadTest::start("leaky-bucket --rate 1 --publishers 12");
    let mut quiet = LoadTest::start("bench noop --rate 10 --warmup 2s -n 1 --quiet");

    assert!(warming_up.lines().any(|line| line.starts_with("warming up")));
    assert!(draining.lines().any(|line| line.contains("backlog to drain")));
    assert_eq!(quiet.lines().next(), None);
}

#[test]
fn the_commands_of_the_scenarios_are_parsed() {
    let page = include_str!("../../../docs/go-flags.md");
    let rows: Vec<_> = page
        .lines()
        .filter_map(|line| line.split_once("| `patterns "))
        .collect();
    assert_eq!(rows.len(), 15);

    for (_, row) in rows {
        let parts: Vec<_> = row.split('`').collect();
        let single = parts[0];
        let clustered = match parts[2] {
            scheme @ "redis-cluster://" => single.replace("redis://", scheme),
            flags => format!("{single} {flags}"),
        };

        // Clap checks for conflicts after it has accepted each flag and value, so this one keeps a valid command
        // from running.
        for command in [single, &clustered] {
            let (conflict, refused) = if command.starts_with("leaky-bucket") {
                ("--requests 1", "--publishers <N>")
            } else {
                ("--drop-late --virtual-time", "--drop-late")
            };
            PATTERNS.refuses(
                &format!("{command} {conflict}"),
                2,
                &format!("'{refused}' cannot be used with"),
            );
        }
    }
}
