//! Unusual addresses of recipients and senders.

use std::sync::Arc;

use notification::{
    Category, Channel::Email, Content, Email as Mail, Links, Notification, Profile, Recipients, State,
};

use super::{end, recipients, smtp::Sink, start, templates};

#[tokio::test]
async fn unusual_addresses_get_their_mail() {
    for (written, to) in [
        ("ben@mail_host.example", "ben@mail_host.example"),
        ("ben@[192.0.2.1]", "ben@[192.0.2.1]"),
        ("ben@[x400:gateway]", "ben@[x400:gateway]"),
        ("mailto:\u{a0}ben@example.com", "ben@example.com"),
        ("jörg@example.com", "jörg@example.com"),
        ("o\u{2019}neil@example.com", "o\u{2019}neil@example.com"),
        ("dee\u{200b}@example.com", "dee\u{200b}@example.com"),
    ] {
        let mail = send("shop@example.com", written).await;
        assert!(mail.contains(&format!("To: {to}\r\n")), "{mail}");
    }
}

#[tokio::test]
async fn the_domain_of_a_sender_may_have_underscores() {
    for (written, from) in [
        ("noreply@shop_dev.example", "noreply@shop_dev.example"),
        (
            " My_Shop <no_reply@Shop_Dev.example> ",
            "My_Shop <no_reply@shop_dev.example>",
        ),
        (
            "\"a@b_c\" <shop@example.com>",
            "=?utf-8?b?YUBiX2M=?= <shop@example.com>",
        ),
    ] {
        let mail = send(written, "ada@example.com").await;
        let senders: Vec<_> = mail
            .lines()
            .filter_map(|line| line.strip_prefix("From: "))
            .collect();
        assert_eq!(senders, [from]);
    }
}

#[tokio::test]
async fn a_malformed_sender_is_refused() {
    let sink = Sink::start(0).await;
    let recipients = Arc::new(Recipients::new([Category::new("news")]).unwrap());

    for from in [
        "shop_dev",
        "shop@_dev.example",
        "shop@a_b.example>",
        "Shop <shop@a_b.example",
        "a@a_b.example, b@a_b.example",
        "shop@a_b.example\r\nBcc: all",
    ] {
        assert!(provider(&sink, from, &recipients).is_err(), "{from}");
    }
}

/// Sends a mail, and returns it as the server got it.
async fn send(from: &str, to: &str) -> String {
    let sink = Sink::start(0).await;
    sink.enable_utf8();
    let profile = Profile {
        email: Some(to.into()),
        ..Profile::default()
    };
    let (recipients, ada) = recipients(profile).await;
    let provider = provider(&sink, from, &recipients).unwrap();
    let center = start(recipients, Email, Arc::new(provider));

    let hello = Notification::new(ada).content(Content::message("Hello", "Ada"));
    assert_eq!(
        end(&center, Email, hello).await,
        State::Sent,
        "from {from} to {to}"
    );
    sink.mails().remove(0)
}

fn provider(sink: &Sink, from: &str, recipients: &Arc<Recipients>) -> backends::Result<Mail> {
    let links = Links::new("https://shop.example", [1; 32]);
    Mail::new(&sink.url(), from, Arc::clone(recipients), templates(), links)
}
