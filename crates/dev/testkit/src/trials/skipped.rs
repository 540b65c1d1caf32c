//! Counts the trials that were selected but lacked their backend, and warns of them after the run.
//!
//! The harness prints "ok" for such a run, and a reason beside each trial is easy to miss among thousands.

use std::{
    collections::BTreeMap,
    io::{self, IsTerminal, Write},
    sync::{Mutex, PoisonError},
};

use crate::Backend;

const BOLD_YELLOW: &str = "\x1b[1;33m";
const RESET: &str = "\x1b[0m";

/// The number of trials, by the name of their backend and the reason.
static SKIPPED: Mutex<BTreeMap<(&str, String), usize>> = Mutex::new(BTreeMap::new());

pub(super) fn record(backend: Backend, reason: &str) {
    let mut skipped = SKIPPED.lock().unwrap_or_else(PoisonError::into_inner);
    *skipped.entry((backend.name(), reason.to_owned())).or_default() += 1;
}

/// Writes to standard error, which stays on the terminal if the results are piped elsewhere.
pub(super) fn warn() {
    let skipped = SKIPPED.lock().unwrap_or_else(PoisonError::into_inner);
    let headline = match skipped.values().sum() {
        0_usize => return,
        1 => "WARNING: 1 TEST OF THIS PROGRAM DID NOT RUN".to_owned(),
        total => format!("WARNING: {total} TESTS OF THIS PROGRAM DID NOT RUN"),
    };

    let rule = "=".repeat(100);
    let mut text = format!("{rule}\n{headline}\n");
    for ((backend, reason), count) in skipped.iter() {
        text += &format!("{count:>6} on {backend}: {reason}\n");
    }
    text += &rule;

    let mut stderr = io::stderr();
    let is_coloured = stderr.is_terminal() && std::env::var_os("NO_COLOR").is_none();
    let (start, end) = if is_coloured {
        (BOLD_YELLOW, RESET)
    } else {
        ("", "")
    };
    let _ = writeln!(stderr, "{start}{text}{end}\n");
}
