//! Text messages, and the responses of their gateway.

use std::{assert_matches, sync::Arc, time::Duration};

use notification::{
    Backoff, Center, Channel::Sms, Content, Notification, Outcome, Profile, RecipientId, Recipients, Route,
    Sms as Texts, State,
};

use super::{attempt, end, gateway::gateway, recipients, start, templates};
use crate::world::LONG;

async fn phone_owner() -> (Arc<Recipients>, RecipientId) {
    let profile = Profile {
        phone: Some("+491234".into()),
        ..Profile::default()
    };
    recipients(profile).await
}

/// A center that sends text messages over the gateway at `url`, and a recipient with a phone.
pub(super) async fn sms_center(url: &str) -> (Center, RecipientId) {
    let (recipients, ada) = phone_owner().await;
    let texts = Texts::new(url, None, Arc::clone(&recipients), templates()).unwrap();
    (start(recipients, Sms, Arc::new(texts)), ada)
}

#[tokio::test]
async fn a_text_message_is_posted_until_the_gateway_takes_it_and_always_with_one_key_and_body() {
    let answers = [429, 401, 402, 403, 503, 500, 502, 409, 200].map(|status| (status, ""));
    let answers = [&[(406, "0")], &answers[..]].concat();
    let (url, asked) = gateway(&answers).await;
    let (recipients, ada) = phone_owner().await;

    let texts = Texts::new(&url, Some("Bearer 314159"), Arc::clone(&recipients), templates()).unwrap();
    assert!(!format!("{texts:?}").contains("314159"));

    let center = start(recipients, Sms, Arc::new(texts));
    let notification = Notification::new(ada).content(Content::message("", "Code \"1\""));
    assert_eq!(end(&center, Sms, notification).await, State::Sent);

    let asked = asked.lock().unwrap().clone();
    assert_eq!(asked.len(), answers.len());

    let (first_headers, first_body) = &asked[0];
    let key = first_headers["idempotency-key"].to_str().unwrap();
    assert_eq!(
        serde_json::from_slice::<serde_json::Value>(first_body).unwrap(),
        serde_json::json!({ "id": key, "to": "+491234", "text": "Code \"1\"" })
    );

    for (index, (headers, body)) in asked.iter().enumerate() {
        assert!(headers["idempotency-key"] == key && body == first_body);
        assert!(headers["authorization"] == "Bearer 314159" && headers["content-type"] == "application/json");
        assert!(headers.contains_key("user-agent"));

        // After the 500, it is unknown whether the gateway has sent the message.
        assert_eq!(headers.contains_key("x-possible-repeat"), index >= 7);
    }
}

#[tokio::test]
async fn what_a_gateway_refuses_goes_to_the_dead_letters() {
    // A first request has no earlier one that could be the cause of a 409.
    for status in [400, 422, 409] {
        let (url, asked) = gateway(&[(status, ""), (200, "")]).await;
        let (center, ada) = sms_center(&url).await;

        let notification = Notification::new(ada).content(Content::message("", "x"));
        assert_eq!(end(&center, Sms, notification).await, State::Dead, "{status}");

        let letters = center.queue().dead_letters(None, 1).await.unwrap();
        assert_eq!(*letters[0].reason, format!("HTTP {status}: as the test wants it"));
        assert_eq!(asked.lock().unwrap().len(), 1);
        center.close(LONG).await;
    }
}

#[tokio::test]
async fn a_message_waits_while_the_gateway_is_not_at_its_url() {
    let statuses = [301, 302, 307, 308, 404, 405, 410, 421, 426, 303];
    let (url, _) = gateway(&statuses.map(|status| (status, ""))).await;
    let (center, ada) = sms_center(&url).await;

    for status in statuses {
        let outcome = attempt(&center, Sms, ada).await;
        if status == 303 {
            assert_matches!(outcome, Outcome::Unknown { .. });
        } else {
            assert_matches!(outcome, Outcome::Later { why, .. } if why.contains("URL"), "{status}");
        }
    }
}

#[tokio::test]
async fn a_conflict_is_retried_after_any_earlier_request() {
    // A proxy may respond with 503 although it has passed the request on.
    let (url, _) = gateway(&[(503, ""), (409, ""), (200, "")]).await;
    let (center, ada) = sms_center(&url).await;

    let notification = Notification::new(ada).content(Content::message("", "x"));
    assert_eq!(end(&center, Sms, notification).await, State::Sent);
}

#[tokio::test]
async fn a_gateway_that_wants_centuries_of_rest_keeps_no_worker() {
    let (url, _) = gateway(&[(503, "18446744073709551615")]).await;
    let (center, ada) = sms_center(&url).await;
    let notification = Notification::new(ada)
        .route(Route::all(Sms.into()))
        .content(Content::message("", "x"));

    center.send(notification).await.unwrap();

    let waits = async {
        while center.queue().counts().await.unwrap().waiting[Sms as usize] == 0 {
            tokio::task::yield_now().await;
        }
    };

    tokio::time::timeout(LONG, waits).await.unwrap();
    center.close(LONG).await;
}

#[tokio::test]
async fn after_a_server_error_the_longer_of_retry_after_and_the_backoff_counts() {
    const HOUR: Duration = Duration::from_hours(1);

    for (retry_after, backoff) in [("3600", Duration::from_millis(1)), ("0", HOUR)] {
        let (url, asked) = gateway(&[(500, retry_after), (200, "")]).await;
        let (recipients, ada) = phone_owner().await;
        let texts = Texts::new(&url, None, Arc::clone(&recipients), templates()).unwrap();
        let center = Center::builder(recipients)
            .provider(Sms, Arc::new(texts), vec![])
            .backoff(Backoff::forever().first(backoff).max_delay(backoff))
            .start()
            .unwrap();

        // The message ends at once if its retry would come after its lifetime.
        let notification = Notification::new(ada).content(Content::message("", "x"));
        let state = end(&center, Sms, notification.within(HOUR / 2)).await;
        assert_eq!(
            (state, asked.lock().unwrap().len()),
            (State::Dead, 1),
            "{retry_after}"
        );
    }
}
