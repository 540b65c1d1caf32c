//! The CPU time and the memory of this process.

use std::fs;

use rustix::time::{ClockId, clock_gettime};

use crate::Error;

/// What each item costs.
pub(crate) struct Cost {
    /// Nanoseconds of CPU time.
    pub(crate) nanos: f64,
    /// Bytes of resident memory.
    pub(crate) bytes: f64,
}

/// The state of the process before a measurement.
pub(crate) struct Meter {
    nanos: u64,
    bytes: u64,
}

impl Meter {
    pub(crate) fn start() -> Result<Self, Error> {
        Ok(Self {
            nanos: processor_time(),
            bytes: resident()?,
        })
    }

    /// The cost of each of `items` since the start. What they hold must still exist.
    pub(crate) fn cost(&self, items: u64) -> Result<Cost, Error> {
        let each = |sum: u64| sum as f64 / items as f64;
        let nanos = each(processor_time() - self.nanos);
        Ok(Cost {
            nanos,
            bytes: each(resident()?.saturating_sub(self.bytes)),
        })
    }
}

fn processor_time() -> u64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec.unsigned_abs() * 1_000_000_000 + time.tv_nsec.unsigned_abs()
}

fn resident() -> Result<u64, Error> {
    let status = fs::read_to_string("/proc/self/status")?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kib = line
        .and_then(|line| line.trim().strip_suffix("kB"))
        .ok_or("no VmRSS in /proc/self/status")?;
    Ok(kib.trim().parse::<u64>()? << 10)
}
