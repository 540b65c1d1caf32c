//! A request is understood as it was meant, or refused with its cause: addresses, lists, fields and limits.

use notification::{Channel::Email, Profile, Template, Templates};
use serde_json::{Value, json};

use super::{Service, sends, serve, serve_as};
use crate::world::until;

impl Service {
    pub(super) async fn post(&self, notification: Value) -> (u16, Value) {
        self.json("POST", "/notifications", &notification).await
    }

    /// Sends a mail, and returns the state in which it ends.
    async fn mail_to(&self, to: &str) -> Value {
        let (_, receipt) = self
            .post(json!({ "to": to, "text": "Hi", "channels": ["email"] }))
            .await;
        let path = format!("/notifications/{}", receipt["id"].as_u64().unwrap());
        loop {
            let state = self.json("GET", &path, &Value::Null).await.1["channels"]["email"]["state"].take();
            if state != "queued" && state != "sending" {
                return state;
            }
        }
    }
}

#[tokio::test]
async fn each_recipient_of_a_list_gets_one_notification() {
    let service = serve(sends()).await;

    for (key, to) in [
        ("1", json!("a@x.example, Ben <b@X.example>")),
        ("2", json!("a@x.example; \"Byron, Ben\" <b@x.example>;")),
        ("3", json!(["a@x.example ", "b@x.example", "A@x.example"])),
    ] {
        let notification = json!({ "to": to, "text": "Hi", "key": key });
        let (status, first) = service.post(notification.clone()).await;
        let (_, again) = service.post(notification).await;

        let receipts = first["notifications"].as_array().unwrap();
        let names: Vec<_> = receipts.iter().map(|receipt| &receipt["to"]).collect();
        assert_eq!(
            (status, json!(names)),
            (202, json!(["a@x.example", "b@x.example"]))
        );
        assert_ne!(receipts[0]["id"], receipts[1]["id"]);
        assert_eq!(again["notifications"][1]["id"], receipts[1]["id"]);
    }

    assert_eq!(service.center.queue().counts().await.unwrap().accepted, 6);
}

#[tokio::test]
async fn a_known_key_refuses_another_notification() {
    let service = serve(sends()).await;
    let post =
        async |to: Value, text: &str| service.post(json!({ "to": to, "text": text, "key": "17" })).await;

    let (_, first) = post(json!("a@x.example"), "Thanks").await;
    assert_eq!(post(json!("b@x.example"), "Thanks").await.0, 422);
    assert_eq!(post(json!("a@x.example"), "Shipped").await.0, 422);
    assert_eq!(
        post(json!("Ada <A@x.example>"), "Thanks").await.1["id"],
        first["id"]
    );

    // A list that has grown goes to those who are new in it.
    let (_, list) = post(json!(["a@x.example", "b@x.example"]), "Thanks").await;
    assert_eq!(list["notifications"][0]["id"], first["id"]);
    assert_eq!(list["notifications"][1]["known"], false);

    // A refused list goes to nobody.
    assert_eq!(
        post(json!(["c@x.example", "b@x.example"]), "Shipped").await.0,
        422
    );
    assert_eq!(service.center.queue().counts().await.unwrap().accepted, 2);
}

#[tokio::test]
async fn a_repeated_request_may_compute_its_time_anew() {
    let service = serve(sends()).await;
    let post = async |at: Option<&str>| {
        let request = json!({ "to": "a@x.example", "text": "Your cart waits", "key": "17", "at": at });
        service.post(request).await
    };

    let (_, first) = post(Some("2199-01-01T09:00:00Z")).await;
    let (status, repeated) = post(Some("2199-01-01T09:00:01Z")).await;

    assert_eq!(status, 202, "{repeated}");
    assert_eq!(repeated["id"], first["id"]);
    assert_eq!(post(None).await.0, 422);
}

