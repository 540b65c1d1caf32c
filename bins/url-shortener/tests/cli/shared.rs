//! Services that share links on a server, and send clicks over Kafka.

use std::{net::SocketAddr, time::Duration};

use backends::{Config, Kafka};
use pubsub::{Bus as _, KafkaBus};
use testkit::{Backend, Test, Trials, eventually, tests, unique};
use tokio::runtime::Runtime;

use crate::{
    client::Client,
    serve::{start_with, totals},
};

/// Longer than any step takes on a loaded machine.
const TIMEOUT: Duration = Duration::from_mins(1);

pub(crate) fn trials() -> Trials {
    let urls = Backend::Redis
        .locate()
        .and_then(|redis| Ok(format!("{redis} {}", Backend::Kafka.locate()?)));

    tests![|test, urls| test(urls);
        services_share_links_and_count_each_click_once_though_one_is_killed,
    ]
    .on(Backend::Kafka, Test::setup().at(urls).also_needs(Backend::Redis))
    .into()
}

fn follow(address: SocketAddr, code: &str, times: usize) {
    let mut client = Client::new(address).unwrap();
    for _ in 0..times {
        assert_eq!(client.follow(code).unwrap(), "https://example.com/");
    }
}

fn services_share_links_and_count_each_click_once_though_one_is_killed(urls: &str) {
    let (redis, kafka) = urls.split_once(' ').unwrap();

    let name = unique("links");
    let start = || {
        start_with(|_| {
            ["--backend", redis, "--name", &name, "--clicks", kafka]
                .map(str::to_owned)
                .to_vec()
        })
    };

    let mut one = start();
    let mut other = start();
    let code = Client::new(one.addr())
        .unwrap()
        .make("https://example.com/")
        .unwrap();

    follow(one.addr(), &code, 20);
    follow(other.addr(), &code, 30);

    // A killed service loses unsent clicks, so wait until they are counted.
    let counted = |address, clicks| {
        eventually(TIMEOUT, "clicks are counted", || {
            let [offered, counted, dropped, ..] = totals(address);
            assert!(
                (counted..=clicks).contains(&offered) && dropped == 0,
                "{offered} {counted} {dropped}"
            );
            counted == clicks
        });
    };

    counted(one.addr(), 50);
    one.kill().unwrap();
    follow(other.addr(), &code, 5);

    // At shutdown, the service sends its last clicks, which may not be counted yet.
    other.terminate().unwrap();
    one.restart().unwrap();
    follow(one.addr(), &code, 7);
    counted(one.addr(), 62);
    one.terminate().unwrap();

    let remove = async {
        let kafka = Kafka::connect(&Config::parse(kafka)?).await?;
        let bus = KafkaBus::builder()
            .prefix(format!("short-clicks.{name}"))
            .build(kafka)?;
        bus.remove_topics().await?;
        bus.close().await
    };

    Runtime::new().unwrap().block_on(remove).unwrap();
}
