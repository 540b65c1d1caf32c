//! Records the commit and the build profile, for reports.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let profile = profile().unwrap_or_default();
    println!("cargo::rustc-env=BENCH_PROFILE={profile}");

    // Debug builds are not measured, and should not be rebuilt after each commit.
    if profile == "debug" {
        return;
    }

    let commit = packaged().or_else(checked_out).unwrap_or_default();
    println!("cargo::rustc-env=BENCH_COMMIT={commit}");
}

/// The name of the profile, taken from a path like `target/dist/build/bench/0123/out`: `PROFILE` is only
/// `release` or `debug`. Cargo does not promise how many levels lie below `build`.
fn profile() -> Option<String> {
    let out = PathBuf::from(env::var_os("OUT_DIR")?);
    let build = out.ancestors().find(|path| path.ends_with("build"))?;
    Some(build.parent()?.file_name()?.to_str()?.to_owned())
}

/// The commit that `cargo package` recorded next to the manifest.
fn packaged() -> Option<String> {
    let info = fs::read_to_string(".cargo_vcs_info.json").ok()?;
    let (_, rest) = info.split_once("\"sha1\":")?;
    rest.split('"').nth(1).map(short)
}

/// The current commit, if the root of the repository is the root of the workspace.
fn checked_out() -> Option<String> {
    if !Path::new("../../.git").exists() {
        return None;
    }

    // This file grows whenever the head moves.
    let log = git(&["rev-parse", "--git-path", "logs/HEAD"])?;
    if Path::new(&log).is_file() {
        println!("cargo::rerun-if-changed={log}");
    }
    git(&["rev-parse", "HEAD"]).as_deref().map(short)
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git")
        .args(arguments)
        .output()
        .ok()
        .filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}

fn short(commit: &str) -> String {
    commit.chars().take(12).collect()
}