#[tokio::test]
async fn an_opt_out_stays_with_an_address_that_its_recipient_leaves() {
    let service = serve(sends()).await;
    let move_to = async |email| {
        service
            .json("PUT", "/people/ada", &json!({ "email": email }))
            .await
            .0
    };
    let opt_out = async |method, name| {
        let path = format!("/people/{name}/opt-outs/news/email");
        service.request(method, &path, "", "").await.0
    };

    move_to("old@x.example").await;
    assert_eq!(opt_out("PUT", "ada").await, 204);
    assert_eq!(move_to("new@x.example").await, 200);
    for to in ["ada", "old@x.example"] {
        assert_eq!(service.mail_to(to).await, "opted-out", "{to}");
    }

    assert_eq!(opt_out("DELETE", "old@x.example").await, 204);
    assert_eq!(service.mail_to("old@x.example").await, "sent");
    assert_eq!(service.mail_to("ada").await, "opted-out");
}

#[tokio::test]
async fn an_opt_out_holds_for_a_phone_number_without_a_country_code() {
    let recipients = crate::world::recipients();
    let news = recipients.category("news").unwrap();
    let sms = notification::Channel::Sms;
    let with_phone = async |name: &str, phone: &str| {
        let id = recipients.find_or_add(name).await.unwrap();
        let profile = Profile {
            phone: Some(phone.into()),
            ..Default::default()
        };
        recipients.update(id, profile).await.unwrap();
        id
    };

    let ann = with_phone("ann", "4155550123").await;
    let ben = with_phone("ben", "(415) 555-0123").await;
    let cy = with_phone("cy", "4155550124").await;
    recipients.opt_out(ann, news, sms.into()).await.unwrap();
    assert!(recipients.has_opted_out(ben, news, sms));
    assert!(!recipients.has_opted_out(cy, news, sms));

    with_phone("ann", "4155550199").await;
    assert!(recipients.has_opted_out(ben, news, sms));

    recipients.opt_in(ben, news, sms.into()).await.unwrap();
    assert!(!recipients.has_opted_out(ben, news, sms));
}

#[tokio::test]
async fn what_does_no_harm_is_accepted() {
    let service = serve(sends()).await;

    let body = json!({ "to": "ada", "text": "Hi", "fields": { "name": "Ada" } });
    assert_eq!(
        service.json("POST", "/notifications?source=shop", &body).await.0,
        202
    );
    assert_eq!(
        service.json("POST", "/notifications?priority=low", &body).await.0,
        400
    );
    let with_placeholder = json!({ "to": "ada", "text": "Hi {{ name }}", "fields": { "name": "Ada" } });
    assert_eq!(service.post(with_placeholder).await.0, 400);

    for (phone, stored, has_warning) in [
        ("", Value::Null, false),
        ("4155550123", json!("4155550123"), true),
    ] {
        let reach = json!({ "email": "ada@x.example", "phone": phone });
        let (status, saved) = service.json("PUT", "/people/ada", &reach).await;
        assert_eq!(
            (status, saved["warnings"].to_string().contains("country")),
            (200, has_warning)
        );

        let (_, ada) = service.json("GET", "/people/ada", &Value::Null).await;
        assert_eq!(
            (&ada["reach"]["email"], &ada["reach"]["phone"]),
            (&reach["email"], &stored)
        );
    }
}

#[tokio::test]
async fn a_channel_without_a_provider_is_not_among_the_last_messages() {
    let service = serve(sends()).await;
    service.post(json!({ "to": "ada", "text": "Hi" })).await;
    while service.center.queue().counts().await.unwrap().open > 0 {
        tokio::task::yield_now().await;
    }

    let channels: Vec<_> = service
        .center
        .recent()
        .iter()
        .map(|event| event.channel)
        .collect();
    assert_eq!(channels, [Email]);
}

#[tokio::test]
async fn an_opt_out_holds_for_every_spelling_of_the_address() {
    let service = serve(sends()).await;
    let recipients = service.center.recipients();

    // As 0.1.0 has stored them: a recipient for each spelling, and no address for a display name.
    for name in ["ada@x.example", "Ada@X.example", "Ada <ada@x.example>", "ada"] {
        let id = recipients.find_or_add(name).await.unwrap();
        let email = if name == "ada" { " ADA@x.example" } else { name };
        let profile = Profile {
            email: (!name.contains('<')).then(|| email.into()),
            ..Profile::default()
        };
        recipients.update(id, profile).await.unwrap();
    }
    recipients
        .opt_out(recipients.find("Ada@X.example").unwrap(), 0, Email.into())
        .await
        .unwrap();

    for to in [
        "ada@x.example",
        "ADA@x.example ",
        "Ada <ada@x.example>",
        "mailto:ada@x.example",
        "ada",
    ] {
        assert_eq!(service.mail_to(to).await, "opted-out", "{to}");
    }
    assert_eq!(service.mail_to("ada+shop@x.example").await, "sent");
    assert_eq!(
        service.json("GET", "/people/ada", &Value::Null).await.1["opt_outs"]["email"],
        json!(["news"])
    );

    // The opt-out stays with the mailbox, and ends under any of its names.
    service
        .json("PATCH", "/people/ada", &json!({ "email": "other@x.example" }))
        .await;
    assert_eq!(service.mail_to("ada").await, "sent");
    assert_eq!(
        service
            .request("DELETE", "/people/aDa@x.example/opt-outs/news/email", "", "")
            .await
            .0,
        204
    );
    assert_eq!(service.mail_to("Ada@X.example").await, "sent");
}

