//! Finds the installed programs of Redis and Valkey.

use std::{
    env,
    path::{Path, PathBuf},
    process::Command,
};

/// The oldest version of Redis and Valkey that supports all commands of this workspace.
const MIN_VERSION: (u32, u32) = (7, 2);

/// The program `redis-server` or `valkey-server` of version 7.2 or later: in `PATH`, or where
/// `scripts/backends` downloads it.
#[must_use]
pub fn find(program: &str) -> Option<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    let downloaded = [backends_home().join("bin"), ".backends/bin".into()];
    env::split_paths(&path)
        .chain(downloaded)
        .map(|directory| directory.join(program))
        .find(|program| is_recent(program) == Some(true))
}

/// Whether the program is a Redis or Valkey server of version 7.2 or later; `None` if it is no such server.
#[must_use]
pub fn is_recent(program: &Path) -> Option<bool> {
    let output = Command::new(program).arg("--version").output().ok()?;
    parse_version(&String::from_utf8_lossy(&output.stdout)).map(|version| version >= MIN_VERSION)
}

/// The directory in which `scripts/backends` stores its files: `BACKENDS_HOME`, or else one in the checkout.
#[must_use]
pub fn backends_home() -> PathBuf {
    let default = concat!(env!("CARGO_MANIFEST_DIR"), "/../../.backends");
    env::var_os("BACKENDS_HOME")
        .unwrap_or_else(|| default.into())
        .into()
}

/// Parses the major and minor version in the output of `--version`: `Redis server v=8.2.3 sha=..`.
fn parse_version(text: &str) -> Option<(u32, u32)> {
    let (_, after_prefix) = text.split_once("v=")?;
    let mut parts = after_prefix.split(['.', ' ']);
    let major = parts.next()?.parse().ok()?;
    let minor = parts.next()?.parse().ok()?;
    Some((major, minor))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_read() {
        let redis = "Redis server v=7.0.15 sha=00000000:0 malloc=jemalloc-5.3.0 bits=64";
        assert_eq!(parse_version(redis), Some((7, 0)));
        assert_eq!(parse_version("Valkey server v=9.1.2 sha=0"), Some((9, 1)));
        assert_eq!(parse_version("bash 5"), None);
        assert!(parse_version(redis) < Some(MIN_VERSION));
    }
}
