//! Tests the binary as a user sees it: exit codes, messages and reports.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

use std::{
    fs,
    net::TcpListener,
    process::{Command, ExitCode, Stdio},
    time::Duration,
};

use serde_json::{Value, json};
use testkit::{Backend, Binary, RedisServer, Scratch, Test, tests};

const BINARY: Binary = Binary::new(env!("CARGO_BIN_EXE_rate-limiter"));

/// The features that flags need, and whether this build has them.
const FEATURES: [(&str, bool); 4] = [
    ("redis", cfg!(feature = "redis")),
    ("scylla", cfg!(feature = "scylla")),
    ("postgres", cfg!(feature = "postgres")),
    ("replay", cfg!(feature = "replay")),
];

fn main() -> ExitCode {
    let suite = tests![
        what_makes_no_sense_is_refused_with_a_reason,
        a_run_reports_and_checks_every_admission,
        every_algorithm_keeps_its_bound,
        the_worst_burst_tells_the_algorithms_apart,
        the_table_shows_the_burst_that_each_algorithm_may_admit,
        a_command_line_in_the_style_of_go_runs,
        virtual_time_gives_the_same_outcome_at_any_concurrency,
        thresholds_and_rates_have_exit_codes,
        a_report_that_cannot_be_written_is_a_failure_that_names_the_file,
        a_reader_that_leaves_early_is_not_an_error,
        an_interrupted_run_gives_the_partial_report,
        an_interrupt_at_any_moment_is_not_lost,
        the_warm_up_counts_for_no_figure,
        the_default_build_has_no_driver_and_no_reader_of_traces,
        the_help_names_the_features_that_are_not_built_in,
    ];

    let replays = tests![|test, _| test();
        a_replay_refuses_the_flags_that_it_cannot_honour,
        a_trace_shows_whom_each_algorithm_would_have_denied,
        a_trace_shows_the_worst_burst_of_any_client,
        a_trace_weighs_requests_by_their_cost,
        a_window_is_compared_with_a_bucket_that_has_a_burst,
        keys_of_a_trace_stay_text,
        a_trace_from_a_load_balancer_gets_a_warning,
        a_quota_is_any_limit_of_the_library,
    ];
    let with_redis = tests![|test, _| test(); a_server_that_is_not_there_is_said_in_a_line];
    let without_features = tests![|test, _| test(); a_flag_that_is_not_built_in_names_its_feature];
    let lacks_features = |_: &Test| {
        if FEATURES.iter().any(|&(_, is_built_in)| is_built_in) {
            Err("a build without features")
        } else {
            Ok(())
        }
    };
    let needs_redis = || Test::setup_if(cfg!(feature = "redis"), "redis");

    let on_postgres = tests![|test, url| test(url); limits_in_postgres_are_checked_too];
    let on_cql = tests![|test, url| test(url); a_missing_keyspace_is_created_and_each_run_has_its_own_quotas];
    let on_redis = tests![|test, url| test(url); batches_on_redis_are_counted_as_decisions, late_replies_do_not_look_like_a_violation];
    let on_own_redis = tests![|test, program| test(program); a_full_server_fails_the_run, a_server_that_forgets_breaks_an_invariant];
    suite
        .and(replays.on(
            Backend::Memory,
            Test::setup_if(cfg!(feature = "replay"), "replay"),
        ))
        .and(with_redis.on(Backend::Memory, needs_redis()))
        .and(without_features.on(Backend::Memory, Test::setup().gated_by(lacks_features)))
        .and(on_own_redis.on_own_redis(needs_redis))
        .and(on_redis.on(Backend::Redis, needs_redis()))
        .and(on_postgres.on(
            Backend::Postgres,
            Test::setup_if(cfg!(feature = "postgres"), "postgres"),
        ))
        .and(on_cql.on(
            Backend::Scylla,
            Test::setup_if(cfg!(feature = "scylla"), "scylla"),
        ))
        .main()
}