#[tokio::test]
async fn addresses_are_normalized_or_refused_and_a_stored_one_blocks_no_other_change() {
    let service = serve(sends()).await;
    let patch = async |changes| service.json("PATCH", "/people/bob", &changes).await;

    for (changes, cause) in [
        (json!({ "email": "not an address" }), "no @"),
        (json!({ "phone": 49_301_234_567_u64 }), "\"phone\""),
    ] {
        let (status, problem) = patch(changes).await;
        assert!(
            status == 400 && problem["detail"].as_str().unwrap().contains(cause),
            "{problem}"
        );
    }

    let (_, saved) =
        patch(json!({ "email": "Bob <Bob@Bücher.example>", "phone": "+49 (0)30 123-4567" })).await;
    assert_eq!(saved["reach"]["email"], "Bob@xn--bcher-kva.example");
    assert_eq!(saved["reach"]["phone"], "+49301234567");

    let recipients = service.center.recipients();
    let old = Profile {
        phone: Some("call me".into()),
        ..Profile::default()
    };
    recipients
        .update(recipients.find("bob").unwrap(), old)
        .await
        .unwrap();
    assert_eq!(patch(json!({ "zone": "Asia/Tokyo" })).await.0, 200);
}

#[cfg(feature = "channels")]
#[tokio::test]
async fn what_can_reach_nobody_is_refused_at_once() {
    use std::sync::Arc;

    // No mail is sent in this test.
    let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("smtp://{}", server.local_addr().unwrap());
    let templates = Arc::new(Templates::new([]).unwrap());
    let links = notification::Links::new("", [1; 32]);
    let email = notification::Email::new(
        &url,
        "shop@x.example",
        crate::world::recipients(),
        templates,
        links,
    );
    let service = serve(Arc::new(email.unwrap())).await;

    for (to, cause) in [
        (json!("adaa"), "has no address"),
        (json!("+49 30 1234567"), "no server is configured for sms"),
        (json!("a@x.example b@x.example"), "more than one @"),
        (json!("cy\u{a0}@x.example"), "before the @"),
        (json!(["a@x.example", "b@x..example"]), "not a domain"),
    ] {
        let (status, problem) = service.post(json!({ "to": to, "text": "Hi" })).await;
        assert!(
            status == 400 && problem["detail"].as_str().unwrap().contains(cause),
            "{problem}"
        );
    }
    assert_eq!(service.center.recipients().find("a@x.example"), None);

    let (status, receipt) = service
        .post(json!({ "to": "adaa", "text": "Hi", "at": "2199-01-01" }))
        .await;
    assert_eq!((status, &receipt["unreachable"]), (202, &json!(true)));
}

