//! `patterns compare`. Every server here is private: the command or the test has started it.

use std::{
    fs,
    io::{BufRead, BufReader},
    os::unix::fs::PermissionsExt,
    process::{Command, Stdio},
    time::Duration,
};

use serde_json::Value;
use testkit::{Backend, Browser, Ended, RedisCluster, RedisServer, Scratch, Test, Trials, eventually, tests};

use crate::{PATTERNS, interrupt};

pub(crate) fn trials() -> Trials {
    let mut trials = Trials::default();
    let in_memory = tests![
        every_pattern_has_its_figures_and_its_own_measures,
        rounds_take_turns_and_a_missing_backend_is_named,
        a_broken_invariant_shows_no_figure_and_sets_the_exit_code,
        wrong_flags_are_refused_with_what_is_right,
        a_password_with_commas_is_not_shown,
        a_variant_without_its_backend_is_named,
        a_goal_that_no_rate_meets_is_an_answer,
        stale_reads_qualify_the_verdict,
        a_trace_is_replayed_from_standard_input,
        a_quota_with_a_burst_is_compared_with_a_window,
        a_filter_is_compared_with_the_run_without_it,
    ];
    let is_linux = |_: &Test| cfg!(target_os = "linux").then_some(()).ok_or("Linux");
    let on_linux = tests![
        |test, _| test();
        the_result_is_saved_although_it_cannot_be_printed,
        under_nohup_a_hangup_does_not_interrupt,
    ]
    .on(Backend::Memory, Test::setup().gated_by(is_linux));
    trials.add("memory", in_memory.and(on_linux).into());

    let with_redis = tests![
        |test, program| test(program);
        a_private_redis_and_a_named_one_are_measured,
        the_leaky_bucket_and_the_shortener_show_the_memory_of_redis,
        a_stopped_replica_does_not_hide_the_memory_of_the_others,
        ctrl_c_ends_private_servers_and_shows_the_runs_so_far,
        a_private_redis_is_as_durable_as_the_other_backends,
        a_named_server_is_left_as_it_was_also_after_sigterm,
        a_server_that_breaks_during_a_search_has_no_highest_rate,
    ];
    let setup = Test::setup().at(RedisServer::find("redis"));
    trials.add("servers", with_redis.on(Backend::Redis, setup).into());

    let page = tests![
        |test, browser| test(browser);
        the_page_fits_wide_and_narrow_screens_in_time,
        the_pages_of_a_trace_fit_and_show_keys_as_text,
    ];
    trials.add("page", page.on(Backend::Chromium, Test::setup()).into());
    trials
}

/// Runs `patterns compare ARGUMENTS`, and returns its output and its JSON.
pub(crate) fn compare(arguments: &str) -> (Ended, Value) {
    let scratch = Scratch::new().unwrap();
    let path = scratch.path().join("result.json");
    let ended = PATTERNS.run(&format!("compare --json {} {arguments}", path.display()));

    let json = fs::read(path).unwrap_or_else(|_| panic!("no JSON: {}", ended.stderr));
    (ended, serde_json::from_slice(&json).unwrap())
}

/// The rows of the first comparison.
pub(crate) fn rows(result: &Value) -> &[Value] {
    result["comparisons"][0]["rows"].as_array().unwrap()
}

fn every_pattern_has_its_figures_and_its_own_measures() {
    // Two backends in one comparison would add runs at an equal rate.
    let mut output = String::new();
    for (backend, patterns_on_it) in [("memory", 13), ("disk", 6)] {
        let (ended, result) = compare(&format!(
            "all --only token-bucket,bloom --backend {backend} --requests 5k --quiet --details"
        ));
        assert_eq!(
            (ended.code, ended.stderr.as_str()),
            (Some(0), ""),
            "{}",
            ended.stdout
        );
        output += &ended.stdout;

        let comparisons = result["comparisons"].as_array().unwrap().iter();
        let rows: Vec<_> = comparisons
            .filter_map(|comparison| comparison["rows"].get(0))
            .collect();
        assert_eq!(rows.len(), patterns_on_it);
        for row in rows {
            let work = &row["figures"]["completed"];
            assert!(work["per_s"].as_f64() > Some(0.0), "{row}");
            assert!(work["p50_ns"].as_f64() <= work["p99_ns"].as_f64(), "{row}");
        }
    }

    // A column, with its entry in the legend, appears only if the reports have its measure.
    for heading in [
        "decisions/s",
        "worst burst",
        "bad calls prevented",
        "hit rate",
        "stale entries",
        "false positives",
        "lost",
        "duplicates",
        "compensated",
        "read model lag",
    ] {
        let legend_entry = format!("\n  {heading}  ");
        assert!(output.contains(&legend_entry), "{heading}: {output}");
    }
}

