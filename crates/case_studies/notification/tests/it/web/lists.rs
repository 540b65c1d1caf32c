//! The lists of the service: dead letters, recurring notifications and blocked addresses.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use notification::{Channel::Email, Content, Notification, Outcome, Route, WorkerConfig};
use serde_json::{Value, json};

use super::{Service, sends, serve};
use crate::world::{ADA, Scripted, until};

impl Service {
    /// The pages of a list, by following the header `Link`.
    async fn pages(&self, path: &str, query: &str) -> Vec<Vec<Value>> {
        let mut pages = Vec::new();
        let mut next = Some(query.to_owned());

        while let Some(query) = next {
            let response = self.whole("GET", &format!("{path}?{query}"), "", "").await;
            let (head, body) = response.split_once("\r\n\r\n").unwrap();
            pages.push(serde_json::from_str(body).expect(body));

            let link = head.lines().find_map(|line| line.strip_prefix("link: <"));
            next = link.map(|link| link.split(['?', '>']).nth(1).unwrap().to_owned());
        }
        pages
    }

    /// The recipients on all pages of a list.
    async fn names(&self, path: &str, query: &str) -> Value {
        let rows = self.pages(path, query).await.concat();
        rows.iter().map(|row| row["to"].clone()).collect()
    }

    /// Posts a mail, waits for its attempt, and returns the receipt. Each call takes a second on the clock.
    async fn mail(&self, to: &str, subject: &str) -> Value {
        let mail = json!({ "to": to, "subject": subject, "text": "Hi", "channels": ["email"] });
        let (status, receipt) = self.json("POST", "/notifications", &mail).await;
        assert_eq!(status, 202, "{receipt}");

        self.advance(0).await;
        self.advance(1).await;
        receipt
    }

    async fn resend(&self, query: &str) -> (u16, Value) {
        let (status, response) = self
            .json("POST", &format!("/dead-letters/resend?{query}"), &Value::Null)
            .await;
        self.advance(0).await;
        (status, response["count"].clone())
    }
}

/// Refuses each message, with its recipient's number in the reason.
fn refuses() -> Arc<Scripted> {
    let workers = WorkerConfig {
        general: 1,
        reserved: 0,
        batch_size: 256,
    };
    Scripted::with(workers, |message| {
        Some(Outcome::Refused {
            why: format!("554 rule {}", message.to.0).into(),
        })
    })
}

/// A service with a dead letter for each of Ada, Ben and Cora, a second apart.
async fn with_three_letters(provider: Arc<Scripted>) -> Service {
    let service = serve(provider).await;
    for (to, subject) in [
        ("ada", "Grüße & more"),
        ("ben", "Invoice"),
        ("cora", "Grüße & more"),
    ] {
        service.mail(to, subject).await;
    }
    service
}

#[tokio::test]
async fn all_dead_letters_are_listed_and_each_is_sent_again_once() {
    list_and_resend(3_000).await;
}

mod extended {
    #[tokio::test]
    async fn the_dead_letters_of_a_large_campaign_are_listed_and_sent_again() {
        super::list_and_resend(150_000).await;
    }
}

async fn list_and_resend(count: usize) {
    let provider = refuses();
    let service = serve(provider.clone()).await;

    let ada = service.center.recipients().find_or_add("ada").await.unwrap();
    let mail = Notification::new(ada)
        .route(Route::all(Email.into()))
        .content(Content::message("Sale", "Hi"));
    service.center.send_all(&vec![mail; count]).await.unwrap();
    service.advance(0).await;

    let pages = service.pages("/dead-letters", "").await;
    let ids: BTreeSet<_> = pages
        .iter()
        .flatten()
        .map(|letter| letter["id"].as_u64())
        .collect();
    assert_eq!((pages.len(), ids.len()), (count / 1_000, count));

    // They fail again while the request is at work.
    assert_eq!(service.resend("").await, (202, count.into()));
    assert_eq!(provider.count(), 2 * count);
}

#[tokio::test]
async fn dead_letters_are_filtered_on_every_page() {
    let service = with_three_letters(refuses()).await;
    service
        .json("PUT", "/people/ben", &json!({ "email": "b@bücher.example" }))
        .await;
    let ben = service.pages("/dead-letters", "").await[0][1].clone();
    assert_eq!(ben["subject"], "Invoice");

    for (query, expected) in [
        ("q=", json!(["cora", "ben", "ada"])),
        ("q=BEN", json!(["ben"])),
        ("q=GR%C3%9C%C3%9Fe+%26", json!(["cora", "ada"])),
        ("q=rule+0", json!(["ada"])),
        ("q=rule++0", json!(["ada"])),
        ("q=invoice+rule", json!([])),
        ("q=grusse", json!(["cora", "ada"])),
        ("q=b@b%C3%BCcher.example", json!(["ben"])),
        ("q=E-mail+cora", json!(["cora"])),
        ("q=email", json!(["cora", "ben", "ada"])),
        ("q=sms", json!([])),
        ("q=mai", json!([])),
        ("q=nothing", json!([])),
        ("channel=email&q=cora", json!(["cora"])),
        ("channel=sms", json!([])),
        (&format!("since={}", ben["at"]), json!(["cora", "ben"])),
        (&format!("until={}", ben["at"]), json!(["ben", "ada"])),
    ] {
        let listed = service.names("/dead-letters", &format!("{query}&limit=1")).await;
        assert_eq!(listed, expected, "{query}");
    }

    for query in [
        "limit=0",
        "limit=1001",
        "after=7",
        "after=7.fax",
        "channel=fax",
        "since=today",
    ] {
        let (status, problem) = service
            .json("GET", &format!("/dead-letters?{query}"), &Value::Null)
            .await;
        assert!(
            status == 400 && problem["error"].is_string(),
            "{query}: {problem}"
        );
    }
}

