//! A dead letter that is sent again and cannot leave becomes a dead letter again.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use clock::ManualClock;
use notification::{Center, Channel::Email, Notification, Outcome, Queue, Settings, State};

use super::{end, only};
use crate::world::{ADA, Scripted, noon, recipients};

struct Letter {
    center: Center,
    clock: ManualClock,
    id: u64,
    /// What the provider replies.
    outcome: Arc<Mutex<Outcome>>,
}

impl Letter {
    async fn new() -> Self {
        let outcome = Arc::new(Mutex::new(Outcome::Refused { why: "554".into() }));
        let reply = Arc::clone(&outcome);
        let provider = Scripted::new(move |_| Some(reply.lock().unwrap().clone()));

        // Other messages with such a short lifetime are dropped when they expire.
        let settings = Settings {
            lifetime: Duration::from_mins(1),
            ..Settings::default()
        };
        let clock = noon();
        let center = Center::builder(recipients())
            .queue(Queue::in_memory(settings, Arc::new(clock.clone())))
            .clock(Arc::new(clock.clone()))
            .provider(Email, provider, vec![])
            .start()
            .unwrap();

        let id = center.send(only(Email)).await.unwrap();
        assert_eq!(end(&center, id).await, State::Dead);
        Self {
            center,
            clock,
            id,
            outcome,
        }
    }

    /// Sends the letter again, to a provider that replies with `outcome`.
    async fn resend(&self, outcome: Outcome) {
        *self.outcome.lock().unwrap() = outcome;
        assert_eq!(
            self.center.queue().send_again(&[(self.id, Email)]).await.unwrap(),
            1
        );
    }

    async fn assert_is_back(&self, reason: &str) {
        assert_eq!(end(&self.center, self.id).await, State::Dead, "{reason}");
        let letters = self.center.queue().dead_letters(None, 9).await.unwrap();
        assert!(
            letters.len() == 1 && letters[0].reason.contains(reason),
            "{letters:?}"
        );
    }

    async fn end_of(&self, notification: Notification) -> State {
        end(&self.center, self.center.send(notification).await.unwrap()).await
    }
}

#[tokio::test]
async fn a_letter_stays_until_its_address_is_unblocked() {
    let letter = Letter::new().await;
    letter
        .resend(Outcome::Gone {
            why: "550 5.1.1".into(),
        })
        .await;
    letter.assert_is_back("550 5.1.1").await;

    // More often than its round can count.
    for _ in 0..300 {
        letter.resend(Outcome::Sent).await;
        letter.assert_is_back("unblock").await;
    }
    assert_eq!(letter.end_of(only(Email)).await, State::Unreachable);

    letter
        .center
        .recipients()
        .unblock(ADA, Email.into())
        .await
        .unwrap();
    letter.resend(Outcome::Sent).await;
    assert_eq!(end(&letter.center, letter.id).await, State::Sent);
}

#[tokio::test]
async fn a_letter_stays_without_an_address_after_its_lifetime_and_after_an_opt_out() {
    let letter = Letter::new().await;
    letter.resend(Outcome::NoAddress).await;
    letter.assert_is_back("no address").await;
    assert_eq!(letter.end_of(only(Email)).await, State::Unreachable);

    // The workers run on this thread, so they first see the letter after it has expired.
    letter.resend(Outcome::Sent).await;
    letter.clock.advance(Duration::from_mins(2));
    letter.assert_is_back("expired").await;

    letter
        .center
        .recipients()
        .opt_out(ADA, 0, Email.into())
        .await
        .unwrap();
    letter.resend(Outcome::Sent).await;
    letter.assert_is_back("opted out").await;
    assert_eq!(letter.end_of(only(Email)).await, State::OptedOut);
}
