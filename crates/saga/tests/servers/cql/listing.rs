//! A listing has to read each unfinished saga to learn whether it is due.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::SeqCst},
};

use saga::{CqlLog, Lease, ListFilter, SagaId, SagaLog};
use testkit::{
    Backend, Failed, Suite, Test, block_on,
    cql_proxy::{self, Fate, contains},
    tests, unique,
};

use crate::keyspace::{self, connect};

pub(super) fn suite() -> Suite<Test> {
    tests![|test, server| block_on(async { test(&keyspace::shared(server).await?).await })?;
        a_search_for_one_saga_reads_more_at_once_only_after_a_miss,
    ]
    .on(Backend::Scylla, Test::setup())
}

async fn a_search_for_one_saga_reads_more_at_once_only_after_a_miss(url: &str) -> Result<(), Failed> {
    let reads = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&reads);
    let judge = move |frame: &[u8]| {
        count.fetch_add(contains(frame, "order-").into(), SeqCst);
        Fate::Pass
    };
    let proxy = cql_proxy::before(url, Arc::new(judge)).await?;
    let log = CqlLog::open(connect(&proxy).await?, &unique("saga"))?;

    // The leases of the first three sagas end later.
    for number in 0..10 {
        let lease = Lease {
            owner: "ann".into(),
            until: if number < 3 { 300 } else { 100 },
        };
        log.begin(&SagaId::from(format!("order-{number}")), &lease, b"begun", 1)
            .await?;
    }

    for (now, expected, expected_reads) in [
        (400, &["order-0"][..], 1),
        (200, &["order-3"], 1 + 2 + 4),
        (50, &[], 10),
    ] {
        reads.store(0, SeqCst);
        let heads = log.list(ListFilter::Due(now), None, 1).await?;

        let ids: Vec<_> = heads.iter().map(|head| head.saga.as_str()).collect();
        assert_eq!((&*ids, reads.load(SeqCst)), (expected, expected_reads));
    }
    Ok(())
}
