//! Writes that have come and gone leave no memory behind.

#[path = "../../../backends/tests/shared/heap.rs"]
mod heap;

use std::time::Duration;

use clock::ManualClock;
use filters::{Local, Membership};
use heap::assert_no_leak;

use crate::local::{KINDS, hashes, plan};

#[tokio::test]
async fn writes_that_were_settled_or_are_no_longer_in_doubt() {
    const IN_DOUBT: Duration = Duration::from_mins(1);

    for kind in KINDS {
        let clock = ManualClock::new();
        let builder = Local::builder().kind(kind).clock(clock.clone());
        let filter = builder.in_doubt(IN_DOUBT).build().unwrap();
        filter
            .rebuild(plan(100), &mut filters::scan(async || Ok(hashes(0..100))))
            .await
            .unwrap();

        assert_no_leak(async |key| {
            let keys = hashes(key..key + 1);
            filter.announce(&keys).await.unwrap().settle();
            drop(filter.announce(&keys).await.unwrap());
            clock.advance(IN_DOUBT);
        })
        .await;
    }
}
