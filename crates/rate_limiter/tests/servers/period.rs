//! A period for tests that use a window algorithm on a real clock.

use std::time::Duration;

use clock::{Clock as _, WallClock};

/// Returns a period of about 300 days, as text for a quota, whose current window does not end during a test.
///
/// Windows are aligned to the Unix epoch, so one of any length may be about to end. This takes the one of two
/// periods that has more time left. Neither is a whole number of milliseconds, so that rounding is tested too.
pub(crate) fn long_period() -> String {
    let now = u128::from(WallClock.now().as_micros());
    let [first, second] = [300, 301].map(|days| Duration::from_secs(days * 86_400).as_micros() + 777);
    let period = std::cmp::max_by_key(first, second, |period| period - now % period);
    format!("{period}us")
}
