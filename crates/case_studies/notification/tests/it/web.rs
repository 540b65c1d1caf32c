//! The HTTP service as other services, mail programs and browsers use it.

use std::{
    net::SocketAddr,
    sync::{Arc, Mutex},
};

use axum::Router;
use clock::ManualClock;
use notification::{
    Category, Center,
    Channel::{Email, Sms},
    Content, Links, Outcome, OutgoingMessage, Profile, Provider, Queue, Recipients, Settings, Templates,
    web::Site,
};
use serde_json::{Value, json};
use service::{Access, PublicUrl, Tokens};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

use crate::world::{LONG, Scripted, noon, recipients, until};

mod description;
mod input;
mod lists;
mod recipients;
mod times;
mod unsubscribe;

struct Service {
    address: SocketAddr,
    center: Center,
    links: Links,
    clock: ManualClock,
}

async fn serve(provider: Arc<dyn Provider>) -> Service {
    serve_as(provider, |site, open| site.router(&open)).await
}

/// `router` also gets an `Access` without tokens for the address of the service.
async fn serve_as(provider: Arc<dyn Provider>, router: impl FnOnce(Site, Access) -> Router) -> Service {
    let clock = noon();
    let center = Center::builder(recipients())
        .queue(Queue::in_memory(Settings::default(), Arc::new(clock.clone())))
        .clock(Arc::new(clock.clone()))
        .provider(Email, provider, vec![])
        .start()
        .unwrap();
    let links = Links::new("", [1; 32]);
    let templates = Arc::new(Templates::new([]).unwrap());

    let site = Site {
        center: center.clone(),
        templates,
        links: links.clone(),
    };

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let public_url = PublicUrl::parse(&format!("http://{address}")).unwrap();
    let router = router(site, Access::new(public_url, "notifications"));
    tokio::spawn(async { axum::serve(listener, router).await.unwrap() });

    Service {
        address,
        center,
        links,
        clock,
    }
}

impl Service {
    /// Returns the status and the body of a response; if the response does not end, its first part.
    async fn request(&self, method: &str, path: &str, headers: &str, body: &str) -> (u16, String) {
        let response = self.whole(method, path, headers, body).await;
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        (head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned())
    }

    /// Returns the status and the headers of a response.
    async fn head(&self, method: &str, path: &str) -> String {
        self.whole(method, path, "", "")
            .await
            .split("\r\n\r\n")
            .next()
            .unwrap()
            .to_owned()
    }

    async fn whole(&self, method: &str, path: &str, headers: &str, body: &str) -> String {
        let mut stream = TcpStream::connect(self.address).await.unwrap();
        let length = body.len();
        let request = format!(
            "{method} {path} HTTP/1.1\r\nhost: {}\r\nconnection: close\r\ncontent-length: {length}\r\n{headers}\r\n{body}",
            self.address
        );

        stream.write_all(request.as_bytes()).await.unwrap();
        let mut response = Vec::new();
        while !(response.ends_with(b"\n\n\r\n") && path == "/events")
            && stream.read_buf(&mut response).await.unwrap() > 0
        {}

        String::from_utf8(response).unwrap()
    }

    async fn json(&self, method: &str, path: &str, body: &Value) -> (u16, Value) {
        let (status, response) = self.request(method, path, "", &body.to_string()).await;
        (status, serde_json::from_str(&response).unwrap_or(Value::Null))
    }
}

fn sends() -> Arc<Scripted> {
    Scripted::new(|_| Some(Outcome::Sent))
}

