//! Computes how long the holder of a lease can safely start new work.

use std::{ops::Add, time::Duration};

/// Returns the deadline for starting new work under a lease. `T` can be any type that represents a point in
/// time.
///
/// The lease is measured from `requested_at`, when the holder *sent* the request to acquire or renew it,
/// because the store may have applied that request long before its response arrived. The last tenth of the
/// lease is left unused, because the holder's clock may run slower than its successor's.
pub fn usable_until<T: Add<Duration>>(requested_at: T, lease: Duration) -> T::Output {
    requested_at + (lease - lease / 10)
}

#[test]
fn work_stops_before_the_lease_ends() {
    let seconds = Duration::from_secs;
    assert_eq!(usable_until(seconds(100), seconds(30)), seconds(127));
}
