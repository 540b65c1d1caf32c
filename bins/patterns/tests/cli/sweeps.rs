//! `patterns compare` with `--vary`, `--csv`, `--markdown` and the short flags.

use std::fs;

use testkit::{Backend, RedisServer, Scratch, Test, Trials, tests};

use crate::{
    PATTERNS,
    compare::{compare, rows},
};

/// One run for each row, which measures all of its requests.
const ONCE: &str = "--rounds 1 --warmup 0s --quiet";

pub(crate) fn trials() -> Trials {
    let in_memory = tests![
        with_uniform_reads_the_hit_rate_is_the_capacity,
        each_backend_has_a_line_with_its_own_latencies_and_no_ranking,
        values_are_numbers_only_if_they_share_a_unit,
        sizes_shares_and_rates_in_text_get_a_last_column_of_numbers,
        a_row_says_that_its_rate_was_not_sustained,
        a_timed_sweep_warns_that_caches_fill_unequally,
        visits_that_a_local_cache_answered_are_shown,
        a_wrong_sweep_is_refused_before_any_run,
        patterns_share_one_csv_header_and_take_short_flags,
        a_goal_is_exported,
        a_replay_is_exported,
        a_wrong_file_is_refused_before_any_run,
    ];
    let with_redis = tests![
        |test, program| test(program);
        a_failed_row_is_exported_without_figures_or_its_password,
    ];
    let setup = Test::setup().at(RedisServer::find("redis"));

    let mut trials = Trials::default();
    trials.add("memory", in_memory.into());
    trials.add("servers", with_redis.on(Backend::Redis, setup).into());
    trials
}

/// The cells below `name` in a CSV table that has no quotes.
fn column<'a>(csv: &'a str, name: &str) -> Vec<&'a str> {
    let mut lines = csv.lines().map(|line| line.split(','));
    let index = lines.next().unwrap().position(|heading| heading == name);
    let index = index.unwrap_or_else(|| panic!("no {name} in {csv}"));
    lines.map(|mut cells| cells.nth(index).unwrap()).collect()
}

fn with_uniform_reads_the_hit_rate_is_the_capacity() {
    let (ended, result) = compare(&format!(
        "cache --only lease-lru --vary '--capacity = 20%, 80%' -n 5k -c 1 {ONCE} --csv - \
         -- --rows 100 --distribution uniform --writes 0 --absent 0 --db-latency 0s"
    ));
    assert_eq!(ended.code, Some(0), "{}", ended.stderr);
    assert_eq!(column(&ended.stdout, "capacity_share"), ["0.2", "0.8"]);

    for (cell, expected) in column(&ended.stdout, "hit_rate_share").iter().zip([0.2, 0.8]) {
        let hit_rate: f64 = cell.parse().unwrap();
        assert!((hit_rate - expected).abs() < 0.05, "{}", ended.stdout);
    }
    assert_eq!(result["comparisons"][0]["vary"]["flag"], "capacity");
    assert_eq!(rows(&result)[1]["value"]["text"], "80%");
}

fn each_backend_has_a_line_with_its_own_latencies_and_no_ranking() {
    let mut command = PATTERNS.command(&format!(
        "compare cqrs --backend memory,disk --vary c=100,1 -n 20 {ONCE} --report - -- --accounts 10"
    ));
    let output = command.env("COLUMNS", "80").output().unwrap();
    let [page, text] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    assert!(output.status.success(), "{text}");
    assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
    assert!(text.contains("concurrency") && text.contains("p99"), "{text}");
    assert!(!page.contains("What a backend costs") && !page.contains("Latencies at"));

    let (_, plot) = page.split_once("<h3>p99</h3>").unwrap();
    let (plot, _) = plot.split_once("</figure>").unwrap();
    assert!(plot.contains("concurrency, logarithmic"), "{plot}");
    assert_eq!(plot.matches("stroke line").count(), 2, "{plot}");

    // Each line runs from left to right, whatever the order of the values.
    let marks = plot.lines().filter(|line| line.contains("symbol point"));
    let is_at_the_left: Vec<_> = marks.map(|mark| mark.contains("x=\"0.00%\"")).collect();
    assert_eq!(is_at_the_left, [true, false, true, false], "{plot}");
}

fn values_are_numbers_only_if_they_share_a_unit() {
    for (vary, name, expected) in [
        ("Negative_TTL=1min,2min", "negative_ttl_s", ["60", "120"]),
        ("capacity=1,50%", "capacity", ["1", "50%"]),
        ("writes=0,5%", "writes_share", ["0", "0.05"]),
    ] {
        let (ended, result) = compare(&format!(
            "cache --only lease --vary {vary} -n 10 {ONCE} --csv - -- --rows 10 -c 1"
        ));
        assert_eq!(ended.code, Some(0), "{}", ended.stderr);
        assert_eq!(column(&ended.stdout, name), expected);
        assert!(ended.stdout.contains(",invariants\n"), "{}", ended.stdout);

        let workload = result["comparisons"][0]["workload"].as_str().unwrap();
        assert_eq!(workload.contains("--writes"), !vary.starts_with("writes"));
    }
}