fn what_makes_no_sense_is_refused_with_a_reason() {
    for (args, why) in [
        ("--quota 0/s", "zero tokens"),
        ("--quota -5/s", "write it like 100/s"),
        ("--quota '10/s burst 0'", "burst of zero"),
        ("--quota 99999999999/s", "1,000,000,000"),
        ("--quota '1/s burst 18446744073709551615'", "cannot be counted"),
        ("--quota '999999937/s burst 99999999999999'", "cannot be counted"),
        ("--requests 0", "at least 1"),
        ("--requests -1", "not a number"),
        ("--seed -1", "invalid digit"),
        ("--fail-on rate>=0.9", "add --rate"),
        ("--virtual-time --rate 10 --drop-late", "cannot be used with"),
        ("--json same --report same", "two reports cannot both go to same"),
        (
            "--requests 99999999999999999999",
            "too large; the maximum is 2^53",
        ),
        ("--requests many", "write it like 1000, 250k or 10M"),
        ("--keys 0", "use 1 to"),
        ("--keys 999999999999", "use 1 to 200000000"),
        ("--concurrency 0", "at least 1"),
        ("--concurrency 9999999", "too many"),
        ("--distribution zipf:-1", "use uniform, zipf"),
        ("--algorithm leaky", "expected one of: token-bucket, gcra"),
        ("--quota '10/s burst 5 fixed-window'", "leave the burst out"),
        (
            "--algorithm all --backend redis --tally out.csv",
            "choose one algorithm",
        ),
        ("--backend redis --tally -", "standard output has the report"),
        ("--algorithm all --json out.json", "choose one algorithm"),
        (
            "--backend mysql",
            "one of memory, redis, redis-cluster, scylla, postgres",
        ),
        ("--backend kafka", "use --backend memory, redis or postgres"),
        ("--batch 8", "--batch does not go with --backend memory"),
        ("--lease 8", "--lease does not go with --backend memory"),
        ("--backend redis --wait 1 --batch 8", "--wait goes with neither"),
        ("--backend redis --batch 0", "use 1 to 10000"),
        ("--backend redis --lease many", "not a number"),
        ("--backend redis --url mysql://127.0.0.1", "--url"),
        (
            "--backend redis --virtual-time --rate 10",
            "has a clock of its own",
        ),
        ("--rate 0", "not a rate"),
        ("--rate nan", "not a rate"),
        ("--arrivals poisson", "--rate"),
        ("--rate 10 --rate-shape sine:2:1", "swing from 0 to below 1"),
        ("--fail-on p98<5ms", "unknown metric"),
        ("--duration 0s", "above zero"),
        ("--duration 5", "with a unit"),
        ("--hold-rate 0.9", "--rate"),
        ("--quota 1/s --quota 2/s", "only with --trace"),
        ("--quota 9/month --algorithm gcra", "leave --algorithm out"),
        ("--top 3", "--trace"),
    ] {
        BINARY.refuses(args, 2, why);
    }
}

fn a_replay_refuses_the_flags_that_it_cannot_honour() {
    BINARY.refuses("--trace log --backend redis", 2, "replays in memory");
    BINARY.refuses("--trace log --fail-on p99<1s", 2, "measures no speed");
}

/// They would double the time that the first command of the README takes to build.
fn the_default_build_has_no_driver_and_no_reader_of_traces() {
    let tree = Command::new(env!("CARGO"))
        .args("tree --package rate-limiter-bin --edges normal --prefix none --offline".split(' '))
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output()
        .unwrap();
    assert!(tree.status.success(), "{tree:?}");

    let tree = String::from_utf8(tree.stdout).unwrap();
    let has = |name| tree.lines().any(|line| line.split(' ').next() == Some(name));
    assert!(has("rate_limiter"), "{tree}");
    for name in ["redis", "tracekit", "table", "jiff", "http"] {
        assert!(!has(name), "{name} is in {tree}");
    }
}

