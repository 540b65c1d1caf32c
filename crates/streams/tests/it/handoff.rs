//! Messages for a target with outages.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use clock::ManualClock;
use streams::{
    Error, ErrorKind, Handoff, Memory, Record, Result, Retry, Stream as _,
    handoff::{HandoffBuilder, Sent, Target},
};
use tokio::time::{Instant, sleep, timeout};

mod letters;

#[derive(Clone, Debug, Default)]
struct Shop {
    is_away: Arc<AtomicBool>,
    calls: Arc<AtomicU64>,
    got: Arc<Mutex<Vec<String>>>,
}

impl Target for Shop {
    async fn deliver(&self, record: &Record) -> Result<()> {
        self.calls.fetch_add(1, Ordering::Relaxed);
        tokio::task::yield_now().await;
        if self.is_away.load(Ordering::Acquire) {
            return Err(Error::new(ErrorKind::Unavailable, "shop", "deliver", "closed"));
        }

        let text = String::from_utf8_lossy(record.payload()).into_owned();
        if text == "bad" {
            return Err(Error::new(ErrorKind::Invalid, "shop", "deliver", "not sold here"));
        }

        if text == "locked out" {
            return Err(Error::new(ErrorKind::Config, "shop", "deliver", "wrong password"));
        }

        if text == "duplicate" {
            let conflict = Error::new(ErrorKind::Conflict, "shop", "deliver", "the order exists");
            return Err(conflict.with_retry(Retry::Never));
        }

        if text == "contended" {
            return Err(Error::new(ErrorKind::Conflict, "shop", "deliver", "a deadlock"));
        }

        if text == "later" {
            return Err(Error::permanent("429").with_retry_after(Duration::from_secs(1)));
        }

        if let Some(seconds) = text.strip_prefix("stuck for ") {
            sleep(Duration::from_secs(seconds.parse().unwrap())).await;
            return Err(Error::transient("the shelf is stuck"));
        }

        assert_eq!(record.headers().len(), 0, "hints look like messages");
        self.got.lock().unwrap().push(text);
        Ok(())
    }
}

impl Shop {
    fn close(&self, is_away: bool) {
        self.is_away.store(is_away, Ordering::Release);
    }

    fn got(&self) -> Vec<String> {
        self.got.lock().unwrap().clone()
    }
}

fn message(key: &str, text: &str) -> Record {
    Record::new(text.to_owned()).with_key(key.to_owned())
}

async fn build(builder: HandoffBuilder, shop: &Shop, hints: &Memory) -> Handoff<Shop> {
    builder.build(shop.clone(), hints.clone()).await.unwrap()
}

async fn drained(handoff: &Handoff<Shop>) {
    timeout(Duration::from_secs(30), handoff.drained())
        .await
        .expect("hints are delivered when the target is back");
}

#[tokio::test]
async fn messages_of_a_key_keep_their_order_through_an_outage() {
    let shop = Shop::default();
    let hints = Memory::new("hints");
    let handoff = build(Handoff::builder(), &shop, &hints).await;

    for number in 0..300 {
        shop.close((100..200).contains(&number));
        let sent = handoff
            .send(message(&format!("k{}", number % 3), &number.to_string()))
            .await
            .unwrap();

        assert!(number >= 100 || sent == Sent::Delivered);
        assert!(!(100..200).contains(&number) || sent == Sent::Hinted);
    }

    drained(&handoff).await;
    assert_eq!(handoff.send(message("k0", "300")).await.unwrap(), Sent::Delivered);

    let got: Vec<usize> = shop.got().iter().map(|text| text.parse().unwrap()).collect();
    for key in 0..3 {
        let of_key: Vec<_> = got.iter().copied().filter(|number| number % 3 == key).collect();
        assert!(
            of_key.is_sorted() && of_key.len() == 100 + usize::from(key == 0),
            "{of_key:?}"
        );
    }

    let stats = handoff.stats();
    assert_eq!(
        (stats.delivered + stats.replayed, stats.hinted, stats.bytes),
        (301, stats.replayed, 0)
    );
}

