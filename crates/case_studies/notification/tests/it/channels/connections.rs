//! How mails use the connections to their server.

use std::time::Duration;

use notification::{
    Center, Channel::Email, Content, Notification, Outcome, Priority, RecipientId, Route, State,
};
use tokio::net::TcpListener;

use super::{attempt, end, header, mail_center, mail_center_for, skip, smtp::Sink};
use crate::world::{LONG, until};

fn mail(to: RecipientId, subject: &str) -> Notification {
    Notification::new(to)
        .route(Route::all(Email.into()))
        .content(Content::message(subject, "Hi"))
}

#[tokio::test]
async fn a_kept_connection_that_fails_before_the_text_is_replaced_within_the_attempt() {
    for (command, reply) in [
        ("MAIL", "451 4.4.2 Timeout waiting for data from client"),
        ("MAIL", "554 5.7.0 too many messages in this session"),
        ("MAIL", ""),
        ("RCPT", "452 4.5.3 too many recipients"),
        ("RCPT", ""),
        (
            "DATA",
            "452 4.4.5 Maximum number of messages per session exceeded",
        ),
    ] {
        let sink = Sink::start(0).await;
        sink.limit_connections(1);
        sink.limit_sessions(command, reply);
        let (center, ada) = mail_center(&sink.url()).await;

        for _ in 0..3 {
            assert_eq!(
                attempt(&center, Email, ada).await,
                Outcome::Sent,
                "{command}: {reply}"
            );
        }
        assert_eq!(sink.mails().len(), 3);
    }
}

#[tokio::test]
async fn a_kept_connection_that_fails_after_the_text_fails_the_attempt_and_is_not_used_again() {
    for reply in ["", "451 4.3.0 too many messages in this session"] {
        let sink = Sink::start(0).await;
        sink.limit_sessions(".", reply);
        let (center, ada) = mail_center(&sink.url()).await;

        assert_eq!(attempt(&center, Email, ada).await, Outcome::Sent);
        match attempt(&center, Email, ada).await {
            Outcome::Unknown { .. } if reply.is_empty() => {}
            Outcome::Later { .. } if !reply.is_empty() => {}
            other => panic!("{reply}: {other:?}"),
        }
        assert_eq!(attempt(&center, Email, ada).await, Outcome::Sent, "{reply}");
    }
}

#[tokio::test]
async fn a_refused_recipient_is_tried_once_and_costs_no_connection() {
    for address in ["550-5.1.1@example.com", "452-4.2.2@example.com"] {
        let sink = Sink::start(0).await;
        let url = sink.url().replace("//", "//shop:made-up@");
        let (center, ada) = mail_center_for(&url, address).await;

        for _ in 0..3 {
            assert_ne!(attempt(&center, Email, ada).await, Outcome::Sent);
        }
        assert_eq!((sink.refused(), sink.logins()), (3, 1), "{address}");
    }
}

/// Fills the only connection of `sink` with one of `count` mails, so that the others wait for it.
async fn occupy(sink: &Sink, count: usize) -> (Center, RecipientId) {
    sink.limit_connections(1);
    let (center, ada) = mail_center(&sink.url()).await;
    center.send_all(&vec![mail(ada, "news"); count]).await.unwrap();

    until("the other mails wait", || {
        sink.mails().len() == 1 && sink.refused() == count - 1
    })
    .await;
    (center, ada)
}

async fn until_sending(center: &Center, id: u64) {
    while center.queue().status(id).await.unwrap().unwrap().states[Email as usize] != State::Sending {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn a_critical_mail_takes_the_next_free_connection() {
    let sink = Sink::start(0).await;
    let held = sink.hold().await;
    let (center, ada) = occupy(&sink, 8).await;

    let critical = mail(ada, "reset").priority(Priority::Critical);
    until_sending(&center, center.send(critical).await.unwrap()).await;
    drop(held);
    until("all mails arrive", || sink.mails().len() == 9).await;

    assert_eq!(header(&sink.mails()[1], "Subject"), "reset");
    assert_eq!(center.queue().counts().await.unwrap().failed, [0; 3]);
}

#[tokio::test]
async fn waiting_long_for_a_connection_is_no_failed_attempt() {
    let sink = Sink::start(0).await;
    let held = sink.hold().await;
    let (center, ada) = occupy(&sink, 4).await;
    until_sending(&center, center.send(mail(ada, "late")).await.unwrap()).await;

    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(16)).await;
    tokio::time::resume();
    drop(held);

    assert_eq!(end(&center, Email, mail(ada, "last")).await, State::Sent);
    until("all mails arrive", || sink.mails().len() == 6).await;
    assert_eq!(center.queue().counts().await.unwrap().failed, [0; 3]);
}

#[tokio::test]
async fn a_cancellation_or_an_opt_out_stops_the_mails_that_wait_for_a_connection() {
    for opts_out in [false, true] {
        let sink = Sink::start(0).await;
        let held = sink.hold().await;
        let (center, ada) = occupy(&sink, 4).await;
        let late = center.send(mail(ada, "late")).await.unwrap();
        until_sending(&center, late).await;

        assert!(center.queue().cancel(late).await.unwrap().contains(Email));
        if opts_out {
            center.recipients().opt_out(ada, 0, Email.into()).await.unwrap();
        }
        drop(held);
        center.close(LONG).await;

        let counts = center.queue().counts().await.unwrap();
        assert_eq!(sink.mails().len(), if opts_out { 1 } else { 4 });
        assert_eq!((counts.open, counts.sending, counts.failed), (0, [0; 3], [0; 3]));
    }
}

#[tokio::test]
async fn a_mail_in_transfer_cannot_be_cancelled() {
    let sink = Sink::start(0).await;
    let _held = sink.hold().await;
    let (center, ada) = mail_center(&sink.url()).await;
    let id = center.send(mail(ada, "news")).await.unwrap();

    until("the server has the mail", || sink.mails().len() == 1).await;
    assert!(center.queue().cancel(id).await.unwrap().is_empty());
}

#[tokio::test]
async fn a_server_has_ten_minutes_to_confirm_a_mail_or_a_quarter_of_its_lifetime() {
    for (lifetime, minutes, failures) in [(1_440, 9, 0), (1_440, 11, 1), (20, 4, 0), (20, 6, 1)] {
        let sink = Sink::start(0).await;
        let held = sink.hold().await;
        let (center, ada) = mail_center(&sink.url()).await;
        let news = mail(ada, "news").within(Duration::from_secs(lifetime * 60));
        center.send(news).await.unwrap();

        until("the server has the mail", || sink.mails().len() == 1).await;
        skip(Duration::from_secs(minutes * 60)).await;
        drop(held);
        center.close(LONG).await;

        let counts = center.queue().counts().await.unwrap();
        assert_eq!(
            counts.failed[Email as usize].min(1),
            failures,
            "{minutes} of {lifetime} minutes"
        );
        if failures == 0 {
            assert_eq!((counts.sent[Email as usize], sink.mails().len()), (1, 1));
        }
    }
}

#[tokio::test]
async fn a_server_that_hangs_before_the_text_has_only_the_usual_time() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (center, ada) = mail_center(&format!("smtp://{}", listener.local_addr().unwrap())).await;
    center.send(mail(ada, "news")).await.unwrap();

    let _silent = listener.accept().await.unwrap();
    skip(Duration::from_secs(40)).await;

    assert_ne!(center.queue().counts().await.unwrap().failed, [0; 3]);
}
