//! Checks that a reader who follows `docs/tutorial.md` ends up with the program in `examples/sqlx`.
//!
//! The line before each block of code says where it goes. Its last code span is either the path of a file, or a
//! comment in `src/main.rs` to insert the block above. A span such as `mod limit;` is added to `src/main.rs`.

use std::{collections::BTreeMap, fs};

use crate::{
    report,
    source::{Source, root, sources},
};

const PAGE: &str = "docs/tutorial.md";
const MAIN: &str = "src/main.rs";
const MANIFEST: &str = "Cargo.toml";

/// Texts by their path in the reader's project.
type Files = BTreeMap<String, String>;

/// Compares the reader's files with those of the program.
fn differences(page: &str, program: &Files) -> Vec<String> {
    let project = match follow(page) {
        Ok(project) => project,
        Err(finding) => return vec![format!("{PAGE}: {finding}")],
    };

    let mut findings = Vec::new();
    for path in program.keys().filter(|path| !project.contains_key(*path)) {
        findings.push(format!("{PAGE}: no step creates {path}"));
    }

    for (path, text) in &project {
        let Some(original) = program.get(path) else {
            findings.push(format!("{PAGE}: the program has no {path}"));
            continue;
        };

        let difference = if path == MANIFEST {
            unknown_dependency(text, original)
        } else {
            first_difference(text, original)
        };
        findings.extend(difference.map(|what| format!("{PAGE}: {path} {what}")));
    }
    findings
}

/// Returns the files that the reader has after the last step.
fn follow(page: &str) -> Result<Files, String> {
    let mut project = Files::new();
    let mut instruction = "";
    let mut lines = page.lines();

    while let Some(line) = lines.next() {
        let Some(language) = line.strip_prefix("```") else {
            if !line.is_empty() {
                instruction = line;
            }
            continue;
        };

        let block: Vec<_> = lines.by_ref().take_while(|line| *line != "```").collect();
        if !["sh", "console"].contains(&language) {
            apply(&mut project, instruction, block.join("\n"))?;
        }
        instruction = "";
    }
    Ok(project)
}

fn apply(project: &mut Files, instruction: &str, block: String) -> Result<(), String> {
    let spans: Vec<_> = instruction.split('`').skip(1).step_by(2).collect();
    let location = *spans
        .last()
        .ok_or_else(|| format!("say where this block goes: {block}"))?;

    let main = project.entry(MAIN.to_owned()).or_default();
    for module in spans.iter().filter(|span| span.starts_with("mod ")) {
        main.insert_str(0, &format!("{module}\n"));
    }

    if location.starts_with("//") {
        let offset = main
            .find(location)
            .ok_or_else(|| format!("{MAIN} has no comment `{location}`"))?;
        main.insert_str(offset, &format!("{block}\n"));
    } else {
        project.insert(location.to_owned(), block);
    }
    Ok(())
}

/// The example has further dependencies, and takes our crates by path.
fn unknown_dependency(manifest: &str, original: &str) -> Option<String> {
    let (_, dependencies) = manifest.split_once("[dependencies]").unwrap_or(("", manifest));
    let is_known = |line: &str| {
        let name = line.split(' ').next().unwrap_or_default();
        let by_path = format!("path = \"../../crates/{name}\"");
        let line = line.replace("git = \"file:///path/to/checkout\"", &by_path);
        line.is_empty() || original.lines().any(|known| known == line)
    };

    let unknown = dependencies.lines().find(|line| !is_known(line))?;
    Some(format!("has `{unknown}`, but the program does not"))
}

fn first_difference(text: &str, original: &str) -> Option<String> {
    let (ours, theirs) = (significant_lines(text), significant_lines(original));
    let index = (0..ours.len().max(theirs.len())).find(|&index| ours.get(index) != theirs.get(index))?;

    let [ours, theirs] = [ours, theirs].map(|lines| lines.get(index).copied().unwrap_or("nothing more"));
    Some(format!("has `{ours}`, but the program has `{theirs}`"))
}

/// Leaves out indentation, blank lines and the file's head, and sorts the `mod` lines as rustfmt does.
fn significant_lines(text: &str) -> Vec<&str> {
    let lines = text.lines().map(str::trim);
    let (mut modules, code): (Vec<_>, Vec<_>) = lines
        .filter(|line| !line.is_empty() && !line.starts_with("//!"))
        .partition(|line| line.starts_with("mod "));

    modules.sort_unstable();
    [modules, code].concat()
}

/// Returns the path that a file of the example has in the reader's project, if it is part of it.
fn path_in_project(source: &Source) -> Option<String> {
    let path = source.path.strip_prefix("examples/sqlx/")?;
    match path.strip_prefix("src/bin/shop/") {
        Some(module) => Some(format!("src/{module}")),
        None => (path == MANIFEST || path.starts_with("migrations/")).then(|| path.to_owned()),
    }
}

#[test]
fn the_steps_of_the_tutorial_add_up_to_its_program() {
    let program: Files = sources()
        .iter()
        .filter_map(|source| Some((path_in_project(source)?, source.text.clone())))
        .collect();

    let page = fs::read_to_string(root().join(PAGE)).unwrap();
    report(&differences(&page, &program));
}

#[test]
fn a_tutorial_that_differs_from_its_program_is_found() {
    let page = "Replace `Cargo.toml`:\n```toml\n[dependencies]\ncache = { git = \"file:///path/to/checkout\" }\n```\n\
                Replace `src/main.rs`:\n```rust\nfn main() {\n    // Serve.\n}\n```\n\
                Add `mod limit;`, and create `src/limit.rs`:\n```rust\npub fn open() {}\n```\n\
                Insert above `// Serve.`:\n\n```rust\nlimit::open();\n```\n\
                ```console\n$ cargo run\n```\n";
    let main = "//! A shop.\n\nmod limit;\n\nfn main() {\n    limit::open();\n\n    // Serve.\n}\n";
    let program = [
        (
            MANIFEST,
            "cache = { path = \"../../crates/cache\" }\nsaga = \"1\"\n",
        ),
        (MAIN, main),
        ("src/limit.rs", "pub fn open() {}\n"),
    ];
    let program = Files::from(program.map(|(path, text)| (path.to_owned(), text.to_owned())));
    assert_eq!(differences(page, &program), [""; 0]);

    for (right, wrong) in [
        ("pub fn open", "fn open"),
        ("limit::open();", ""),
        ("open() {}", "open() {}\nfn close() {}"),
        ("Add `mod limit;`, and create", "Create"),
        ("`src/limit.rs`", "`src/quota.rs`"),
        ("Insert above `// Serve.`", "Insert"),
        ("`// Serve.`", "`// Listen.`"),
        ("checkout\" }", "checkout\", features = [\"redis\"] }"),
        ("```console", "```rust"),
    ] {
        let findings = differences(&page.replace(right, wrong), &program);
        assert!(!findings.is_empty(), "{wrong:?} in place of {right:?}");
    }
}