#[tokio::test]
async fn a_service_posts_replaces_and_takes_back() {
    let service = serve(sends()).await;
    let reach = json!({ "email": "ada@example.com", "zone": "Europe/Berlin", "quiet": { "from": "22:00", "to": "07:00" } });
    assert_eq!(service.json("PUT", "/people/ada", &reach).await.0, 200);

    let known = service.json("GET", "/people/ada", &Value::Null).await.1;
    assert_eq!(known["reach"]["quiet"]["to"], "07:00");

    let order =
        json!({ "to": "ada", "text": "Hi", "priority": "critical", "channels": ["email"], "key": "1" });
    let (status, receipt) = service.json("POST", "/notifications", &order).await;
    assert_eq!((status, &receipt["known"]), (202, &false.into()));

    let again = service.json("POST", "/notifications", &order).await.1;
    assert_eq!((&again["id"], &again["known"]), (&receipt["id"], &true.into()));

    let path = format!("/notifications/{}", receipt["id"]);
    let over = async {
        while service.json("GET", &path, &Value::Null).await.1["channels"]["email"]["state"] != "sent" {}
    };

    tokio::time::timeout(LONG, over).await.unwrap();
    assert_eq!(service.json("PUT", &path, &order).await.0, 409);
    assert_eq!(service.json("DELETE", &path, &Value::Null).await.0, 409);

    let mut later = json!({ "to": "ada", "text": "Hi", "at": "2999-01-01T09:00" });
    let id = service.json("POST", "/notifications", &later).await.1["id"].clone();
    let path = format!("/notifications/{id}");
    later["channels"] = json!(["sms", "push"]);
    assert_eq!(service.json("PUT", &path, &later).await.0, 200);

    let (status, stopped) = service.json("DELETE", &path, &Value::Null).await;
    assert_eq!((status, &stopped["stopped"]), (200, &json!(["sms", "push"])));
}

#[tokio::test]
async fn the_status_says_that_a_message_was_only_recorded() {
    let recording = serve(Arc::new(notification::Recording::new())).await;
    let sending = serve(sends()).await;
    for (service, recorded) in [(recording, json!(true)), (sending, Value::Null)] {
        assert_eq!(
            service
                .json("PUT", "/people/ada", &json!({ "email": "ada@example.com" }))
                .await
                .0,
            200
        );

        let order = json!({ "to": "ada", "text": "Hi", "channels": ["email"] });
        let path = format!(
            "/notifications/{}",
            service.json("POST", "/notifications", &order).await.1["id"]
        );

        assert_eq!(
            service.json("GET", &path, &Value::Null).await.1["channels"]["email"]["recorded"],
            recorded
        );
    }
}

#[tokio::test]
async fn what_is_read_of_a_person_can_be_written_back() {
    let service = serve(sends()).await;
    let recipients = service.center.recipients();
    let push = json!({ "endpoint": "https://a.example/1", "keys": { "p256dh": "key", "auth": "secret" } });
    let reach = json!({ "email": "ada@example.com", "push": push, "zone": "Europe/Berlin" });
    assert_eq!(service.json("PUT", "/people/ada", &reach).await.0, 200);

    assert_eq!(
        service
            .request("PUT", "/people/ada/opt-outs/news/sms", "", "")
            .await
            .0,
        204
    );

    let ada = recipients.find("ada").unwrap();
    let before = (
        recipients.profile(ada),
        recipients.preferences().has_opted_out(ada, 0, Sms),
    );
    let known = service.json("GET", "/people/ada", &Value::Null).await.1;
    assert!(!known.to_string().contains("secret"));

    for body in [&known["reach"], &known] {
        assert_eq!(service.json("PUT", "/people/ada", body).await.0, 200, "{body}");
        assert_eq!(
            (
                recipients.profile(ada),
                recipients.preferences().has_opted_out(ada, 0, Sms)
            ),
            before
        );
    }

    let mut other = known["reach"].clone();
    other["push"]["endpoint"] = "https://a.example/2".into();
    let (status, response) = service.json("PUT", "/people/ada", &other).await;
    assert!(
        status == 400 && response["error"].as_str().unwrap().contains("keys"),
        "{response}"
    );
    assert_eq!(recipients.profile(ada), before.0);
}

#[tokio::test]
async fn a_recipient_may_be_named_by_an_address() {
    let service = serve(sends()).await;
    let recipients = service.center.recipients();

    for (name, email, phone) in [
        ("ada@example.com", true, false),
        ("+493012345678", false, true),
        ("ada", false, false),
        ("ada@home", false, false),
        ("ada @example.com", false, false),
        ("+1", false, false),
    ] {
        let order = json!({ "to": name, "text": "Hi" });
        assert_eq!(service.json("POST", "/notifications", &order).await.0, 202);

        let profile = recipients.profile(recipients.find(name).unwrap()).unwrap();
        assert_eq!(
            (profile.email.is_some(), profile.phone.is_some()),
            (email, phone),
            "{name}"
        );
    }

    // An address that was removed stays away.
    let to = "/people/ada@example.com";
    let none = json!({ "email": null });
    assert_eq!(service.json("PATCH", to, &none).await.0, 200);

    let order = json!({ "to": "ada@example.com", "text": "Hi" });
    assert_eq!(service.json("POST", "/notifications", &order).await.0, 202);
    assert_eq!(
        service.json("GET", to, &Value::Null).await.1["reach"]["email"],
        Value::Null
    );
}

