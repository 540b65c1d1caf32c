//! The sets of subscriptions and topics.

use std::iter;

use bench::Rng;

/// The number of topics per measurement, which exceeds all CPU caches.
const TOPICS: usize = 1 << 17;
const SEED: u64 = 5;

/// Subscriptions and topics.
#[derive(Debug)]
pub(crate) struct Set {
    pub(crate) name: &'static str,
    pub(crate) patterns: Vec<String>,
    pub(crate) topics: Vec<String>,
}

impl Set {
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        let of = |name, make: fn() -> (Vec<String>, Vec<String>)| {
            iter::once_with(move || {
                let (patterns, topics) = make();
                Self {
                    name,
                    patterns,
                    topics: draw(&topics),
                }
            })
        };
        of("37k of nats-server's benchmark", words)
            .chain(of("10k prices and 2 for all, 4 hits", prices))
            .chain(of("10k, 3 hits", || orders(10_000)))
            .chain(of("100k, 3 hits", || orders(100_000)))
            .chain(of("1M, 3 hits", || orders(1_000_000)))
    }
}

/// Draws a sequence of topics uniformly at random.
fn draw(topics: &[String]) -> Vec<String> {
    let mut random = Rng::new(SEED, 0);
    (0..TOPICS)
        .map(|_| topics[random.below(topics.len() as u64) as usize].clone())
        .collect()
}

/// Subscriptions with up to five of eight words and three wildcards, and all matching topics.
fn words() -> (Vec<String>, Vec<String>) {
    const WORDS: [&str; 8] = [
        "synadia",
        "nats",
        "jetstream",
        "nkeys",
        "jwt",
        "deny",
        "auth",
        "drain",
    ];
    let mut topics: Vec<_> = WORDS.map(str::to_owned).into();
    let mut first = 0;
    for _ in 1..5 {
        let last = topics.len();
        for index in first..last {
            topics.extend(WORDS.map(|word| format!("{}.{word}", topics[index])));
        }
        first = last;
    }
    let wildcards = ["cloud.>", "cloud.nats.component.>", "cloud.*.*.nkeys.*"].map(str::to_owned);
    (topics.iter().cloned().chain(wildcards).collect(), topics)
}

/// Two subscriptions for each of 5,000 instruments, and two for all instruments.
fn prices() -> (Vec<String>, Vec<String>) {
    let topics: Vec<_> = (0..5_000)
        .map(|number| format!("market.{number}.price"))
        .collect();
    let open = (0..5_000).map(|number| format!("market.{number}.>"));
    let all = ["market.*.price", ">"].map(str::to_owned);
    (topics.iter().cloned().chain(open).chain(all).collect(), topics)
}

/// Three subscriptions for each customer.
fn orders(subscriptions: usize) -> (Vec<String>, Vec<String>) {
    let customers = subscriptions / 3;
    let each = |number| ["created", "*", ">"].map(|end| format!("orders.{number}.{end}"));
    let topics = (0..customers).map(|number| format!("orders.{number}.created"));
    ((0..customers).flat_map(each).collect(), topics.collect())
}