fn sizes_shares_and_rates_in_text_get_a_last_column_of_numbers() {
    let cache = "cache --only lease -- --rows 10";
    let filter = "cache-filter --only bloom -- --items 900";

    for (pattern, flag, texts, name, numbers) in [
        (filter, "memory", "2kB,4KiB", "value_bytes", "2000,4096"),
        (cache, "writes", "50%,1", "value_share", "0.5,1"),
        (cache, "evict", "1k/s", "value_per_s", "1000"),
    ] {
        let (ended, _) = compare(&format!(
            "--vary {flag}={texts} -n 10 -c 1 {ONCE} --csv - {pattern}"
        ));
        assert_eq!(ended.code, Some(0), "{}", ended.stderr);

        let csv = ended.stdout;
        assert_eq!(column(&csv, flag).join(","), texts);
        assert_eq!(column(&csv, name).join(","), numbers);
        assert!(csv.contains(&format!(",invariants,{name}\n")), "{csv}");
    }
}

/// All reads are due at once, but the only worker needs 20 ms for each.
fn a_row_says_that_its_rate_was_not_sustained() {
    let (ended, result) = compare(&format!(
        "cache --only lease --vary rate=1M -n 10 -c 1 {ONCE} --csv - \
         -- --rows 1k --distribution uniform --db-latency 20ms"
    ));
    assert_eq!(ended.code, Some(0), "{}", ended.stderr);

    let (csv, text) = (ended.stdout, ended.stderr);
    assert!(text.contains("sustained") && text.contains(" NO"), "{text}");
    assert!(csv.contains(",invariants,rate_sustained\n"), "{csv}");
    assert!(csv.ends_with(",held,NO\n"), "{csv}");
    assert_eq!(rows(&result)[0]["figures"]["completed"]["rate_sustained"], false);
}

fn a_timed_sweep_warns_that_caches_fill_unequally() {
    for (length, warns) in [
        ("-z 20ms --warmup 0s", true),
        ("-n 10 --warmup 1ms", true),
        ("-n 10 --warmup 0s", false),
    ] {
        let (ended, _) = compare(&format!(
            "cache --only lease --vary rows=10 {length} -c 1 --rounds 1 --quiet --markdown -"
        ));
        let text = ended.stdout;
        assert!(text.starts_with("**cache**"), "{}", ended.stderr);
        assert_eq!(text.contains("fills less of its cache"), warns, "{text}");
    }
}

fn visits_that_a_local_cache_answered_are_shown() {
    for (flag, end_of_header) in [
        ("", ",invariants,local_cache_hits_share\n"),
        ("--no-cache", ",invariants\n"),
    ] {
        let (ended, _) = compare(&format!(
            "url-shortener --backend disk -n 20 -c 1 {ONCE} --csv - -- --work resolve --links 5 {flag}"
        ));
        assert_eq!(ended.code, Some(0), "{}", ended.stderr);
        assert!(ended.stdout.contains(end_of_header), "{}", ended.stdout);
    }
}

fn a_wrong_sweep_is_refused_before_any_run() {
    let too_many = format!("cache --vary rows={}1", "1,".repeat(20));

    // A run would print a line of progress, and `refuses` allows only the line of the error.
    for (flags, reason) in [
        ("cache --vary rows", "like concurrency=1,16,256"),
        ("cache --vary rowz=1,2", "no flag --rowz"),
        ("cache saga --vary rows=1,2", "patterns saga --help"),
        ("cache --vary no-cache=1,2", "takes no value"),
        ("cache --vary rows=1,many", "\"many\" is not a number"),
        (
            "cache --vary payload=100,8",
            "payload=8: --payload: from 16 bytes",
        ),
        (
            "notification --backend memory --vary people=1k,1",
            "people=1: --people",
        ),
        ("stock-exchange --backend memory --vary c=1,2", "use --traders"),
        ("cache --vary rows=1,,2", "empty"),
        ("cache --vary rows=1, 2", "in quotes"),
        ("cache --vary rows=1k,1000", "1k is listed twice"),
        ("cache --vary rows=16,4,096", "commas separate"),
        (&too_many, "the maximum is 20"),
        ("cache --vary rows=1,2 --vary ttl=1s,2s", "multiple times"),
        ("cache --vary rows=1,2 --slo p99<1s", "--slo"),
        ("cache --vary rows=1,2 --trace log", "--trace"),
        ("cache --vary rows=1,2 -- --rows 3", "fixed value"),
        ("cache --vary concurrency=1,2 -c 3", "fixed value"),
        ("cache --vary policy=lru,s3-fifo", "lease-lru sets --policy"),
        ("cache --vary n=1,2", "controls --requests"),
        ("leaky-bucket --vary publishers=1,2", "controls --publishers"),
        ("cache --vary backend=memory,disk", "list backends"),
        ("saga --vary folder=a,b", "list backends"),
        ("cache --vary rows=redis://:a,b@c", "address"),
        ("cache -c 1 -- -c2", "both before and after"),
        ("cache -- -z 1s", "write --duration before it"),
    ] {
        PATTERNS.refuses(&format!("compare {flags}"), 2, reason);
    }
}

