//! A leaky bucket for one key, used as a queue: requests wait in the bucket, and leave it at a steady rate.
//! If you ignore the delays, you get the leaky bucket as a meter. Times are in seconds.
//!
//! Run it with `cargo run -p rate_limiter --example textbook_leaky_bucket`.
#![expect(clippy::print_stdout, reason = "an example")]

pub(crate) struct LeakyBucket {
    rate: f64,
    capacity: f64,
    level: f64,
    last: f64,
}

impl LeakyBucket {
    pub(crate) fn new(rate: f64, capacity: f64) -> Self {
        Self {
            rate,
            capacity,
            level: 0.0,
            last: 0.0,
        }
    }

    /// Returns how long the request has to wait, or `None` if the bucket would overflow.
    pub(crate) fn enqueue(&mut self, now: f64) -> Option<f64> {
        let leaked = self.rate * (now - self.last);
        self.level = (self.level - leaked).max(0.0);
        self.last = now;

        if self.level + 1.0 > self.capacity {
            return None;
        }

        // Everything in the bucket leaves first.
        let delay = self.level / self.rate;
        self.level += 1.0;
        Some(delay)
    }
}

fn main() {
    let mut bucket = LeakyBucket::new(2.0, 3.0);
    for now in [0.0, 0.0, 0.0, 0.0, 1.0] {
        match bucket.enqueue(now) {
            Some(delay) => println!("arrives at {now:.1} s, leaves at {:.1} s", now + delay),
            None => println!("arrives at {now:.1} s, is denied"),
        }
    }
}
