//! The names of release 0.1.0 still work.

#![allow(deprecated, reason = "they are what is tested")]

use std::time::Duration;

use rate_limiter::{Answer, Ask, AskMany, Limit, Memory, Quota};

#[tokio::test]
async fn former_names_reach_the_same_items() {
    let quota: Quota = "2/h".parse().unwrap();
    let limit = Limit::token_bucket(quota).unwrap();
    assert_eq!(quota.most_within(Duration::ZERO), 2);
    assert_eq!(limit.most_within(Duration::ZERO), 2);

    let store: Memory = Memory::default();
    let Answer { taken, .. } = store.try_ask(&b"k"[..], &limit, Ask::Take(1)).unwrap();
    assert_eq!(taken, 1);

    let responses = AskMany::ask_many(&store, &limit, &[(b"k", Ask::TakeUpTo(5))]).await;
    assert_eq!(responses[0].as_ref().unwrap().taken, 1);

    #[cfg(feature = "lease")]
    {
        let builder = rate_limiter::lease::Leased::builder();
        assert!(builder.clone().most(0).build(Memory::default()).is_err());
        assert!(builder.lasts(Duration::ZERO).build(store).is_err());
    }
}

#[cfg(feature = "redis")]
#[test]
fn former_names_of_the_redis_store_reach_the_same_items() {
    use rate_limiter::redis::{OnUnderReplicated, RedisStore, TooFew, script};

    assert_eq!(TooFew::Deny, OnUnderReplicated::Deny);
    assert_eq!(
        script::Request::Ask(Ask::Take(1)),
        script::Operation::Ask(Ask::Take(1))
    );
    assert_eq!(script::answer(&[0, 0, 5, 7]).unwrap().at, 5);
    assert_eq!(script::answers(&[5, 0, 7]).unwrap().len(), 1);
    script::refunded(&[3, 0, 5]).unwrap();
    let _ = RedisStore::ask_acknowledged;
}
