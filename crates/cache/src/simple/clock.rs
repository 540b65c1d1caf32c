//! The clock by which the entries of a [`SimpleCache`](super::SimpleCache) in memory expire.

use clock::{Clock, PreciseClock, TokioClock};
use tokio::runtime::Builder;

/// Returns a clock that follows Tokio's. Reading that one takes as long as the rest of a hit, so it is used only if it
/// may differ from the real time.
pub(super) fn default_clock() -> Box<dyn Clock> {
    if can_pause() {
        Box::new(TokioClock::new())
    } else {
        Box::new(PreciseClock::new())
    }
}

/// Returns whether this program can pause Tokio's clock, which takes Tokio's feature `test-util`.
///
/// A crate cannot ask for the features of another. But `start_paused` exists only with that feature, and then takes
/// precedence over a method of a trait. The real one returns a reference, and this one nothing.
fn can_pause() -> bool {
    #[allow(dead_code, reason = "only used without `test-util`")]
    trait WithoutTestUtil {
        fn start_paused(&mut self, _: bool) {}
    }
    impl WithoutTestUtil for Builder {}

    fn returns_something<T, R>(_: impl Fn(T, bool) -> R) -> bool {
        size_of::<R>() > 0
    }
    returns_something(Builder::start_paused)
}
