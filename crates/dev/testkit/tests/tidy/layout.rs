//! Checks which files exist, and how long they are.

use std::fs;

use crate::{
    layers::{directory, metadata},
    lists::{LONG_FILES, entries},
    over_sources, report,
    source::{Source, root, sources},
};

/// The max length of a Rust file, in lines.
const MAX_LINES: usize = 800;

/// Crates that are neither a pattern nor a case study.
const OTHERS: [&str; 6] = ["clock", "backends", "filters", "bench", "launcher", "table"];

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
        let own = directory(package);
        let is_pattern = own.starts_with("crates/")
            && !own.starts_with("crates/case_studies")
            && !own.starts_with("crates/dev/")
            && !OTHERS.contains(&package.name.as_str());
        if !is_pattern {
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

fn too_long(source: &Source) -> Vec<String> {
    let lines = source.text.lines().count();
    let is_exempt = !source.path.ends_with(".rs") || entries(LONG_FILES).contains(&source.path.as_str());
    if is_exempt || lines <= MAX_LINES {
        return Vec::new();
    }

    vec![source.at(
        MAX_LINES + 1,
        format!("{lines} lines: at most {MAX_LINES}; split it by concept"),
    )]
}

#[test]
fn files_are_short() {
    over_sources(too_long);

    let is_found =
        |lines| !too_long(&Source::new("crates/cache/src/lib.rs", &"//\n".repeat(lines))).is_empty();
    assert!(is_found(801) && !is_found(800));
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
                    directory(package),
                    wanted.replace('\n', " ")
                ));
            }
        }

        if package.description.as_ref().is_none_or(String::is_empty) {
            findings.push(format!(
                "{}/Cargo.toml:1: lacks a description",
                directory(package)
            ));
        }
    }

    report(&findings);
}
