//! The workers of a center on a durable queue do not wait for each other.

use std::{sync::Arc, time::Duration};

use notification::{Center, Channel::Email, Notification, Outcome, Route, Settings, WorkerConfig};
use testkit::Trials;

use super::{
    locations::{Location, on_each_location},
    world::{ADA, Scripted, noon, recipients, until},
};

pub(crate) fn trials() -> Trials {
    on_each_location![true; one_free_worker_sends_the_backlog_while_the_others_hang].into()
}

async fn one_free_worker_sends_the_backlog_while_the_others_hang(location: &Location) {
    let clock = noon();
    let queue = location.open(Settings::default(), &clock).await.into_queue();
    let mail = Notification::new(ADA).route(Route::all(Email.into()));
    let receipts = queue.put(&vec![mail; 10], &[]).await.unwrap();

    let config = WorkerConfig {
        general: 4,
        ..WorkerConfig::default()
    };
    let first_answered = receipts[config.general - 1].id;
    let provider = Scripted::with(config, move |message| {
        (message.id >= first_answered).then_some(Outcome::Sent)
    });
    let center = Center::builder(recipients())
        .queue(queue)
        .clock(Arc::new(clock))
        .timeout(Duration::from_hours(1))
        .provider(Email, provider.clone(), vec![])
        .start()
        .unwrap();

    until("every mail is handed over", || provider.count() == receipts.len()).await;
    center.close(Duration::ZERO).await;
}
