//! What a durable queue keeps beside its notifications, and what it requires of its recipients.

use std::sync::Arc;

use backends::{ErrorKind, Result};
use notification::{Category, Center, Channel::Email, Notification, Queue, Recipients, Recording, Settings};
use testkit::Trials;
use tokio::task::JoinSet;

use super::{
    locations::{Location, on_each_location},
    world::{ADA, LONG, noon, recipients},
};

pub(crate) fn trials() -> Trials {
    on_each_location![true;
        named_values_and_recipients_that_were_added_together_outlive_the_process,
        recipients_without_a_store_are_refused,
    ]
    .into()
}

async fn named_values_and_recipients_that_were_added_together_outlive_the_process(location: &Location) {
    let before = location.open(Settings::default(), &noon()).await;
    assert_eq!(*before.get_or_insert("kept", b"first").await.unwrap(), *b"first");
    assert_eq!(*before.get_or_insert("empty", b"").await.unwrap(), *b"");
    before.set("changed", b"old").await.unwrap();
    before.set("changed", &[0, 255]).await.unwrap();

    let recipients = Recipients::open([Category::new("news")], before.store()).await;
    let recipients = Arc::new(recipients.unwrap());
    let mut adding = JoinSet::new();
    for name in (0..50).map(|number| number.to_string()) {
        let recipients = Arc::clone(&recipients);
        adding.spawn(async move { (recipients.find_or_add(&name).await.unwrap(), name) });
    }
    let added = adding.join_all().await;
    drop((recipients, before));

    let after = location.open(Settings::default(), &noon()).await;
    for (name, value) in [("kept", &b"first"[..]), ("empty", b""), ("changed", &[0, 255])] {
        assert_eq!(
            *after.get_or_insert(name, b"second").await.unwrap(),
            *value,
            "{name}"
        );
    }

    let recipients = Recipients::open([Category::new("news")], after.store())
        .await
        .unwrap();
    for (id, name) in added {
        assert_eq!(recipients.find(&name), Some(id));
    }
}

async fn recipients_without_a_store_are_refused(location: &Location) {
    let queue = location.open(Settings::default(), &noon()).await.into_queue();

    let added_before = recipients();
    added_before.find_or_add("ada").await.unwrap();
    let at_start = start(&queue, added_before).unwrap_err();

    let center = start(&queue, recipients()).unwrap();
    let afterwards = center.recipients().find_or_add("ada").await.unwrap_err();
    for error in [at_start, afterwards] {
        assert_eq!(error.kind(), ErrorKind::Config);
        assert!(error.to_string().contains("Recipients::open_by_name"), "{error}");
    }

    // An application may still number its recipients itself.
    center.send(Notification::new(ADA)).await.unwrap();
    center.close(LONG).await;
}

fn start(queue: &Queue, recipients: Arc<Recipients>) -> Result<Center> {
    let builder = Center::builder(recipients).queue(queue.clone());
    builder
        .provider(Email, Arc::new(Recording::new()), vec![])
        .start()
}
