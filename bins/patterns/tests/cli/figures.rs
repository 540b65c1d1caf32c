//! Runs each load test on a case with a known answer, and checks every figure of its short report.
//!
//! Counts follow from the flags, or from a separate count. Times are bounded from below by the case, and from
//! above only by the life of the process, so a busy machine fails no test.

use std::collections::BTreeSet;

use bench::{__private::format::percent, Rng};
use testkit::{Trials, tests};

use self::short_report::{ShortReport, numbers_in};

mod short_report;

pub(crate) fn trials() -> Trials {
    tests![
        rate_limiter_allows_one_request_for_each_key_that_is_used,
        leaky_bucket_shows_no_peak_above_a_low_rate,
        circuit_breaker_agrees_with_the_outcomes_of_its_calls,
        cache_misses_each_row_once,
        cache_filter_has_the_false_positives_of_its_size,
        pubsub_times_every_delivery_at_a_low_rate,
        hinted_handoff_shows_the_wait_of_its_hints,
        jobs_wait_for_the_only_slot,
        saga_compensates_the_orders_beyond_the_stock,
        cqrs_rejects_the_withdrawals_above_the_balance,
        url_shortener_follows_the_links_that_it_has_created,
        notification_counts_no_message_of_the_warm_up,
        leaderboard_shows_the_sums_of_the_points,
        stock_exchange_counts_no_trade_of_the_warm_up,
    ]
    .into()
}

/// The random numbers that the first operations get with the default seed.
fn draws(operations: u64) -> impl Iterator<Item = Rng> {
    (0..operations).map(|index| Rng::new(1, index))
}

fn share(part: u64, total: u64) -> String {
    percent(part as f64 / total as f64)
}

fn rate_limiter_allows_one_request_for_each_key_that_is_used() {
    let keys: BTreeSet<u64> = draws(100).map(|mut rng| rng.below(200)).collect();
    let allowed = keys.len() as u64;
    let denied = 100 - allowed;

    let report = ShortReport::of("rate-limiter --requests 100 --keys 200 --distribution uniform --quota 1/h");
    report.assert_work(100, "decisions");
    report.assert_row(
        "allowed",
        &format!("{} {allowed} within 1/h", share(allowed, 100)),
    );
    report.assert_row("denied", &format!("{} {denied} requests", share(denied, 100)));
    report.assert_row("checks", &format!("passed none of {allowed} keys"));
}

fn leaky_bucket_shows_no_peak_above_a_low_rate() {
    // The five entries arrive at once, and depart 25 ms apart.
    let report = ShortReport::of("leaky-bucket --publishers 1 --burst 5 --flood 0 --rate 40");
    report.assert_work(5, "departures");
    report.assert_waited(0.6, 50);
    report.assert_waited(0.2, 100);
    report.assert_row("peak in", "500/s");
    report.assert_row("peak out", "limit of 40.0/s");
    report.assert_row("checks", "4 passed no departures came faster");

    let mean_per_s = 4.0 / report.json.completed.elapsed_s;
    assert!(
        (0.99 * mean_per_s..=40.0).contains(&report.numbers("peak out")[0]),
        "{report}"
    );
}

fn circuit_breaker_agrees_with_the_outcomes_of_its_calls() {
    let report = ShortReport::of(
        "circuit-breaker --requests 1k --min-calls 5 --probes 1 --virtual-time --rate 1k --warmup 200ms",
    );
    let [answered, late, failed, bad_rejected, good_rejected] =
        ["answered", "late", "failed", "saved", "in vain"].map(|class| report.calls(class));
    assert!(bad_rejected > 0 && good_rejected > 0, "{report}");

    report.assert_completed(1_000 - failed, "calls");
    report.assert_row("failed", &format!("{failed} calls ({})", share(failed, 1_000)));
    report.assert_row(
        "bad calls prevented",
        &share(bad_rejected, bad_rejected + late + failed),
    );
    report.assert_row(
        "good calls rejected",
        &share(good_rejected, good_rejected + answered),
    );
    assert_eq!(report.timed(), 1_000);

    let opened = report.json.fact("opened").unwrap().value.replace(" times", "");
    report.assert_row("checks", &format!("passed none of {opened} open periods"));
}

