//! Hinted handoff: a message that its target cannot take is kept as a hint, and replayed when the target is
//! back. `deliver` returns whether the target has taken a message.
//!
//! Run it with `cargo run -p streams --example textbook_handoff`.
#![expect(clippy::print_stdout, reason = "an example")]

use std::collections::VecDeque;

/// A key and a payload.
pub(crate) type Message = (&'static str, u32);

#[derive(Default)]
pub(crate) struct Handoff {
    hints: VecDeque<Message>,
}

impl Handoff {
    /// Returns whether the message was delivered immediately.
    pub(crate) fn send(&mut self, message: Message, deliver: impl FnOnce(Message) -> bool) -> bool {
        // A message must not overtake the hints of its key, even if the target is back.
        let must_wait = self.hints.iter().any(|(key, _)| *key == message.0);
        if !must_wait && deliver(message) {
            return true;
        }

        self.hints.push_back(message);
        false
    }

    /// Called from time to time. A hint is removed only after its delivery, so none is lost.
    pub(crate) fn replay(&mut self, mut deliver: impl FnMut(Message) -> bool) {
        while self.hints.front().is_some_and(|hint| deliver(*hint)) {
            self.hints.pop_front();
        }
    }
}

fn main() {
    let down = |_| false;
    let up = |message: Message| {
        println!("the target gets {message:?}");
        true
    };

    let mut handoff = Handoff::default();
    handoff.send(("ann", 1), down);
    handoff.send(("ann", 2), up); // waits behind the hint of its key
    handoff.send(("bob", 3), up);
    handoff.replay(up);
}
