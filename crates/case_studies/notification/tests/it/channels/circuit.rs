//! Which refusals of a mail server open the circuit breaker in front of it.

use std::{sync::Arc, time::Duration};

use circuit_breaker::{CircuitBreaker, State};
use notification::{Center, Channel::Email, Content, Email as Mail, Links, Notification, Profile};

use super::{SOON, recipients, smtp::Sink, templates};
use crate::world::until;

#[tokio::test]
async fn a_recipient_that_always_fails_opens_no_circuit_but_a_limit_of_the_account_does() {
    const FAILURES: u32 = 3;

    for (address, opens) in [
        ("450-4.1.2@example.com", false),
        ("452-4.2.2@example.com", false),
        ("450-mailbox@example.com", false),
        ("450-4.1.8@example.com", true),
        ("450-4.7.0@example.com", true),
    ] {
        let sink = Sink::start(0).await;
        let profile = Profile {
            email: Some(address.into()),
            ..Profile::default()
        };
        let (recipients, ada) = recipients(profile).await;
        let links = Links::new("https://shop.example", [1; 32]);
        let mail = Mail::new(
            &sink.url(),
            "shop@example.com",
            Arc::clone(&recipients),
            templates(),
            links,
        );

        let breaker = CircuitBreaker::new(FAILURES, Duration::from_hours(1));
        let center = Center::builder(recipients)
            .provider(Email, Arc::new(mail.unwrap()), vec![Arc::new(breaker.clone())])
            .backoff(SOON)
            .start()
            .unwrap();
        center
            .send(Notification::new(ada).content(Content::message("Hello", "Ada")))
            .await
            .unwrap();

        let is_open = || breaker.state() == State::Open;
        until("the mail is refused often", || {
            is_open() || sink.refused() > FAILURES as usize
        })
        .await;
        assert_eq!(is_open(), opens, "{address}");
    }
}