#[tokio::test]
async fn what_an_earlier_run_left_comes_first() {
    let shop = Shop::default();
    let hints = Memory::new("hints");
    shop.close(true);

    let first = build(Handoff::builder(), &shop, &hints).await;
    for text in ["1", "2"] {
        assert_eq!(first.send(message("k", text)).await.unwrap(), Sent::Hinted);
    }

    drop(first);
    let second = build(Handoff::builder(), &shop, &hints).await;
    assert_eq!(second.waiting(), 2);
    shop.close(false);
    assert_eq!(second.send(message("k", "3")).await.unwrap(), Sent::Hinted);
    drained(&second).await;
    assert_eq!(shop.got(), ["1", "2", "3"]);
}

#[tokio::test]
async fn hints_are_bounded_in_bytes_and_in_time_also_after_a_restart() {
    const HOUR: Duration = Duration::from_hours(1);

    let shop = Shop::default();
    let hints = Memory::new("hints");
    let clock = Arc::new(ManualClock::new());
    clock.advance(10 * HOUR);

    let builder = || {
        Handoff::builder()
            .max_bytes(100)
            .window(HOUR)
            .clock(Arc::clone(&clock))
    };

    shop.close(true);
    let handoff = build(builder(), &shop, &hints).await;
    let payload = "x".repeat(40);

    for _ in 0..2 {
        handoff.send(message("k", &payload)).await.unwrap();
    }

    let full = handoff.send(message("k", &payload)).await.unwrap_err();
    assert_eq!((full.kind(), full.retry()), (ErrorKind::Overloaded, Retry::Safe));
    clock.advance(HOUR / 2);
    handoff.send(message("k", "small")).await.unwrap();
    drop(handoff);

    // The window began with the first hint. The next process finds its time when it tries to deliver it.
    let next = build(builder().max_bytes(1 << 30), &shop, &hints).await;
    clock.advance(HOUR);

    let late = async {
        while next.send(message("k", "late")).await.is_ok() {
            tokio::task::yield_now().await;
        }
        next.send(message("k", "late")).await.unwrap_err()
    };

    let late = timeout(Duration::from_secs(30), late)
        .await
        .expect("the window ends");
    assert_eq!(late.kind(), ErrorKind::Unavailable, "{late}");
}

