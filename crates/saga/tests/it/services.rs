//! Code that services write and that has to compile, with a log that is chosen at run time: in a spawned
//! task, and in the handler of a web server. Also the longest possible durations.

use std::{assert_matches, sync::Arc, time::Duration};

use saga::{
    Backoff, Call, DynSagaLog, Engine, HandlerResult, Memory, Operator, Recovered, Saga, SagaLog,
    SagaOutcome, Step,
};
use testkit::answered;

use crate::left::Leaves;

type Orders = Engine<u32, (), Arc<dyn DynSagaLog>>;

async fn add(number: &mut u32, _: &Call) -> HandlerResult {
    *number += 1;
    Ok(())
}

async fn order(orders: Orders) -> bool {
    let ended = orders.execute("order", 1).await.unwrap();
    assert!(orders.status("order").await.unwrap().is_some());
    assert!(!orders.cancel("order").await.unwrap());
    _ = orders.recover().await.unwrap();

    let operator = Operator::new(Arc::clone(orders.log()));
    assert!(operator.show(&"order".into()).await.unwrap().is_some());
    assert!(operator.retry(&"order".into()).await.is_err(), "it is not parked");
    orders.close().await.unwrap();
    matches!(ended, SagaOutcome::Completed(2))
}

#[tokio::test]
async fn sagas_whose_log_is_chosen_at_run_time_serve_requests() {
    let log: Arc<dyn DynSagaLog> = Arc::new(Memory::new());
    let orders: Orders = Engine::new(Saga::new([Step::new("add", add)]), (), log).unwrap();
    let one = orders.clone();
    let first = tokio::spawn(async move { one.execute("first", 1).await });
    assert_matches!(first.await.unwrap().unwrap(), SagaOutcome::Completed(2));
    assert!(answered(order, orders).await);
}

#[tokio::test]
async fn as_long_as_it_takes_is_written_as_the_longest_time() {
    for longest in [Duration::from_micros(u64::MAX), Duration::MAX] {
        let log = Memory::new();
        let backoff = Backoff::forever().first(longest).max_delay(longest);
        let step = |name| Step::new(name, add).timeout(longest).retry(backoff);
        let saga = Saga::new([step("one"), step("two")]).deadline(longest);

        let engine = |log: Arc<dyn DynSagaLog>| {
            let builder = Engine::builder(saga.clone(), (), log)
                .lease(longest)
                .retention(longest)
                .drain(longest);
            builder
                .recovery_concurrency(usize::MAX)
                .max_running(u64::MAX)
                .build()
                .unwrap()
        };

        let dies = engine(Arc::new(Leaves::new(log.clone(), 1)));
        assert!(dies.execute("left", 0).await.is_err());

        let heir = engine(Arc::new(log.clone()));
        assert_eq!(
            heir.recover().await.unwrap(),
            Recovered::default(),
            "its lease has not ended"
        );

        assert_eq!(heir.take_over().await.unwrap().completed, 1, "{longest:?}");
        assert_matches!(heir.execute("new", 0).await.unwrap(), SagaOutcome::Completed(2));
        heir.close().await.unwrap();
        SagaLog::close(&log).await.unwrap();
    }
}