#[tokio::test]
async fn a_change_of_a_person_leaves_alone_what_it_does_not_name() {
    let gone = |message: &OutgoingMessage| {
        Some(Outcome::Gone {
            why: format!("550 {}", message.to.0).into(),
        })
    };

    let provider = Scripted::new(gone);
    let service = serve(provider.clone()).await;
    let recipients = service.center.recipients();
    let push = json!({ "endpoint": "https://a.example/1", "keys": { "p256dh": "key", "auth": "secret" } });
    let reach = json!({ "email": "ada@example.com", "push": push, "zone": "Europe/Berlin", "quiet": { "from": "22:00", "to": "07:00" } });
    assert_eq!(service.json("PATCH", "/people/ada", &reach).await.0, 200);

    let ada = recipients.find("ada").unwrap();
    let before = recipients.profile(ada).unwrap();

    let order = json!({ "to": "ada", "text": "Hi", "channels": ["email"], "priority": "critical" });
    let is_unreachable = async || {
        let id = service.json("POST", "/notifications", &order).await.1["id"].clone();
        let path = format!("/notifications/{id}");
        let state =
            async || service.json("GET", &path, &Value::Null).await.1["channels"]["email"]["state"].clone();
        let ends = async { while state().await != "unreachable" {} };
        tokio::time::timeout(LONG, ends).await.unwrap();
    };

    is_unreachable().await;
    let (status, changed) = service
        .json("PATCH", "/people/ada", &json!({ "phone": "+49301234567" }))
        .await;
    assert_eq!(
        (status, &changed["reach"]["phone"]),
        (200, &json!("+49301234567"))
    );

    assert_eq!(
        recipients.profile(ada).unwrap(),
        Profile {
            phone: Some("+49301234567".into()),
            ..before.clone()
        }
    );

    is_unreachable().await;
    assert_eq!(provider.count(), 1, "the address is gone until it is saved again");

    let (_, changed) = service
        .json("PATCH", "/people/ada", &json!({ "phone": null }))
        .await;
    assert_eq!(
        (&changed["reach"]["phone"], recipients.profile(ada)),
        (&Value::Null, Some(before))
    );

    for (name, change) in [
        ("ada", json!({ "fax": "1" })),
        ("bert", json!({ "zone": "Mars" })),
        ("bert", json!([])),
    ] {
        assert_eq!(
            service.json("PATCH", &format!("/people/{name}"), &change).await.0,
            400,
            "{change}"
        );
    }

    assert_eq!(recipients.find("bert"), None);
}

#[tokio::test]
async fn a_page_that_is_gone_keeps_no_center() {
    let provider = sends();
    let center =
        Center::builder(recipients()).provider(Email, Arc::clone(&provider) as Arc<dyn Provider>, vec![]);
    let templates = Arc::new(Templates::new([]).unwrap());

    let site = Site {
        center: center.start().unwrap(),
        templates,
        links: Links::new("", [1; 32]),
    };

    drop(site.router(&access(TOKENS)));
    until("the workers have ended", || Arc::strong_count(&provider) == 1).await;
}

#[tokio::test]
async fn what_is_wrong_is_refused_with_a_reason() {
    let service = serve(sends()).await;
    for (order, why) in [
        (json!({ "to": "ada" }), "say either"),
        (json!({ "to": "", "text": "x" }), "1 to 200 bytes"),
        (
            json!({ "to": "ada", "text": "x", "priority": "urgent" }),
            "choices are critical, high, normal, low",
        ),
        (
            json!({ "to": "ada", "text": "x", "category": "gossip" }),
            "categories are news, security",
        ),
        (json!({ "to": "ada", "text": "x", "channels": [] }), "names none"),
        (
            json!({ "to": "ada", "text": "x", "at": "tomorrow" }),
            "not a date and time",
        ),
        (
            json!({ "to": "ada", "text": "x", "zone": "Mars" }),
            "not a time zone",
        ),
        (json!({ "to": "ada", "template": "x" }), "no template"),
        (
            json!({ "to": "ada", "text": "x", "colour": "red" }),
            "unknown field",
        ),
        (json!(7), "invalid type"),
    ] {
        let (status, response) = service.json("POST", "/notifications", &order).await;
        let error = response["error"].as_str().unwrap();
        assert!(!error.contains("(invalid)"), "{error}");
        assert!(status == 400 && error.contains(why), "{order}: {status} {error}");
    }

    let (status, form) = service
        .request("POST", "/notifications", "", "to=ada&text=Hi")
        .await;
    assert!(status == 400 && form.contains("write it like"), "{form}");

    let long = json!({ "to": "ada", "text": "x".repeat(100_000) });
    assert_eq!(service.json("POST", "/notifications", &long).await.0, 413);
    assert_eq!(service.json("GET", "/notifications/7", &Value::Null).await.0, 404);
    assert_eq!(service.json("GET", "/people/nobody", &Value::Null).await.0, 404);

    assert_eq!(
        service
            .json("POST", "/dead-letters/7/email", &Value::Null)
            .await
            .0,
        404
    );

    // Also what the framework refuses has the form of all errors.
    for (method, path, expected) in [
        ("GET", "/nothing", 404),
        ("DELETE", "/notifications", 405),
        ("GET", "/notifications/x", 400),
    ] {
        let (status, response) = service.json(method, path, &Value::Null).await;
        assert!(
            status == expected && response["status"] == status,
            "{method} {path}: {status} {response}"
        );
        assert!(!response["error"].as_str().unwrap().is_empty());
    }
}

