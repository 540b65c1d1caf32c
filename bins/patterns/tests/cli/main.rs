//! The command `patterns` as a user meets it.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    net::TcpListener,
    os::unix::fs::symlink,
    process::{Command, ExitCode, Stdio},
    thread,
};

use anyhow::Context;
use streams::{Backend, Consumer, Delivery, Error, Options, Record, Stream};
use testkit::{Binary, Scratch, Trials, tests};

mod compare;
mod figures;
mod jobs;
mod logins;
mod nginx;
mod queues;
mod readmes;
mod reports;
mod screens;
mod stored;
mod sweeps;

const PATTERNS: Binary = Binary::new(env!("CARGO_BIN_EXE_patterns"));

fn main() -> ExitCode {
    let commands = tests![
        without_arguments_it_lists_what_there_is,
        every_binary_of_the_workspace_is_there,
        every_subcommand_has_the_help_of_its_binary_with_examples_to_paste,
        the_summary_of_every_command_fits_one_screen_and_the_help_has_everything,
        a_command_without_its_subcommand_prints_its_help,
        flags_exit_codes_and_reports_are_those_of_the_binaries,
        two_reports_cannot_go_to_one_file_by_any_path,
        json_on_standard_output_stands_alone_and_erases_nothing,
        json_on_standard_error_is_appended_to_a_log_once,
        a_failed_write_leaves_the_previous_report,
        a_file_is_written_although_another_output_fails,
        equal_requests_in_other_batches_do_not_differ,
        the_demonstration_shows_four_patterns_on_one_screen,
        ctrl_c_ends_the_demonstration_and_leaves_nothing,
        a_package_gets_completions_and_manual_pages,
        the_health_check_of_a_container_passes_only_if_the_service_says_ok,
        an_operator_lists_sends_back_and_deletes_dead_letters,
        an_operator_lists_and_drops_a_blocked_key,
        an_error_is_printed_without_its_retry_class,
        leaderboard_is_a_name_of_realtime_dashboard,
    ];

    let on_cql = tests![|test, url| test(url); the_two_cache_tests_can_share_a_keyspace]
        .on(
            testkit::Backend::Scylla,
            testkit::Test::setup_if(cfg!(feature = "scylla"), "scylla"),
        )
        .deadline(std::time::Duration::from_secs(300));

    let mut trials = Trials::default();
    trials.add("databases", on_cql.into());
    trials.add("commands", commands.into());
    trials.add("compare", compare::trials());
    trials.add("sweeps", sweeps::trials());
    trials.add("screens", screens::trials());
    trials.add("figures", figures::trials());
    trials.add("logins", logins::trials());
    trials.add("nginx", nginx::trials());
    trials.add("jobs", jobs::trials());
    trials.add("queues", queues::trials());
    trials.add("readmes", readmes::trials());
    trials.add("reports", reports::trials());
    trials.add("stored", stored::trials());
    trials.main()
}

/// The names of the subcommands that `patterns` lists.
fn names() -> Vec<String> {
    let ended = PATTERNS.run("");
    assert_eq!((ended.code, ended.stderr.as_str()), (Some(0), ""));

    subcommands_in(&ended.stdout)
}

fn subcommands_in(help: &str) -> Vec<String> {
    let list = help
        .split("\n\n")
        .find_map(|part| part.strip_prefix("Commands:\n"))
        .unwrap_or_default();

    let names = list.lines().filter(|line| !line.starts_with("   "));
    names
        .filter_map(|line| line.split_whitespace().next())
        .map(str::to_owned)
        .collect()
}

fn without_arguments_it_lists_what_there_is() {
    let names = names();
    for name in ["rate-limiter", "cache", "cache-filter", "pubsub", "bench"] {
        assert!(
            names.iter().any(|listed| listed == name),
            "{name} is not in {names:?}"
        );
    }

    assert!(!names.iter().any(|name| name == "generate"), "{names:?}");
}

/// The `patterns` command includes every binary of the workspace.
fn every_binary_of_the_workspace_is_there() {
    let names = names();
    let bins = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
    for entry in fs::read_dir(bins).unwrap() {
        let directory = entry.unwrap();
        let name = directory.file_name().into_string().unwrap();
        if directory.path().join("src/main.rs").is_file() && name != "patterns" {
            assert!(
                names.contains(&name),
                "{name} is not in the table of bins/patterns/src/programs.rs"
            );
        }
    }
}

