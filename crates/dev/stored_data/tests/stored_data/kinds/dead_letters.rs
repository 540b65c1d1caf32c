//! The dead letters of consumers and handoffs that name no stream for them.

use std::{sync::Arc, time::SystemTime};

use clock::{ManualClock, Time};
use streams::{Consumer, DeadLetters, Handoff, Options, Record, Stream, handoff::Sent};

use super::stream_groups::{Mailer, take_one, text};
use crate::{
    Result,
    kind::{Kind, Medium},
    site::Location,
    time::{HOUR, SECOND, until},
};

pub(super) fn kinds() -> Vec<Kind> {
    let media = Medium::BACKENDS;
    vec![
        Kind::new("default_dead_letters", "de6869ea", media, check_default).written_by(write_default),
        Kind::new("dead_hints", "de6869ea", media, check_hint).written_by(write_hint),
    ]
}

/// The second name leaves no room for `.dead`, so its letters are under a substitute.
fn names() -> [String; 2] {
    ["parcels".to_owned(), "p".repeat(200)]
}

async fn write_default(location: &Location) -> Result {
    for name in names() {
        let stream = streams::open(&location.backend, &name).await?;
        let couriers = Consumer::join(&stream, "couriers", Options::new()).await?;
        stream.append_one(Record::new("parcel").with_key("a")).await?;

        assert!(couriers.reject(&take_one(&couriers).await?, "no such street"));
        until("the letter is written", async || couriers.stats().dead == 1).await?;
        couriers.close().await?;
    }
    Ok(())
}

async fn check_default(location: &Location) -> Result {
    for name in names() {
        let stream = streams::open(&location.backend, &name).await?;
        let dead = stream.dead_letters().await?;
        let letters = DeadLetters::new(&dead, &stream);

        let [letter] = &letters.list(10, |_| true).await?[..] else {
            panic!("expected one dead letter of {name}");
        };
        let origin = &letter.origin;
        assert_eq!((&*origin.group, &*origin.reason), ("couriers", "no such street"));
        location.assert_recorded(&format!("letter-time-{}", name.len()), &[millis(letter.time)])?;

        assert_eq!(letters.redrive(|_| true).await?.back, 1);
        let couriers = Consumer::join(&stream, "couriers", Options::new()).await?;
        let delivery = take_one(&couriers).await?;
        assert_eq!(text(&delivery), "parcel");
        assert!(couriers.ack(&delivery));
        couriers.close().await?;
    }
    Ok(())
}

fn millis(time: Option<SystemTime>) -> String {
    let since_1970 = time.unwrap().duration_since(SystemTime::UNIX_EPOCH);
    since_1970.unwrap().as_millis().to_string()
}

/// Leaves the letter of a hint that expired in 1970.
async fn write_hint(location: &Location) -> Result {
    let hints = streams::open(&location.backend, "faxes.hints").await?;
    let clock = ManualClock::at(Time::ZERO + 1_000 * SECOND);
    let builder = Handoff::builder().expiry(HOUR).clock(clock.clone());
    let handoff = builder.build(Mailer::default(), Arc::clone(&hints)).await?;

    assert_eq!(
        handoff.send(Record::new("fax").with_key("ann")).await?,
        Sent::Hinted
    );
    clock.advance(2 * HOUR);
    let is_gone = async || handoff.stats().expired == 1 && hints.waiting("handoff").await.unwrap() == 0;
    until("the hint is a dead letter", is_gone).await
}

/// The letter is recognized as a hint, so it does not expire again when it is sent back.
async fn check_hint(location: &Location) -> Result {
    let hints = streams::open(&location.backend, "faxes.hints").await?;
    let dead = hints.dead_letters().await?;
    assert_eq!(streams::redrive(&dead, &hints).await?.back, 1);

    let mailer = Mailer::up();
    let handoff = Handoff::builder().build(mailer.clone(), hints).await?;
    until("the hint is replayed", async || handoff.stats().replayed == 1).await?;

    let [fax] = &mailer.received()[..] else {
        panic!("expected one message");
    };
    assert_eq!((text(fax).as_str(), fax.headers().count()), ("fax", 0));
    Ok(())
}
