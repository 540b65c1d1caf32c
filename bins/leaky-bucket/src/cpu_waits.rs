//! Measures how long a thread is ready to run and has no CPU. Linux has that time in
//! `/proc/thread-self/schedstat`, whose numbers are the nanoseconds on a CPU, the nanoseconds of waiting for
//! one, and the time slices.

use std::{fs::File, mem, os::unix::fs::FileExt};

/// The waiting time of a thread.
#[derive(Debug, Default)]
pub(crate) struct CpuWaits {
    /// The statistics of the thread that made the first call. Opening them each time would make the next
    /// departure late as well.
    stat: Option<File>,
    /// The waiting time at the last call, in nanoseconds.
    before: u64,
}

impl CpuWaits {
    /// The waiting time since the last call, or since the thread started; 0 if the system does not provide
    /// it.
    pub(crate) fn since(&mut self) -> u64 {
        let stat = self.read();
        self.note(&stat)
    }

    fn read(&mut self) -> String {
        if self.stat.is_none() {
            self.stat = File::open("/proc/thread-self/schedstat").ok();
        }

        let mut text = [0; 64];
        let len = self
            .stat
            .as_ref()
            .and_then(|stat| stat.read_at(&mut text, 0).ok())
            .unwrap_or(0);
        String::from_utf8_lossy(&text[..len]).into_owned()
    }

    /// Takes the total waiting time from the text of the file, and returns its increase since the last call.
    fn note(&mut self, stat: &str) -> u64 {
        let waited = stat
            .split_whitespace()
            .nth(1)
            .and_then(|waited| waited.parse().ok())
            .unwrap_or(self.before);
        waited.saturating_sub(mem::replace(&mut self.before, waited))
    }
}

#[test]
fn what_was_waited_counts_once() {
    let mut cpu_waits = CpuWaits::default();
    let readings = ["900 50 7\n", "950 50 8\n", "", "990 80 9\n"];
    assert_eq!(readings.map(|stat| cpu_waits.note(stat)), [50, 0, 0, 30]);
}

#[cfg(target_os = "linux")]
#[test]
fn an_open_file_has_the_current_statistics() {
    let mut cpu_waits = CpuWaits::default();
    let first = cpu_waits.read();
    // The first number is the CPU time that the thread has used.
    assert!((0..1_000_000).any(|_| cpu_waits.read() != first), "{first}");
}
