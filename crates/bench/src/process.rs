//! Properties of this machine and resources of this process, as far as the operating system reports them.

use std::fs;

use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

/// The machine of a run. A report includes it, so that a comparison can show that two runs had different
/// machines.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Machine {
    /// The operating system and the architecture.
    pub os: String,
    /// The name of the CPU, if known.
    pub cpu: Option<String>,
    /// The number of CPUs available to this process.
    pub cpus: usize,
    /// The load average of the minute before the run.
    pub load: Option<f64>,
}

impl Machine {
    /// Describes this machine as it is now.
    #[must_use]
    pub fn this() -> Self {
        let cpuinfo = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
        let model = cpuinfo
            .lines()
            .find_map(|line| line.strip_prefix("model name")?.split_once(": "));
        let loadavg = fs::read_to_string("/proc/loadavg").unwrap_or_default();

        Self {
            os: format!("{}-{}", std::env::consts::OS, std::env::consts::ARCH),
            cpu: model.map(|(_, name)| name.trim().to_owned()),
            cpus: cpus(),
            load: loadavg
                .split_whitespace()
                .next()
                .and_then(|load| load.parse().ok()),
        }
    }
}

/// The number of CPUs available to this process; 1 if it is unknown.
#[must_use]
pub fn cpus() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// The peak memory of this process so far, in bytes.
pub(crate) fn peak_rss() -> Option<u64> {
    status_bytes("VmHWM:")
}

/// The current memory of this process in bytes, if the operating system reports it.
#[must_use]
pub fn resident_bytes() -> Option<u64> {
    status_bytes("VmRSS:")
}

/// Reads a size from `/proc/self/status`, in bytes.
fn status_bytes(name: &str) -> Option<u64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix(name))?;
    let kib: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kib * 1024)
}

/// The CPU time of all threads of this process so far, in seconds.
pub(crate) fn cpu_seconds() -> f64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}