fn patterns_share_one_csv_header_and_take_short_flags() {
    let (ended, result) = compare(&format!("saga cqrs --backend memory -n 50 -c 3 {ONCE} --csv -"));
    assert_eq!(column(&ended.stdout, "pattern"), ["saga", "cqrs"]);
    let throughputs = column(&ended.stdout, "commands_per_s");
    assert!(throughputs[0].is_empty() && throughputs[1].parse::<f64>().unwrap() > 0.0);

    let row = &rows(&result)[0];
    assert_eq!(row["figures"]["count"], 50);
    assert_eq!(row["figures"]["concurrency"], 3);
    assert!(row.get("value").is_none() && result["comparisons"][0].get("vary").is_none());
}

fn a_goal_is_exported() {
    let (ended, _) = compare(&format!(
        "rate-limiter --only gcra --slo p99<1ns -z 20ms {ONCE} --markdown - -- --keys 10"
    ));
    let text = ended.stdout;
    assert!(text.starts_with("**rate-limiter**: Goal: p99\\<1ns."), "{text}");
    assert!(text.contains("\n| memory | gcra | "), "{text}");
}

fn a_failed_row_is_exported_without_figures_or_its_password(program: &str) {
    let server = RedisServer::builder(program).start().unwrap();
    let url = server.url();
    let with_login = url.replace("://", "://ann:secret@");

    for (flag, expected) in [
        ("--csv", format!("\nrate-limiter,{url},gcra,run failed\n")),
        ("--markdown", format!("\n| {url} | gcra | run failed |\n")),
    ] {
        let (ended, _) = compare(&format!(
            "rate-limiter --only gcra --backend {with_login} {flag} - -- --keys 1"
        ));
        let text = ended.stdout;
        assert!(text.contains(&expected) && !text.contains("secret"), "{text}");
    }
}

fn a_replay_is_exported() {
    let scratch = Scratch::new().unwrap();
    let path = scratch.path().join("keys");
    fs::write(&path, "k1\nk2\nk1\nk2\n").unwrap();
    let trace = format!("--trace {} --trace-format keys", path.display());

    let (ended, _) = compare(&format!("cache --only lru {trace} --markdown -"));
    assert_eq!(
        ended.stdout,
        "| policy | entries | hits | hit rate |\n| --- | --: | --: | --: |\n\
         | lru | 1 | 0 | 0 % |\n| lru | 2 | 2 | 50.0 % |\n"
    );

    // Every figure of the JSON report has a column.
    for (pattern, flags) in [("rate-limiter", "--quota 1/h -- --rate 1"), ("cache-filter", "")] {
        let (ended, report) = compare(&format!("{pattern} {trace} --csv - {flags}"));
        assert_eq!(ended.code, Some(0), "{}", ended.stderr);

        let members = report["results"][0].as_object().unwrap().iter();
        for (name, value) in members.filter(|(_, value)| !value.is_array()) {
            assert_eq!(
                column(&ended.stdout, name)[0],
                value.to_string().trim_matches('"')
            );
        }
    }
    PATTERNS.refuses(&format!("compare cache {trace} --csv - --only x"), 2, "--policy");
}

fn a_wrong_file_is_refused_before_any_run() {
    let scratch = Scratch::new().unwrap();
    let path = scratch.path().join("keys");
    fs::write(&path, "k1\n").unwrap();
    let file = path.display();

    for (flags, code, reason) in [
        (format!("--csv {file}/below"), 1, "below"),
        (format!("--trace {file} --markdown {file}/below"), 1, "below"),
        (format!("--json {file} --csv {file}"), 2, "--json and --csv"),
        (
            format!("--trace {file} --csv - --markdown -"),
            2,
            "--csv and --markdown",
        ),
        (format!("--trace {file} --csv {file}"), 2, "overwrite the trace"),
    ] {
        PATTERNS.refuses(&format!("compare cache {flags}"), code, reason);
    }
    assert_eq!(fs::read_to_string(&path).unwrap(), "k1\n");
}