fn rounds_take_turns_and_a_missing_backend_is_named() {
    let (ended, result) = compare(
        "rate_limiter --only gcra,fixed-window --backend memory,kafka --rounds 2 --requests 5k --seed 7 -- --keys 10",
    );
    assert_eq!(ended.code, Some(0), "{}", ended.stderr);

    let variants: Vec<_> = ended
        .stderr
        .lines()
        .filter_map(|line| line.split(' ').nth(5))
        .collect();
    assert_eq!(variants, ["gcra", "fixed-window", "gcra", "fixed-window"]);
    assert!(
        ended
            .stdout
            .contains("kafka  rate-limiter is compared on memory, redis"),
        "{}",
        ended.stdout
    );

    let row = &rows(&result)[0];
    assert_eq!(row["figures"]["rounds"], 2);
    assert_eq!(row["figures"]["count"], 5000);
    assert_eq!(row["figures"]["completed"]["count"], 5000);
    assert_eq!(
        row["command"],
        "patterns rate-limiter --quota 100/s --batch 1 --requests 5k --warmup 0.001s --seed 7 --keys 10 --algorithm gcra"
    );
}

fn a_broken_invariant_shows_no_figure_and_sets_the_exit_code() {
    let (ended, result) = compare("cache-filter --only bloom --requests 2k -- --items 1k --lose-keys 20%");
    assert_eq!(ended.code, Some(6), "{}", ended.stdout);

    let row = &rows(&result)[0];
    assert_eq!(row["outcome"], "broken");
    assert_eq!(row["figures"], Value::Null);

    let line = ended
        .stdout
        .lines()
        .find(|line| line.starts_with("memory "))
        .unwrap();
    assert!(
        line.ends_with("BROKEN") && !line.contains(|c: char| c.is_ascii_digit()),
        "{line}"
    );
    assert!(ended.stdout.contains("invariant broken: "), "{}", ended.stdout);
}

fn wrong_flags_are_refused_with_what_is_right() {
    PATTERNS.refuses("compare limiter", 2, "rate-limiter, leaky-bucket");
    PATTERNS.refuses("compare cache redis://ann:secret@host", 2, "\"redis://host\"");
    PATTERNS.refuses("compare cache --only lru", 2, "lease-lru");
    PATTERNS.refuses("compare cache --backend memory,redsi", 2, "redis-cluster");
    PATTERNS.refuses("compare cache --requests 0", 2, "at least 1");
    PATTERNS.refuses("compare circuit-breaker --backend disk", 1, "nothing to compare");
    PATTERNS.refuses("compare cache -- --backend memory", 2, "write --backend before");
    PATTERNS.refuses("compare cache -- -numOfRequest=5", 2, "write --requests before");
    PATTERNS.refuses("compare rate-limiter -- --algorithm gcra", 2, "--only");
    PATTERNS.refuses("compare saga --slo p99", 2, "in quotes");
    PATTERNS.refuses("compare saga --slo p99<5ms -- --rate 5", 2, "leave out --rate");
    PATTERNS.refuses("compare circuit-breaker --slo p99<5ms", 2, "time is simulated");
    PATTERNS.refuses("compare saga --trace -", 2, "one of rate-limiter, cache");
    PATTERNS.refuses(
        "compare cache --trace - --trace-cost size",
        2,
        "--trace-cost is for rate-limiter",
    );
    PATTERNS.refuses("compare cache --trace - --rounds 2", 2, "--rounds");

    let (ended, result) = compare("rate-limiter --only gcra -- --kees 5");
    assert_eq!(ended.code, Some(1));
    assert_eq!(rows(&result)[0]["outcome"], "failed");
    assert!(ended.stdout.contains("--kees"), "{}", ended.stdout);
}

fn a_password_with_commas_is_not_shown() {
    // The rate limiter does not run on Kafka, so nothing connects.
    for (list, reason) in [
        (
            "kafka://ann:secret,memory,secret@host:1",
            "nothing to compare: kafka://host:1:",
        ),
        ("kafka://ann:secret,memory,secret@host:1,disk", "; disk:"),
        ("kafka://ann:secret,memory,secret@host:port", "host:port"),
        ("kafka://ann:secret,kafka://secret@host:1", "entry 1 "),
    ] {
        let ended = PATTERNS.run(&format!("compare rate-limiter --backend {list}"));
        let output = format!("{}{}", ended.stdout, ended.stderr);
        assert!(
            output.contains(reason) && !output.contains("secret"),
            "{list}: {output}"
        );
    }
}