fn the_help_names_the_features_that_are_not_built_in() {
    for flag in ["-h", "--help"] {
        let help = BINARY.run(flag).stdout;
        let notes: String = help.split('[').filter_map(note_on_features).collect();

        for (feature, is_built_in) in FEATURES {
            assert_eq!(notes.contains(feature), !is_built_in, "{feature}: {help}");
        }
    }
}

/// The text before the closing bracket, if it names features.
fn note_on_features(text: &str) -> Option<&str> {
    let (note, _) = text.split_once(']')?;
    note.contains("--features").then_some(note)
}

fn a_flag_that_is_not_built_in_names_its_feature() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let server = listener.local_addr().unwrap();

    for (flags, feature) in [
        (format!("--backend redis --url redis://{server}"), "redis"),
        (format!("--backend valkey://{server} --wait 1"), "redis"),
        (format!("--url redis-cluster://{server} --lease 10"), "redis"),
        (format!("--backend postgres://{server}"), "postgres"),
        (format!("--backend scylla://{server}"), "scylla"),
        ("--trace log --quota 1/s --quota 2/s".to_owned(), "replay"),
        ("--trace - --trace-day today --top 3".to_owned(), "replay"),
        ("-trace=log".to_owned(), "replay"),
        ("--example-trace -".to_owned(), "replay"),
    ] {
        let command = format!("cargo run --release -p rate-limiter-bin --features {feature} -- ");
        BINARY.refuses(&flags, 2, &command);
    }
}

fn a_server_that_is_not_there_is_said_in_a_line() {
    for backend in ["redis", "redis-cluster"] {
        // No server listens on port 1.
        BINARY.refuses(
            &format!("--backend {backend} --url {backend}://127.0.0.1:1 --requests 10"),
            1,
            "unavailable",
        );
    }
}

fn limits_in_postgres_are_checked_too(url: &str) {
    for more in ["", "--lease 10 --quota 1000/s"] {
        let (code, report, said) = BINARY.report(&format!(
            "--backend postgres --url {url} --requests 2k --keys 50 {more}"
        ));
        assert_eq!(code, 0, "{more}: {said}{report:#}");

        let invariants = report["invariants"].as_array().unwrap();
        assert!(
            invariants.iter().all(|invariant| invariant["held"] == true),
            "{report:#}"
        );

        // Most decisions under a lease do not reach the server.
        assert_eq!(has_server_ceiling(&report), more.is_empty(), "{report:#}");
    }
}

fn has_server_ceiling(report: &Value) -> bool {
    let ceiling = &report["ceilings"][0];
    ceiling["id"] == "server" && ceiling["per_s"].as_f64() > Some(0.0)
}

fn a_missing_keyspace_is_created_and_each_run_has_its_own_quotas(url: &str) {
    let keyspace = testkit::unique("limits");
    let flags = format!(
        "--backend scylla --url {url}/{keyspace} --requests 20 --keys 20 --concurrency 2 --quota 1/h"
    );
    let (code, report, said) = BINARY.report(&flags);
    let (second_code, second_report, _) = BINARY.report(&flags);
    #[cfg(feature = "scylla")]
    drop_keyspace(url, &keyspace);

    assert_eq!(code, 0, "{said}{report:#}");
    assert_eq!(second_code, 0, "{second_report:#}");
    assert!(has_server_ceiling(&report), "{report:#}");
    assert!(
        said.contains(&format!("created the keyspace {keyspace}")),
        "{said}"
    );
}

#[cfg(feature = "scylla")]
fn drop_keyspace(url: &str, keyspace: &str) {
    // Schema changes are slow on a busy server.
    let timeout = Duration::from_secs(60);
    let config = backends::Config::parse(url).unwrap().request_timeout(timeout);
    let statement = format!("DROP KEYSPACE IF EXISTS {keyspace}");

    binkit::Runtime::with_threads(1).unwrap().block_on(async {
        let cql = backends::Cql::connect(&config).await.unwrap();
        cql.session().unwrap().query_unpaged(statement, ()).await.unwrap();
    });
}

