//! Removes the keys that a load test has left on Redis, after its process has ended.
//!
//! A run cannot be relied on to do that itself, since it may be killed. Its keys are recognised by their
//! [`run_name`](servers::run_name), which has the time and the process id.

use std::ops::RangeInclusive;

use backends::Config;

use crate::servers::{self, unix_micros};

/// The Unix time in microseconds has this many hexadecimal digits from 1978 to 2112.
const TIME_DIGITS: usize = 13;

/// The start of a process whose keys are to be removed later.
#[derive(Clone, Copy, Debug)]
pub struct Leftovers {
    since_micros: u128,
}

impl Leftovers {
    /// Notes the time. Call it before the process starts.
    #[must_use]
    pub fn from_now() -> Self {
        Self {
            since_micros: unix_micros(),
        }
    }

    /// Removes the keys of the process `pid`, and no others. It scans all keys of the server.
    ///
    /// Cancel safe: some keys may have been removed.
    ///
    /// # Errors
    ///
    /// Returns the errors of the server, which must allow `SCAN` and `UNLINK`.
    pub async fn remove(self, config: &Config, pid: u32) -> anyhow::Result<()> {
        let process = Process::new(pid, self.since_micros..=unix_micros());

        // Libraries put prefixes of their own before the name of a run, so no prefix narrows the scan.
        Ok(servers::remove_keys(config, "", |key| process.owns(key)).await?)
    }
}

/// What the keys of a process have in common.
struct Process {
    /// The end of its run names.
    name_suffix: String,
    /// The start of the key with which it measures bare requests.
    bare_prefix: String,
    lifetime_micros: RangeInclusive<u128>,
}

impl Process {
    fn new(pid: u32, lifetime_micros: RangeInclusive<u128>) -> Self {
        Self {
            name_suffix: format!("-{pid:x}"),
            bare_prefix: format!("bench-bare:{pid}:"),
            lifetime_micros,
        }
    }

    fn owns(&self, key: &[u8]) -> bool {
        let key = String::from_utf8_lossy(key);
        if key.starts_with(&self.bare_prefix) {
            return true;
        }

        key.match_indices(&self.name_suffix).any(|(start, suffix)| {
            let (before, after) = (&key[..start], &key[start + suffix.len()..]);
            let is_whole_pid = !after.starts_with(|c: char| c.is_ascii_hexdigit());
            is_whole_pid && time_at_end(before).is_some_and(|time| self.lifetime_micros.contains(&time))
        })
    }
}

fn time_at_end(text: &str) -> Option<u128> {
    let digits = text.get(text.len().checked_sub(TIME_DIGITS)?..)?;
    u128::from_str_radix(digits, 16).ok()
}

#[test]
fn only_the_keys_of_the_process_are_its_own() {
    let since = unix_micros();
    let name = servers::run_name("saga");
    let pid = std::process::id();
    let process = Process::new(pid, since..=unix_micros());

    for key in [
        name.clone(),
        format!("log:{{{name}.floor}}:7"),
        format!("bench-bare:{pid}:0"),
    ] {
        assert!(process.owns(key.as_bytes()), "{key}");
    }

    for key in [
        format!("{name}0"),
        format!("saga:{:x}-{pid:x}", since - 1),
        format!("user-{pid:x}"),
        format!("bench-bare:{pid}0:0"),
    ] {
        assert!(!process.owns(key.as_bytes()), "{key}");
    }
}
