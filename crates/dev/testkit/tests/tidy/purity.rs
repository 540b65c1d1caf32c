//! Checks what Rust code may contain, depending on where it is.

use crate::{
    lists::{RULES, SLEEPS, entries},
    over_sources,
    source::{Source, has_word},
};

/// The path prefix of each driver crate, and the file or directory that may use it.
const DRIVERS: [(&str, &str); 5] = [
    ("redis::", "redis"),
    ("rdkafka::", "kafka"),
    ("scylla::", "scylla"),
    ("tokio_postgres::", "postgres"),
    ("rusqlite::", "disk"),
];

/// Whether the source belongs to a library for services: not to the load runner, the launcher or the test
/// helpers.
fn is_library(source: &Source) -> bool {
    let package = source.package();
    package.starts_with("crates/")
        && !package.starts_with("crates/dev/")
        && !["crates/bench", "crates/launcher"].contains(&package)
}

/// Finds the names of driver crates outside of the module of their backend.
fn drivers(source: &Source) -> Vec<String> {
    let inside = source.path.strip_prefix(source.package()).unwrap_or_default();
    if source.package() == "crates/backends" || !inside.starts_with("/src/") {
        return Vec::new();
    }

    let mut findings = Vec::new();
    for (word, backend) in DRIVERS {
        let own = [format!("/{backend}.rs"), format!("/{backend}/")];
        if own.iter().any(|own| inside.contains(own.as_str())) {
            continue;
        }

        for (number, line) in source.code(false).chain(source.code(true)) {
            // `crate::redis::` refers to a module of the workspace.
            let outside = line
                .replace("crate::", "crate__")
                .replace("self::", "self__")
                .replace("super::", "super__");
            let used = has_word(&outside.replace(&format!("__{word}"), "__"), word);

            let imported = has_word(&outside, &format!("use {};", word.trim_end_matches(':')));
            if used || imported {
                findings.push(source.at(number, format!("{word} a driver is named in src/{backend}.rs and crates/backends alone (a module of ours: crate::{word})")));
            }
        }
    }

    findings
}

#[test]
fn drivers_are_named_by_their_backend_alone() {
    over_sources(drivers);
    let check = |path: &str, text: &str| !drivers(&Source::new(path, text)).is_empty();
    assert!(check("crates/cache/src/store.rs", "fn f(c: redis::Client) {}"));
    assert!(check("crates/cache/src/store.rs", "use rdkafka::ClientConfig;"));
    assert!(check("crates/cache/src/redis.rs", "use scylla::client::Session;"));
    assert!(check(
        "crates/cache/src/memory.rs",
        "fn f(c: &rusqlite::Connection) {}"
    ));
    assert!(!check(
        "crates/cache/src/disk/rows.rs",
        "fn f(c: &rusqlite::Connection) {}"
    ));
    assert!(!check("crates/cache/src/redis.rs", "use redis::Client;"));
    assert!(!check("crates/cache/src/redis/script.rs", "use redis::Client;"));
    assert!(!check(
        "crates/cache/src/lib.rs",
        "pub use crate::redis::RedisStore; // redis::"
    ));
}

/// Finds I/O, time, randomness and floating point in the files that `rules.txt` lists as pure.
fn rules(source: &Source) -> Vec<String> {
    let is_rule = entries(RULES).contains(&source.path.as_str()) || source.path.contains("/src/algorithm/");
    if !is_rule || !source.path.ends_with(".rs") {
        return Vec::new();
    }

    let mut findings = source.findings(
        false,
        &[
            "Clock",
            "Instant",
            "SystemTime",
            "rand::",
            "fastrand",
            "async",
            "std::fs",
            "std::net",
            "std::io",
            "thread",
        ],
        "a rule is a pure function of state, time and input: take the value as a parameter",
    );

    findings.extend(source.findings(
        false,
        &["f32", "f64"],
        "a rule counts in integers, as its Lua mirror does",
    ));

    findings
}

#[test]
fn rules_are_pure() {
    over_sources(rules);
    let check = |text: &str| !rules(&Source::new("crates/cache/src/algorithm/lru.rs", text)).is_empty();
    assert!(check("fn f(now: Instant) {}") && check("const X: f64 = 1.0;") && check("async fn f() {}"));
    assert!(!check(
        "fn f(now: Time) {} // an Instant\n#[cfg(test)]\nmod tests { const X: f64 = 1.0; }"
    ));
    assert!(rules(&Source::new("crates/cache/src/cache.rs", "async fn f() {}")).is_empty());
}

