//! Which outcomes count as a failed attempt, and which as a failure of the provider.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use circuit_breaker::CircuitBreaker;
use notification::{Center, Channel::Email, Outcome, State};

use super::{SOON, end, only};
use crate::world::{Scripted, recipients, until};

#[tokio::test]
async fn only_the_variant_decides_what_an_outcome_counts_as() {
    // The reason reads like that of a full mailbox, which must make no difference.
    let why = || "the recipient is refused for now".into();

    for (outcome, failed_attempts, opens_circuit) in [
        (Outcome::Busy, 0, false),
        (
            Outcome::RecipientDeferred {
                after: None,
                why: why(),
            },
            1,
            false,
        ),
        (
            Outcome::Later {
                after: None,
                why: why(),
            },
            1,
            true,
        ),
    ] {
        let (first, is_first) = (outcome.clone(), AtomicBool::new(true));
        let provider = Scripted::new(move |_| {
            Some(if is_first.swap(false, Ordering::Relaxed) {
                first.clone()
            } else {
                Outcome::Sent
            })
        });
        let backup = Scripted::new(|_| Some(Outcome::Busy));
        let breaker = CircuitBreaker::new(1, Duration::from_hours(1));
        let center = Center::builder(recipients())
            .provider(Email, provider, vec![Arc::new(breaker.clone())])
            .provider(Email, backup.clone(), vec![])
            .backoff(SOON)
            .start()
            .unwrap();

        let id = center.send(only(Email)).await.unwrap();
        if opens_circuit {
            // The message is retried, and then only the backup is left to try.
            until("the message is retried", || backup.count() > 1).await;
        } else {
            assert_eq!(end(&center, id).await, State::Sent);
            assert_eq!(backup.count(), 1, "{outcome:?}");
        }

        let is_open = breaker.state() == circuit_breaker::State::Open;
        let failed = center.queue().counts().await.unwrap().failed[Email as usize];
        assert_eq!((failed, is_open), (failed_attempts, opens_circuit), "{outcome:?}");
    }
}
