//! Whom the permanent refusal of a mail server concerns: all mails, this one, or its address.

use std::assert_matches;

use notification::{Channel::Email, Outcome};

use super::{attempt, mail_center, smtp::Sink};

async fn outcome_after(command: &'static str, reply: &'static str) -> Outcome {
    let sink = Sink::start(0).await;
    sink.refuse(command, reply);
    let (center, ada) = mail_center(&sink.url()).await;
    attempt(&center, Email, ada).await
}

#[tokio::test]
async fn a_refusal_that_concerns_the_account_makes_the_mail_wait() {
    for (command, reply) in [
        ("DATA", "550 5.4.5 Daily user sending limit exceeded"),
        (
            ".",
            "550-5.4.5 Daily user sending quota exceeded.\r\n550 5.4.5 Learn more",
        ),
        ("MAIL", "550 we do not know you"),
        ("RCPT", "554 5.7.1 <ada@example.com>: Relay access denied"),
        ("RCPT", "550 relay not permitted"),
        ("RCPT", "550 5.7.1 Unable to relay"),
        ("RCPT", "550 5.7.1 <ada@example.com>... Relaying denied"),
        ("RCPT", "550 5.1.8 bad outbound sender"),
        (
            "RCPT",
            "553 5.7.1 <shop@example.com>: Sender address rejected: not owned by user",
        ),
        (
            "RCPT",
            "554 5.7.1 <unknown[192.0.2.1]>: Client host rejected: Access denied",
        ),
        (
            "RCPT",
            "504 5.5.2 <shop>: Helo command rejected: need fully-qualified hostname",
        ),
    ] {
        let outcome = outcome_after(command, reply).await;
        assert_matches!(outcome, Outcome::Later { .. }, "{reply}: {outcome:?}");
    }
}

#[tokio::test]
async fn once_a_server_has_taken_a_mail_denied_relaying_concerns_only_the_recipient() {
    for (command, reply, concerns_all) in [
        ("RCPT", "554 5.7.1 <ada@example.com>: Relay access denied", false),
        ("RCPT", "550 5.7.133 Sender not authenticated for group", false),
        (
            "RCPT",
            "553 5.7.1 Sender address rejected: not authenticated",
            true,
        ),
        ("RCPT", "530 5.7.0 Authentication required", true),
        ("MAIL", "550 relay not permitted", true),
        ("DATA", "550 relay not permitted", true),
    ] {
        let sink = Sink::start(0).await;
        let (center, ada) = mail_center(&sink.url()).await;
        assert_eq!(attempt(&center, Email, ada).await, Outcome::Sent);

        sink.refuse(command, reply);
        match attempt(&center, Email, ada).await {
            Outcome::Later { .. } if concerns_all => {}
            Outcome::RecipientDeferred { .. } if !concerns_all => {}
            outcome => panic!("{command}, {reply}: {outcome:?}"),
        }
    }
}

#[tokio::test]
async fn a_refusal_that_concerns_one_mail_is_final() {
    for (command, reply) in [
        (
            "RCPT",
            "550 5.7.1 <relay@example.com>: Recipient address rejected: Access denied",
        ),
        ("RCPT", "552 5.2.2 quota exceeded"),
        (".", "552 5.3.4 Message size exceeds fixed limit"),
        (".", "554 5.7.1 spam, according to relay.example.com"),
    ] {
        let outcome = outcome_after(command, reply).await;
        assert_matches!(outcome, Outcome::Refused { .. }, "{reply}: {outcome:?}");
    }

    let outcome = outcome_after("RCPT", "550 5.1.1 User unknown in relay recipient table").await;
    assert_matches!(outcome, Outcome::Gone { .. });
}

#[tokio::test]
async fn a_server_without_a_login_that_we_support_makes_the_mail_wait_and_the_reason_names_them() {
    let sink = Sink::start(0).await;
    sink.refuse("EHLO", "250-sink\r\n250 AUTH XOAUTH2");
    let (center, ada) = mail_center(&sink.url().replace("//", "//shop:made-up@")).await;

    let outcome = attempt(&center, Email, ada).await;
    assert_matches!(&outcome, Outcome::Later { why, .. } if why.contains("PLAIN"));
}
