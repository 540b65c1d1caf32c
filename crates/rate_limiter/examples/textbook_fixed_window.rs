//! A fixed window for one key: a counter that resets at the start of each period. Times are in seconds.
//!
//! Run it with `cargo run -p rate_limiter --example textbook_fixed_window`.
#![expect(clippy::print_stdout, reason = "an example")]

pub(crate) struct FixedWindow {
    limit: u32,
    period: f64,
    window: u64,
    count: u32,
}

impl FixedWindow {
    pub(crate) fn new(limit: u32, period: f64) -> Self {
        Self {
            limit,
            period,
            window: 0,
            count: 0,
        }
    }

    pub(crate) fn allow(&mut self, now: f64) -> bool {
        let window = (now / self.period) as u64;
        if window != self.window {
            self.window = window;
            self.count = 0;
        }

        if self.count == self.limit {
            return false;
        }
        self.count += 1;
        true
    }
}

fn main() {
    // Around the boundary at 60 s, twice the limit passes within a second.
    let mut window = FixedWindow::new(2, 60.0);
    for now in [59.5, 59.5, 59.5, 60.0, 60.0, 60.0] {
        println!("at {now:.1} s, allowed: {}", window.allow(now));
    }
}