fn every_subcommand_has_the_help_of_its_binary_with_examples_to_paste() {
    for name in names().iter().filter(|name| *name != "help") {
        let ended = PATTERNS.run(&format!("{name} --help"));
        assert_eq!(ended.code, Some(0), "{name}: {}", ended.stderr);

        assert!(
            ended.stdout.contains(&format!("Usage: patterns {name}")),
            "{}",
            ended.stdout
        );

        assert!(ended.stdout.contains("Exit codes: 0 ok"), "{}", ended.stdout);
        let examples = ended.stdout.split("Examples:\n").nth(1).unwrap_or_default();
        let bare = examples
            .lines()
            .find(|line| line.starts_with(&format!("  {name} ")));

        assert_eq!(bare, None, "{name}");
    }
}

fn the_summary_of_every_command_fits_one_screen_and_the_help_has_everything() {
    const MAX_LINES: usize = 35;

    let mut commands = vec![String::new()];
    while let Some(command) = commands.pop() {
        let [summary, help] = ["-h", "--help"].map(|flag| {
            let mut call = PATTERNS.command(&format!("{command} {flag}"));
            let output = call.env("COLUMNS", "100").output().unwrap();
            assert!(output.status.success(), "{command}: {output:?}");
            String::from_utf8(output.stdout).unwrap()
        });

        assert!(summary.lines().count() <= MAX_LINES, "{summary}");
        let mut flags = help.split_whitespace().filter(|word| word.starts_with("--"));
        let has_all_flags = flags.all(|flag| summary.contains(flag));
        assert!(has_all_flags || summary.contains("Use --help"), "{summary}");

        assert_eq!(
            summary.contains("  --db <"),
            help.contains("  --db <"),
            "{summary}"
        );
        // The summary leaves out `--url`, so it has to say that `--backend` takes one.
        if help.contains("  --backend <") && help.contains("  --url <") {
            let (_, rest) = summary.split_once("  --backend <").unwrap();
            let until_next_flag = |line: &&str| !line.trim_start().starts_with('-');
            let mut entry = rest.lines().take_while(until_next_flag);
            assert!(entry.any(|line| line.contains("URL")), "{summary}");
        }

        // Every load test has a flag for its length, and one that few people need.
        if help.contains("  --hgrm <") {
            assert!(
                summary.contains("  -n, --requests <") && !summary.contains("  --hgrm <"),
                "{summary}"
            );
        }
        assert_eq!(
            help.contains("  --hgrm <"),
            command != " compare" && help.contains("  -n, --requests <"),
            "{help}"
        );

        let subcommands = subcommands_in(&summary).into_iter().filter(|name| name != "help");
        commands.extend(subcommands.map(|name| format!("{command} {name}")));
    }
}

fn a_command_without_its_subcommand_prints_its_help() {
    for name in ["url-shortener", "notification", "bench", "streams"] {
        let ended = PATTERNS.run(name);
        assert_eq!(ended.code, Some(2), "{ended:?}");
        assert_eq!(ended.stderr, PATTERNS.run(&format!("{name} --help")).stdout);
    }
}

fn flags_exit_codes_and_reports_are_those_of_the_binaries() {
    let (code, report, _) = PATTERNS.report("rate-limiter --requests 10k --keys 100");
    assert_eq!(
        (code, report["summary"]["operations"].as_u64()),
        (0, Some(10_000))
    );

    let command = report["origin"]["command"].as_str().unwrap();
    assert!(
        command.starts_with("patterns rate-limiter --requests 10k"),
        "{command}"
    );

    assert_eq!(
        PATTERNS
            .run("rate-limiter --requests 10k --quiet --fail-on p50<1ns")
            .code,
        Some(3)
    );

    PATTERNS.refuses("rate-limiter --requests 0", 2, "at least 1");
    PATTERNS.refuses("rate-limiter --lease 8", 2, "patterns rate-limiter: ");
    PATTERNS.refuses("rate-limter", 2, "rate-limiter");
}