fn a_run_reports_and_checks_every_admission() {
    let (code, report, _) = BINARY.report("--requests 200k --keys 1k");
    assert_eq!(code, 0, "{report:#}");
    assert_eq!(report["summary"]["operations"], 200_000);

    let names: Vec<&str> = report["invariants"]
        .as_array()
        .unwrap()
        .iter()
        .map(|i| i["name"].as_str().unwrap())
        .collect();

    assert_eq!(names.len(), 5, "{names:?}");
    let allowed = report["classes"][0]["count"].as_u64().unwrap();
    let denied = report["classes"][1]["count"].as_u64().unwrap();
    assert_eq!(allowed + denied, 200_000);
    assert!(report["classes"][0]["service"]["count"].as_u64() == Some(allowed));
    assert!(report["classes"][1]["service"]["count"].as_u64() == Some(denied));
}

fn every_algorithm_keeps_its_bound() {
    let output = BINARY.run("--algorithm all --requests 200k --keys 1k --quiet");
    let table = output.stdout;
    assert_eq!(output.code, Some(0), "{table}{}", output.stderr);
    assert_eq!(table.lines().count(), 8, "{table}");
    assert!(table.lines().skip(1).all(|row| row.ends_with("held")), "{table}");

    let quota_of = |row: &str| {
        row.rsplit("  ")
            .filter(|cell| !cell.trim().is_empty())
            .nth(1)
            .map(|cell| cell.trim().to_owned())
    };
    let quotas: Vec<_> = table.lines().skip(1).map(quota_of).collect();
    assert!(
        quotas[0].as_ref().is_some_and(|quota| quota.contains('/')),
        "{table}"
    );
    assert!(quotas.iter().all(|quota| *quota == quotas[0]), "{table}");

    // With a short period, windows end and log entries expire during the run.
    let output = BINARY.run("--algorithm all --duration 1s --keys 100 --quiet --quota 500/10ms");
    assert_eq!(output.code, Some(0), "{}", output.stdout);
}

fn the_worst_burst_tells_the_algorithms_apart() {
    let worst_burst = |algorithm: &str| {
        let flags = "--virtual-time --rate 1k --requests 5k --keys 1 --quota 100/s";
        let (code, report, _) = BINARY.report(&format!("{flags} --algorithm {algorithm}"));
        assert_eq!((code, report.entries_without_id()), (0, vec![]));
        report.measure("worst_burst").unwrap()
    };

    assert_eq!(worst_burst("sliding-window-log"), 100.0);
    assert!(
        (195.0..=200.0).contains(&worst_burst("token-bucket")),
        "the burst, and the refill of a second"
    );
}

fn the_table_shows_the_burst_that_each_algorithm_may_admit() {
    let flags = "--algorithm all --virtual-time --rate 1k --requests 5k --keys 1 --quota 100/s --quiet";
    let table = BINARY.run(flags).stdout;
    assert!(table.lines().all(|line| line.len() <= 80), "{table}");
    assert_eq!(table.lines().count(), 8, "{table}");

    for row in table.lines().skip(1) {
        let (worst, max) = burst_and_max(row).expect(&table);
        let is_exact = row.starts_with("sliding-window-log");
        assert_eq!(max, if is_exact { 100 } else { 200 }, "{table}");
        assert!(worst <= max, "{table}");
    }

    // On the real clock, a delay usually moves some grants into the next of these short periods.
    let flags = "--algorithm gcra,sliding-window-log --duration 300ms --keys 1 --quota 10/ms --quiet";
    let table = BINARY.run(flags).stdout;
    let bursts: Vec<_> = table.lines().filter_map(burst_and_max).collect();
    assert_eq!(bursts.len(), 2, "{table}");
    assert!(bursts.iter().all(|(worst, max)| worst <= max), "{table}");
}

