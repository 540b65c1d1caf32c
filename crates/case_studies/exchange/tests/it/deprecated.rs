//! The names of release 0.1.0 still work.

#![expect(deprecated, reason = "they are what is tested")]

use std::time::Duration;

use exchange::{
    Action, Answer, Book, Command, Exchange, Gateway, Kind, Met, Side, Venue,
    journal::{self, JournalFile},
};
use testkit::Scratch;

use super::{engine::setup, order};

#[tokio::test]
async fn the_old_names_forward_to_the_new_ones() {
    let sell = order(Side::Sell, Kind::Limit, 10, 5);
    let mut book = Book::new(100);
    book.place(0, sell, |_: Met| {}).unwrap();
    assert_eq!((book.highest(), book.reach(1, Side::Buy, 10, 9)), (100, (5, 50)));

    let bus = pubsub::Memory::new();
    let mut venue = Venue::open(bus.clone(), "x", Exchange::new(setup(1)).unwrap())
        .await
        .unwrap();
    let gateway = Gateway::open(bus, "x", "g", Duration::from_secs(1))
        .await
        .unwrap();
    tokio::spawn(async move {
        while let Some(batch) = venue.receive().await {
            venue.quote(true).await.unwrap();
            venue.tell(batch).await.unwrap();
        }
    });
    let answer: Answer = gateway
        .trader(0)
        .unwrap()
        .say(0, Action::Place(sell))
        .await
        .unwrap();
    assert_eq!(answer.number, 1);

    let mut bytes = journal::begin(&setup(1));
    journal::note(
        &Command {
            trader: 0,
            number: 1,
            symbol: 0,
            action: Action::Place(sell),
        },
        &mut bytes,
    );
    let directory = Scratch::new().unwrap();
    let path = directory.path().join("x.journal");
    std::fs::write(&path, bytes).unwrap();

    let (mut file, market) = JournalFile::open(&path, &setup(1), |_| {}).unwrap();
    file.set_growth(1);
    file.shorten(&market).unwrap();
    assert_eq!((file.cut(), market.exchange().last(0)), (0, Some(&answer)));
}
