//! Uses a filter that is chosen at run time as services do: in a spawned task and in the handler of a web
//! server. The main purpose is that this compiles.

#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

use std::{sync::Arc, time::Duration};

use filters::{Answer, DynMembership, Local, Membership, Plan};
use testkit::answered;

async fn write(filter: Arc<dyn DynMembership>) -> Vec<Answer> {
    let write = Membership::announce(&filter, &[7]).await.unwrap();
    // This stands for the write to the database.
    tokio::task::yield_now().await;
    write.settle();
    Membership::check(&filter, &[7, 8]).await.unwrap()
}

#[tokio::test]
async fn a_filter_that_is_chosen_at_run_time_serves_requests() {
    // Writes may take any time.
    let filter: Arc<dyn DynMembership> = Arc::new(
        Local::builder()
            .in_doubt(Duration::MAX)
            .max_unsettled(usize::MAX)
            .build()
            .unwrap(),
    );

    let rebuilt = Arc::clone(&filter);
    let rebuild = async move {
        let plan = Plan::for_rate(1_000, 0.01).unwrap();
        Membership::rebuild(&rebuilt, plan, &mut filters::scan(async || Ok(Vec::new())))
            .await
            .map(|_| ())
    };

    tokio::spawn(rebuild).await.unwrap().unwrap();
    assert_eq!(answered(write, filter).await, [Answer::Maybe, Answer::Absent]);
}
