//! Real channels, against servers that the tests start on loopback.

use std::{
    collections::HashSet,
    env,
    sync::{Arc, Mutex},
    time::Duration,
};

use axum::{
    Router,
    body::Bytes,
    http::{HeaderMap, StatusCode},
};
use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use notification::{
    Backoff, Category, Center, Channel,
    Channel::{Email, Push, Sms},
    Content, Email as Mail, Links, Notification, Priority, Profile, Provider, Push as WebPush, RecipientId,
    Recipients, Route, Sms as Texts, State, Subscription, Template, Templates, VapidKey,
};
use ring::{
    aead::{AES_128_GCM, Aad, LessSafeKey, Nonce, UnboundKey},
    agreement::{ECDH_P256, EphemeralPrivateKey, UnparsedPublicKey, agree_ephemeral},
    hkdf::{HKDF_SHA256, KeyType, Salt},
    rand::{SecureRandom, SystemRandom},
    signature::{self, ECDSA_P256_SHA256_FIXED},
};
use smtp::Sink;
use tokio::net::TcpListener;

use crate::world::{LONG, until};

mod addresses;
mod circuit;
mod connections;
mod smtp;

const SOON: Backoff = Backoff::forever()
    .first(Duration::from_millis(1))
    .max_delay(Duration::from_millis(50));

fn templates() -> Arc<Templates> {
    let shipped = Template {
        name: "shipped".into(),
        subject: "{{name}}, it is on its way".into(),
        text: "Dear {{name}}".into(),
        html: Some("<h1>Dear {{name}}</h1>".into()),
    };
    Arc::new(Templates::new([shipped]).unwrap())
}

async fn recipients(profile: Profile) -> (Arc<Recipients>, RecipientId) {
    let recipients =
        Arc::new(Recipients::new([Category::new("news"), Category::mandatory("security")]).unwrap());
    let ada = recipients.find_or_add("ada").await.unwrap();
    recipients.update(ada, profile).await.unwrap();
    (recipients, ada)
}

fn start(recipients: Arc<Recipients>, channel: Channel, provider: Arc<dyn Provider>) -> Center {
    Center::builder(recipients)
        .provider(channel, provider, vec![])
        .backoff(SOON)
        .start()
        .unwrap()
}

async fn end(center: &Center, channel: Channel, notification: Notification) -> State {
    let id = center
        .send(notification.route(Route::all(channel.into())))
        .await
        .unwrap();

    let over = async {
        loop {
            let state = center.queue().status(id).await.unwrap().unwrap().states[channel as usize];
            if !state.is_open() {
                return state;
            }

            tokio::time::timeout(Duration::from_millis(2), std::future::pending::<()>())
                .await
                .unwrap_err();
        }
    };

    tokio::time::timeout(LONG, over).await.unwrap()
}

