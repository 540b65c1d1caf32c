//! Messages that are not sent take nothing from the guards. These tests run on a paused clock.

use std::{assert_matches, sync::Arc, time::Duration};

use notification::{
    BoxFuture, Center, Channel::Sms, Content, Guard, Notification, Outcome, OutgoingMessage, Profile,
    Provider, RecipientId, Recipients, Route, State, WorkerConfig,
};

use super::{
    pass,
    waiting::{clock, limit, open_circuit},
};
use crate::world::{SECOND, recipients};

const WITH_PHONE: RecipientId = RecipientId(0);
const WITHOUT_PHONE: RecipientId = RecipientId(1);
const OPTED_OUT: RecipientId = RecipientId(2);
/// The application has assigned this number, and the provider knows the address.
const WITHOUT_PROFILE: RecipientId = RecipientId(3);

const BATCH_SIZES: [usize; 2] = [1, 8];

#[tokio::test(start_paused = true)]
async fn skipped_messages_take_no_permit() {
    for batch_size in BATCH_SIZES {
        let center = start(limit("8/day"), batch_size).await;
        send_messages_to_skip(&center).await;

        center.send_all(&vec![sms(WITH_PHONE); 9]).await.unwrap();
        pass(SECOND).await;
        let counts = center.queue().counts().await.unwrap();
        assert_eq!((counts.sent[Sms as usize], counts.open), (8, 1), "{batch_size}");
    }
}

#[tokio::test(start_paused = true)]
async fn skipped_messages_are_no_probes() {
    for batch_size in BATCH_SIZES {
        let breaker = open_circuit(SECOND);
        let center = start(breaker.clone(), batch_size).await;
        pass(2 * SECOND).await;

        send_messages_to_skip(&center).await;
        assert!(breaker.is_provider_down(), "{batch_size}");

        center.send(sms(WITH_PHONE)).await.unwrap();
        pass(SECOND / 2).await;
        assert!(!breaker.is_provider_down(), "{batch_size}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_recipient_without_a_profile_is_left_to_the_provider() {
    let center = start(limit("1/day"), 1).await;
    let messages = [WITHOUT_PHONE, WITHOUT_PROFILE, WITH_PHONE].map(sms);

    let states = states_after_sending(&center, &messages).await;
    assert_eq!(states, [State::Unreachable, State::Sent, State::Queued]);
}

#[tokio::test(start_paused = true)]
async fn a_message_without_an_address_does_not_wait_for_an_open_circuit() {
    let center = start(open_circuit(60 * SECOND), 1).await;
    let states = states_after_sending(&center, &[WITH_PHONE, WITHOUT_PHONE].map(sms)).await;
    assert_eq!(states, [State::Queued, State::Unreachable]);
}

#[tokio::test(start_paused = true)]
async fn a_test_message_without_an_address_takes_no_permit() {
    let center = start(limit("1/day"), 1).await;

    for (to, expected) in [(WITHOUT_PHONE, Outcome::NoAddress), (WITH_PHONE, Outcome::Sent)] {
        let outcome = center.send_test(Sms, to, 0, Content::message("Test", "")).await;
        assert_eq!(outcome.unwrap(), expected);
    }
}

#[derive(Debug)]
struct SmsGateway;

impl Provider for SmsGateway {
    fn name(&self) -> &str {
        "gateway"
    }

    fn can_reach(&self, profile: &Profile) -> bool {
        profile.phone.is_some()
    }

    fn send<'a>(&'a self, message: &'a OutgoingMessage) -> BoxFuture<'a, Outcome> {
        Box::pin(async {
            match message.to {
                WITHOUT_PHONE => Outcome::NoAddress,
                _ => Outcome::Sent,
            }
        })
    }
}

async fn start(guard: Arc<dyn Guard>, batch_size: usize) -> Center {
    let workers = WorkerConfig {
        batch_size,
        ..WorkerConfig::default()
    };
    Center::builder(people().await)
        .clock(Arc::new(clock()))
        .provider(Sms, Arc::new(SmsGateway), vec![guard])
        .workers(Sms, workers)
        .start()
        .unwrap()
}

async fn people() -> Arc<Recipients> {
    let people = recipients();
    for (name, phone) in [
        ("ada", Some("+15550100")),
        ("ben", None),
        ("cem", Some("+15550102")),
    ] {
        let id = people.find_or_add(name).await.unwrap();
        let profile = Profile {
            phone: phone.map(Into::into),
            ..Profile::default()
        };
        people.update(id, profile).await.unwrap();
    }
    people.opt_out(OPTED_OUT, 0, Sms.into()).await.unwrap();
    people
}

fn sms(to: RecipientId) -> Notification {
    Notification::new(to).route(Route::all(Sms.into()))
}

/// Sends one message for each reason to skip it, and checks that all have ended.
async fn send_messages_to_skip(center: &Center) {
    // No worker runs between these two calls, because the queue in memory does not yield.
    let cancelled = center.send(sms(WITH_PHONE)).await.unwrap();
    assert!(center.queue().cancel(cancelled).await.unwrap().contains(Sms));

    let expired = sms(WITH_PHONE).within(Duration::ZERO);
    let states = states_after_sending(center, &[sms(WITHOUT_PHONE), sms(OPTED_OUT), expired]).await;
    assert_eq!(states[..2], [State::Unreachable, State::OptedOut]);
    // A message that expires during an outage may become a dead letter.
    assert_matches!(states[2], State::Expired | State::Dead, "{states:?}");
}

async fn states_after_sending(center: &Center, messages: &[Notification]) -> Vec<State> {
    let receipts = center.send_all(messages).await.unwrap();
    pass(3 * SECOND).await;

    let mut states = Vec::new();
    for receipt in receipts {
        let status = center.queue().status(receipt.id).await.unwrap().unwrap();
        states.push(status.states[Sms as usize]);
    }
    states
}