fn two_reports_cannot_go_to_one_file_by_any_path() {
    let scratch = Scratch::new().unwrap();
    let path = |name| scratch.path().join(name);
    fs::write(path("old"), "earlier report").unwrap();
    fs::hard_link(path("old"), path("hard-link")).unwrap();
    for (link, target) in [("to-old", "old"), ("to-new", "new"), ("here", ".")] {
        symlink(target, path(link)).unwrap();
    }

    let run = |command: &str, json: &str, report: &str| {
        let mut command =
            PATTERNS.command(&format!("{command} --requests 4 --json {json} --report {report}"));
        command.current_dir(scratch.path()).output().unwrap()
    };

    for command in ["bench noop", "leaky-bucket", "compare rate-limiter --only gcra"] {
        for (json, report) in [
            ("new", "./new"),
            ("new", "missing/../new"),
            ("new", "to-new"),
            ("missing/new", "here/missing/new"),
            ("old", "to-old"),
            ("old", "hard-link"),
        ] {
            let output = run(command, json, report);
            let stderr = String::from_utf8_lossy(&output.stderr);
            assert_eq!(output.status.code(), Some(2), "{command}, {report}: {stderr}");
            assert!(stderr.contains("--json and --report"), "{stderr}");
        }
    }

    assert_eq!(fs::read_to_string(path("old")).unwrap(), "earlier report");
    assert!(!path("new").exists() && !path("missing").exists());
    assert!(run("bench noop", "new", "missing/new").status.success());

    let report = path("new").display().to_string();
    PATTERNS.refuses(&format!("bench render {report} {report}"), 2, "would overwrite");
}

fn json_on_standard_output_stands_alone_and_erases_nothing() {
    const EARLIER: &str = "earlier line\n";
    let scratch = Scratch::new().unwrap();
    let log = scratch.path().join("log");

    for command in [
        "bench noop --json /dev/stdout",
        "bench noop --json -",
        "compare rate-limiter --only gcra --rounds 1 --json /dev/stdout",
        "compare rate-limiter --only gcra --rounds 1 --json -",
    ] {
        let line = format!("{command} --requests 4");
        let piped = PATTERNS.run(&line);
        serde_json::from_str::<serde_json::Value>(&piped.stdout).unwrap();
        assert!(piped.stderr.contains("p99"), "{}", piped.stderr);

        fs::write(&log, EARLIER).unwrap();
        let appending = fs::File::options().append(true).open(&log).unwrap();
        PATTERNS.command(&line).stdout(appending).output().unwrap();

        let content = fs::read_to_string(&log).unwrap();
        serde_json::from_str::<serde_json::Value>(content.strip_prefix(EARLIER).unwrap()).unwrap();

        // A reader that has ended, such as `head`, is no error.
        let (_, closed_pipe) = std::io::pipe().unwrap();
        let ended = PATTERNS.command(&line).stdout(closed_pipe).output().unwrap();
        assert!(ended.status.success(), "{ended:?}");
    }

    PATTERNS.refuses("bench noop --json - --hgrm /dev/stdout", 2, "cannot both go to");
}

fn json_on_standard_error_is_appended_to_a_log_once() {
    const EARLIER: &str = "earlier line\n";
    let scratch = Scratch::new().unwrap();
    let log = scratch.path().join("log");

    for command in [
        "bench noop",
        "compare rate-limiter cache-filter --only gcra,bloom --backend memory --rounds 1",
    ] {
        fs::write(&log, EARLIER).unwrap();
        let appending = fs::File::options().append(true).open(&log).unwrap();
        let line = format!("{command} --requests 5k --quiet --json /dev/stderr");
        let ended = PATTERNS.command(&line).stderr(appending).output().unwrap();

        let content = fs::read_to_string(&log).unwrap();
        assert!(ended.status.success(), "{content}");
        serde_json::from_str::<serde_json::Value>(content.strip_prefix(EARLIER).unwrap()).unwrap();
    }
}

