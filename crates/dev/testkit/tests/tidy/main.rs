//! Checks the invariants of the workspace that the compiler and linters do not cover. ARCHITECTURE.md lists
//! them.
//!
//! Each check is a function from text to findings, so it can be tested on text that violates its rule. The
//! lists in this directory name the exceptions, each with its reason.

mod compose;
mod excerpts;
mod layers;
mod layout;
mod links;
mod lists;
mod metrics;
mod purity;
mod source;
mod text;
mod tls;
mod tutorial;

use source::{Source, sources};

/// Fails with all `findings`, each `file:line: what is wrong: what to do`.
fn report(findings: &[String]) {
    assert!(findings.is_empty(), "\n  {}\n", findings.join("\n  "));
}

/// Runs a check over every file.
fn over_sources(check: impl Fn(&Source) -> Vec<String>) {
    let sources = sources();
    assert!(sources.len() > 20, "the files of the workspace were not found");
    report(&sources.iter().flat_map(check).collect::<Vec<_>>());
}
