//! One line on a terminal that says what a long replay is doing.

use std::io::{self, IsTerminal, Write};

use bench::__private::format::unwrapped;

/// Returns to the start of the line, and erases it.
const ERASE_LINE: &str = "\r\x1b[K";

#[derive(Debug)]
pub(crate) struct Progress {
    is_shown: bool,
}

impl Progress {
    pub(crate) fn new(is_quiet: bool) -> Self {
        Self {
            is_shown: !is_quiet && io::stderr().is_terminal(),
        }
    }

    pub(crate) fn show(&self, text: &str) {
        if self.is_shown {
            // A closed terminal is no reason to stop.
            let _ = write!(io::stderr(), "{ERASE_LINE}{}", unwrapped(text));
        }
    }

    pub(crate) fn clear(&self) {
        self.show("");
    }
}