fn a_failed_write_leaves_the_previous_report() {
    let scratch = Scratch::new().unwrap();
    let report = scratch.path().join("report.json");
    fs::write(&report, "earlier report").unwrap();

    // A limit on the size of files stands in for a full disk.
    let script = r#"trap '' XFSZ; ulimit -f 1; exec "$0" bench noop --requests 4 --json "$1""#;
    let ended = Command::new("sh")
        .args(["-c", script, env!("CARGO_BIN_EXE_patterns")])
        .arg(&report)
        .output()
        .unwrap();

    assert_eq!(ended.status.code(), Some(1), "{ended:?}");
    assert_eq!(fs::read_to_string(&report).unwrap(), "earlier report");
    assert_eq!(fs::read_dir(scratch.path()).unwrap().count(), 1);
}

fn a_file_is_written_although_another_output_fails() {
    let scratch = Scratch::new().unwrap();
    let directory = scratch.path().display();

    // A directory cannot be written as a file.
    let ended = PATTERNS.run(&format!(
        "bench noop --requests 4 --json {directory} --hgrm {directory}/latencies"
    ));
    assert_eq!(ended.code, Some(1), "{}", ended.stderr);
    assert!(scratch.path().join("latencies").is_file());
}

fn equal_requests_in_other_batches_do_not_differ() {
    let scratch = Scratch::new().unwrap();
    let runs = [(1_000, 1), (1_000, 64), (2_048, 64)];
    let [single, batched, longer] = runs.map(|(requests, batch)| {
        let path = format!("{}/{requests}-{batch}.json", scratch.path().display());
        let ended = PATTERNS.run(&format!(
            "cache --rows 100 --requests {requests} --batch {batch} --json {path}"
        ));
        assert_eq!(ended.code, Some(0), "{}", ended.stderr);
        path
    });

    let notes = PATTERNS.run(&format!("bench compare {single} {batched}")).stdout;
    assert!(
        notes.contains("batch differs") && !notes.contains("requests differs"),
        "{notes}"
    );

    let notes = PATTERNS.run(&format!("bench compare {single} {longer}")).stdout;
    assert!(notes.contains("requests differs: 1000 and 2048"), "{notes}");
}

fn leaderboard_is_a_name_of_realtime_dashboard() {
    let (code, report, _) = PATTERNS.report("leaderboard --requests 1k --participants 100");
    assert_eq!(
        (code, report["benchmark"].as_str()),
        (0, Some("realtime-dashboard"))
    );
}

fn the_demonstration_shows_four_patterns_on_one_screen() {
    let ended = PATTERNS.run("demo --short");
    assert_eq!(
        (ended.code, ended.stderr.as_str()),
        (Some(0), ""),
        "{}",
        ended.stdout
    );

    let lines: Vec<&str> = ended.stdout.lines().collect();
    assert!(
        lines.len() < 24 && lines.iter().all(|line| line.len() <= 80),
        "{}",
        ended.stdout
    );

    // The indented lines after a title are its wrapped result.
    let shown: Vec<String> = lines
        .split(|line| line.is_empty())
        .next()
        .unwrap()
        .chunk_by(|line, next| line.starts_with(' ') && next.starts_with(' '))
        .map(|lines| lines.concat().replace("   ", " "))
        .collect();

    assert_eq!(shown.len(), 8, "{}", ended.stdout);

    for (index, part) in shown.chunks(2).enumerate() {
        assert!(
            part[0].starts_with(&format!("{}. ", index + 1)),
            "{}",
            ended.stdout
        );
        assert!(part[1].chars().any(|c| c.is_ascii_digit()), "{}", ended.stdout);
    }

    // Only the cache without leases has stale entries.
    assert!(
        !shown[5].contains(": 0 when") && shown[5].ends_with("; 0 with leases"),
        "{}",
        ended.stdout
    );
}

fn ctrl_c_ends_the_demonstration_and_leaves_nothing() {
    let temporary = Scratch::new().unwrap();
    let mut demo = PATTERNS.command("demo");
    let mut demo = demo
        .env("TMPDIR", temporary.path())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut line = String::new();
    BufReader::new(demo.stdout.as_mut().unwrap())
        .read_line(&mut line)
        .unwrap();

    interrupt(demo.id());

    assert_eq!(demo.wait().unwrap().code(), Some(130));
    assert_eq!(fs::read_dir(temporary.path()).unwrap().count(), 0);
}