/// The two numbers in a cell like `150 / 200`.
fn burst_and_max(row: &str) -> Option<(u64, u64)> {
    let (left, right) = row.split_once(" / ")?;
    Some((
        left.rsplit(' ').next()?.parse().ok()?,
        right.split(' ').next()?.parse().ok()?,
    ))
}

fn a_command_line_in_the_style_of_go_runs() {
    let (code, report, stderr) =
        BINARY.report("-algorithm=token_bucket -numOfRequest=1000 -semaphoreSize=10000000");
    assert_eq!(code, 0, "{stderr}");
    assert_eq!(report["work"]["count"], 1_000);
    assert!(stderr.contains("-semaphoreSize has no effect"), "{stderr}");
}

fn batches_on_redis_are_counted_as_decisions(url: &str) {
    let (code, report, stderr) =
        BINARY.report(&format!("--backend redis --url {url} --requests 1k --keys 50"));
    assert_eq!((code, report.entries_without_id()), (0, vec![]), "{stderr}");

    let batch = report["work"]["batch"].as_u64().unwrap();
    assert!(batch > 1, "the default leaves the server idle");
    assert_eq!(
        (&report["work"]["unit"], &report["work"]["count"]),
        (&"decisions".into(), &1_000.into())
    );
    assert_eq!(report["summary"]["operations"], 1_000 / batch);

    let [allowed, denied] = ["outcome_allowed", "outcome_denied"].map(|id| report.measure(id).unwrap());
    assert!(allowed > 0.0, "{report:#}");
    assert_eq!((allowed + denied) as u64, 1_000);

    assert!(has_server_ceiling(&report), "{report:#}");
    assert!(report.measure("server_memory").unwrap() > 100_000.0);
    assert!(report.measure("server_memory_added") < report.measure("server_memory"));
}

/// The period is about as long as a round trip under this load, so replies usually bunch.
fn late_replies_do_not_look_like_a_violation(url: &str) {
    let flags = "--algorithm sliding-window-log --quota 50/20ms --keys 1 --batch 1 --duration 500ms";
    let (code, report, said) = BINARY.report(&format!("--backend {url} {flags}"));
    assert_eq!(code, 0, "{said}{report:#}");

    let [worst, with_latency] =
        ["worst_burst", "worst_burst_with_latency"].map(|id| report.measure(id).unwrap());
    assert_eq!(worst, with_latency.min(50.0), "{report:#}");
    assert_eq!(
        report.to_string().contains("latency bunched"),
        with_latency > 50.0,
        "{report:#}"
    );
}

fn virtual_time_gives_the_same_outcome_at_any_concurrency() {
    let of = |args: &str| {
        let (code, report, _) = BINARY.report(&format!("--virtual-time --requests 100k --keys 500 {args}"));
        assert_eq!(code, 0);
        let counts: Vec<Value> = (0..2)
            .map(|class| report["classes"][class]["count"].clone())
            .collect();
        (counts, report["summary"]["input_digest"].clone())
    };

    let one = of("--concurrency 1");
    assert_eq!(of("--concurrency 8"), one);
    assert_ne!(of("--concurrency 1 --seed 2"), one);

    let quota = "--quota '100/s burst 10' --rate 5k --arrivals poisson";
    assert_eq!(
        of(&format!("{quota} --concurrency 1")),
        of(&format!("{quota} --concurrency 8"))
    );
}

fn thresholds_and_rates_have_exit_codes() {
    assert_eq!(
        BINARY.run("--requests 10k --quiet --fail-on p50<1ns").code,
        Some(3)
    );

    assert_eq!(
        BINARY
            .run("--requests 10k --quiet --fail-on error_rate<=0,p50<1h")
            .code,
        Some(0)
    );

    // No machine reaches this rate.
    let ended = BINARY.run("--requests 200k --rate 900M --hold-rate --quiet --fail-on p50<1h");
    assert_eq!(ended.code, Some(5), "{ended:?}");
}