fn cache_misses_each_row_once() {
    let rows = "--rows 5 --capacity 100 --distribution uniform --writes 0% --absent 0%";
    let report = ShortReport::of(&format!(
        "cache {rows} --db-latency 10ms --requests 50 --concurrency 1"
    ));
    report.assert_work(50, "requests");
    report.assert_row("throughput", "with 1 worker");
    report.assert_row("hit rate", "90.0 % 5 database calls for 50 requests");
    report.assert_row("checks", "4 passed no stale entry among 5 keys");
    // A load takes at least half of the mean latency.
    report.assert_waited(0.1, 5);
}

fn cache_filter_has_the_false_positives_of_its_size() {
    let rows = "--items 1k --total-bits 4096 --present-share 20% --writes 0%";
    let report = ShortReport::of(&format!("cache-filter {rows} --requests 1k"));
    let false_positives = report.calls("in vain");
    let absent = false_positives + report.calls("denied");

    report.assert_work(1_000, "requests");
    report.assert_row("false positives", &share(false_positives, absent));
    report.assert_row(
        "checks",
        &format!("passed no false negatives in {} reads", 1_000 - absent),
    );
    // A Bloom filter of this size has 14 % by theory.
    assert!(
        (11.0..17.0).contains(&report.numbers("false positives")[0]),
        "{report}"
    );

    // The filter estimates its number of keys.
    let keys = report.numbers("bits per key")[2];
    assert!((900.0..1_100.0).contains(&keys), "{report}");
    report.assert_row("bits per key", &format!("{:.1} 512 B", 4_096.0 / keys));
}

fn pubsub_times_every_delivery_at_a_low_rate() {
    let report =
        ShortReport::of("pubsub --patterns a.* --subscribers 3 --rate 200 --requests 10 --warmup 20ms");
    report.assert_work(30, "deliveries");
    report.assert_offered(600.0);
    report.assert_row("published", "10 messages, for 3 subscribers");
    report.assert_row("lost", "0 of 30 expected");
    // The checks also cover the warm-up, which has up to four messages.
    assert!((30.0..=42.0).contains(&report.numbers("checks")[1]), "{report}");
}

fn hinted_handoff_shows_the_wait_of_its_hints() {
    // The outage begins with request 50, and lasts until 200 ms after the last one was due.
    let outage = "--targets 1 --concurrency 1 --outages 1 --outage 250ms --total-bits 10k";
    let report = ShortReport::of(&format!(
        "hinted-handoff {outage} --rate 1k --requests 100 --warmup 20ms"
    ));
    report.assert_work(100, "requests");
    report.assert_offered(1_000.0);
    report.assert_waited(0.5, 200);
    report.assert_row("hints", &format!("{} requests", report.calls("kept as a hint")));
    report.assert_row("lost", "0 accepted");
    assert!((100.0..=120.0).contains(&report.numbers("checks")[1]), "{report}");
}

fn jobs_wait_for_the_only_slot() {
    // Each job takes the slot twice, for 10 ms. All are due within 20 ms, so the last ten wait for at least 80 ms.
    let mix = "--work 10ms --failing 100% --delayed 0 --ordered 0";
    let report = ShortReport::of(&format!(
        "jobs --workers 1 --slots 1 {mix} --rate 1k --requests 20"
    ));
    report.assert_work(20, "jobs");
    report.assert_waited(0.5, 80);
    report.assert_row("retried", "20 attempts");
    report.assert_row("busy", &percent(0.4 / report.json.completed.elapsed_s));
    report.assert_row("checks", "5 passed no jobs were lost");
}

fn saga_compensates_the_orders_beyond_the_stock() {
    let shop = "--items 1 --pieces 90 --refused 0 --lost 0 --cancelled 0";
    let report = ShortReport::of(&format!("saga {shop} --requests 100"));
    report.assert_work(100, "sagas");
    report.assert_row("completed", "90.0 % 90 orders");
    report.assert_row("compensated", "10.0 % 10 orders");
    report.assert_row("checks", "4 passed no money was lost");
}