#[tokio::test]
async fn numbers_keep_their_digits_and_a_digest_its_html() {
    let order = Template {
        name: "order".into(),
        subject: "Order {{n}}".into(),
        text: "{{n}}".into(),
        html: Some("<h1>{{n}}</h1>".into()),
    };
    let templates = Templates::new([order]).unwrap();
    let provider = sends();
    let service = serve_as(provider.clone(), |mut site, open| {
        site.templates = templates.clone().into();
        site.router(&open)
    })
    .await;

    for number in ["19.90", "123456789012345678901234"] {
        let body =
            format!(r#"{{"to": "ada", "template": "order", "fields": {{"n": {number} }}, "digest_s": 60}}"#);
        assert_eq!(service.request("POST", "/notifications", "", &body).await.0, 202);
    }
    service.advance(60).await;
    until("the digest leaves", || provider.count() == 1).await;

    let content = provider.messages.lock().unwrap()[0].content.clone().unwrap();
    let html = templates.render(&content).unwrap().html;
    assert!(
        html.contains("<h1>19.90</h1>") && html.contains("<h1>123456789012345678901234</h1>"),
        "{html}"
    );

    // Nobody can bring HTML of their own.
    let fields = json!({ "subject": "", "text": "", "{{html}}": "<b>" });
    assert_eq!(
        service
            .post(json!({ "to": "ada", "template": "message", "fields": fields }))
            .await
            .0,
        400
    );
}

#[tokio::test]
async fn a_write_refuses_what_it_does_not_know_and_every_error_is_short() {
    let service = serve(sends()).await;
    let (_, receipt) = service
        .post(json!({ "to": "ada", "text": "Hi", "at": "2199-01-01" }))
        .await;
    let path = format!("/notifications/{}", receipt["id"]);

    assert_eq!(
        service
            .request("DELETE", &format!("{path}?channel=sms"), "", "")
            .await
            .0,
        400
    );
    assert_eq!(
        service
            .json("DELETE", &path, &json!({ "channels": ["sms"] }))
            .await
            .0,
        400
    );
    assert_eq!(
        service
            .json("PUT", &path, &json!({ "to": ["a", "b"], "text": "Hi" }))
            .await
            .0,
        400
    );
    assert_eq!(service.request("DELETE", &path, "", "").await.0, 200);

    let link = service.links.unsubscribe(
        service.center.recipients(),
        notification::RecipientId(0),
        0,
        Email,
    );
    assert_eq!(
        service
            .request("POST", &format!("{link}?utm_source=mail"), "", "")
            .await
            .0,
        200
    );

    let long = "\"x ".repeat(5_000);
    for member in [
        "to", "priority", "category", "at", "zone", "repeat", "tenant", "fields", &long,
    ] {
        let mut notification = json!({ "to": "ada", "text": "Hi" });
        notification[member] = long.as_str().into();

        let (status, problem) = service.post(notification).await;
        assert!(
            status == 400 && problem["detail"].as_str().unwrap().len() < 1_000,
            "{problem}"
        );
    }
}

#[tokio::test]
async fn the_contents_in_the_queue_are_limited() {
    let service = serve(sends()).await;
    let to_many = |count: usize, bytes: usize| {
        let to: Vec<_> = (0..count).map(|number| number.to_string()).collect();
        json!({ "to": to, "text": "x".repeat(bytes), "at": "2199-01-01" })
    };
    assert_eq!(service.post(to_many(1_001, 1)).await.0, 400);
    assert_eq!(service.post(to_many(200, 60_000)).await.0, 400);

    // Each request has almost 8 MiB.
    let mut last = Value::Null;
    for _ in 0..32 {
        last = service.post(to_many(139, 60_000)).await.1;
    }
    assert_eq!(service.post(to_many(139, 60_000)).await.0, 503);

    for receipt in last["notifications"].as_array().unwrap() {
        service
            .center
            .queue()
            .cancel(receipt["id"].as_u64().unwrap())
            .await
            .unwrap();
    }
    assert_eq!(service.post(to_many(139, 60_000)).await.0, 202);
}

/// An address with a no-break space cannot be mailed, but release 0.1.6 stored such addresses.
#[tokio::test]
async fn an_address_with_a_special_space_is_refused_unless_it_is_stored() {
    const ADDRESS: &str = "cy\u{a0}@x.example";
    let service = serve(sends()).await;
    let details = json!({ "email": ADDRESS });

    assert_eq!(service.json("PUT", "/people/cy", &details).await.0, 400);

    let recipients = service.center.recipients();
    let cy = recipients.find_or_add(ADDRESS).await.unwrap();
    let profile = Profile {
        email: Some(ADDRESS.into()),
        ..Profile::default()
    };
    recipients.update(cy, profile).await.unwrap();

    let (status, saved) = service.json("PUT", "/people/cy%C2%A0@x.example", &details).await;
    assert_eq!(status, 200, "{saved}");
    assert!(saved["warnings"].to_string().contains("no mail"), "{saved}");
}