#[tokio::test]
async fn a_server_that_allows_three_connections_gets_all_mails_without_a_failure() {
    const MAILS: usize = 60;

    let sink = Sink::start(0).await;
    sink.limit_connections(3);
    let profile = Profile {
        email: Some("ada@example.com".into()),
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
    let center = start(recipients, Email, Arc::new(mail.unwrap()));

    let notification = Notification::new(ada)
        .route(Route::all(Email.into()))
        .content(Content::message("Hello", "Ada"));
    center.send_all(&vec![notification; MAILS]).await.unwrap();
    until("all mails arrive", || sink.mails().len() == MAILS).await;

    assert_eq!(center.queue().counts().await.unwrap().failed, [0; 3]);
    assert!((1..MAILS / 2).contains(&sink.refused()), "{}", sink.refused());
}

/// `NOTIFICATION_MAILS` sets the number of mails.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_mails_arrive_at_a_server_that_refuses_one_in_ten_for_now() {
    let count: usize = env::var("NOTIFICATION_MAILS").map_or(300, |count| count.parse().unwrap());
    let sink = Sink::start(10).await;

    let (recipients, ada) = recipients(Profile {
        email: Some("ada@example.com".into()),
        ..Profile::default()
    })
    .await;

    let links = Links::new("https://shop.example", [1; 32]);
    let mail = Mail::new(
        &sink.url(),
        "Shop <shop@example.com>",
        Arc::clone(&recipients),
        templates(),
        links,
    )
    .unwrap();

    let center = start(recipients, Email, Arc::new(mail));
    let notification = Notification::new(ada)
        .route(Route::all(Email.into()))
        .content(Content::message("Hello", "Ada"));

    for lot in (0..count).collect::<Vec<_>>().chunks(1_000) {
        center
            .send_all(&vec![notification.clone(); lot.len()])
            .await
            .unwrap();
    }

    let mut counts = center.queue().counts().await.unwrap();
    while counts.open > 0 {
        tokio::time::timeout(Duration::from_millis(5), std::future::pending::<()>())
            .await
            .unwrap_err();
        counts = center.queue().counts().await.unwrap();
    }

    assert_eq!(
        (counts.sent[0], counts.dead, counts.repeated[0]),
        (count as u64, 0, 0)
    );

    let refused = sink.refused();
    assert!(
        refused >= count / 12 && counts.failed[0] == refused as u64,
        "{refused} refused: {counts:?}"
    );

    let names: HashSet<String> = sink
        .mails()
        .iter()
        .map(|mail| header(mail, "Message-ID"))
        .collect();

    assert_eq!((sink.mails().len(), names.len()), (count, count), "each once");
    center.close(LONG).await;
    drop(center);
    until("all connections are closed", || sink.connections() == 0).await;
}

fn header(mail: &str, name: &str) -> String {
    let head = mail.split("\r\n\r\n").next().unwrap().replace("\r\n ", " ");
    let line = head
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
    line.unwrap_or_default().to_owned()
}

#[tokio::test]
async fn a_mail_has_the_headers_that_we_wrote_and_no_others() {
    let sink = Sink::start(0).await;
    let (recipients, ada) = recipients(Profile {
        email: Some("ada@example.com".into()),
        ..Profile::default()
    })
    .await;

    let links = Links::new("https://shop.example", [1; 32]);
    let mail = Mail::new(
        &sink.url(),
        "Shop <shop@example.com>",
        Arc::clone(&recipients),
        templates(),
        links.clone(),
    )
    .unwrap();

    let center = start(Arc::clone(&recipients), Email, Arc::new(mail));
    let name = "Ada\r\nBcc: all@example.com\r\n\r\n<b>";
    let content = Content {
        template: "shipped".into(),
        fields: vec![("name".into(), name.into())],
    };
    let notification = Notification::new(ada).content(content.clone());

    assert_eq!(end(&center, Email, notification.clone()).await, State::Sent);
    assert_eq!(end(&center, Email, notification.category(1)).await, State::Sent);

    let mails = sink.mails();
    let news = &mails[0];
    let security = &mails[1];
    assert_eq!(
        header(news, "Subject"),
        "Ada Bcc: all@example.com <b>, it is on its way"
    );
    assert_eq!(
        (header(news, "Bcc"), header(news, "To")),
        (String::new(), "ada@example.com".to_owned())
    );
    assert!(
        news.contains("<h1>Dear Ada") && news.contains("&lt;b&gt;</h1>"),
        "{news}"
    );

    let link = links.unsubscribe(ada, 0, Email);
    assert_eq!(header(news, "List-Unsubscribe"), format!("<{link}>"));
    assert_eq!(
        header(news, "List-Unsubscribe-Post"),
        "List-Unsubscribe=One-Click"
    );

    // Recipients cannot opt out of a binding category.
    assert!(!security.contains("nsubscribe"), "{security}");
    // An address cannot add a header either.
    let wrong = Profile {
        email: Some("ada@example.com>\r\nBcc: all@example.com".into()),
        ..Profile::default()
    };

    recipients.update(ada, wrong).await.unwrap();
    assert_eq!(
        end(&center, Email, Notification::new(ada).content(content)).await,
        State::Unreachable
    );
    assert_eq!(sink.mails().len(), 2);
    center.close(LONG).await;
}