fn cqrs_rejects_the_withdrawals_above_the_balance() {
    // Six of ten commands go to an account. The others are steps of orders, which one worker runs in order.
    let mut balances = [0; 50];
    let mut rejected = 0;
    for (_, mut rng) in draws(200).enumerate().filter(|(index, _)| index % 10 < 6) {
        let balance = &mut balances[rng.below(50) as usize];
        let random = rng.next_u64();
        let cents = random as u32 % 10_000 + 1;
        let is_deposit = random >> 60 < 9;

        if is_deposit {
            *balance += cents;
        } else if cents <= *balance {
            *balance -= cents;
        } else {
            rejected += 1;
        }
    }
    let accepted = 200 - rejected;

    let report = ShortReport::of("cqrs --requests 200 --accounts 50 --distribution uniform --concurrency 1");
    report.assert_work(200, "commands");
    report.assert_row(
        "accepted",
        &format!("{} {rejected} commands", share(accepted, 200)),
    );
    report.assert_row(
        "checks",
        &format!("4 passed {accepted} events acknowledged, {accepted} stored"),
    );
    assert!(
        report.numbers("read lag")[0] <= 1.01e9 * report.json.completed.drain_s,
        "{report}"
    );
}

fn url_shortener_follows_the_links_that_it_has_created() {
    let created = ShortReport::of("url-shortener bench --work create --requests 200 --warmup 10ms");
    created.assert_work(200, "links");
    created.assert_row("checks", "3 passed all 200 codes are unique");
    // The memory of so few links cannot be told from that of the runner.
    assert_eq!(created.numbers("created"), [200.0], "{created}");

    let followed = ShortReport::of("url-shortener bench --work resolve --requests 200 --warmup 10ms");
    followed.assert_work(200, "links");
    followed.assert_row("redirected", "200 visits to 200 short URLs");
    followed.assert_row("checks", "1 passed all 200 codes led");
}

fn notification_counts_no_message_of_the_warm_up() {
    let flags = "--people 100k --faults 'refused 10%' --rate 500 --requests 30 --warmup 40ms";
    let report = ShortReport::of(&format!("notification bench {flags}"));
    let [sent, opted_out] = report.numbers("sent")[..] else {
        panic!("{report}")
    };
    let [dead, failed_attempts] = report.numbers("dead letters")[..] else {
        panic!("{report}")
    };
    let [sent, opted_out, dead, failed_attempts] =
        [sent, opted_out, dead, failed_attempts].map(|count| count as u64);

    // A notification has a message for each of three channels, and a refused message gets no second attempt.
    assert_eq!((sent + opted_out + dead, failed_attempts), (90, dead), "{report}");
    assert_eq!(report.timed(), sent, "{report}");
    report.assert_completed(30 - dead.div_ceil(3), "notifications");
    report.assert_offered(500.0);
    report.assert_row("checks", "3 passed no messages were sent despite");
}

fn leaderboard_shows_the_sums_of_the_points() {
    let mut scores = [(0, 0), (0, 1), (0, 2)];
    for mut seed in draws(200) {
        let mut rng = Rng::new(seed.next_u64(), 0);
        let (points, _) = &mut scores[rng.below(3) as usize];
        *points += 1 + rng.below(100);
    }
    scores.sort_unstable();

    let report = ShortReport::of("realtime-dashboard --requests 200 --participants 3 --reads 0");
    report.assert_work(200, "updates");
    report.assert_row("checks", "each equal to a full recount");
    for (label, (points, participant)) in [("1st place", scores[2]), ("2nd place", scores[1])] {
        assert_eq!(
            report.numbers(label),
            [points as f64, f64::from(participant)],
            "{report}"
        );
    }
}

fn stock_exchange_counts_no_trade_of_the_warm_up() {
    // Each trader places an order in a warm-up, however short it is.
    for warmup in ["", "--warmup 1ms"] {
        let report = ShortReport::of(&format!(
            "stock-exchange --traders 200 --symbols 2 --requests 200 {warmup}"
        ));
        report.assert_work(200, "orders");
        report.assert_row("trades", "between 200 traders, in 2 symbols");

        // The replay of the journal counts all trades separately: "9,000 bytes, 50 trades".
        let mut details = report.json.invariants.iter().map(|check| &check.detail);
        let in_journal = numbers_in(details.find(|detail| detail.ends_with(" trades")).unwrap())[1];
        let trades = report.numbers("trades")[0];

        if warmup.is_empty() {
            report.assert_row("checks", "4 passed 200 orders answered, 200 executed");
            report.assert_row("trades", &format!("{in_journal} between"));
        } else {
            assert!(0.0 < trades && trades < in_journal, "{report}");
        }
    }
}