fn a_variant_without_its_backend_is_named() {
    let (_, result) = compare("cache --only lease,tiered --rounds 1 --requests 100 -- --rows 100");

    let left_out = &result["comparisons"][0]["left_out"][0];
    assert_eq!(left_out["backend"], "redis", "{result}");
    assert!(left_out["reason"].as_str().unwrap().contains("tiered"));
}

fn the_result_is_saved_although_it_cannot_be_printed() {
    // Every write to this device fails, as one to a closed terminal does. Only Linux has it.
    let full = fs::File::options().write(true).open("/dev/full").unwrap();

    let scratch = Scratch::new().unwrap();
    let path = scratch.path().join("result.json");
    let mut command =
        PATTERNS.command("compare rate-limiter pubsub --only gcra --backend memory --rounds 1 --requests 1k");
    let output = command.arg("--json").arg(&path).stdout(full).output().unwrap();
    assert_eq!(output.status.code(), Some(1));

    let result: Value = serde_json::from_slice(&fs::read(path).unwrap()).unwrap();
    assert_eq!(rows(&result)[0]["outcome"], "held");
    assert_eq!(result["interrupted"], true);
}

fn under_nohup_a_hangup_does_not_interrupt() {
    let command = PATTERNS.command("compare rate-limiter --only gcra --requests 1k --rounds 10 -- --keys 10");
    let mut child = Command::new("nohup")
        .arg(command.get_program())
        .args(command.get_args())
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();

    // The first line of progress comes after the signal handlers are installed.
    BufReader::new(child.stderr.take().unwrap()).lines().next();
    let pid = child.id().to_string();
    assert!(
        Command::new("kill")
            .args(["-HUP", &pid])
            .status()
            .unwrap()
            .success()
    );
    assert_eq!(child.wait().unwrap().code(), Some(0));
}

fn a_goal_that_no_rate_meets_is_an_answer() {
    let (ended, result) = compare(
        "rate-limiter --only gcra --slo p99<1ns --duration 20ms --warmup 0s -- --keys 10 --arrivals poisson",
    );
    assert_eq!(ended.code, Some(0), "{}", ended.stdout);
    assert!(ended.stdout.contains("no rate held; at "), "{}", ended.stdout);

    let sweep = &rows(&result)[0]["figures"]["slo"];
    assert_eq!(sweep["highest_per_s"], Value::Null);
    assert_eq!(sweep["steps"].as_array().unwrap().len(), 7, "{sweep}");
}

fn a_filter_is_compared_with_the_run_without_it() {
    let (ended, _) =
        compare("cache-filter --only bloom,none --rounds 1 --requests 500 -- --items 100 --bits 8");

    assert_eq!(ended.code, Some(0), "{}", ended.stdout);
    assert!(
        ended.stdout.contains("the throughput of none"),
        "{}",
        ended.stdout
    );
}

fn a_trace_is_replayed_from_standard_input() {
    let scratch = Scratch::new().unwrap();
    let path = scratch.path().join("requests.csv");
    let requests = "ann,2026-01-01T10:00:00Z\n".repeat(5);
    fs::write(&path, format!("client,time\n{requests}")).unwrap();

    let output = PATTERNS
        .command("compare rate-limiter --trace - --only gcra,fixed-window --quota 2/min --json -")
        .stdin(fs::File::open(path).unwrap())
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");

    let replay: Value = serde_json::from_slice(&output.stdout).unwrap();
    let results = replay["results"].as_array().unwrap().iter();
    let denied: Vec<_> = results.map(|result| result["denied_requests"].clone()).collect();
    assert_eq!(denied, [3, 3]);
}

fn a_quota_with_a_burst_is_compared_with_a_window() {
    let (ended, result) = compare(
        "rate-limiter --only token-bucket,sliding-window-log --rounds 1 --requests 1k -- --quota '50/s burst 1'",
    );
    assert_eq!(ended.code, Some(0), "{ended:?}");

    let bursts = rows(&result)
        .iter()
        .map(|row| row["figures"]["measures"]["worst_burst"].as_f64());
    assert_eq!(bursts.flatten().count(), 2, "{result:#}");
    assert!(ended.stdout.contains("Windows have no"), "{ended:?}");
}