/// Finds what only a program may do. Clippy finds printing.
fn process_state(source: &Source) -> Vec<String> {
    if !is_library(source) || !source.path.contains("/src/") {
        return Vec::new();
    }

    let runtime = [
        "Runtime::new",
        "new_multi_thread",
        "new_current_thread",
        "tokio::main",
    ];

    // The `PG*` variables are a part of a PostgreSQL URL: a client that ignores `PGSSLMODE` connects in clear text.
    let environment: &[&str] = if source.path.starts_with("crates/backends/src/config") {
        &[]
    } else {
        &["std::env", "env::var", "env::var_os", "env::args"]
    };
    [
        source.findings(
            false,
            &runtime,
            "a library never starts a runtime: it runs on its caller's",
        ),
        source.findings(
            false,
            environment,
            "a library never reads the environment: take a parameter",
        ),
    ]
    .concat()
}

#[test]
fn libraries_do_not_start_runtimes_or_read_the_environment() {
    over_sources(process_state);
    let check = |text: &str| !process_state(&Source::new("crates/cache/src/cache.rs", text)).is_empty();
    assert!(check("use std::env;") && check("let r = Runtime::new();"));
    assert!(!check(
        "/// std::env\nconst V: &str = env!(\"CARGO_PKG_VERSION\");\n#[cfg(test)]\nuse std::env;"
    ));
    assert!(process_state(&Source::new("bins/cache/src/main.rs", "use std::env;")).is_empty());
}

/// Finds tests that sleep or are ignored.
fn waits(source: &Source) -> Vec<String> {
    let ignored = source.findings(
        true,
        &["#[ignore"],
        "a test runs, or its trial says why not (testkit::Suite)",
    );

    if entries(SLEEPS).contains(&source.path.as_str()) {
        return ignored;
    }

    let advice = "wait for a condition with testkit::eventually, or move a ManualClock";
    let words = ["sleep(", "sleep_until(", "sleep_ms(", "park_timeout("];

    let mut findings = source.findings(true, &words, advice);
    if ["crates/launcher", "crates/dev/testkit"].contains(&source.package()) {
        findings.extend(source.findings(false, &words, advice));
    }
    [ignored, findings].concat()
}

#[test]
fn no_test_sleeps_or_is_ignored() {
    over_sources(waits);
    let check = |path: &str, text: &str| !waits(&Source::new(path, text)).is_empty();
    assert!(check(
        "crates/cache/tests/it/main.rs",
        "fn f() { thread::sleep(SECOND); }"
    ));
    assert!(check(
        "crates/cache/src/cache.rs",
        "#[cfg(test)]\nmod tests { async fn f() { sleep(d).await } }"
    ));
    assert!(check(
        "crates/cache/tests/it/main.rs",
        "#[test]\n#[ignore]\nfn f() {}"
    ));
    assert!(!check(
        "crates/cache/src/cache.rs",
        "async fn refresh() { tokio::time::sleep(d).await }"
    ));
    assert!(!check(
        "crates/launcher/src/poll.rs",
        "fn f() { thread::sleep(SECOND); }"
    ));
}

/// Finds unsafe code without its reasons. Unlike clippy, this also sees the code for other architectures.
fn unsafe_code(source: &Source) -> Vec<String> {
    let lines: Vec<_> = source.text.lines().collect();
    let mut findings = Vec::new();
    for (number, line) in source.code(false).chain(source.code(true)) {
        if ["allow(unsafe_code", "warn(unsafe_code"]
            .iter()
            .any(|allowed| line.contains(allowed))
        {
            findings.push(source.at(number, "unsafe code is `#[expect(unsafe_code, reason = \"..\")]`"));
        }

        if !["unsafe {", "unsafe fn", "unsafe impl", "unsafe extern"]
            .iter()
            .any(|word| has_word(line, word))
        {
            continue;
        }

        // rustfmt may spread the attribute over several lines.
        if !source
            .text
            .replace([' ', '\n'], "")
            .contains("expect(unsafe_code,reason")
        {
            findings.push(source.at(number, "unsafe without `#[expect(unsafe_code, reason = \"..\")]`"));
        }

        let above = &lines[number.saturating_sub(6)..number];
        if !above.iter().any(|line| line.contains("SAFETY:")) {
            findings.push(source.at(number, "unsafe without a comment `// SAFETY: ..` above it"));
        }
    }

    findings
}

#[test]
fn unsafe_code_says_why_it_is_sound() {
    over_sources(unsafe_code);
    let check = |text: &str| unsafe_code(&Source::new("crates/cache/src/cache.rs", text)).len();
    assert_eq!(check("fn f() { unsafe { g() } }"), 2);
    let good = "#![expect(unsafe_code, reason = \"speed\")]\n// SAFETY: nobody else has it.\nunsafe { g() }";
    assert_eq!(check(good), 0);
    assert_eq!(
        check(&good.replace("unsafe_code, ", "\n    unsafe_code,\n    ")),
        0
    );
    assert_eq!(check("#[allow(unsafe_code)]\nfn f() {}"), 1);
}