#[tokio::test]
async fn no_line_of_a_mail_is_too_long_and_its_subject_arrives_as_it_was_written() {
    let sink = Sink::start(0).await;
    let (center, ada) = mail_center(&sink.url()).await;

    for subject in [
        "x".repeat(3_000),
        format!("a{}ä", " ".repeat(2_000)),
        "=?utf-8?b?SGk=?=".to_owned(),
    ] {
        let notification = Notification::new(ada).content(Content::message(&subject, &"y".repeat(3_000)));
        assert_eq!(end(&center, Email, notification).await, State::Sent);

        let mail = sink.mails().pop().unwrap();
        assert!(
            mail.is_ascii() && mail.lines().all(|line| line.len() <= 998),
            "{mail}"
        );

        let encoded = header(&mail, "Subject");
        let words = encoded.split(' ').map(|word| word.split('?').nth(3).unwrap());
        let decoded: Vec<u8> = words
            .flat_map(|word| base64::prelude::BASE64_STANDARD.decode(word).unwrap())
            .collect();
        assert_eq!(decoded, subject.as_bytes());
    }
}

#[tokio::test]
async fn a_password_waits_for_starttls_unless_the_url_says_otherwise() {
    for (offer, query, sends_password) in [
        ("250-sink\r\n250-AUTH PLAIN\r\n250 STARTTLS", "", false),
        ("250-sink\r\n250 AUTH PLAIN", "?tls=required", false),
        ("250-sink\r\n250-AUTH PLAIN\r\n250 STARTTLS", "?tls=none", true),
    ] {
        let sink = Sink::start(0).await;
        sink.refuse("EHLO", offer);
        let (center, ada) = mail_center(&(sink.url().replace("//", "//shop:made-up@") + query)).await;

        let outcome = center
            .send_test(Email, ada, 0, Content::message("", "Hi"))
            .await
            .unwrap();
        assert_eq!(sink.logins() > 0, sends_password, "{query}: {outcome:?}");
        assert_eq!(sink.mails().len(), usize::from(sends_password));
    }
}

#[tokio::test]
async fn a_server_on_this_machine_needs_a_valid_certificate_only_if_the_url_asks_for_tls() {
    for (query, mails) in [("", 1), ("?tls=required", 0), ("?tls=opportunistic", 0)] {
        let sink = Sink::start(0).await;
        sink.enable_tls();
        sink.refuse("EHLO", "250-sink\r\n250 STARTTLS");
        let (center, ada) = mail_center(&(sink.url().replace("//", "//shop:made-up@") + query)).await;

        let outcome = center
            .send_test(Email, ada, 0, Content::message("", "Hi"))
            .await
            .unwrap();
        assert_eq!(
            (sink.logins(), sink.mails().len()),
            (mails, mails),
            "{query}: {outcome:?}"
        );
    }
}

#[tokio::test]
async fn rare_forms_of_addresses_get_their_mail() {
    for address in ["\"ada l\"@example.com", "ada@[192.0.2.1]"] {
        let sink = Sink::start(0).await;
        let (center, ada) = mail_center_for(&sink.url(), address).await;

        let outcome = center
            .send_test(Email, ada, 0, Content::message("", "Hi"))
            .await
            .unwrap();
        let recipients: Vec<String> = sink.mails().iter().map(|mail| header(mail, "To")).collect();
        assert_eq!(recipients, [address], "{outcome:?}");
    }
}

/// A center that sends mails over the server at `url`, and a recipient with an address.
async fn mail_center(url: &str) -> (Center, RecipientId) {
    mail_center_for(url, "Ada <ada@example.com> ").await
}

