//! Web push: what browsers and push services get, and what their responses mean.

use std::{assert_matches, sync::Arc, time::Duration};

use axum::http::HeaderMap;
use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use notification::{
    Center, Channel::Push, Content, Notification, Outcome, Priority, Profile, Push as WebPush, RecipientId,
    State, Subscription, VapidKey,
};
use ring::{
    aead::{AES_128_GCM, Aad, LessSafeKey, Nonce, UnboundKey},
    agreement::{ECDH_P256, EphemeralPrivateKey, UnparsedPublicKey, agree_ephemeral},
    hkdf::{HKDF_SHA256, KeyType, Salt},
    rand::{SecureRandom, SystemRandom},
    signature::{self, ECDSA_P256_SHA256_FIXED},
};

use super::{attempt, end, gateway::gateway, recipients, start, templates};
use crate::world::LONG;

const CONTACT: &str = "mailto:admin@example.com";

struct Length(usize);

impl KeyType for Length {
    fn len(&self) -> usize {
        self.0
    }
}

fn derive<const N: usize>(salt: &[u8], secret: &[u8], info: &[&[u8]]) -> [u8; N] {
    let mut key = [0; N];
    Salt::new(HKDF_SHA256, salt)
        .extract(secret)
        .expand(info, Length(N))
        .unwrap()
        .fill(&mut key)
        .unwrap();

    key
}

/// A browser that has subscribed, and can read one message.
struct Browser {
    private: EphemeralPrivateKey,
    public: Vec<u8>,
    auth: [u8; 16],
}

impl Browser {
    fn new() -> Self {
        let random = SystemRandom::new();
        let private = EphemeralPrivateKey::generate(&ECDH_P256, &random).unwrap();
        let public = private.compute_public_key().unwrap().as_ref().to_vec();
        let mut auth = [0; 16];
        random.fill(&mut auth).unwrap();

        Self {
            private,
            public,
            auth,
        }
    }

    fn subscription(&self, endpoint: &str) -> Subscription {
        Subscription {
            endpoint: endpoint.into(),
            p256dh: BASE64_URL_SAFE_NO_PAD.encode(&self.public).into(),
            auth: BASE64_URL_SAFE_NO_PAD.encode(self.auth).into(),
        }
    }

    fn read(self, body: &[u8]) -> serde_json::Value {
        let salt = &body[..16];
        let sender = &body[21..86];
        let sealed = &body[86..];

        let key = agree_ephemeral(
            self.private,
            &UnparsedPublicKey::new(&ECDH_P256, sender),
            |secret| derive::<32>(&self.auth, secret, &[b"WebPush: info\0", &self.public, sender]),
        );

        let key = key.unwrap();
        let nonce = Nonce::assume_unique_for_key(derive(salt, &key, &[b"Content-Encoding: nonce\0"]));
        let key: [u8; 16] = derive(salt, &key, &[b"Content-Encoding: aes128gcm\0"]);
        let key = LessSafeKey::new(UnboundKey::new(&AES_128_GCM, &key).unwrap());
        let mut text = sealed.to_vec();
        let text = key.open_in_place(nonce, Aad::empty(), &mut text).unwrap();
        serde_json::from_slice(text.strip_suffix(&[2]).unwrap()).unwrap()
    }
}

#[tokio::test]
async fn a_browser_can_read_its_push_message_and_the_push_service_can_identify_the_sender() {
    let (url, asked) = gateway(&[(406, ""), (201, ""), (410, "")]).await;
    let browser = Browser::new();
    let subscription = browser.subscription(&format!("{url}/send/1"));

    let (recipients, ada) = recipients(Profile {
        push: Some(subscription),
        ..Profile::default()
    })
    .await;

    let key = VapidKey::from_pkcs8(&VapidKey::generate().unwrap()).unwrap();
    let public = key.public();

    let push = WebPush::new(
        key,
        "mailto:admin@example.com",
        [url.as_str()],
        Arc::clone(&recipients),
        templates(),
    );

    let center = start(Arc::clone(&recipients), Push, Arc::new(push.unwrap()));
    let text = "ä".repeat(5_000);
    let notification = Notification::new(ada)
        .priority(Priority::High)
        .content(Content::message("Hello", &text));
    let notification = notification.within(Duration::from_hours(365 * 24));
    assert_eq!(end(&center, Push, notification.clone()).await, State::Sent);

    // The first response is the one of Windows for too many requests. The second request succeeds.
    let (headers, body) = asked.lock().unwrap()[1].clone();
    // Mozilla forwards the body to Android in base64, which has to fit into 4,096 bytes with some metadata.
    assert!((2_800..=2_950).contains(&body.len()), "{} bytes", body.len());

    let message = browser.read(&body);
    assert_eq!(
        (&message["title"], &message["repeat"]),
        (&"Hello".into(), &false.into())
    );
    assert!(text.starts_with(message["text"].as_str().unwrap()));

    // The longest lifetime that push services accept.
    assert_eq!(headers["ttl"], "2419200");
    assert!(headers["urgency"] == "high" && headers["content-encoding"] == "aes128gcm");

    let value = headers["authorization"].to_str().unwrap();
    let (token, known) = value
        .strip_prefix("vapid t=")
        .unwrap()
        .split_once(", k=")
        .unwrap();

    assert_eq!(known, public);
    let (signed, signature) = token.rsplit_once('.').unwrap();
    let key = signature::UnparsedPublicKey::new(
        &ECDSA_P256_SHA256_FIXED,
        BASE64_URL_SAFE_NO_PAD.decode(known).unwrap(),
    );

    key.verify(
        signed.as_bytes(),
        &BASE64_URL_SAFE_NO_PAD.decode(signature).unwrap(),
    )
    .unwrap();

    assert_eq!(claims(&headers)["aud"], url);

    // The browser has unsubscribed, so its address is not used again.
    assert_eq!(end(&center, Push, notification.clone()).await, State::Unreachable);
    assert_eq!(end(&center, Push, notification).await, State::Unreachable);
    assert_eq!(asked.lock().unwrap().len(), 3);
    center.close(LONG).await;
}