fn a_report_that_cannot_be_written_is_a_failure_that_names_the_file() {
    let output = BINARY.run("--requests 1k --quiet --json /proc/nowhere/report.json");
    assert_eq!(output.code, Some(1));

    assert!(
        output.stderr.contains("/proc/nowhere/report.json"),
        "{}",
        output.stderr
    );

    assert!(output.stdout.starts_with("OK  "), "the run is lost");
}

fn a_reader_that_leaves_early_is_not_an_error() {
    let mut child = BINARY
        .command("--requests 1k --quiet")
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();

    drop(child.stdout.take());
    assert_eq!(child.wait().unwrap().code(), Some(0));
}

fn an_interrupted_run_gives_the_partial_report() {
    let ended = BINARY.start("--duration 1h --details").under_way().interrupt();
    let text = &ended.stdout;
    assert_eq!(ended.code, Some(130), "{ended:?}");
    assert!(text.contains("verdict: interrupted"), "{text}");
    assert!(text.contains("no key was admitted more than its quota"), "{text}");
}

fn an_interrupt_at_any_moment_is_not_lost() {
    for delay in [0, 10, 30, 60, 100, 200] {
        let run = BINARY.start("--duration 1h --keys 1M --quiet");
        // The signal arrives at another point on each machine. The assertions hold at every point.
        assert!(
            Command::new("sleep")
                .arg(format!("0.{delay:03}"))
                .status()
                .unwrap()
                .success()
        );

        let ended = run.interrupt();
        // A signal before the first line of `main` has its default effect, and ends the process.
        let killed = ended.code.is_none() && ended.stdout.is_empty();
        assert!(killed || ended.code == Some(130), "after {delay} ms: {ended:?}");
    }
}

fn a_trace_shows_whom_each_algorithm_would_have_denied() {
    let scratch = Scratch::new().unwrap();
    let log = scratch.path().join("access.log");
    let log = log.display();
    assert_eq!(BINARY.run(&format!("--example-trace '{log}'")).code, Some(0));
    BINARY.refuses(&format!("--example-trace '{log}'"), 1, "exists");
    BINARY.refuses(&format!("--trace '{log}' --json '{log}'"), 2, "would overwrite");

    let (code, report, said) =
        BINARY.report(&format!("--trace '{log}' --quota 60/min --quota '1/s burst 999'"));
    assert_eq!(code, 0, "{said}");
    let results = report["results"].as_array().unwrap();
    assert_eq!(results.len(), 7 + 7);
    for row in &results[7..] {
        let is_window = row["algorithm"].as_str().unwrap().contains("window");
        assert_eq!(
            row["denied_requests"] != 0,
            is_window,
            "windows have no burst: {row}"
        );
    }

    let denials = |algorithm: &str| {
        let row = results.iter().find(|row| row["algorithm"] == algorithm).unwrap();
        let clients = row["most_denied"].as_array().unwrap().iter();
        Value::from_iter(clients.map(|client| json!([client["key"], client["denied"]])))
    };

    // The crawler sends 1,000 requests in 500 s, and the scanner 600 in 120 s. A bucket grants its burst of
    // 60, and one for each second that has passed.
    let [crawler, scanner, partner] = ["203.0.113.7", "203.0.113.66", "192.0.2.10"];
    assert_eq!(
        denials("token-bucket"),
        json!([[crawler, 441], [scanner, 421], [partner, 4]])
    );
    // The partner sends 80 across the turn of a minute, four times.
    assert_eq!(denials("fixed-window"), json!([[crawler, 480], [scanner, 480]]));
    assert_eq!(
        denials("sliding-window-log"),
        json!([[crawler, 480], [scanner, 480], [partner, 80]])
    );
}