async fn mail_center_for(url: &str, address: &str) -> (Center, RecipientId) {
    let profile = Profile {
        email: Some(address.into()),
        ..Profile::default()
    };
    let (recipients, ada) = recipients(profile).await;
    let links = Links::new("https://shop.example", [1; 32]);
    let mail = Mail::new(
        url,
        "shop@example.com",
        Arc::clone(&recipients),
        templates(),
        links,
    )
    .unwrap();
    (start(recipients, Email, Arc::new(mail)), ada)
}

#[tokio::test]
async fn what_a_mail_server_refuses_is_told_apart() {
    let sink = Sink::start(0).await;
    let (recipients, ada) = recipients(Profile::default()).await;
    let links = Links::new("https://shop.example", [1; 32]);

    let mail = Mail::new(
        &sink.url(),
        "shop@example.com",
        Arc::clone(&recipients),
        templates(),
        links,
    )
    .unwrap();

    let center = start(Arc::clone(&recipients), Email, Arc::new(mail));
    let notification = Notification::new(ada).content(Content::message("Hello", "Ada"));

    // The first connection is refused, which is not the fault of the mail.
    sink.refuse("EHLO", "554 5.7.1 not from there");

    for (address, expected) in [
        (None, State::Unreachable),
        // The address no longer exists.
        (Some("550-5.1.1@example.com"), State::Unreachable),
        // The address is valid, but the message is refused.
        (Some("550-5.7.1@example.com"), State::Dead),
        (Some("554-5.6.0@example.com"), State::Dead),
        // Servers that check the recipient first report problems with the sender here.
        (Some("550-5.1.8@example.com"), State::Dead),
        (Some("550-relay@example.com"), State::Dead),
        // The server does not support SMTPUTF8.
        (Some("jörg@example.com"), State::Dead),
        (Some("info@bücher.example"), State::Sent),
        (Some("ada@example.com"), State::Sent),
    ] {
        let profile = Profile {
            email: address.map(Into::into),
            ..Profile::default()
        };
        recipients.update(ada, profile).await.unwrap();
        assert_eq!(
            end(&center, Email, notification.clone()).await,
            expected,
            "{address:?}"
        );
    }

    assert_eq!(header(&sink.mails()[0], "To"), "info@xn--bcher-kva.example");
    // From here on, the address is always the same.
    for (command, reply, expected) in [
        ("MAIL", "550 5.1.1 who are you", State::Dead),
        ("DATA", "550 5.1.1 no", State::Dead),
        ("RCPT", "550 no such user here", State::Dead),
        // Problems with the account of the service are temporary.
        ("MAIL", "530 5.7.0 Authentication required", State::Sent),
        ("MAIL", "550 5.7.1 Client was not authenticated", State::Sent),
    ] {
        sink.refuse(command, reply);
        assert_eq!(
            end(&center, Email, notification.clone()).await,
            expected,
            "{command}: {reply}"
        );
    }

    let letters = center.queue().dead_letters(None, 1).await.unwrap();
    assert_eq!(
        center
            .queue()
            .send_again(&[(letters[0].id, Email)])
            .await
            .unwrap(),
        1
    );
    until("it arrives", || sink.mails().len() == 5).await;
    center.close(LONG).await;
}

/// The requests that an HTTP provider got.
type Asked = Arc<Mutex<Vec<(HeaderMap, Bytes)>>>;

/// An HTTP provider on loopback that gives one response after the other, and then repeats the last one.
async fn gateway(answers: &'static [(u16, &'static str)]) -> (String, Asked) {
    let asked = Asked::default();
    let seen = Arc::clone(&asked);

    let app = Router::new().fallback(async move |headers: HeaderMap, body: Bytes| {
        let mut seen = seen.lock().unwrap();
        let (status, after) = answers[seen.len().min(answers.len() - 1)];
        seen.push((headers, body));

        (
            StatusCode::from_u16(status).unwrap(),
            [("retry-after", after)],
            "as the test wants it",
        )
    });

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async { axum::serve(listener, app).await.unwrap() });
    (url, asked)
}

