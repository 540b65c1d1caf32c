//! What people type does not change another recipient, or break one that works.

use notification::{Channel::Email, Outcome, Profile};
use serde_json::{Value, json};

use super::{Service, sends, serve};
use crate::world::Scripted;

impl Service {
    async fn reach(&self, name: &str) -> Value {
        self.json("GET", &format!("/people/{name}"), &Value::Null).await.1["reach"].take()
    }
}

#[tokio::test]
async fn a_mistyped_address_does_not_replace_one_that_works() {
    let service = serve(sends()).await;

    for (member, stored, typed, is_saved) in [
        ("email", "bob@example.com", "bob@example,com", false),
        ("email", "bob@example.com", "bob@examplecom", false),
        ("email", "bob@home", "bob", false),
        ("email", "bob@example.com", "bob@example.org", true),
        ("email", "bob@home", "bob@work", true),
        ("email", "bob,example.com", "bob@example,com", true),
        ("phone", "+49301234567", "+4930123456y", false),
        ("phone", "+49301234567", "030 1234567", false),
        ("phone", "4155550123", "415555012e", false),
        ("phone", "4155550123", "(415) 555-0124", true),
    ] {
        for method in ["PUT", "PATCH"] {
            let mut reach = json!({ "email": "other@example.com", "phone": "+49309999999" });
            reach[member] = stored.into();
            // An address that was removed first is not replaced.
            for body in [&json!({}), &reach] {
                assert_eq!(service.json("PUT", "/people/bob", body).await.0, 200, "{body}");
            }

            reach[member] = typed.into();
            let (status, response) = service.json(method, "/people/bob", &reach).await;
            let expected = if is_saved {
                (200, json!(typed))
            } else {
                (400, json!(stored))
            };
            assert_eq!(
                (status, service.reach("bob").await[member].take()),
                expected,
                "{response}"
            );
        }
    }
}

#[tokio::test]
async fn a_name_is_trimmed_unless_it_is_stored_with_its_spaces() {
    let provider = sends();
    let service = serve(provider.clone()).await;
    let recipients = service.center.recipients();
    let stored = recipients.find_or_add("gil ").await.unwrap();

    for (typed, name, email) in [
        ("%20fay%C2%A0", "fay", "old@x.example"),
        ("fay%20", "fay", "fay@x.example"),
        ("gil%20", "gil ", "first@x.example"),
        ("%20gil", "gil", "second@x.example"),
    ] {
        let (_, saved) = service
            .json("PATCH", &format!("/people/{typed}"), &json!({ "email": email }))
            .await;
        assert_eq!(saved["name"], name);
    }
    assert_eq!(recipients.find("fay "), None);
    for (typed, email) in [
        ("fay%20", "fay@x.example"),
        ("gil%20", "first@x.example"),
        ("gil", "second@x.example"),
    ] {
        assert_eq!(service.reach(typed).await["email"], email);
    }

    let to = ["fay ", "fay", "gil ", "gil", " hal", "hal "];
    let (_, receipt) = service.post(json!({ "to": to, "text": "Hi" })).await;
    let receipts = receipt["notifications"].as_array().unwrap();
    let names: Vec<_> = receipts.iter().map(|receipt| &receipt["to"]).collect();
    assert_eq!(names, ["fay", "gil ", "gil", "hal"]);

    service.advance(0).await;
    assert!(
        provider
            .messages
            .lock()
            .unwrap()
            .iter()
            .any(|message| message.to == stored)
    );
    assert_eq!(service.post(json!({ "to": " ", "text": "Hi" })).await.0, 400);
}

#[tokio::test]
async fn a_test_message_adds_changes_and_unblocks_nobody() {
    let provider = Scripted::new(|_| {
        Some(Outcome::Gone {
            why: "550 5.1.1".into(),
        })
    });
    let service = serve(provider.clone()).await;
    let recipients = service.center.recipients();

    service
        .json(
            "PATCH",
            "/people/old@x.example",
            &json!({ "email": "new@x.example" }),
        )
        .await;
    service
        .post(json!({ "to": "gone@x.example", "text": "Hi" }))
        .await;
    service.advance(0).await;

    for address in ["old@x.example", "gone@x.example", "unknown@x.example"] {
        let (_, result) = service
            .json("POST", "/channels/email/test", &json!({ "address": address }))
            .await;
        assert_eq!(result["reason"], "550 5.1.1");

        let tested = provider.messages.lock().unwrap().last().unwrap().to;
        assert_eq!(recipients.profile(tested), None::<Profile>);
    }

    assert_eq!(service.reach("old@x.example").await["email"], "new@x.example");
    assert_eq!(
        recipients.blocked(None, 9),
        [recipients.find("gone@x.example").unwrap()]
    );
    assert_eq!(recipients.find("unknown@x.example"), None);
}

#[tokio::test]
async fn a_receipt_names_the_channels_on_which_the_recipient_has_opted_out() {
    let service = serve(sends()).await;
    let recipients = service.center.recipients();
    service
        .json("PUT", "/people/ada", &json!({ "email": "ada@x.example" }))
        .await;
    recipients
        .opt_out(recipients.find("ada").unwrap(), 0, Email.into())
        .await
        .unwrap();

    for (to, category, channel, opted_out) in [
        ("ada", "news", "email", json!(["email"])),
        // This recipient is new, but the address is not.
        ("ada@x.example", "news", "email", json!(["email"])),
        ("ada", "security", "email", Value::Null),
        ("ada", "news", "sms", Value::Null),
        ("ben", "news", "email", Value::Null),
    ] {
        let order = json!({ "to": to, "text": "Hi", "category": category, "channels": [channel], "at": "2199-01-01" });
        let (status, receipt) = service.post(order).await;
        assert_eq!(
            (status, &receipt["opted_out"]),
            (202, &opted_out),
            "{to} {category} {channel}"
        );
    }
}