#[tokio::test]
async fn a_link_asks_before_it_unsubscribes_and_the_button_of_a_mail_program_does_not() {
    let service = serve(sends()).await;
    let recipients = service.center.recipients();
    let ada = recipients.find_or_add("ada").await.unwrap();
    let link = service
        .links
        .unsubscribe(service.center.recipients(), ada, 0, Email);
    let (status, page) = service.request("GET", &link, "", "").await;

    assert!(
        status == 200 && page.contains("No more mail about news?"),
        "{page}"
    );
    assert!(
        !recipients.preferences().has_opted_out(ada, 0, Email),
        "a program that follows links changes nothing"
    );

    let headers = "origin: https://mail.example\r\ncontent-type: application/x-www-form-urlencoded\r\n";
    let (status, _) = service
        .request("POST", &link, headers, "List-Unsubscribe=One-Click")
        .await;
    assert!(status == 200 && recipients.preferences().has_opted_out(ada, 0, Email));
    assert_eq!(service.request("POST", &format!("{link}A"), "", "").await.0, 404);

    let choice = "/people/ada/opt-outs/news/email";
    assert_eq!(service.request("DELETE", choice, "", "").await.0, 204);
    assert!(!recipients.preferences().has_opted_out(ada, 0, Email));

    assert_eq!(
        service
            .request("PUT", "/people/ada/opt-outs/security/email", "", "")
            .await
            .0,
        400
    );
}

#[tokio::test]
async fn the_page_follows_what_happens_and_sends_dead_letters_again() {
    let refuses = |message: &OutgoingMessage| {
        let refused = Outcome::Refused {
            why: "<b>no</b>".into(),
        };
        Some(if message.round == 0 {
            refused
        } else {
            Outcome::Sent
        })
    };

    let service = serve(Scripted::new(refuses)).await;
    let (status, page) = service.request("GET", "/", "", "").await;
    assert!(status == 200 && page.contains("EventSource"));

    // Buttons have a `display` of their own, which must not override `hidden`.
    assert!(page.contains("[hidden] { display: none !important; }"));
    let order = json!({ "to": "ada", "text": "Hi", "channels": ["email"] });
    let id = service.json("POST", "/notifications", &order).await.1["id"].clone();

    let shown = async {
        loop {
            let (_, events) = service.request("GET", "/events", "", "").await;
            let data = events
                .lines()
                .find_map(|line| line.strip_prefix("data: "))
                .unwrap();

            let state: Value = serde_json::from_str(data).unwrap();
            if state["dead"] == 1 {
                return;
            }
        }
    };

    tokio::time::timeout(LONG, shown).await.unwrap();
    let letters = service.json("GET", "/dead-letters", &Value::Null).await.1;
    assert_eq!(
        (&letters[0]["id"], &letters[0]["why"]),
        (&id, &"<b>no</b>".into())
    );

    let path = format!("/dead-letters/{id}/email");
    // A page of another site cannot press the button.
    for foreign in [
        "origin: https://evil.example\r\n",
        "sec-fetch-site: cross-site\r\n",
    ] {
        assert_eq!(service.request("POST", &path, foreign, "").await.0, 403);
    }

    let own = format!("origin: http://{}\r\n", service.address);
    assert_eq!(service.request("POST", &path, &own, "").await.0, 202);

    let over = async {
        while service.center.queue().counts().await.unwrap().sent[0] == 0 {
            tokio::task::yield_now().await;
        }
    };

    tokio::time::timeout(LONG, over).await.unwrap();
}

