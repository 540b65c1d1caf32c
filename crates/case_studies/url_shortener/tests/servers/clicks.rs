//! Every click is accounted for.

use std::sync::Arc;

use clock::ManualClock;
use testkit::{Backend, Test, Trials, block_on, tests};
use url_shortener::{
    ClickTotals, Code, CreateRequest, DynStore, Key, Memory, Numbering, Referrer, Shortener,
    backend::{Batch, Click},
};

use super::stores::{at, on_every_store};

const HOUR: u64 = 3_600;

pub(crate) fn trials() -> Trials {
    let suite = on_every_store![
        a_batch_counts_once_and_an_hour_has_a_bounded_number_of_referrers,
        a_batch_that_comes_again_long_after_counts_once,
    ];

    let suite = suite.and(
        tests![|test, _| block_on(test());
            offered_is_counted_and_dropped_also_while_some_wait,
        ]
        .on(Backend::Memory, Test::setup()),
    );

    #[cfg(feature = "disk")]
    let suite = suite.and(
        tests![|test, _| block_on(test());
            the_account_is_exact_after_a_restart,
        ]
        .on(Backend::Disk, Test::setup()),
    );
    suite.into()
}

fn click(referrer: &str, hour: u32) -> Click {
    Click {
        code: Code::new("0000000").unwrap(),
        hour,
        referrer: Referrer::from_header(referrer),
    }
}

async fn a_batch_counts_once_and_an_hour_has_a_bounded_number_of_referrers(store: Arc<dyn DynStore>) {
    let many = (0..80)
        .map(|host| (click(&format!("https://h{host}.example/"), 7), 2))
        .collect();

    let first = Batch {
        writer: 1,
        number: 0,
        is_last: false,
        offered: 165,
        dropped: 5,
        clicks: many,
    };

    store.add(&first).await.unwrap();
    store.add(&first).await.unwrap();
    let more = vec![
        (click("https://h0.example/", 7), 1),
        (click("https://new.example/", 8), 4),
    ];

    let last = Batch {
        number: 1,
        is_last: true,
        offered: 5,
        dropped: 0,
        clicks: more,
        ..first
    };

    store.add(&last).await.unwrap();
    store.add(&last).await.unwrap();

    let expected = ClickTotals {
        offered: 170,
        counted: 165,
        dropped: 5,
        ..ClickTotals::default()
    };

    assert_eq!(store.totals().await.unwrap(), expected);

    let code = Code::new("0000000").unwrap();
    let rows = store.clicks(&code, 0).await.unwrap();
    assert_eq!(rows.iter().map(|row| row.clicks).sum::<u64>(), 165);

    let of = |hour| rows.iter().filter(move |row| row.hour == hour);
    assert_eq!(of(7).count(), Referrer::MAX_PER_HOUR + 1);

    assert_eq!(
        of(7)
            .find(|row| row.referrer == Referrer::other())
            .unwrap()
            .clicks,
        60
    );

    assert_eq!(
        of(7)
            .find(|row| row.referrer.label() == "h0.example")
            .unwrap()
            .clicks,
        3
    );

    assert_eq!(store.clicks(&code, 8).await.unwrap().len(), 1);

    assert!(
        store
            .clicks(&Code::new("0000001").unwrap(), 0)
            .await
            .unwrap()
            .is_empty()
    );
}

async fn a_batch_that_comes_again_long_after_counts_once(store: Arc<dyn DynStore>) {
    let clicks = vec![(click("https://news.example/", 7), 1)];
    let batch = |number| {
        let is_last = number > 600;
        Batch {
            writer: 1,
            number,
            is_last,
            offered: 1,
            dropped: 0,
            clicks: clicks.clone(),
        }
    };

    for number in [0, 500, 0, 501, 500, 601, 601, 501, 0] {
        store.add(&batch(number)).await.unwrap();
    }

    let totals = store.totals().await.unwrap();
    assert_eq!((totals.offered, totals.counted, totals.open_writers), (4, 4, 0));

    let rows = store.clicks(&Code::new("0000000").unwrap(), 0).await.unwrap();
    assert_eq!(rows.iter().map(|row| row.clicks).sum::<u64>(), 4);
}

async fn offered_is_counted_and_dropped_also_while_some_wait() {
    let clock = ManualClock::at(at(100 * HOUR));
    let store = Memory::new(Numbering::Scattered(Key::random()));
    let shortener = Shortener::builder(store)
        .clock(clock.clone())
        .max_pending_clicks(80)
        .build();
    let request = CreateRequest {
        url: "https://example.com/",
        ..CreateRequest::default()
    };

    let code = shortener.create(request).await.unwrap().code().unwrap();
    for _ in 0..15 {
        shortener.clicked(&code, Some("https://news.example/today?user=ann"));
    }

    let totals = shortener.click_totals().await.unwrap();
    assert_eq!(
        (totals.offered, totals.counted, totals.dropped, totals.waiting),
        (15, 0, 5, 10)
    );
    shortener.flush().await.unwrap();
    clock.set(at(101 * HOUR));
    shortener.clicked(&code, None);
    shortener.flush().await.unwrap();

    let totals = shortener.click_totals().await.unwrap();
    assert_eq!(
        (totals.offered, totals.counted, totals.dropped, totals.waiting),
        (16, 11, 5, 0)
    );

    let rows = shortener.clicks(&code, 24).await.unwrap();
    let rows: Vec<_> = rows
        .iter()
        .map(|row| (row.hour, row.referrer.label(), row.clicks))
        .collect();

    assert_eq!(rows, [(100, "news.example", 10), (101, "(direct)", 1)]);

    assert_eq!(
        shortener.clicks(&code, 1).await.unwrap().len(),
        1,
        "this hour alone"
    );
}

#[cfg(feature = "disk")]
async fn the_account_is_exact_after_a_restart() {
    use url_shortener::DiskStore;

    let scratch = testkit::Scratch::new().unwrap();
    let open = async || {
        let disk = backends::Disk::open(scratch.path()).await.unwrap();
        Shortener::builder(DiskStore::open(disk).await.unwrap())
            .max_pending_clicks(80)
            .build()
    };

    let mut code = None;
    for round in 1..=3 {
        let shortener = open().await;
        let request = CreateRequest {
            url: "https://example.com/",
            ..CreateRequest::default()
        };
        let same = shortener.create(request).await.unwrap().code();
        assert_eq!(*code.get_or_insert(same), same, "the key of the codes is kept");

        for _ in 0..12 {
            shortener.clicked(&same.unwrap(), None);
        }

        shortener.close().await.unwrap();
        let totals = open().await.click_totals().await.unwrap();
        assert_eq!(
            (totals.offered, totals.counted, totals.dropped),
            (12 * round, 10 * round, 2 * round)
        );
        assert_eq!((totals.waiting, totals.open_writers), (0, 0));
    }

    // A writer that was killed is reported.
    let killed = open().await;
    killed.flush().await.unwrap();
    drop(killed);
    assert_eq!(open().await.click_totals().await.unwrap().open_writers, 1);
}