fn stale_reads_qualify_the_verdict() {
    let (ended, result) = compare(
        "cache --only lease,delete-first --rounds 1 --requests 3k -- --rows 20 --capacity 100 --writes 30% --concurrency 64",
    );
    assert_eq!(ended.code, Some(0), "{}", ended.stdout);

    let caveats: Vec<_> = rows(&result)
        .iter()
        .map(|row| row["caveats"].to_string())
        .collect();
    assert_eq!(caveats, ["[]", r#"["stale"]"#]);
    assert_eq!(
        ended.stdout.matches("held, but STALE").count(),
        1,
        "{}",
        ended.stdout
    );
}

fn a_private_redis_is_as_durable_as_the_other_backends(program: &str) {
    // It syncs its append-only file once a second.
    let server = RedisServer::builder(program).start().unwrap();
    let durabilities = |backends: &str| {
        let (ended, result) = compare(&format!(
            "saga --backend {backends} --rounds 1 --duration 50ms --warmup 0s -- --concurrency 2"
        ));
        assert_eq!(ended.code, Some(0), "{}", ended.stdout);

        let rows = rows(&result).iter();
        rows.map(|row| row["durability"]["survives"].clone())
            .collect::<Vec<_>>()
    };

    assert_eq!(durabilities("redis"), ["power-cut"]);
    assert_eq!(
        durabilities(&format!("redis,{}", server.url())),
        ["server-restart"; 2]
    );
    assert_eq!(
        durabilities(&format!("{} --durability power-cut", server.url())),
        ["server-restart"]
    );
}

fn a_server_that_breaks_during_a_search_has_no_highest_rate(program: &str) {
    let server = RedisServer::builder(program).start().unwrap();
    let mut child = PATTERNS
        .command(&format!(
            "compare rate-limiter --only gcra --backend {} --slo p99<10s --rounds 1 --duration 300ms --warmup 0s",
            server.url()
        ))
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();

    // The run at full load and the first rate have ended when the third run begins.
    let mut progress = BufReader::new(child.stderr.take().unwrap()).lines();
    progress.nth(2).unwrap().unwrap();
    server.command(&["CONFIG", "SET", "maxmemory", "1"]).unwrap();

    let output = child.wait_with_output().unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert_eq!(output.status.code(), Some(1), "{stdout}");
    assert!(
        stdout.contains("run failed") && stdout.contains("% of the calls failed"),
        "{stdout}"
    );
}

fn a_named_server_is_left_as_it_was_also_after_sigterm(program: &str) {
    let server = RedisServer::builder(program).start().unwrap();
    server.command(&["SETRANGE", "mine", "20000000", "x"]).unwrap();
    let keys = || server.command(&["INFO", "keyspace"]).unwrap().text();
    let line = format!("cache --only lease --backend {} --rounds 1", server.url());

    let (ended, result) = compare(&format!("{line} --requests 500 -- --rows 100 --concurrency 2"));
    assert!(keys().contains("keys=1,"), "{}{}", keys(), ended.stdout);
    let added = &rows(&result)[0]["figures"]["measures"]["server_memory_added"];
    assert!(added.as_f64().unwrap() < 10e6, "{added}");

    let mut child = PATTERNS
        .command(&format!(
            "compare {line} --duration 1h -- --rows 100 --concurrency 2"
        ))
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    eventually(Duration::from_secs(120), "the run stores entries", || {
        server.command(&["DBSIZE"]).unwrap().integer() > Some(10)
    });
    let killed = Command::new("kill").arg(child.id().to_string()).status();

    assert!(killed.unwrap().success());
    assert_eq!(child.wait().unwrap().code(), Some(130));
    assert!(keys().contains("keys=1,"), "{}", keys());
}

fn a_private_redis_and_a_named_one_are_measured(program: &str) {
    let server = RedisServer::builder(program).start().unwrap();
    server
        .command(&["ACL", "SETUSER", "ann", "on", ">secret", "~*", "&*", "+@all"])
        .unwrap();

    let (ended, result) = compare(&format!(
        "rate-limiter --only gcra --backend redis,redis://ann:secret@{} --rounds 1 --requests 2k",
        server.addr()
    ));
    assert_eq!(ended.code, Some(0), "{}{}", ended.stdout, ended.stderr);
    assert!(
        ended.stdout.contains("the throughput of redis"),
        "{}",
        ended.stdout
    );

    let [private, named] = rows(&result) else {
        panic!("{result}");
    };
    assert!(
        private["storage"].as_str().unwrap().contains("private"),
        "{private}"
    );
    assert!(
        private["figures"]["measures"]["server_memory"].as_f64() > Some(0.0),
        "{private}"
    );
    assert_eq!(named["backend"], server.url());

    let [private_rate, named_rate] = [private, named].map(|row| &row["figures"]["at_equal_rate"]);
    assert_eq!(private_rate["offered_per_s"], named_rate["offered_per_s"]);
    assert!(named_rate["p99_ns"].as_f64() > Some(0.0), "{named}");

    let statistics = server.command(&["INFO", "commandstats"]).unwrap().text();
    assert!(statistics.contains("cmdstat_eval"), "{statistics}");

    let output = format!("{}{}{result}", ended.stdout, ended.stderr);
    assert!(!output.contains("secret"), "{output}");
}

fn the_leaky_bucket_and_the_shortener_show_the_memory_of_redis(program: &str) {
    let server = RedisServer::builder(program).start().unwrap();

    for (pattern, flags) in [
        ("leaky-bucket", "--consumers 1 --flood 0"),
        ("url-shortener", "--concurrency 2"),
    ] {
        let url = server.url();
        let (ended, result) = compare(&format!(
            "{pattern} --backend {url} --rounds 1 --requests 40 -- {flags}"
        ));

        let memory = &rows(&result)[0]["figures"]["measures"]["server_memory"];
        assert!(memory.as_f64() > Some(0.0), "{}", ended.stdout);
    }
}

fn a_stopped_replica_does_not_hide_the_memory_of_the_others(program: &str) {
    let mut cluster = RedisCluster::builder(program).replicas(1).start().unwrap();
    // The three masters come first.
    let replica = cluster.node(3).addr();
    cluster.node_mut(3).kill().unwrap();

    let url = cluster.url();
    let (code, report, stderr) = PATTERNS.report(&format!(
        "rate-limiter --backend redis-cluster --url {url} --requests 100 --keys 10 --concurrency 2"
    ));
    assert_eq!((code, report.entries_without_id()), (0, vec![]), "{stderr}");
    assert!(report.measure("server_memory") > Some(0.0), "{report:#}");

    let fact = report.fact(&format!("memory of {replica}")).unwrap();
    assert!(fact.starts_with("not counted"), "{fact}");
}

fn ctrl_c_ends_private_servers_and_shows_the_runs_so_far(program: &str) {
    // This script becomes the server, after it has noted its pid.
    let scratch = Scratch::new().unwrap();
    let wrapper = scratch.path().join("redis-server");
    let pid_file = scratch.path().join("pid");
    let script = format!(
        "#!/bin/sh\necho $$ >'{}'\nexec '{program}' \"$@\"\n",
        pid_file.display()
    );
    fs::write(&wrapper, script).unwrap();
    fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o755)).unwrap();

    let mut child = PATTERNS
        .command("compare rate-limiter --only gcra --backend redis --requests 1k --rounds 1000")
        .env("REDIS_SERVER_BIN", &wrapper)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();

    let mut progress = BufReader::new(child.stderr.take().unwrap()).lines();
    let second_run = progress.nth(1);
    let pid = fs::read_to_string(pid_file).unwrap_or_default();
    let server_ran = is_running(pid.trim());
    interrupt(child.id());

    let output = child.wait_with_output().unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(second_run.unwrap().unwrap().starts_with("run 2 of 1000"));
    assert_eq!(output.status.code(), Some(130));
    assert!(
        stdout.contains("held") && stdout.contains("Interrupted"),
        "{stdout}"
    );
    assert!(server_ran && !is_running(pid.trim()), "server {pid}");
}

