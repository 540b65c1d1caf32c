//! [`Options::skip_copies`] acknowledges copies on the backend, and keeps their original there until it is done.

use super::*;

pub(super) fn cases() -> Vec<Case> {
    backends::cases![copies_are_skipped_and_their_original_survives_a_restart]
}

async fn copies_are_skipped_and_their_original_survives_a_restart(fixture: Fixture) {
    let job = |number: usize| Record::new(number.to_string()).with_key("k0");
    let first = fixture.join_with("g", options().skip_copies()).await;
    expect_ok(fixture.stream.append_one(job(0)).await);
    let running = take_one(&first).await;

    // The running job may have missed what its copies ask for, so one of them has to stay. The last record is no copy.
    for id in fixture.stream.append([0, 0, 0, 1].map(job).into()).await {
        expect_ok(id);
    }
    eventually("two copies are skipped", || {
        let skipped = first.stats().skipped;
        Box::pin(async move { skipped == 2 })
    })
    .await;
    assert!(first.ack(&running));
    expect_ok(first.close().await);

    let next = fixture.join("g").await;
    assert_eq!(handle(&next, 2).await["k0"], [0, 1]);
    expect_nothing(&next).await;
}
