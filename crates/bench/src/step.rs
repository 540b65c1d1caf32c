//! Says what a load test is doing before and after the measurement, so that it does not look hung.

use std::{
    sync::mpsc::{self, RecvTimeoutError, SyncSender},
    thread,
    time::Duration,
};

use parking_lot::Mutex;

use crate::{Progress, print_error};

/// Dropping the sender ends the thread that prints the current step.
static CURRENT: Mutex<Option<SyncSender<()>>> = Mutex::new(None);

impl Progress {
    /// Begins a step outside the measurement, such as "loading the rows", and ends the previous one. The step
    /// is printed on standard error after one second and then every five, so quick steps print nothing.
    ///
    /// A process has one current step, which [`Quiet`](Self::Quiet) leaves alone.
    pub fn announce(self, step: &'static str) {
        if self == Self::Quiet {
            return;
        }

        let (sender, ended) = mpsc::sync_channel(0);
        *CURRENT.lock() = Some(sender);
        thread::spawn(move || {
            let mut seconds = 0;
            let mut pause = 1;
            while ended.recv_timeout(Duration::from_secs(pause)) == Err(RecvTimeoutError::Timeout) {
                seconds += pause;
                pause = 5;
                print_error(&format!("{step} ({seconds} s so far)"));
            }
        });
    }

    /// Ends the step that was last [announced](Self::announce).
    pub fn end_step(self) {
        if self != Self::Quiet {
            *CURRENT.lock() = None;
        }
    }

    /// Replaces [`Lines`](Self::Lines) by [`Quiet`](Self::Quiet). Use it for the steps that prepare a run,
    /// because scripts take the first line of the progress as the sign that the load has started.
    #[must_use]
    pub fn only_in_terminal(self) -> Self {
        if self == Self::Terminal { self } else { Self::Quiet }
    }
}