/// Each token has one role, and is as long as tokens have to be.
const TOKENS: &str =
    "page read-read-read-read read\nshop send-send-send-send send\nann operate-operate-oper operate";

fn access(tokens: &str) -> Access {
    let access = Access::new(
        PublicUrl::parse("https://example.com/news").unwrap(),
        "notifications",
    );
    access.tokens(Tokens::parse(tokens).unwrap())
}

#[tokio::test]
async fn a_token_may_do_what_its_roles_say() {
    let service = serve_as(sends(), |site, _| site.router(&access(TOKENS))).await;
    let ada = service.center.recipients().find_or_add("ada").await.unwrap();
    let link = service
        .links
        .unsubscribe(service.center.recipients(), ada, 0, Email);
    let news = "/people/ada/opt-outs/news/sms";
    let order = r#"{"to": "ada", "text": "Hi"}"#;
    let opted_out = r#"{"name": "ada", "reach": {}, "opt_outs": {"email": ["news"]}}"#;

    for (method, path, body, expected) in [
        ("GET", "/", "", [200, 403, 403, 401]),
        ("GET", "/people/ada", "", [200, 403, 403, 401]),
        ("GET", "/notifications/7", "", [404, 403, 403, 401]),
        ("POST", "/notifications", order, [403, 202, 403, 401]),
        ("PUT", "/people/ada", "{}", [403, 200, 403, 401]),
        ("PUT", "/people/ada", opted_out, [403, 403, 403, 401]),
        ("PUT", news, "", [403, 403, 204, 401]),
        ("GET", "/dead-letters", "", [403, 403, 200, 401]),
        ("POST", "/dead-letters/7/sms", "", [403, 403, 404, 401]),
        ("GET", "/dead-letters/resend", "", [403, 403, 200, 401]),
        ("POST", "/dead-letters/resend", "", [403, 403, 202, 401]),
        ("POST", "/dead-letters/discard", "", [403, 403, 200, 401]),
        ("GET", "/blocked", "", [403, 403, 200, 401]),
        ("DELETE", "/blocked/ada", "", [403, 403, 204, 401]),
        ("GET", "/health", "", [200; 4]),
        ("GET", "/openapi.json", "", [200; 4]),
        ("GET", "/nothing", "", [404; 4]),
        ("GET", &link, "", [200; 4]),
        ("POST", &link, "", [200; 4]),
    ] {
        let tokens = [
            "read-read-read-read",
            "send-send-send-send",
            "operate-operate-oper",
            "",
        ];

        for (token, expected) in tokens.into_iter().zip(expected) {
            let header = if token.is_empty() {
                String::new()
            } else {
                format!("authorization: Bearer {token}\r\n")
            };

            let (status, response) = service.request(method, path, &header, body).await;
            assert_eq!(status, expected, "{method} {path} by {token:?}: {response}");

            if status >= 400 {
                let problem: Value = serde_json::from_str(&response).unwrap();
                assert!(
                    problem["status"] == status && problem["error"].is_string(),
                    "{response}"
                );
                assert_eq!(problem["error"], problem["detail"]);
            }
        }
    }

    let (_, page) = service
        .request("GET", "/", "authorization: Bearer read-read-read-read\r\n", "")
        .await;
    assert!(
        page.contains("<base href=\"/news/\">"),
        "links begin below the path of the public URL"
    );
}

#[tokio::test]
async fn dead_letters_are_shown_to_operators_alone() {
    let tokens = "page read-read-read-read read\nann all-all-all-all-all";
    let service = serve_as(sends(), |site, _| site.router(&access(tokens))).await;

    for (token, is_shown) in [("read-read-read-read", false), ("all-all-all-all-all", true)] {
        let header = format!("authorization: Bearer {token}\r\n");
        let (_, page) = service.request("GET", "/", &header, "").await;
        assert_eq!(page.contains("id=\"dead-letters\""), is_shown, "{token}");
    }
}