#[tokio::test]
async fn only_the_selected_dead_letters_are_discarded() {
    let provider = refuses();
    let service = with_three_letters(provider.clone()).await;
    let discard = async |query: &str| {
        let path = format!("/dead-letters/discard?{query}");
        service.json("POST", &path, &Value::Null).await
    };

    // Ignoring a filter would delete all of them.
    for query in ["to=ada", "chanel=sms", "channel=fax", "limit=1", "until="] {
        assert_eq!(discard(query).await.0, 400, "{query}");
    }

    assert_eq!(discard("q=more").await, (200, json!({ "count": 2 })));
    assert_eq!(service.names("/dead-letters", "").await, json!(["ben"]));
    assert_eq!(discard("").await, (200, json!({ "count": 1 })));
    assert_eq!((service.resend("").await, provider.count()), ((202, 0.into()), 3));
}

#[tokio::test]
async fn only_the_selected_dead_letters_are_sent_again() {
    let provider = refuses();
    let service = with_three_letters(provider.clone()).await;
    let newest = service.pages("/dead-letters", "").await[0][0]["at"].clone();

    // Ignoring a filter would send all of them.
    for query in ["to=ada", "chanel=sms", "channel=fax", "limit=1", "until="] {
        assert_eq!(service.resend(query).await.0, 400, "{query}");
    }
    let in_body = service
        .json("POST", "/dead-letters/resend", &json!({ "q": "ada" }))
        .await;
    assert_eq!((in_body.0, provider.count()), (400, 3));

    let query = format!("q=more&until={newest}");
    assert_eq!(service.resend(&query).await, (202, 2.into()));
    assert_eq!(service.resend(&query).await, (202, 0.into()));

    let messages = provider.messages.lock().unwrap();
    let resent: Vec<_> = messages[3..].iter().map(|message| message.to.0).collect();
    assert_eq!(BTreeSet::from_iter(resent), BTreeSet::from([0, 2]));
}

#[tokio::test]
async fn a_letter_that_cannot_leave_stays_with_its_reason_and_is_counted_apart() {
    let provider = Scripted::new(|message| {
        Some(match message.content.as_ref()?.field("subject") {
            Some("Bounce") => Outcome::Gone {
                why: "550 5.1.1".into(),
            },
            _ if message.round == 0 => Outcome::Refused { why: "554".into() },
            _ => Outcome::Sent,
        })
    });
    let service = with_three_letters(provider).await;
    service.mail("ada", "Bounce").await;
    service
        .request("PUT", "/people/ben/opt-outs/news/email", "", "")
        .await;

    let letters = service.pages("/dead-letters", "").await.concat();
    for (letter, reason) in letters[1..].iter().zip(["opted out", "unblock"]) {
        let path = format!("/dead-letters/{}/email", letter["id"]);
        let (status, problem) = service.json("POST", &path, &Value::Null).await;
        assert!(
            status == 409 && problem["detail"].to_string().contains(reason),
            "{problem}"
        );
    }

    let (_, preview) = service.json("GET", "/dead-letters/resend", &Value::Null).await;
    assert_eq!(
        preview,
        json!({ "count": 1, "kept": 2, "until": letters[0]["at"] })
    );
    let (_, resent) = service.json("POST", "/dead-letters/resend", &Value::Null).await;
    assert_eq!(resent, json!({ "count": 1, "kept": 2 }));
    service.advance(0).await;
    assert_eq!(service.pages("/dead-letters", "").await.concat(), letters[1..]);

    service.request("DELETE", "/blocked/ada", "", "").await;
    assert_eq!(service.resend("").await, (202, 1.into()));
    assert_eq!(service.names("/dead-letters", "").await, json!(["ben"]));
}