fn is_running(pid: &str) -> bool {
    let output = Command::new("kill").args(["-0", pid]).output();
    output.unwrap().status.success()
}

/// Counts the marks of the line plot that lie within its figure.
const POINTS_WITHIN_THE_PLOT: &str = "[...document.querySelectorAll('.line-plot .point')].filter(point => {
    const mark = point.getBoundingClientRect(), figure = point.closest('figure').getBoundingClientRect();
    return mark.width > 0 && mark.left >= figure.left && mark.right <= figure.right
        && mark.top >= figure.top && mark.bottom <= figure.bottom;
}).length";

/// Counts the visible labels of the line plot that overlap another one. The box of a text is about 3 px
/// higher than its digits at the top and at the bottom.
const OVERLAPPING_LABELS: &str = "[...document.querySelectorAll('.line-plot text')]
    .map(label => label.getBoundingClientRect())
    .filter((a, _, all) => all.some(b => a !== b
        && a.left < b.right && b.left < a.right && a.top + 3 < b.bottom && b.top + 3 < a.bottom)).length";

/// Runs alone, because the plot needs a run of 30 ms that has kept its rate.
fn the_page_fits_wide_and_narrow_screens_in_time(program: &str) {
    let scratch = Scratch::new().unwrap();
    let path = scratch.path().join("page.html");

    let (ended, _) = compare(&format!(
        "rate-limiter --only gcra,fixed-window,sliding-window-log --rounds 1 --requests 5k --report {} -- --keys 100",
        path.display()
    ));
    assert_eq!(ended.code, Some(0), "{}", ended.stdout);

    // The cache refuses the flag, and its message quotes the markup.
    let failed_path = scratch.path().join("failed.html");
    let (failed, _) = compare(&format!(
        "cache --only lease --report {} -- --rows <b>x",
        failed_path.display()
    ));
    assert_eq!(failed.code, Some(1));

    let slo_path = scratch.path().join("slo.html");
    let (ended, slo) = compare(&format!(
        "rate-limiter --only gcra,fixed-window --slo p99<10s --duration 30ms --warmup 0s --report {} -- --keys 100",
        slo_path.display()
    ));
    let sweeps: Vec<_> = rows(&slo).iter().map(|row| &row["figures"]["slo"]).collect();
    let steps = sweeps.iter().flat_map(|sweep| sweep["steps"].as_array().unwrap());
    let points = steps.filter(|step| !step["latency_ns"].is_null()).count();
    assert!(
        sweeps[0]["highest_per_s"].as_f64() > Some(0.0),
        "{}",
        ended.stdout
    );

    Browser::with(program, |browser| {
        for width in [1_280, 380] {
            let mut page = browser.open(&format!("file://{}", path.display()), width)?;
            page.until("document.querySelectorAll('tbody tr').length === 3")?;
            page.click("details:last-of-type summary")?;
            page.check()?;

            // In the plot of the throughput, every row has a visible bar.
            let bars = "[...document.querySelector('figure').querySelectorAll('i')]";
            assert_eq!(
                page.value(&format!("{bars}.filter(bar => bar.offsetWidth > 0).length"))?,
                3
            );

            page.go(&format!("file://{}", slo_path.display()))?;
            page.until("document.querySelectorAll('.line-plot path.line').length === 2")?;
            assert_eq!(page.value(POINTS_WITHIN_THE_PLOT)?, points);
            assert_eq!(page.value(OVERLAPPING_LABELS)?, 0);
            page.check()?;

            page.go(&format!("file://{}", failed_path.display()))?;
            page.until("document.body.innerText.includes('<b>x')")?;
            assert_eq!(
                page.value("document.querySelector('.bad').innerText")?,
                "run failed"
            );
            page.check()?;
        }
        Ok(())
    })
    .unwrap();
}