#[tokio::test]
async fn a_test_message_tells_its_outcome_and_respects_opt_outs() {
    let outcomes = Mutex::new(vec![
        Outcome::Refused { why: "554 no".into() },
        Outcome::Sent,
        Outcome::Sent,
    ]);
    let provider = Scripted::new(move |_| outcomes.lock().unwrap().pop());
    let service = serve(provider.clone()).await;
    service.json("PATCH", "/people/ada@example.com", &json!({})).await;

    for (path, to, expected) in [
        (
            "email",
            json!({ "address": "ada@example.com" }),
            json!(["sent", null]),
        ),
        ("email", json!({ "to": "ada@example.com" }), json!(["sent", null])),
        (
            "email",
            json!({ "address": "bert@example.com" }),
            json!(["refused", "554 no"]),
        ),
        (
            "sms",
            json!({ "address": "+49301234567" }),
            json!(["unreachable", "no server is configured for this channel"]),
        ),
    ] {
        service.advance(1).await;
        let (status, response) = service.json("POST", &format!("/channels/{path}/test"), &to).await;
        assert_eq!(
            (status, json!([response["outcome"], response["reason"]])),
            (200, expected),
            "{to}"
        );
    }

    assert_eq!(provider.count(), 3);
    assert_eq!(
        service
            .json("POST", "/channels/email/test", &json!({ "to": "nobody" }))
            .await
            .0,
        400
    );

    let names: Vec<_> = provider
        .messages
        .lock()
        .unwrap()
        .iter()
        .map(OutgoingMessage::name)
        .collect();

    assert!(
        names[0] != names[1],
        "a mail program would hide the second as a repetition"
    );

    // All categories of this service have an opt-out.
    let recipients = Arc::new(Recipients::new([Category::new("news")]).unwrap());
    let ada = recipients.find_or_add("ada").await.unwrap();
    recipients.opt_out(ada, 0, Email.into()).await.unwrap();

    let center =
        Center::builder(recipients).provider(Email, Arc::clone(&provider) as Arc<dyn Provider>, vec![]);
    let outcome = center
        .start()
        .unwrap()
        .send_test(Email, ada, 0, Content::message("", "Hi"))
        .await
        .unwrap();

    assert!(
        matches!(outcome, Outcome::Refused { .. }) && provider.count() == 3,
        "{outcome:?}"
    );
}

#[tokio::test]
async fn a_recurring_notification_is_listed_until_it_is_cancelled() {
    let service = serve(sends()).await;
    let berlin = json!({ "zone": "Europe/Berlin" });
    assert_eq!(service.json("PUT", "/people/ada", &berlin).await.0, 200);

    let order = json!({ "to": "ada", "subject": "Water", "text": "the plants", "repeat": "daily at 09:00", "until": "2199-01-01T00:00" });
    let id = service.json("POST", "/notifications", &order).await.1["id"].clone();
    let listed = service.json("GET", "/recurring", &Value::Null).await.1;
    let next = listed[0]["next"].as_u64().unwrap() / 1_000;
    let zone = &listed[0]["zone"];

    assert_eq!(
        (&listed[0]["id"], &listed[0]["subject"], zone),
        (&id, &json!("Water"), &json!("Europe/Berlin"))
    );
    assert_eq!(listed[0]["repeat"], "daily 09:00 until 2198-12-31T23:00:00Z");
    assert!(
        [7, 8].contains(&(next / 3_600 % 24)) && next % 3_600 == 0,
        "in summer and in winter: {next}"
    );

    let (status, stopped) = service
        .json("DELETE", &format!("/notifications/{id}"), &Value::Null)
        .await;
    assert_eq!((status, stopped["stopped"].as_array().unwrap().len()), (200, 3));
    assert_eq!(service.json("GET", "/recurring", &Value::Null).await.1, json!([]));

    for (more, why) in [
        (json!({ "repeat": "sometimes" }), "daily 09:00"),
        (
            json!({ "repeat": "every 6h", "until": "2001-01-01T00:00" }),
            "before the start",
        ),
        (json!({ "until": "2999-01-01T00:00" }), "needs"),
        (
            json!({ "digest_s": 60, "at": "2999-01-01T00:00" }),
            "goes with neither",
        ),
    ] {
        let mut order = json!({ "to": "ada", "text": "Hi" });
        order
            .as_object_mut()
            .unwrap()
            .extend(more.as_object().unwrap().clone());

        let (status, response) = service.json("POST", "/notifications", &order).await;
        assert!(
            status == 400 && response["error"].as_str().unwrap().contains(why),
            "{order}: {response}"
        );
    }
}
