//! Values that JSON does not represent exactly: they are rejected only where a saga depends on reading them
//! back.

use std::assert_matches;

use saga::{
    Backoff, Call, Cause, Engine, ErrorKind, HandlerError, HandlerResult, Memory, Operator, Saga,
    SagaOutcome, Step, branch, parallel,
};
use serde::{Deserialize, Serialize};

use crate::server::Server;

async fn find_offer(price: &mut f64, _: &Call) -> HandlerResult {
    *price = price.min(99.0);
    Ok(())
}

async fn add_one(price: &mut f64, _: &Call) -> HandlerResult {
    *price += 1.0;
    Ok(())
}

async fn divide_by_zero(price: &mut f64, _: &Call) -> HandlerResult {
    *price /= 0.0;
    Ok(())
}

#[tokio::test]
async fn a_saga_in_memory_runs_with_an_infinity() {
    let search = Saga::new([Step::new("ask", find_offer)]);
    assert_eq!(
        search.execute(f64::INFINITY).await.unwrap(),
        SagaOutcome::Completed(99.0)
    );

    let engine = Engine::new(search, (), Memory::new()).unwrap();
    for _ in 0..2 {
        let outcome = engine.execute("x", f64::INFINITY).await.unwrap();
        assert_eq!(outcome, SagaOutcome::Completed(99.0));
    }

    let divide = Saga::new([Step::new("divide", divide_by_zero)]);
    assert_eq!(
        divide.execute(1.0).await.unwrap(),
        SagaOutcome::Completed(f64::INFINITY)
    );
}

#[tokio::test(start_paused = true)]
async fn an_infinity_in_memory_is_never_read_back_as_none() {
    async fn second_try(_: &mut Option<f64>, call: &Call) -> HandlerResult {
        if call.attempt() == 1 {
            return Err(HandlerError::transient("no answer"));
        }
        Ok(())
    }

    let saga = Saga::new([Step::new("ask", second_try).retry(Backoff::times(2))]);
    let engine = Engine::new(saga, (), Memory::new()).unwrap();
    let value = Some(f64::INFINITY);
    assert_eq!(
        engine.execute("x", value).await.unwrap(),
        SagaOutcome::Completed(value)
    );

    let error = engine.execute("x", value).await.unwrap_err();
    assert!(error.to_string().contains("NaN or an infinity"), "{error}");
}

#[tokio::test]
async fn a_value_that_its_type_cannot_read_runs_only_in_memory() {
    #[derive(Debug, Default, Serialize, Deserialize)]
    struct Cart {
        #[serde(skip_serializing_if = "Vec::is_empty")]
        items: Vec<u32>,
    }

    async fn look(_: &mut Cart, _: &Call) -> HandlerResult {
        Ok(())
    }

    let saga = Saga::new([Step::new("look", look)]);
    assert!(saga.execute(Cart::default()).await.unwrap().is_completed());

    let engine = Engine::new(saga, (), Server::default()).unwrap();
    let error = engine.execute("x", Cart::default()).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Invalid, "{error}");
}

#[tokio::test]
async fn a_durable_saga_accepts_some_null() {
    async fn clear(nickname: &mut Option<serde_json::Value>, _: &Call) -> HandlerResult {
        *nickname = Some(serde_json::Value::Null);
        Ok(())
    }

    let engine = Engine::new(Saga::new([Step::new("clear", clear)]), (), Server::default()).unwrap();
    let value = Some(serde_json::Value::Null);
    let outcome = engine.execute("x", value.clone()).await.unwrap();
    assert_eq!(outcome, SagaOutcome::Completed(value));
}

#[tokio::test]
async fn in_a_durable_saga_a_step_that_leaves_an_infinity_is_parked_and_can_be_compensated() {
    let saga = Saga::new([Step::new("charge", divide_by_zero).undo(add_one)]);
    let engine = Engine::new(saga, (), Server::default()).unwrap();

    let error = engine.execute("nan", f64::NAN).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Invalid, "{error}");

    let outcome = engine.execute("x", 1.0).await.unwrap();
    assert_matches!(&outcome, SagaOutcome::Parked { value: 1.0, why, .. } if why.contains("cannot be stored"));
    assert_eq!(engine.execute("x", 1.0).await.unwrap(), outcome);

    Operator::new(engine.log().clone())
        .undo(&"x".into(), "no price")
        .await
        .unwrap();
    assert_eq!(engine.recover().await.unwrap().undone, 1);
    assert_eq!(engine.status("x").await.unwrap().unwrap().value, "2.0");
}

#[tokio::test]
async fn parallel_steps_need_a_readable_value_also_in_memory() {
    let saga = Saga::new([parallel([branch(
        |price| price,
        [Step::new("charge", divide_by_zero).undo(add_one)],
    )])]);
    let error = saga.execute(f64::NAN).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Invalid, "{error}");

    // No operator can reach a saga without an engine.
    let outcome = saga.execute(1.0).await.unwrap();
    assert_matches!(
        outcome,
        SagaOutcome::Undone {
            value: 2.0,
            cause: Cause::Unknown { .. }
        }
    );
}

#[cfg(feature = "rusqlite-0_39")]
#[tokio::test]
async fn a_barrier_rejects_a_nan_and_accepts_some_null() {
    let scratch = testkit::Scratch::new().unwrap();
    let disk = saga::connection::Disk::open(scratch.path()).await.unwrap();
    let barrier = saga::rusqlite_0_39::DiskBarrier::open(disk, "bank")
        .await
        .unwrap();
    let key = saga::Key::parse("x/charge/do").unwrap();

    let error = barrier.act(key, |_| Ok(Ok(Some(f64::NAN)))).await.unwrap_err();
    assert_eq!(error.class(), saga::RetryClass::Transient);
    assert!(error.to_string().contains("cannot be stored"), "{error}");
    assert_eq!(barrier.act(key, |_| Ok(Ok(Some(0.5)))).await.unwrap(), Some(0.5));

    let key = saga::Key::parse("y/charge/do").unwrap();
    let null = Some(serde_json::Value::Null);
    barrier.act(key, move |_| Ok(Ok(null))).await.unwrap();
}