/// Sends the signal of Ctrl-C.
fn interrupt(pid: u32) {
    let status = Command::new("kill").args(["-INT", &pid.to_string()]).status();
    assert!(status.unwrap().success());
}

fn a_package_gets_completions_and_manual_pages() {
    let scratch = Scratch::new().unwrap();
    let directory = scratch.path();
    assert_eq!(
        PATTERNS.run(&format!("generate {}", directory.display())).code,
        Some(0)
    );

    for file in [
        "completions/patterns.bash",
        "completions/_patterns",
        "completions/patterns.fish",
        "man/patterns.1",
    ] {
        let text = fs::read_to_string(directory.join(file)).unwrap();
        assert!(text.contains("limiter"), "{file}");
    }

    assert!(directory.join("man/patterns-cache-filter.1").is_file());
    assert!(!directory.join("man/patterns-help.1").exists());
}

fn the_health_check_of_a_container_passes_only_if_the_service_says_ok() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());

    let responses = [
        "200 OK\r\n\r\nok",
        "503 Service Unavailable\r\n\r\nwaiting for the directory",
        "",
    ];

    let service = thread::spawn(move || {
        responses.map(|response| {
            let mut stream = listener.accept().unwrap().0;
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let request: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();

            if !response.is_empty() {
                write!(stream, "HTTP/1.1 {response}").unwrap();
            }
            request[0].clone()
        })
    });

    // An image may have no certificates, and the check needs none.
    let mut without_certificates = PATTERNS.command(&format!("health {url}"));
    without_certificates
        .env("SSL_CERT_FILE", "/dev/null")
        .env_remove("SSL_CERT_DIR");
    let output = without_certificates.output().unwrap();
    assert!(output.status.success(), "{output:?}");

    PATTERNS.refuses(&format!("health {url}/readyz"), 1, "waiting for the directory");
    PATTERNS.refuses(&format!("health {url}"), 1, &url);

    let requests = service.join().unwrap();
    assert_eq!(
        requests.map(|line| line.split(' ').nth(1).unwrap().to_owned()),
        ["/healthz", "/readyz", "/healthz"]
    );
    PATTERNS.refuses("health https://127.0.0.1/", 1, "http://");
}

/// Leaves a stream in a directory whose group `mails` has given up three records.
async fn write_dead_letters(directory: &str) -> anyhow::Result<()> {
    let backend = Backend::open(directory).await?;
    let orders = streams::open(&backend, "orders").await?;
    orders
        .append(
            ["ann", "bob", "cy"]
                .map(|name| Record::new("paid").with_key(name))
                .into(),
        )
        .await
        .all()?;

    Consumer::join(&orders, "billing", Options::new())
        .await?
        .close()
        .await?;

    let options = Options::new().dead_letters(streams::open(&backend, "orders.dead").await?);
    let mails = Consumer::join(&orders, "mails", options).await?;

    let stop = async {
        while mails.stats().dead < 3 {
            tokio::task::yield_now().await;
        }
    };

    let refuse =
        async |order: Delivery| Ok(Err(Error::permanent("no\nmailbox")).context(order.id().position.1)?);
    mails.process_until(stop, refuse).await?;
    Ok(())
}