#[tokio::test]
async fn hints_that_are_too_old_or_refused_are_counted_and_hold_up_nothing() {
    const MINUTE: Duration = Duration::from_mins(1);

    let shop = Shop::default();
    let hints = Memory::new("hints");
    let clock = Arc::new(ManualClock::new());
    clock.advance(MINUTE);

    let builder = |expiry| Handoff::builder().expiry(expiry).clock(Arc::clone(&clock));
    let handoff = build(builder(10 * MINUTE), &shop, &hints).await;
    assert_eq!(
        handoff.send(message("k", "bad")).await.unwrap_err().kind(),
        ErrorKind::Invalid
    );
    shop.close(true);
    handoff.send(message("k", "old")).await.unwrap();
    clock.advance(6 * MINUTE);

    for text in ["bad", "new"] {
        handoff.send(message("k", text)).await.unwrap();
    }

    drop(handoff);
    // The shorter expiry applies, at the time of delivery.
    let next = build(builder(5 * MINUTE), &shop, &hints).await;
    shop.close(false);
    drained(&next).await;
    assert_eq!(shop.got(), ["new"]);

    let stats = next.stats();
    assert_eq!((stats.expired, stats.refused, stats.replayed), (1, 1, 1));
    assert_eq!(hints.waiting("handoff").await.unwrap(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_key_that_keeps_failing_delays_no_other() {
    for failure in ["stuck for 0", "stuck for 60"] {
        let shop = Shop::default();
        let handoff = build(Handoff::builder(), &shop, &Memory::new("hints")).await;
        assert_eq!(
            handoff.send(message("stuck", failure)).await.unwrap(),
            Sent::Hinted
        );
        handoff.send(message("stuck", "behind")).await.unwrap();

        for round in 0..40 {
            sleep(Duration::from_secs(3)).await;
            // The first message cannot know that the target is up.
            let sent = handoff.send(message("other", "fine")).await.unwrap();
            assert_eq!(sent == Sent::Hinted, round == 0, "{failure}, round {round}");

            sleep(Duration::from_millis(10)).await;
            assert_eq!(shop.got(), vec!["fine"; round + 1], "{failure}");
            handoff.health().await.unwrap();
        }

        assert_eq!(handoff.waiting(), 2);
    }
}

#[tokio::test(start_paused = true)]
async fn a_key_that_fails_beyond_the_window_stops_no_other_also_after_a_restart() {
    let shop = Shop::default();
    let hints = Memory::new("hints");
    let clock = Arc::new(ManualClock::new());
    clock.advance(Duration::from_secs(1));
    let builder = || Handoff::builder().clock(Arc::clone(&clock));

    let first = build(builder(), &shop, &hints).await;
    first.send(message("stuck", "stuck for 0")).await.unwrap();
    clock.advance(Duration::from_hours(4));
    assert_eq!(first.send(message("other", "1")).await.unwrap(), Sent::Delivered);
    drop(first);

    let second = build(builder(), &shop, &hints).await;
    sleep(Duration::from_secs(5)).await;
    second.send(message("stuck", "overtakes")).await.unwrap_err();
    assert!(
        second
            .health()
            .await
            .unwrap_err()
            .to_string()
            .contains("longer than hints are kept")
    );

    for text in ["2", "3"] {
        assert_eq!(
            second.send(message("other", text)).await.unwrap(),
            Sent::Delivered
        );
    }
    assert_eq!(shop.got(), ["1", "2", "3"]);
}

#[tokio::test(start_paused = true)]
async fn health_names_an_outage_that_is_probed_gently() {
    let shop = Shop::default();
    let handoff = build(Handoff::builder(), &shop, &Memory::new("hints")).await;
    shop.close(true);
    for key in 0..1_000 {
        handoff.send(message(&key.to_string(), "order")).await.unwrap();
    }

    sleep(Duration::from_secs(29)).await;
    handoff.health().await.unwrap();
    sleep(Duration::from_secs(2)).await;
    let error = handoff.health().await.unwrap_err();
    assert!(error.to_string().contains("closed"), "{error}");

    let calls = shop.calls.load(Ordering::Relaxed);
    assert!(calls < 300, "{calls} calls in 31 s");

    shop.close(false);
    let back = Instant::now();
    drained(&handoff).await;
    assert!(back.elapsed() < Duration::from_secs(2));
    assert_eq!(shop.got().len(), 1_000);
    handoff.health().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn health_passes_again_with_the_first_message_that_gets_through() {
    let shop = Shop::default();
    let handoff = build(Handoff::builder().max_bytes(1), &shop, &Memory::new("hints")).await;

    shop.close(true);
    handoff.send(message("k", "order")).await.unwrap_err();
    assert_eq!(handoff.health().await.unwrap_err().kind(), ErrorKind::Overloaded);

    shop.close(false);
    handoff.send(message("k", "order")).await.unwrap();
    handoff.health().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn one_failing_key_is_no_outage_while_the_others_are_quiet() {
    let shop = Shop::default();
    let handoff = build(Handoff::builder(), &shop, &Memory::new("hints")).await;
    handoff.send(message("other", "fine")).await.unwrap();
    handoff.send(message("stuck", "stuck for 0")).await.unwrap();

    sleep(Duration::from_secs(120)).await;
    handoff.health().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn keys_that_have_failed_beside_a_success_are_no_outage() {
    let shop = Shop::default();
    let handoff = build(Handoff::builder(), &shop, &Memory::new("hints")).await;
    for key in ["stuck1", "stuck2", "stuck3"] {
        handoff.send(message(key, "stuck for 1")).await.unwrap();
    }
    sleep(Duration::from_secs(60)).await;
    handoff.health().await.unwrap_err();

    handoff.send(message("other", "fine")).await.unwrap();
    sleep(Duration::from_secs(120)).await;
    handoff.health().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn health_fails_when_hints_wait_behind_calls_that_hang() {
    let shop = Shop::default();
    let handoff = build(Handoff::builder(), &shop, &Memory::new("hints")).await;
    shop.close(true);
    handoff.send(message("a", "stuck for 3600")).await.unwrap();
    shop.close(false);

    sleep(Duration::from_secs(120)).await;
    handoff.health().await.unwrap();

    for key in ["b", "c", "d"] {
        handoff.send(message(key, "stuck for 3600")).await.unwrap();
    }
    sleep(Duration::from_secs(29)).await;
    handoff.health().await.unwrap();
    sleep(Duration::from_secs(2)).await;
    let error = handoff.health().await.unwrap_err();
    assert!(error.to_string().contains("work is waiting"), "{error}");
}

/// A target whose calls take between half and one and a half times `mean`.
#[derive(Debug)]
struct Slow {
    mean: Duration,
    is_away: AtomicBool,
    calls: AtomicU64,
    running: AtomicU64,
}

impl Target for Slow {
    async fn deliver(&self, _: &Record) -> Result<()> {
        if self.is_away.load(Ordering::Relaxed) {
            return Err(Error::transient("away"));
        }

        let percent = 50 + self.calls.fetch_add(1, Ordering::Relaxed) * 37 % 101;
        self.running.fetch_add(1, Ordering::Relaxed);
        sleep(self.mean * percent as u32 / 100).await;
        self.running.fetch_sub(1, Ordering::Relaxed);
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn a_replay_to_a_slow_target_keeps_its_slots_in_use() {
    // A replay has 512 slots, and uses at most one for each key.
    for (keys, slots, mean_millis) in [(5_000, 512, 100), (32, 32, 100), (2, 2, 800)] {
        let target = Slow {
            mean: Duration::from_millis(mean_millis),
            is_away: true.into(),
            calls: 0.into(),
            running: 0.into(),
        };
        let handoff = Handoff::builder()
            .build(target, Memory::new("hints"))
            .await
            .unwrap();
        let total = slots * 10 + 400;
        for number in 0..total {
            let key = (number % keys).to_string();
            handoff.send(message(&key, "order")).await.unwrap();
        }

        let target = handoff.target();
        target.is_away.store(false, Ordering::Relaxed);

        // Leave out the slow start, and the end, when fewer hints than slots are left.
        let mut samples = Vec::new();
        while handoff.waiting() > total / 4 {
            sleep(target.mean / 20).await;
            if handoff.waiting() < total * 3 / 5 {
                samples.push(target.running.load(Ordering::Relaxed));
            }
        }

        let percent = 100 * samples.iter().sum::<u64>() / (slots * samples.len() as u64);
        assert!((90..=100).contains(&percent), "{percent} % of {slots} slots");
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_rejection_of_the_message_gives_it_up() {
    for (text, is_kept) in [
        ("bad", false),
        ("duplicate", false),
        ("contended", true),
        ("locked out", true),
        ("later", true),
    ] {
        let shop = Shop::default();
        let hints = Memory::new("hints");
        let handoff = build(Handoff::builder(), &shop, &hints).await;
        assert_eq!(
            handoff.send(message("live", text)).await.is_ok(),
            is_kept,
            "{text}"
        );

        shop.close(true);
        handoff.send(message("replayed", text)).await.unwrap();
        shop.close(false);

        let is_drained = timeout(Duration::from_secs(60), handoff.drained()).await.is_ok();
        assert_eq!(is_drained, !is_kept, "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_that_hangs_is_given_up_after_five_minutes_or_its_own_timeout() {
    let builder = Handoff::builder;
    for (builder, seconds) in [
        (builder(), 300),
        (builder().timeout(Duration::from_secs(7)), 7),
        (builder().timeout(Duration::MAX), 3_600),
    ] {
        let shop = Shop::default();
        let handoff = build(
            builder.lease(Duration::from_secs(600)),
            &shop,
            &Memory::new("hints"),
        )
        .await;

        let start = Instant::now();
        let sent = handoff.send(message("k", "stuck for 3600")).await.unwrap();
        assert_eq!((sent, start.elapsed().as_secs()), (Sent::Hinted, seconds));

        // The replay gives up its first call too, and makes another.
        sleep(Duration::from_secs(seconds + 2)).await;
        assert_eq!((shop.calls.load(Ordering::Relaxed), handoff.waiting()), (3, 1));
    }

    let zero = builder()
        .timeout(Duration::ZERO)
        .build(Shop::default(), Memory::new("hints"));
    assert_eq!(zero.await.unwrap_err().kind(), ErrorKind::Config);
}
