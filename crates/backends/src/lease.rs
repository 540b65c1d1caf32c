//! The rule by which the owner of a lease decides whether it may begin work.

use std::{ops::Add, time::Duration};

/// Returns the time before which the owner of a lease may begin work. `T` is any type of time.
///
/// The lease counts from `requested_at`, when the owner *sent* the request that took or renewed it, because
/// the store may have applied that request long before its response arrived. The last tenth is left unused,
/// because the owner's clock may run slower than the one by which its successor waits.
pub fn usable_until<T: Add<Duration>>(requested_at: T, lease: Duration) -> T::Output {
    requested_at + (lease - lease / 10)
}

#[test]
fn work_stops_before_the_lease_ends() {
    let seconds = Duration::from_secs;
    assert_eq!(usable_until(seconds(100), seconds(30)), seconds(127));
}
