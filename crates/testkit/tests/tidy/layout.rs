//! Checks which files exist, and how long they are.

use std::fs;

use crate::{
    layers::{folder, metadata},
    lists::{LONG_FILES, entries},
    report,
    source::{Source, root, sources},
};

/// Crates that are not a single pattern.
const OTHERS: [&str; 8] = [
    "clock",
    "backends",
    "filters",
    "bench",
    "launcher",
    "testkit",
    "case_studies",
    "models",
];

/// The files that every pattern crate has, so that all crates are organised alike.
const PATTERN_FILES: [&str; 8] = [
    "README.md",
    "src/lib.rs",
    "src/store.rs",
    "src/memory.rs",
    "src/conformance.rs",
    "tests/conformance.rs",
    "tests/it/main.rs",
    "tests/servers/main.rs",
];

#[test]
fn pattern_crates_have_the_same_files() {
    let mut findings = Vec::new();
    for package in &metadata().packages {
        let own = folder(package);
        if !own.starts_with("crates/") || OTHERS.contains(&package.name.as_str()) {
            continue;
        }

        let missing = PATTERN_FILES
            .iter()
            .filter(|file| !root().join(&own).join(file).is_file());
        findings.extend(missing.map(|file| format!("{own}/{file}:1: missing: every pattern crate has it")));

        for backend in ["redis", "kafka", "scylla", "postgres"] {
            let file = format!("src/{backend}.rs");
            if package.features.contains_key(backend) != root().join(&own).join(&file).is_file() {
                findings.push(format!(
                    "{own}/{file}:1: the feature {backend} and this file go together"
                ));
            }
        }
    }

    report(&findings);
}

fn too_long(source: &Source) -> Option<String> {
    let file = source.file_name();
    let lines = source.text.lines().count();

    let limit = match file {
        "lib.rs" | "main.rs" if source.path.starts_with("bins/") => 150,
        "lib.rs" => 100,
        _ if entries(LONG_FILES).contains(&source.path.as_str()) => usize::MAX,
        _ => 800,
    };

    (lines > limit).then(|| {
        source.at(
            limit + 1,
            format!("{lines} lines: at most {limit}; split it by concept"),
        )
    })
}

#[test]
fn files_are_short() {
    let sources = sources();
    let rust: Vec<_> = sources
        .iter()
        .filter(|source| source.path.ends_with(".rs"))
        .collect();
    let mut findings: Vec<_> = rust.iter().filter_map(|source| too_long(source)).collect();
    let mut lengths: Vec<_> = rust.iter().map(|source| source.text.lines().count()).collect();

    lengths.sort_unstable();
    let p90 = lengths[lengths.len() * 9 / 10];
    if p90 > 400 {
        findings.push(format!(
            "crates:1: one Rust file in ten has {p90} lines or more: at most 400; split the longest"
        ));
    }

    report(&findings);
}

#[test]
fn long_files_are_found() {
    let check = |path: &str, lines: usize| too_long(&Source::new(path, &"//\n".repeat(lines))).is_some();
    assert!(check("crates/cache/src/lib.rs", 101) && !check("crates/cache/src/lib.rs", 100));
    assert!(check("bins/cache/src/main.rs", 151) && !check("bins/cache/src/lib.rs", 150));
    assert!(check("bins/cache/src/lib.rs", 151) && !check("crates/cache/tests/it/main.rs", 151));
    assert!(check("crates/cache/src/cache.rs", 801) && !check("crates/cache/src/cache.rs", 800));
}

#[test]
fn modules_are_named_after_their_concept() {
    let modules = sources()
        .iter()
        .filter(|source| source.file_name() == "mod.rs")
        .map(|source| source.at(1, "a module `foo` is foo.rs, beside its folder foo/"))
        .collect::<Vec<_>>();
    report(&modules);
}

/// The compiler drops a `#[test]` without a word in a program that has its own `main`.
#[test]
fn programs_with_their_own_harness_list_their_tests() {
    let sources = sources();
    let has_main = |source: &&Source| {
        source.path.contains("/tests/") && source.code(true).any(|(_, line)| line.starts_with("fn main("))
    };

    let mut findings = Vec::new();
    for program in sources.iter().filter(has_main) {
        let files = program.path.strip_suffix("main.rs").unwrap_or(&program.path);
        for source in sources.iter().filter(|source| source.path.starts_with(files)) {
            let advice = "never runs in this program: list the function in a suite (testkit::tests!)";
            findings.extend(source.findings(true, &["#[test]", "#[tokio::test"], advice));
        }
    }

    report(&findings);
}

#[test]
fn manifests_inherit_from_the_workspace() {
    let mut findings = Vec::new();
    for package in &metadata().packages {
        let manifest = fs::read_to_string(&package.manifest_path).unwrap();
        for wanted in [
            "[lints]\nworkspace = true",
            "edition.workspace = true",
            "rust-version.workspace = true",
            "license.workspace = true",
        ] {
            if !manifest.contains(wanted) {
                findings.push(format!(
                    "{}/Cargo.toml:1: lacks `{}`",
                    folder(package),
                    wanted.replace('\n', " ")
                ));
            }
        }

        if package.description.as_ref().is_none_or(String::is_empty) {
            findings.push(format!("{}/Cargo.toml:1: lacks a description", folder(package)));
        }
    }

    report(&findings);
}
