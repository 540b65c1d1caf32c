//! Measures how long a thread is ready to run and has no CPU. Linux has that time in
//! `/proc/thread-self/schedstat`, whose numbers are the nanoseconds on a CPU, the nanoseconds of waiting for
//! one, and the time slices.

use std::{fs::File, os::unix::fs::FileExt};

/// The waiting time of a thread.
#[derive(Debug, Default)]
pub(crate) struct CpuWaits {
    /// The statistics of the thread that made the first call. The file stays open, because opening it takes
    /// long enough to disturb the timing of that thread.
    schedstat: Option<File>,
    /// The total waiting time at the last call.
    previous_nanos: u64,
}

impl CpuWaits {
    /// The waiting time since the last call, or since the thread started; 0 if the system does not provide
    /// it.
    pub(crate) fn nanos_since_last_call(&mut self) -> u64 {
        let text = self.read_schedstat();
        self.advance(&text)
    }

    /// The text of the file; empty if it cannot be read.
    fn read_schedstat(&mut self) -> String {
        if self.schedstat.is_none() {
            self.schedstat = File::open("/proc/thread-self/schedstat").ok();
        }
        let Some(file) = &self.schedstat else {
            return String::new();
        };

        let mut buffer = [0; 64];
        let length = file.read_at(&mut buffer, 0).unwrap_or(0);
        String::from_utf8_lossy(&buffer[..length]).into_owned()
    }

    /// Stores the total waiting time from the text of the file, and returns its increase since the last call.
    fn advance(&mut self, text: &str) -> u64 {
        let second_number = text.split_whitespace().nth(1);
        let Some(Ok(total_nanos)) = second_number.map(str::parse::<u64>) else {
            return 0;
        };

        let increase = total_nanos.saturating_sub(self.previous_nanos);
        self.previous_nanos = total_nanos;
        increase
    }
}

#[test]
fn each_wait_counts_once() {
    let mut cpu_waits = CpuWaits::default();
    let readings = ["900 50 7\n", "950 50 8\n", "", "990 80 9\n"];
    assert_eq!(readings.map(|text| cpu_waits.advance(text)), [50, 0, 0, 30]);
}

#[cfg(target_os = "linux")]
#[test]
fn an_open_file_has_the_current_statistics() {
    let mut cpu_waits = CpuWaits::default();
    let first = cpu_waits.read_schedstat();
    // The first number is the CPU time that the thread has used, so the text must change while this loop
    // runs.
    assert!(
        (0..1_000_000).any(|_| cpu_waits.read_schedstat() != first),
        "{first}"
    );
}
