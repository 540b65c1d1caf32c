//! Hints that become dead letters.

use super::*;
use crate::{
    defaults::{Restricted, letters},
    link::pass,
};

const MINUTE: Duration = Duration::from_mins(1);

async fn redrive(hints: &Memory) {
    streams::redrive(&hints.dead_letters().await.unwrap(), hints)
        .await
        .unwrap();
}

/// Stores these messages of one key as hints.
async fn store(handoff: &Handoff<Shop>, texts: &[&str]) {
    handoff.target().close(true);
    for text in texts {
        assert_eq!(handoff.send(message("k", text)).await.unwrap(), Sent::Hinted);
    }
}

#[tokio::test(start_paused = true)]
async fn refused_and_expired_hints_are_kept_and_can_be_redriven() {
    let shop = Shop::default();
    let hints = Memory::new("hints");
    let clock = Arc::new(ManualClock::new());
    clock.advance(MINUTE);
    let builder = Handoff::builder().expiry(10 * MINUTE).clock(Arc::clone(&clock));
    let handoff = build(builder, &shop, &hints).await;

    store(&handoff, &["old"]).await;
    clock.advance(11 * MINUTE);
    store(&handoff, &["bad", "new"]).await;
    shop.close(false);
    drained(&handoff).await;

    let kept = letters(&hints).await;
    let reasons: Vec<_> = kept.iter().map(|letter| &letter.origin.reason).collect();
    assert!(
        kept.len() == 2 && reasons[0].contains("expired") && reasons[1].contains("not sold"),
        "{reasons:?}"
    );

    redrive(&hints).await;
    pass(MINUTE).await;
    assert_eq!(shop.got(), ["new", "old"]);
    assert_eq!(letters(&hints).await.len(), 1);
    assert_eq!((handoff.waiting(), handoff.stats().lost), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn a_hint_expires_at_its_maximum_age() {
    let shop = Shop::default();
    let hints = Memory::new("hints");
    let handoff = build(Handoff::builder(), &shop, &hints).await;

    shop.close(true);
    for text in ["first", "second"] {
        handoff
            .send(message("k", text).with_max_age(MINUTE))
            .await
            .unwrap();
    }
    store(&handoff, &["lasting"]).await;
    pass(2 * MINUTE).await;
    shop.close(false);
    drained(&handoff).await;

    let stats = handoff.stats();
    assert_eq!((stats.expired, stats.lost, stats.bytes), (2, 0, 0));
    assert_eq!(shop.got(), ["lasting"]);

    redrive(&hints).await;
    pass(MINUTE).await;
    assert_eq!(shop.got(), ["lasting", "first", "second"]);
}

#[tokio::test(start_paused = true)]
async fn a_hint_waits_until_its_letter_is_written_also_across_a_restart() {
    let shop = Shop::default();
    let hints = Restricted::new(Memory::new("hints"));
    let start = async || {
        Handoff::builder()
            .build(shop.clone(), hints.clone())
            .await
            .unwrap()
    };

    let first = start().await;
    store(&first, &["bad", "next"]).await;
    shop.close(false);
    pass(MINUTE).await;
    assert_eq!(first.waiting(), 2);
    assert!(
        first
            .health()
            .await
            .unwrap_err()
            .to_string()
            .contains("permission denied")
    );
    drop(first);

    hints.is_allowed.store(true, Ordering::Relaxed);
    let second = start().await;
    // Without a pause in the traffic, the handoff cannot correct a wrong count.
    for _ in 0..50 {
        second.send(message("other", "busy")).await.unwrap();
        pass(Duration::from_millis(100)).await;
    }

    assert_eq!(second.send(message("k", "live")).await.unwrap(), Sent::Delivered);
    assert_eq!(letters(&hints).await.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_redriven_hint_lets_no_message_overtake_an_inherited_one() {
    let shop = Shop::default();
    let hints = Memory::new("hints");
    let first = build(Handoff::builder(), &shop, &hints).await;
    store(&first, &["stuck for 0"]).await;
    first.send(message("other", "bad")).await.unwrap();
    shop.close(false);
    pass(MINUTE).await;
    drop(first);

    let second = build(Handoff::builder(), &shop, &hints).await;
    pass(MINUTE).await;
    redrive(&hints).await;
    pass(MINUTE).await;

    assert_eq!((second.stats().refused, second.waiting()), (1, 1));
    assert_eq!(second.send(message("k", "later")).await.unwrap(), Sent::Hinted);
}

#[tokio::test(start_paused = true)]
async fn an_inherited_hint_whose_letter_cannot_be_written_holds_up_only_its_key() {
    let shop = Shop::default();
    let hints = Restricted::new(Memory::new("hints"));
    let first = build(Handoff::builder(), &shop, &hints.stream).await;
    store(&first, &["bad"]).await;
    drop(first);

    shop.close(false);
    let second = Handoff::builder().build(shop.clone(), hints).await.unwrap();
    pass(MINUTE).await;

    for (key, sent) in [("other", Sent::Delivered), ("k", Sent::Hinted)] {
        assert_eq!(second.send(message(key, "live")).await.unwrap(), sent);
    }
}
