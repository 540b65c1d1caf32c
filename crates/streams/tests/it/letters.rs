//! Dead letters that their stream refuses.

use std::{sync::Arc, time::Duration};

use streams::{
    BoxFuture, Capability, Consumer, Error, ErrorKind, Member, Memory, Options, Origin, Place, Record,
    Result, Stream,
};
use tokio::sync::Semaphore;

/// A stream that refuses letters with the payload `large`.
#[derive(Clone, Debug)]
struct Letters {
    letters: Memory,
    refusals: Arc<Semaphore>,
}

impl streams::DynStream for Letters {
    fn capability(&self) -> Capability {
        Stream::capability(&self.letters)
    }

    fn name(&self) -> &str {
        Stream::name(&self.letters)
    }

    fn append(&self, records: Vec<Record>) -> BoxFuture<'_, Vec<Result<Place>>> {
        Box::pin(async {
            let mut places = Vec::new();
            for record in records {
                if record.payload() == "large" {
                    self.refusals.add_permits(1);

                    places.push(Err(Error::new(
                        ErrorKind::Invalid,
                        "test",
                        "append",
                        "it is too large",
                    )));
                } else {
                    places.extend(Stream::append(&self.letters, vec![record]).await);
                }
            }

            places
        })
    }

    fn join<'a>(&'a self, group: &'a str, lease: Duration) -> BoxFuture<'a, Result<Box<dyn Member>>> {
        Box::pin(Stream::join(&self.letters, group, lease))
    }

    fn waiting<'a>(&'a self, group: &'a str) -> BoxFuture<'a, Result<u64>> {
        Box::pin(Stream::waiting(&self.letters, group))
    }

    fn health(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(Stream::health(&self.letters))
    }

    fn close(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(Stream::close(&self.letters))
    }
}

#[tokio::test(start_paused = true)]
async fn a_letter_that_is_refused_has_no_effect_on_others() {
    let orders = Memory::new("orders");
    let records = ["large", "a", "b", "c"].map(|text| Record::new(text).with_key(text));
    for appended in orders.append(records.into()).await {
        appended.unwrap();
    }

    let letters = Letters {
        letters: Memory::new("dead"),
        refusals: Arc::new(Semaphore::new(0)),
    };
    let dead: Arc<dyn streams::DynStream> = Arc::new(letters.clone());
    let consumer = Consumer::join(&orders, "billing", Options::new().attempts(1).dead_letters(dead)).await;
    let consumer = consumer.unwrap();
    let taken = consumer.take(4).await.unwrap();

    // Like errors that quote the input which could not be parsed.
    let reason = "ü".repeat(600_000);
    assert_eq!(
        taken.iter().filter(|order| consumer.fail(order, &reason)).count(),
        4
    );
    drop(letters.refusals.acquire_many(3).await.unwrap());

    assert_eq!(
        (
            letters.letters.waiting("people").await.unwrap(),
            consumer.stats().dead
        ),
        (3, 3)
    );

    assert_eq!(orders.waiting("billing").await.unwrap(), 1);

    let people = Consumer::join(&letters.letters, "people", Options::new())
        .await
        .unwrap();
    let letter = people.take(1).await.unwrap().remove(0);
    assert_eq!(Origin::of(letter.record()).unwrap().reason, "ü".repeat(500));
}
