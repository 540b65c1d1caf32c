//! Tests the binary as a user sees it.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

use std::{assert_matches, fs, process::ExitCode};

use testkit::{Binary, Scratch, Trials, tests};

mod client;
mod kills;
mod on_servers;
mod pages;
mod serve;
mod service_data;
#[cfg(feature = "kafka")]
mod shared;

const BINARY: Binary = Binary::new(env!("CARGO_BIN_EXE_url-shortener"));

fn main() -> ExitCode {
    let suite = tests![
        what_makes_no_sense_is_refused_with_a_reason,
        links_are_made_and_followed_and_each_is_checked,
        links_are_exported_and_imported_elsewhere,
        an_import_lists_the_flag_for_each_choice,
        links_on_disk_are_made_in_a_folder_of_their_own,
        the_report_names_the_cache_and_its_hit_rate,
    ];

    let mut trials = Trials::from(suite);
    trials.add("kills", kills::trials());
    trials.add("on_servers", on_servers::trials());
    trials.add("pages", pages::trials());
    trials.add("serve", serve::trials());
    trials.add("service_data", service_data::trials());
    #[cfg(feature = "kafka")]
    trials.add("shared", shared::trials());
    trials.main()
}

fn what_makes_no_sense_is_refused_with_a_reason() {
    for (args, why) in [
        ("bench --owners 0", "use 1 to"),
        ("bench --work fetch", "possible values"),
        ("bench --work create --clicks", "--work resolve"),
        ("bench --virtual-time", "leave it out"),
        ("bench --batch 64", "--work resolve"),
        ("bench --requests 1G", "at most"),
        ("bench --json out.json", "choose one --work"),
        ("bench --distribution hot", "zipf:EXPONENT"),
        ("serve --listen here", "--listen"),
        (
            "serve --backend memory: --listen 127.0.0.1:0 --public-url ftp://sho.rt",
            "write it like https://example.com",
        ),
        (
            "serve --backend memory: --listen 127.0.0.1:0 --create-quota many",
            "100/s",
        ),
        (
            "serve --backend memory: --listen 127.0.0.1:0 --trust-proxy proxy --tokens none",
            "10.0.0.0/8",
        ),
        (
            "serve --backend memory: --listen 127.0.0.1:0 --public-url https://example.com/go --trust-proxy 127.0.0.1",
            "--tokens is needed",
        ),
        ("serve --backend memory: --data x", "cannot be used with"),
        (
            "serve --listen 127.0.0.1:0 --backend kafka://127.0.0.1",
            "takes clicks, by --clicks",
        ),
        (
            "serve --listen 127.0.0.1:0 --backend redis://127.0.0.1 --name 'a b'",
            "is not a valid name of links",
        ),
        (
            "serve --listen 127.0.0.1:0 --clicks kafka://127.0.0.1",
            "--backend",
        ),
        (
            "serve --listen 127.0.0.1:0 --backend memory: --clicks kafka://127.0.0.1",
            "on a server",
        ),
    ] {
        BINARY.refuses(args, 2, why);
    }

    BINARY.refuses(
        "serve --backend memory: --listen 127.0.0.1:0 --tokens /nowhere",
        1,
        "/nowhere",
    );
}

fn links_are_made_and_followed_and_each_is_checked() {
    for (work, class, more) in [
        ("create", "made", ""),
        ("resolve", "found", "--distribution zipf:1 --clicks"),
        ("resolve", "found", "--rate 20k"),
        ("resolve", "found", "--batch 64 --clicks"),
    ] {
        let (code, report, _) = BINARY.report(&format!("bench --requests 10k --work {work} {more}"));
        let operations = if more.contains("batch") { 157 } else { 10_000 };
        assert_eq!((code, report.count(class)), (0, operations), "{report:#}");

        if work == "create" {
            assert_eq!(report.held("no code was given out twice"), Some(true));
            assert_eq!(report.held("every code leads to its URL"), Some(true));
            assert!(report.fact("memory of links to 40 bytes").is_some());
        }

        let clicks = more.contains("clicks").then_some(true);
        assert_eq!(
            report.held("every click was counted, or reported as dropped"),
            clicks
        );
    }

    let both = BINARY.run("bench --duration 100ms --quiet --details");
    assert_eq!(
        (
            both.code,
            both.stdout.matches("held    no code was given out twice").count()
        ),
        (Some(0), 1),
        "{}",
        both.stderr
    );
}

