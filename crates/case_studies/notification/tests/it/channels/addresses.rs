//! Unusual addresses of recipients and senders.

use std::sync::Arc;

use base64::{Engine, prelude::BASE64_STANDARD};
use notification::{
    Category, Channel::Email, Content, Email as Mail, Links, Notification, Profile, Recipients, State,
};

use super::{end, header, recipients, smtp::Sink, start, templates};

#[tokio::test]
async fn unusual_addresses_get_their_mail() {
    for (written, to) in [
        ("ben@mail_host.example", "ben@mail_host.example"),
        ("ben@[192.0.2.1]", "ben@[192.0.2.1]"),
        ("ben@[x400:gateway]", "ben@[x400:gateway]"),
        ("ben@[192.0.2.01]", "ben@[192.0.2.01]"),
        ("ben@[mail.example]", "ben@[mail.example]"),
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
async fn the_name_of_a_sender_needs_no_quotation_marks() {
    for name in [
        "Fern Supply, Ltd.",
        "Fern (Orders)",
        "Fern: Bücher; [EU]",
        "Fern @ Home",
        "Bücher@Hafen",
    ] {
        for written in [name.to_owned(), format!("\"{name}\"")] {
            let mail = send(&format!("{written} <shop@example.com>"), "ada@example.com").await;

            let from = header(&mail, "From");
            let encoded = from.strip_suffix(" <shop@example.com>").expect(&from);
            let decoded = match encoded.strip_prefix("=?utf-8?b?") {
                Some(word) => BASE64_STANDARD.decode(word.trim_end_matches("?=")).unwrap(),
                None => encoded
                    .strip_prefix('"')
                    .expect(&from)
                    .trim_end_matches('"')
                    .into(),
            };
            assert_eq!(decoded, name.as_bytes(), "{from}");
        }
    }
}

#[tokio::test]
async fn the_greeting_has_the_domain_of_the_sender_if_that_is_a_full_host_name() {
    for (from, path, greeting) in [
        ("shop@bücher.example", "", "EHLO xn--bcher-kva.example"),
        ("shop@example.com", "/mail.shop.example", "EHLO mail.shop.example"),
        ("shop@localhost", "", "EHLO [127.0.0.1]"),
        ("shop@shop_dev.example", "", "EHLO [127.0.0.1]"),
    ] {
        let sink = Sink::start(0).await;
        send_over(&(sink.url() + path), from, "ada@example.com").await;
        assert_eq!(sink.commands()[0], greeting);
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
        "Fern, Ltd.\r\nBcc: all <shop@example.com>",
        "ann@example.com, Fern <shop@example.com>",
        "Ann <ann@example.com>, Fern <shop@example.com>",
        "Fern, Ltd. <ann@example.com, shop@example.com>",
    ] {
        assert!(provider(&sink.url(), from, &recipients).is_err(), "{from}");
    }

    for (from, hint) in [
        ("Shop", "like shop@example.com"),
        ("Bücher@Hafen.example <shop@example.com>", "quotation marks"),
        ("root@localhost, Fern <shop@example.com>", "several addresses"),
    ] {
        let error = provider(&sink.url(), from, &recipients).unwrap_err();
        assert!(error.message().contains(hint), "{error}");
    }
}

/// Sends a mail, and returns it as the server got it.
async fn send(from: &str, to: &str) -> String {
    let sink = Sink::start(0).await;
    sink.enable_utf8();
    send_over(&sink.url(), from, to).await;
    sink.mails().remove(0)
}

async fn send_over(url: &str, from: &str, to: &str) {
    let profile = Profile {
        email: Some(to.into()),
        ..Profile::default()
    };
    let (recipients, ada) = recipients(profile).await;
    let provider = provider(url, from, &recipients).unwrap();
    let center = start(recipients, Email, Arc::new(provider));

    let hello = Notification::new(ada).content(Content::message("Hello", "Ada"));
    assert_eq!(
        end(&center, Email, hello).await,
        State::Sent,
        "from {from} to {to}"
    );
}

fn provider(url: &str, from: &str, recipients: &Arc<Recipients>) -> backends::Result<Mail> {
    let links = Links::new("https://shop.example", [1; 32]);
    Mail::new(url, from, Arc::clone(recipients), templates(), links)
}
