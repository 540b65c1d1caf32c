//! [`Options::skip_copies`] acknowledges copies on the backend, and keeps one of them there until it is done.

use super::*;
use crate::backend::FetchRequest;

pub(super) fn cases() -> Vec<Case> {
    backends::cases![
        copies_are_skipped_and_their_original_survives_a_restart,
        a_late_acknowledgement_of_a_former_owner_loses_no_copy.needs(leases),
    ]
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

/// The former owner has handled the job before its copies were appended, so the job has to run again.
async fn a_late_acknowledgement_of_a_former_owner_loses_no_copy(fixture: Fixture) {
    if fixture.lacks(leases) {
        return;
    }

    let job = Record::new("0").with_key("k0");
    expect_ok(fixture.stream.append_one(job.clone()).await);
    let read = FetchRequest {
        max_entries: 1_000,
        ..FetchRequest::default()
    };

    let mut former = expect_ok(Stream::join(&fixture.stream, "g", Duration::from_millis(300)).await);
    let mut ticks = interval(Duration::from_millis(20));
    let handled = loop {
        expect_ok(former.heartbeat(&[]).await);
        if let Some(entry) = expect_ok(former.fetch(&read).await).entries.pop() {
            break entry.id;
        }
        ticks.tick().await;
    };

    for id in fixture.stream.append(vec![job; 2]).await {
        expect_ok(id);
    }
    let owner = expect_ok(Consumer::join(&fixture.other, "g", options().skip_copies()).await);
    eventually("the next owner has fetched the copies", || {
        let skipped = owner.stats().skipped;
        Box::pin(async move { skipped > 0 })
    })
    .await;
    assert!(owner.fail(&take_one(&owner).await, "the index is down"));
    expect_ok(owner.close().await);

    let ack = FetchRequest {
        acks: vec![handled],
        flush: true,
        ..FetchRequest::default()
    };
    // The backend may reject the calls of a member whose lease has ended.
    let _ = former.fetch(&ack).await;
    let _ = former.leave().await;

    let next = fixture.join("g").await;
    assert_eq!(handle(&next, 1).await["k0"], [0]);
}