fn links_are_exported_and_imported_elsewhere() {
    let scratch = Scratch::new().unwrap();
    let path = |name: &str| scratch.path().join(name).display().to_string();
    let file = path("links.csv");
    let one = path("one");
    let other = path("other");
    let succeeds = |flags: String| {
        let ended = BINARY.run(&flags);
        assert_eq!(ended.code, Some(0), "{flags}: {}", ended.stderr);
        ended.stdout
    };

    fs::write(
        &file,
        "keyword,url,title,tags\nsale,https://example.com/sale,Summer,x\nbad,javascript:1,,\n",
    )
    .unwrap();
    let refused = BINARY.run(&format!("import '{file}' --data '{one}' --dry-run"));
    assert_eq!(refused.code, Some(1));
    assert!(
        refused.stderr.contains("links.csv: line 3: ") && refused.stdout.contains("\nline 3: "),
        "{}",
        refused.stderr
    );

    let planned = succeeds(format!("import '{file}' --data '{one}' --dry-run --skip-invalid"));
    assert!(
        planned.starts_with("dry run: 1 short URLs would be new"),
        "{planned}"
    );
    BINARY.refuses(&format!("export --data '{one}'"), 2, "there are no links in");

    let imported = succeeds(format!("import '{file}' --data '{one}' --skip-invalid"));
    for part in [
        "1 new short URLs, 0 existed already; skipped lines: 1\n",
        "columns ignored: tags",
        "without an owner: 1",
    ] {
        assert!(imported.contains(part), "{part}: {imported}");
    }

    BINARY.refuses(&format!("export --data '{one}' --owner ann"), 1, "has no links");
    succeeds(format!("reassign --data '{one}' --to ann"));

    let export = |directory: &str| {
        succeeds(format!(
            "export --data '{directory}' --public-url https://example.com/go"
        ))
    };
    let exported = export(&one);
    assert!(exported.contains("\r\nsale,https://example.com/go/sale,https://example.com/sale,Summer,"));
    assert!(exported.ends_with(",ann\r\n"), "{exported}");

    fs::write(&file, &exported).unwrap();
    succeeds(format!("import '{file}' --data '{other}'"));
    assert_eq!(export(&other), exported);
    BINARY.refuses(
        &format!("import '{}' --data '{other}'", path("missing.csv")),
        1,
        "missing.csv",
    );
}

fn an_import_lists_the_flag_for_each_choice() {
    let scratch = Scratch::new().unwrap();
    let file = scratch.path().join("links.csv");
    fs::write(
        &file,
        "Long URL,Shortened URL\nhttps://example.com/,https://t.example/sale\n",
    )
    .unwrap();
    let import = format!("import '{}' --backend memory:", file.display());

    let rejected = BINARY.run(&import);
    let flags: Vec<&str> = rejected.stderr.lines().skip(1).map(str::trim).collect();
    assert_eq!(rejected.code, Some(1));
    assert_eq!(flags, ["--columns 'short_url:Shortened URL'", "--columns code:"]);

    for flag in flags {
        assert_eq!(BINARY.run(&format!("{import} {flag}")).code, Some(0), "{flag}");
    }
}

fn links_on_disk_are_made_in_a_folder_of_their_own() {
    let scratch = Scratch::new().unwrap();
    let args = format!(
        "bench --requests 500 --concurrency 50 --data '{}'",
        scratch.path().join("new").display()
    );
    let first = BINARY.run(&format!("{args} --quiet"));
    assert_eq!(first.code, Some(0), "{}", first.stderr);
    BINARY.refuses(&args, 2, "has links already");
}

fn the_report_names_the_cache_and_its_hit_rate() {
    // One link is visited four times, and only the first visit misses.
    let bench = "bench --work resolve --requests 1 --batch 4 --concurrency 1 --backend disk";
    let hit_rate = |flags| BINARY.report(&format!("{bench} {flags}")).1.measure("hit_rate");
    assert_eq!(hit_rate(""), Some(0.75));

    // Counting the warm-up would give a rate between these two. On a busy machine, it may make no visit.
    let after_warm_up = hit_rate("--warmup 50ms");
    assert_matches!(after_warm_up, Some(1.0 | 0.75));

    for (flags, has_cache) in [
        ("--backend disk", true),
        ("--backend disk --no-cache", false),
        ("", false),
    ] {
        let ended = BINARY.run(&format!("bench --work resolve --requests 10 {flags}"));
        assert_eq!(ended.code, Some(0), "{ended:?}");
        assert_eq!(
            ended.stdout.contains("the cache of this process"),
            has_cache,
            "{ended:?}"
        );
    }
}