fn the_pages_of_a_trace_fit_and_show_keys_as_text(program: &str) {
    let scratch = Scratch::new().unwrap();
    let directory = scratch.path().display();

    // One client has a long name with markup, and alone exceeds the quota.
    let long_key = format!("<b>{}", "x".repeat(300));
    let mut lines = vec!["key,time".to_owned()];
    for second in 0..3_000 {
        lines.push(format!("{long_key},{second}"));
        lines.push(format!("key{},{second}", second * second % 1_009));
    }
    fs::write(scratch.path().join("trace.csv"), lines.join("\n")).unwrap();

    let flags = format!("--trace {directory}/trace.csv --report {directory}");
    compare(&format!("rate-limiter --quota 10/min {flags}/limiter.html"));
    let (_, cache) = compare(&format!("cache {flags}/cache.html"));
    let points = cache["results"].as_array().unwrap().len();
    assert!(points > 10, "{cache}");

    Browser::with(program, |browser| {
        for width in [1_280, 380] {
            let mut page = browser.open(&format!("file://{directory}/cache.html"), width)?;
            page.until("document.querySelector('.line-plot path.line') !== null")?;
            assert_eq!(page.value(POINTS_WITHIN_THE_PLOT)?, points);
            assert_eq!(page.value(OVERLAPPING_LABELS)?, 0);
            page.check()?;

            page.go(&format!("file://{directory}/limiter.html"))?;
            page.until("document.body.innerText.includes('<b>xxx')")?;
            page.check()?;
        }
        Ok(())
    })
    .unwrap();
}
