//! What a center tells operators.

use std::sync::Arc;

use notification::{
    BoxFuture, Center,
    Channel::{Email, Sms},
    Content, Notification, Outcome, OutgoingMessage, Profile, Provider, Queue, Settings, State, Verdict,
};
use testkit::Log;

use super::{SECOND, Scripted, end, noon, only, recipients, with};
use crate::world::{settle, take};

#[tokio::test]
async fn operators_are_told_of_each_failure_without_addresses_and_texts() {
    let provider = Scripted::new(|message| {
        let why = "550 <ada@example.com>: no \"Secret plans\", please".into();
        Some(if message.attempt == 1 {
            Outcome::Later { after: None, why }
        } else {
            Outcome::Refused { why }
        })
    });

    let center = with(&provider);
    let ada = center.recipients().find_or_add("ada").await.unwrap();
    let profile = Profile {
        email: Some("ada@example.com".into()),
        ..Profile::default()
    };

    center.recipients().update(ada, profile).await.unwrap();
    let log = Log::start();
    let content = Content::message("", "Secret plans");
    let id = center.send(only(Email).content(content)).await.unwrap();
    assert_eq!(end(&center, id).await, State::Dead);

    let log = log.text();
    let lines: Vec<&str> = log.lines().collect();
    assert_eq!(lines.len(), 2, "{log}");
    assert!(!log.contains("Secret") && !log.contains("example.com"), "{log}");

    for (line, (level, attempt)) in lines
        .into_iter()
        .zip([(" WARN ", "attempt=1"), ("ERROR ", "attempt=2")])
    {
        assert!(line.contains(level) && line.contains(attempt), "{line}");
        assert!(
            line.contains(&format!("id={id}")) && line.contains("channel=email"),
            "{line}"
        );
        assert!(line.contains("reason=\"550 .. no .. please\""), "{line}");
    }
}

#[tokio::test]
async fn operators_are_told_once_each_time_the_dead_letters_reach_their_limit() {
    let settings = Settings {
        dead_letters: 2,
        ..Settings::default()
    };
    let queue = Queue::in_memory(settings, Arc::new(clock::WallClock));
    let log = Log::start();

    for round in 0..2 {
        queue.put(&vec![only(Email); 3], &[]).await.unwrap();
        let messages = take(&queue, Email).await;
        assert_eq!(messages.len(), 3);

        for (message, reports) in messages.iter().zip([round, round + 1, round + 1]) {
            settle(&queue, message, Verdict::Dead("refused".into())).await;
            assert_eq!(log.levels("accepts only critical"), vec!["ERROR"; reports]);
        }

        let letters: Vec<_> = messages.iter().map(|message| (message.id, Email)).collect();
        queue.discard(&letters).await.unwrap();
    }
}

#[tokio::test]
async fn a_message_is_logged_as_lost_if_its_recipient_is_only_on_channels_without_a_provider() {
    let builder = Center::builder(recipients()).provider(Sms, Arc::new(Texts), vec![]);
    let center = builder.start().unwrap();
    let ada = center.recipients().find_or_add("ada").await.unwrap();
    let log = Log::start();

    for (phone, is_lost) in [(Some("+493012345678"), false), (None, true)] {
        let profile = Profile {
            email: Some("ada@example.com".into()),
            phone: phone.map(Into::into),
            ..Profile::default()
        };
        center.recipients().update(ada, profile).await.unwrap();

        let on_all_channels = center.send(Notification::new(ada)).await.unwrap();
        assert_eq!(end(&center, on_all_channels).await, State::Unreachable);
        assert_eq!(log.text().contains(&format!("id={on_all_channels}")), is_lost);

        let id = center.send(only(Email)).await.unwrap();
        assert_eq!(end(&center, id).await, State::Unreachable);
        assert!(log.text().contains(&format!("id={id}")), "{}", log.text());
        assert_eq!(
            log.text().contains("a message is lost"),
            is_lost,
            "{}",
            log.text()
        );
    }
}

#[tokio::test]
async fn an_expired_message_is_logged_as_lost_only_if_its_recipient_wanted_it() {
    for (has_phone, has_opted_out, errors) in [(true, false, 1), (false, false, 0), (true, true, 0)] {
        let clock = noon();
        let builder = Center::builder(recipients()).clock(Arc::new(clock.clone()));
        let center = builder.provider(Sms, Arc::new(Texts), vec![]).start().unwrap();
        let ada = center.recipients().find_or_add("ada").await.unwrap();
        let profile = Profile {
            phone: has_phone.then(|| "+493012345678".into()),
            ..Profile::default()
        };
        center.recipients().update(ada, profile).await.unwrap();

        // The workers run on this thread, so they first see the message after it has expired.
        let log = Log::start();
        let id = center.send(only(Sms).within(SECOND)).await.unwrap();
        clock.advance(2 * SECOND);
        if has_opted_out {
            center.recipients().opt_out(ada, 0, Sms.into()).await.unwrap();
        }

        let state = async || center.queue().status(id).await.unwrap().unwrap().states[Sms as usize];
        while state().await.is_open() {
            tokio::task::yield_now().await;
        }
        assert_eq!(state().await, State::Expired);
        assert_eq!(log.levels("a message is lost").len(), errors, "{}", log.text());
    }
}

/// Reaches those who have a phone.
#[derive(Debug)]
struct Texts;

impl Provider for Texts {
    fn name(&self) -> &'static str {
        "texts"
    }

    fn can_reach(&self, profile: &Profile) -> bool {
        profile.phone.is_some()
    }

    fn send<'a>(&'a self, _: &'a OutgoingMessage) -> BoxFuture<'a, Outcome> {
        Box::pin(async { Outcome::Sent })
    }
}
