//! The names of release 0.1.0 keep working.

#![expect(deprecated, reason = "what is tested")]

use std::time::Duration;

use streams::{
    Ask, Consumer, Fetched, Handoff, Hold, Inbox, Member, Memory, Options, Place, Record, Result, Share,
    Stream,
    handoff::Target,
    inbox::{Handled, Id, Seen, Sequences},
};

const SECOND: Duration = Duration::from_secs(1);

#[derive(Debug)]
struct Sink;

impl Target for Sink {
    async fn deliver(&self, _: &Record) -> Result<()> {
        Ok(())
    }
}

#[tokio::test]
async fn old_names_forward_to_the_new_ones() {
    let old = Options::new()
        .ahead(7)
        .most(9)
        .together(3)
        .handling(SECOND)
        .pauses(SECOND, 2 * SECOND);
    let new = Options::new()
        .prefetch(7)
        .max_buffered(9)
        .max_in_flight_per_key(3)
        .ack_timeout(SECOND)
        .retry_backoff(SECOND, 2 * SECOND);
    assert_eq!(format!("{old:?}"), format!("{new:?}"));

    let orders = Memory::sized("orders", 1, 10);
    orders.append_one(Record::new("paid")).await.unwrap();
    let consumer = Consumer::join(&orders, "billing", old).await.unwrap();
    assert_eq!(consumer.take(1).await.unwrap()[0].place(), Place::numbered(0, 0));

    let mut member: Box<dyn Member> = orders.join("mails", SECOND).await.unwrap();
    assert_eq!(
        member.exchange(&Ask::default()).await.unwrap(),
        Fetched::default()
    );

    let mut share = Share::new(1);
    let Hold { partitions, .. } = share.beat(0, 7, 10, &[]);
    assert!(partitions == [0] && share.has(7));

    let plan = filters::Plan::for_rate(100, 0.01).unwrap();
    let inbox = Inbox::open(plan, Sequences::default()).await.unwrap();
    assert_eq!(inbox.seen(), Seen::default());
    assert!(!Handled::contains(inbox.handled(), Id::default()).await.unwrap());

    let handoff = Handoff::builder()
        .bytes(100)
        .build(Sink, Memory::new("hints"))
        .await
        .unwrap();
    assert!(!handoff.is_away());

    #[cfg(feature = "kafka")]
    let _ = streams::KafkaStream::builder().session(SECOND);
    #[cfg(feature = "redis")]
    let _ = |redis: backends::Redis| streams::RedisStream::sized(redis, "orders", 1);
    #[cfg(feature = "postgres")]
    let _ = |postgres| streams::PostgresStream::sized(postgres, "orders", 1);
}