/// The claims of the token in a request.
fn claims(headers: &HeaderMap) -> serde_json::Value {
    let encoded = headers["authorization"]
        .to_str()
        .unwrap()
        .split('.')
        .nth(1)
        .unwrap();
    serde_json::from_slice(&BASE64_URL_SAFE_NO_PAD.decode(encoded).unwrap()).unwrap()
}

/// A center that may push to `services`, and a recipient who has subscribed at `origin`.
async fn push_center(
    contact: &str,
    services: &[&str],
    origin: &str,
) -> backends::Result<(Center, RecipientId)> {
    let (recipients, ada) = recipients(subscriber(origin)).await;
    let key = VapidKey::from_pkcs8(&VapidKey::generate()?)?;
    let push = WebPush::new(
        key,
        contact,
        services.iter().copied(),
        Arc::clone(&recipients),
        templates(),
    )?;
    Ok((start(recipients, Push, Arc::new(push)), ada))
}

fn subscriber(origin: &str) -> Profile {
    Profile {
        push: Some(Browser::new().subscription(&format!("{origin}/send/1"))),
        ..Profile::default()
    }
}

#[tokio::test]
async fn a_subscription_for_another_key_is_no_failure_of_the_push_service() {
    let (url, _) = gateway(&[(401, ""), (403, ""), (503, "")]).await;
    let (center, ada) = push_center(CONTACT, &[&url], &url).await.unwrap();

    for _ in 0..2 {
        let outcome = attempt(&center, Push, ada).await;
        assert_matches!(outcome, Outcome::RecipientDeferred { .. });
    }
    let outcome = attempt(&center, Push, ada).await;
    assert_matches!(outcome, Outcome::Later { .. });
}

#[tokio::test]
async fn a_subscription_with_a_wrong_url_waits_unless_it_is_gone() {
    let (url, _) = gateway(&[308, 405, 404, 400].map(|status| (status, ""))).await;
    let (center, ada) = push_center(CONTACT, &[&url], &url).await.unwrap();

    for _ in 0..2 {
        assert_matches!(
            attempt(&center, Push, ada).await,
            Outcome::RecipientDeferred { .. }
        );
    }
    assert_matches!(attempt(&center, Push, ada).await, Outcome::Gone { .. });
    assert_matches!(attempt(&center, Push, ada).await, Outcome::Refused { .. });
}

#[tokio::test]
async fn each_push_service_gets_one_token_of_its_own() {
    let services = [gateway(&[(201, "")]).await, gateway(&[(201, "")]).await];
    let origins = [&*services[0].0, &*services[1].0];
    let (center, ada) = push_center(CONTACT, &origins, origins[0]).await.unwrap();

    for origin in origins.repeat(2) {
        center.recipients().update(ada, subscriber(origin)).await.unwrap();
        assert_eq!(attempt(&center, Push, ada).await, Outcome::Sent);
    }

    for (origin, asked) in &services {
        let asked = asked.lock().unwrap();
        assert_eq!(asked[0].0["authorization"], asked[1].0["authorization"]);
        assert_eq!(claims(&asked[0].0)["aud"], *origin);
    }
}

#[tokio::test]
async fn a_contact_is_sent_as_a_url_or_refused() {
    let (url, asked) = gateway(&[(201, "")]).await;

    for (written, sent) in [
        ("admin@example.com", CONTACT),
        ("mailto: admin@example.com", CONTACT),
        (CONTACT, CONTACT),
        ("https://shop.example/contact", "https://shop.example/contact"),
    ] {
        let (center, ada) = push_center(written, &[&url], &url).await.unwrap();
        assert_eq!(attempt(&center, Push, ada).await, Outcome::Sent);

        let (headers, _) = asked.lock().unwrap().pop().unwrap();
        assert_eq!(claims(&headers)["sub"], sent);
    }

    for wrong in ["", "admin", "shop.example", "mailto:"] {
        assert!(push_center(wrong, &[&url], &url).await.is_err(), "{wrong}");
    }
}

#[tokio::test]
async fn a_push_service_is_read_as_an_origin_or_refused() {
    let (url, _) = gateway(&[(201, "")]).await;

    for written in [format!("{url}/"), url.to_uppercase()] {
        let (center, ada) = push_center(CONTACT, &[&written], &url).await.unwrap();
        assert_eq!(attempt(&center, Push, ada).await, Outcome::Sent, "{written}");
    }

    for wrong in [
        "push.example",
        "https://push.example/send",
        "https://push.example?key=1",
    ] {
        assert!(push_center(CONTACT, &[wrong], &url).await.is_err(), "{wrong}");
    }
}
