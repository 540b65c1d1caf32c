//! Properties of the records of the topic that hold for any input.
//! Seeded tests check them, and so do the targets in `fuzz/`.

#![allow(
    clippy::missing_panics_doc,
    reason = "each function panics if its property is broken"
)]

use super::command::Command;

/// A record of the topic is refused, or gives a command that is written again without a change.
pub fn command(bytes: &[u8]) {
    let Ok((ticket, command)) = Command::read(bytes) else {
        return;
    };

    let written = command.write(ticket);
    assert!(written.len() <= bytes.len());
    assert_eq!(Command::read(&written), Ok((ticket, command)));
}