/// The report on a replay of `trace`.
fn replay(trace: &str, flags: &str) -> Value {
    let scratch = Scratch::new().unwrap();
    let file = scratch.path().join("trace");
    fs::write(&file, trace).unwrap();

    let (code, report, said) = BINARY.report(&format!("--trace '{}' {flags}", file.display()));
    assert_eq!(code, 0, "{said}");
    Value::clone(&report)
}

/// One member of each result, by algorithm.
fn by_algorithm(report: &Value, member: &str) -> Value {
    let rows = report["results"].as_array().unwrap().iter();
    rows.map(|row| (row["algorithm"].as_str().unwrap(), row[member].clone()))
        .collect()
}

fn a_trace_shows_the_worst_burst_of_any_client() {
    // Ann sends the most, but evenly. Ben sends on both sides of a full minute.
    let ann = (0..100).map(|minute| format!("{},ann\n", 1_800_000_000 + 60 * minute));
    let ben = [30, 59, 60].map(|second| format!("{},ben\n", 1_800_000_000 + second).repeat(10));
    let trace = format!("time,user\n{}{}", ann.collect::<String>(), ben.concat());

    let algorithms = "token-bucket,leaky-bucket-queue,fixed-window,sliding-window-log";
    let report = replay(&trace, &format!("--quota 10/min --algorithm {algorithms}"));
    assert_eq!(
        by_algorithm(&report, "worst_burst"),
        json!({"token-bucket": 15, "leaky-bucket-queue": 10, "fixed-window": 20, "sliding-window-log": 10})
    );
}

fn a_trace_weighs_requests_by_their_cost() {
    let trace = "time,user,pages\n1800000000,ann,6\n1800000001,ann,6\n1800000002,ann,3\n1800000003,ann,0\n1800000004,ben,11\n";
    let figures = |flags: &str| {
        let report = replay(trace, &format!("--quota '10/min sliding-window-log' {flags}"));
        let row = &report["results"][0];
        let has_note = report["notes"].to_string().contains("never admits");
        json!([
            row["denied_requests"],
            row["oversized_requests"],
            row["worst_burst"],
            has_note
        ])
    };

    assert_eq!(figures("--trace-cost pages"), json!([2, 1, 9, true]));
    assert_eq!(figures(""), json!([0, 0, 4, false]));
}

fn a_window_is_compared_with_a_bucket_that_has_a_burst() {
    const NOTE: &str = "a window has no separate burst, so it gets 50/s";

    let flags = "--virtual-time --rate 1k --requests 3k --keys 1 --quota '50/s burst 1' --quiet";
    let ended = BINARY.run(&format!("{flags} --algorithm token-bucket,sliding-window-log"));
    let bursts: Vec<_> = ended.stdout.lines().filter_map(burst_and_max).collect();
    assert_eq!(bursts, [(50, 51), (50, 50)], "{ended:?}");
    assert!(ended.stderr.contains(NOTE), "{ended:?}");
    assert!(!BINARY.run(flags).stderr.contains(NOTE));

    let trace = format!("time,user\n{}", "1800000000,ann\n".repeat(60));
    let report = replay(&trace, "--quota '50/s burst 1' --algorithm gcra,fixed-window");
    assert_eq!(
        by_algorithm(&report, "worst_burst"),
        json!({"gcra": 1, "fixed-window": 50})
    );
    assert!(report["notes"].to_string().contains(NOTE), "{report:#}");
}

fn a_trace_from_a_load_balancer_gets_a_warning() {
    let notes = |peers: u32, flags: &str| {
        let line = |index| format!("{index},10.0.0.{},198.51.100.{index}\n", index % peers);
        let lines: String = (0..100).map(line).collect();
        replay(&format!("ts,ip,x_forwarded_for\n{lines}"), flags)["notes"].to_string()
    };

    assert!(notes(2, "").contains("load balancer; add --trace-key x_forwarded_for"));
    assert!(!notes(2, "--trace-key x_forwarded_for").contains("load balancer"));

    // An office has many private addresses, and so has a large proxy.
    let many_peers = notes(50, "");
    assert!(!many_peers.contains("load balancer") && many_peers.contains("add --trace-key x_forwarded_for"));
    assert_eq!(notes(50, "--trace-key ip"), "[]");
}