#[tokio::test]
async fn recurring_notifications_are_paged_and_filtered() {
    let service = serve(sends()).await;
    for (to, subject) in [("ada", "Plants"), ("ben", "Rent"), ("cora", "Plants")] {
        let order = json!({ "to": to, "subject": subject, "text": "Hi", "repeat": "daily 09:00" });
        assert_eq!(service.json("POST", "/notifications", &order).await.0, 202);
    }

    assert_eq!(service.pages("/recurring", "limit=2").await.len(), 2);
    assert_eq!(service.pages("/recurring", "limit=3").await.len(), 1);
    assert_eq!(
        service.names("/recurring", "limit=2").await,
        json!(["ada", "ben", "cora"])
    );
    assert_eq!(
        service.names("/recurring", "limit=1&q=plant").await,
        json!(["ada", "cora"])
    );
}

#[tokio::test]
async fn a_blocked_address_is_reported_until_it_is_unblocked() {
    let provider = Scripted::new(|message| {
        Some(match message.content.as_ref()?.field("subject") {
            Some("Bounce") => Outcome::Gone {
                why: "550 5.1.1".into(),
            },
            _ => Outcome::Sent,
        })
    });
    let service = serve(provider.clone()).await;
    service
        .json("PUT", "/people/ada", &json!({ "email": "a@x.example" }))
        .await;
    for (to, subject) in [
        ("ada", "Bounce"),
        ("ben@x.example", "Hello"),
        ("cora@x.example", "Bounce"),
    ] {
        let receipt = service.mail(to, subject).await;
        assert!(
            receipt["blocked"].is_null() && receipt["unreachable"].is_null(),
            "{receipt}"
        );
    }

    let receipt = service.mail("ada", "Hello").await;
    assert_eq!(
        (&receipt["blocked"], &receipt["unreachable"]),
        (&json!(["email"]), &json!(true))
    );
    assert_eq!(
        service.names("/blocked", "limit=1").await,
        json!(["ada", "cora@x.example"])
    );
    assert_eq!(
        service.pages("/blocked", "q=a@x.ex&limit=1").await[0],
        [json!({ "to": "ada", "channels": ["email"], "addresses": ["a@x.example"] })]
    );
    assert_eq!(service.names("/blocked", "channel=sms").await, json!([]));

    let changed = service
        .json("PATCH", "/people/ada", &json!({ "zone": "Asia/Tokyo" }))
        .await
        .1;
    assert!(
        changed["warnings"][0].to_string().contains("blocked"),
        "{changed}"
    );

    // Writing a recipient back saves the address again.
    let cora = service
        .json("GET", "/people/cora@x.example", &Value::Null)
        .await
        .1;
    assert_eq!(cora["blocked"], json!(["email"]));
    assert_eq!(service.json("PUT", "/people/cora@x.example", &cora).await.0, 200);

    assert_eq!(service.request("DELETE", "/blocked/ada", "", "").await.0, 204);
    assert_eq!(service.request("DELETE", "/blocked/nobody", "", "").await.0, 404);
    assert_eq!(service.names("/blocked", "").await, json!([]));
    assert!(service.mail("ada", "Hello").await["blocked"].is_null());
    assert_eq!(provider.count(), 4);
}

#[tokio::test]
async fn an_empty_idempotency_key_is_refused() {
    let service = serve(sends()).await;

    for (header, key, expected) in [
        ("idempotency-key:\r\n", json!(null), 400),
        ("", json!(""), 400),
        ("idempotency-key: Müller 7\r\n", json!(null), 202),
    ] {
        let order = json!({ "to": "ada", "text": "Hi", "key": key }).to_string();
        let (status, response) = service.request("POST", "/notifications", header, &order).await;
        assert_eq!(status, expected, "{header}{order}: {response}");
    }
}

#[tokio::test]
async fn resent_letters_that_fill_the_queue_do_not_stop_critical_notifications() {
    const LETTERS: usize = 300;

    // Whatever comes after the first attempts stays in progress.
    let attempts = AtomicUsize::new(0);
    let service = serve(Scripted::new(move |_| {
        let why = "refused".into();
        (attempts.fetch_add(1, Relaxed) < LETTERS).then_some(Outcome::Refused { why })
    }))
    .await;
    let reach = json!({ "email": "ada@example.com" });
    assert_eq!(service.json("PUT", "/people/ada", &reach).await.0, 200);

    let content = Content::message("Sale", &"x".repeat(1 << 20));
    let mail = Notification::new(ADA).route(Route::all(Email.into()));
    let campaign = vec![mail.content(content); LETTERS];
    let queue = service.center.queue();
    queue.put(&campaign, &[]).await.unwrap();
    until("all have failed", || queue.content_bytes() == 0).await;

    let resent = service.json("POST", "/dead-letters/resend", &json!({})).await;
    assert_eq!(resent, (202, json!({ "count": LETTERS, "kept": 0 })));

    let send = async |priority: &str| {
        let body = json!({ "to": "ada", "text": "1234", "priority": priority });
        service.json("POST", "/notifications", &body).await.0
    };
    assert_eq!((send("critical").await, send("high").await), (202, 503));

    queue.put(&campaign, &[]).await.unwrap();
    assert_eq!(send("critical").await, 503);
}
