//! Real channels, against servers that the tests start on loopback.

use std::{collections::HashSet, env, sync::Arc, time::Duration};

use base64::Engine;
use notification::{
    Backoff, Category, Center, Channel, Channel::Email, Content, Email as Mail, Links, Notification, Outcome,
    Profile, Provider, RecipientId, Recipients, Route, State, Template, Templates,
};
use smtp::Sink;

use crate::world::{LONG, until};

mod addresses;
mod circuit;
mod connections;
mod gateway;
mod http;
mod push;
mod replies;
mod sms;
mod smtp;
mod tls;
mod unsubscribe;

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

/// Makes one attempt, without the queue.
async fn attempt(center: &Center, channel: Channel, to: RecipientId) -> Outcome {
    let content = Content::message("", "Hi");
    center.send_test(channel, to, 0, content).await.unwrap()
}

/// Lets `time` pass at once, with all timers that end in it.
async fn skip(time: Duration) {
    let passing = async { tokio::time::timeout(time, std::future::pending::<()>()).await };
    testkit::fast_forward(passing).await.unwrap_err();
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

    for batch_size in (0..count).collect::<Vec<_>>().chunks(1_000) {
        center
            .send_all(&vec![notification.clone(); batch_size.len()])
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

    let link = links.unsubscribe(&recipients, ada, 0, Email);
    assert_eq!(header(news, "Auto-Submitted"), "auto-generated");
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
        ("DATA", "550 5.1.1 no", State::Dead),
        ("RCPT", "550 no such user here", State::Dead),
        // Problems with the account of the service are temporary.
        ("MAIL", "550 5.1.1 who are you", State::Sent),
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
    until("it arrives", || sink.mails().len() == 6).await;
    center.close(LONG).await;
}