fn an_operator_lists_sends_back_and_deletes_dead_letters() {
    let scratch = Scratch::new().unwrap();
    let directory = scratch.path().to_str().unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();

    runtime.block_on(write_dead_letters(directory)).unwrap();
    drop(runtime);

    let command = |arguments: &str| format!("streams --backend {directory} {arguments}");
    let run = |arguments: &str| {
        let ended = PATTERNS.run(&command(arguments));
        assert_eq!(ended.code, Some(0), "{arguments}: {}", ended.stderr);
        ended.stdout
    };

    assert_eq!(
        run("groups orders"),
        "GROUP    LAG  CONSUMERS\nbilling  3    0\nmails    0    0\n"
    );

    let listed = run("dead orders --limit 2");
    assert!(
        listed.contains("Z  mails  0/0-1  1         bob  1: no mailbox\nThere are more"),
        "{listed}"
    );

    PATTERNS.refuses(&command("drop orders"), 2, "--all");
    PATTERNS.refuses(&command("drop orders --id 7"), 2, "not an entry id");
    PATTERNS.refuses(&command("drop orders --id 0/0-7"), 1, "0 of 1");
    assert_eq!(run("drop orders --group billing"), "deleted: 0\n");
    assert_eq!(run("drop orders --id 0/0-0"), "deleted: 1\n");
    assert_eq!(run("redrive orders --reason 2:"), "sent back: 1\n");

    let left: serde_json::Value = serde_json::from_str(&run("dead orders --json")).unwrap();
    assert_eq!(
        (left["key"].as_str(), left["payload"].as_str()),
        (Some("bob"), Some("paid"))
    );
    let misspelt = PATTERNS.run(&command("redrive ordres --dead-letters orders.dead --all"));
    assert_eq!(misspelt.stdout, "sent back: 0\n", "{}", misspelt.stderr);
    assert_eq!(run("redrive orders --all"), "sent back: 1\n");
    assert!(run("groups orders").contains("mails    2"));

    // The first call must not create the stream for the second.
    for action in ["dead ordres", "groups ordres", "redrive ordres --all"] {
        let ended = PATTERNS.run(&command(action));
        assert_eq!(ended.code, Some(0), "{action}: {}", ended.stderr);
        assert_eq!(ended.stderr, "warning: there is no stream ordres\n", "{action}");
    }
}

fn an_operator_lists_and_drops_a_blocked_key() {
    let scratch = Scratch::new().unwrap();
    let directory = scratch.path().to_str().unwrap();

    // Appends a record of `ann`, postpones the next delivery for an hour, and returns its payload.
    let serve = |payload: &'static str| {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        runtime.block_on(async {
            let orders = streams::open(&Backend::open(directory).await?, "orders").await?;
            orders.append_one(Record::new(payload).with_key("ann")).await?;

            let mails = Consumer::join(&orders, "mails", Options::new()).await?;
            let delivery = mails.take(1).await?.remove(0);
            mails.retry_after(&delivery, std::time::Duration::from_hours(1));
            mails.close().await?;
            anyhow::Ok(delivery.payload().clone())
        })
    };
    let run = |arguments: &str| PATTERNS.run(&format!("streams --backend {directory} {arguments}"));

    assert_eq!(serve("paid").unwrap(), "paid");
    let listed = run("blocked orders --group mails").stdout;
    assert!(listed.contains("0/0-0") && listed.ends_with("ann\n"), "{listed}");
    assert!(
        run("blocked orders --group males")
            .stderr
            .contains("no group males")
    );

    assert_eq!(run("hurry orders --group mails --key ann").code, Some(0));
    assert_eq!(serve("shipped").unwrap(), "paid");
    assert_eq!(run("drop-key orders --group mails --key ann").code, Some(0));
    assert_eq!(serve("returned").unwrap(), "returned");
}

fn an_error_is_printed_without_its_retry_class() {
    let scratch = Scratch::new().unwrap();
    let directory = scratch.path().display();

    // An error of the kind `Invalid` has its class as its source.
    for command in [
        format!("streams --backend {directory} groups {}", "x".repeat(300)),
        "cache-filter --filter fuse8 --fpr 0.000001 --items 100 --requests 1".to_owned(),
    ] {
        let ended = PATTERNS.run(&command);
        assert_ne!(ended.code, Some(0), "{command}");
        assert!(
            ended.stderr.ends_with("(invalid)\n"),
            "{command}: {}",
            ended.stderr
        );
    }
}

fn the_two_cache_tests_can_share_a_keyspace(url: &str) {
    let flags =
        format!("--db scylla --db-url {url}/test_two_caches --requests 200 --concurrency 4 --writes 0%");

    // The number of rows chooses the table, so each command comes first once.
    for command in [
        "cache-filter --items 20",
        "cache --rows 20",
        "cache --rows 21",
        "cache-filter --items 21",
    ] {
        let ended = PATTERNS.run(&format!("{command} {flags}"));
        assert_eq!(ended.code, Some(0), "{command}: {ended:?}");
    }
}