fn a_quota_is_any_limit_of_the_library() {
    let trace = format!(
        "time,user\n{}{}",
        "2026-01-31 23:59:59,ann\n".repeat(5),
        "2026-02-01 00:00:00,ann\n".repeat(5)
    );
    for (quota, algorithm, denied) in [
        ("3/month", "fixed-window", 4),
        ("4/day fixed-window", "fixed-window", 2),
        ("4/h and 3/month", "token-bucket + fixed-window", 6),
    ] {
        let results = replay(&trace, &format!("--quota '{quota}'"))["results"].take();
        let row = &results[0];
        assert_eq!(
            json!([row["quota"], row["algorithm"], row["denied_requests"], results[1]]),
            json!([quota, algorithm, denied, null])
        );
    }

    let flags = "--virtual-time --rate 1k --requests 1k --keys 1 --quota '100/s and 20/month'";
    let (code, report, said) = BINARY.report(flags);
    assert_eq!(code, 0, "{said}");
    assert_eq!(report["config"]["quota"], "100/s and 20/month");
}

fn keys_of_a_trace_stay_text() {
    let scratch = Scratch::new().unwrap();
    let keys = scratch.path().join("keys");
    let page = scratch.path().join("page.html");
    fs::write(&keys, "<img>\x1b[2J\n".repeat(3)).unwrap();

    let flags = format!("--trace - --rate 10 --quota 1/s --report '{}'", page.display());
    let output = BINARY
        .command(&flags)
        .stdin(fs::File::open(keys).unwrap())
        .output()
        .unwrap();

    let text = String::from_utf8(output.stdout).unwrap();
    assert!(
        text.contains(r"<img>\u{1b}[2J") && !text.contains('\x1b'),
        "{text}"
    );
    let page = fs::read_to_string(page).unwrap();
    assert!(page.contains("&lt;img&gt;") && !page.contains("<img"), "{page}");
}

fn the_warm_up_counts_for_no_figure() {
    // The warm-up takes the only token.
    let (code, report, said) =
        BINARY.report("--virtual-time --rate 1k --warmup 1s --requests 10 --keys 1 --quota 1/h");
    assert_eq!((code, report.measure("admitted")), (0, Some(0.0)), "{said}");
}

fn a_full_server_fails_the_run(program: &str) {
    let server = RedisServer::builder(program)
        .arg("--maxmemory")
        .arg("1")
        .start()
        .unwrap();
    let (code, report, said) = BINARY.report(&format!("--backend {} --requests 1k", server.url()));
    assert_eq!(
        (code, &report["completed"]["count"]),
        (1, &json!(0)),
        "{said}{report:#}"
    );
}

fn a_server_that_forgets_breaks_an_invariant(program: &str) {
    let server = RedisServer::builder(program).start().unwrap();
    let run = BINARY.start(&format!(
        "--backend {} --duration 1h --keys 1 --quota 1/h --concurrency 1",
        server.url()
    ));

    // The state is written by each grant. The last grant may not be counted before the interruption.
    let forget =
        "local key = redis.call('KEYS', 'rate-limiter:*')[1] return key and redis.call('DEL', key) or 0";
    for _ in 0..3 {
        testkit::eventually(Duration::from_secs(60), "the key has a state", || {
            server.command(&["EVAL", forget, "0"]).unwrap().integer() == Some(1)
        });
    }

    let ended = run.interrupt();
    assert_eq!(ended.code, Some(6), "{ended:?}");
    assert!(
        ended
            .stdout
            .contains("BROKEN  no key was admitted more than its quota"),
        "{ended:?}"
    );
}