#[tokio::test]
async fn a_text_message_is_posted_until_the_gateway_takes_it_and_always_under_one_key() {
    let answers = &[
        (429, "0"),
        (401, ""),
        (402, ""),
        (403, ""),
        (406, "0"),
        (503, ""),
        (500, ""),
        (502, ""),
        (200, ""),
    ];

    let (url, asked) = gateway(answers).await;
    let (recipients, ada) = recipients(Profile {
        phone: Some("+491234".into()),
        ..Profile::default()
    })
    .await;

    let texts = Texts::new(&url, Some("Bearer 314159"), Arc::clone(&recipients), templates()).unwrap();
    assert!(!format!("{texts:?}").contains("314159"));

    let center = start(recipients, Sms, Arc::new(texts));
    let notification = Notification::new(ada).content(Content::message("", "Code \"1\""));
    assert_eq!(end(&center, Sms, notification.clone()).await, State::Sent);

    let asked = asked.lock().unwrap().clone();
    assert_eq!(asked.len(), answers.len());

    for (place, (headers, body)) in asked.iter().enumerate() {
        let body: serde_json::Value = serde_json::from_slice(body).unwrap();
        assert_eq!(
            (&body["to"], &body["text"]),
            (&"+491234".into(), &"Code \"1\"".into())
        );

        // After 500 or 502, it is unknown whether the gateway has sent the message.
        assert_eq!(body["repeat"], place >= 7);
        assert_eq!(headers["idempotency-key"], asked[0].0["idempotency-key"]);
        assert!(headers["authorization"] == "Bearer 314159" && headers["content-type"] == "application/json");
    }

    center.close(LONG).await;
}

#[tokio::test]
async fn what_a_gateway_refuses_goes_to_the_dead_letters() {
    let (url, asked) = gateway(&[(422, "")]).await;
    let (recipients, ada) = recipients(Profile {
        phone: Some("+491234".into()),
        ..Profile::default()
    })
    .await;

    let texts = Texts::new(&url, None, Arc::clone(&recipients), templates()).unwrap();
    let center = start(recipients, Sms, Arc::new(texts));
    assert_eq!(
        end(
            &center,
            Sms,
            Notification::new(ada).content(Content::message("", "x"))
        )
        .await,
        State::Dead
    );

    let letters = center.queue().dead_letters(None, 1).await.unwrap();
    assert_eq!(
        (&*letters[0].why, asked.lock().unwrap().len()),
        ("HTTP 422: as the test wants it", 1)
    );
    center.close(LONG).await;
}

#[tokio::test]
async fn a_gateway_that_wants_centuries_of_rest_keeps_no_worker() {
    let (url, _) = gateway(&[(503, "18446744073709551615")]).await;
    let (recipients, ada) = recipients(Profile {
        phone: Some("+491234".into()),
        ..Profile::default()
    })
    .await;

    let texts = Texts::new(&url, None, Arc::clone(&recipients), templates()).unwrap();
    let center = start(recipients, Sms, Arc::new(texts));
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
    let notification = notification.within(Duration::from_secs(365 * 24 * 3_600));
    assert_eq!(end(&center, Push, notification.clone()).await, State::Sent);

    // The first response is the one of Windows for too many requests. The second request succeeds.
    let (headers, body) = asked.lock().unwrap()[1].clone();
    assert!(body.len() <= 4_096, "{} bytes", body.len());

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

    let claims = BASE64_URL_SAFE_NO_PAD
        .decode(signed.split_once('.').unwrap().1)
        .unwrap();
    assert_eq!(
        serde_json::from_slice::<serde_json::Value>(&claims).unwrap()["aud"],
        url
    );

    // The browser has unsubscribed, so its address is not used again.
    assert_eq!(end(&center, Push, notification.clone()).await, State::Unreachable);
    assert_eq!(end(&center, Push, notification).await, State::Unreachable);
    assert_eq!(asked.lock().unwrap().len(), 3);
    center.close(LONG).await;
}
