//! Times are those of the recipient. The clock of the service starts at noon of 1 July 2026, in UTC.

use clock::Clock;
use notification::{Channel::Email, Schedule, State, Zone};
use serde_json::{Value, json};

use super::{Service, sends, serve};
use crate::world::{SECOND, look, until};

fn millis(time: &str) -> u64 {
    Schedule::parse(time, Zone::UTC).unwrap().time().as_nanos() / 1_000_000
}

impl Service {
    /// Moves the clock, and waits until the workers have handled what became due.
    pub(super) async fn advance(&self, seconds: u32) {
        self.clock.advance(seconds * SECOND);
        look(self.center.queue()).await;

        loop {
            let counts = self.center.queue().counts().await.unwrap();
            if counts
                .queued
                .iter()
                .flatten()
                .chain(&counts.sending)
                .all(|count| *count == 0)
            {
                return;
            }
            tokio::task::yield_now().await;
        }
    }

    /// Posts a mail to Ada with these further members, and returns its id.
    async fn schedule(&self, mut members: Value) -> u64 {
        members["to"] = "ada".into();
        members["text"] = "Hi".into();
        members["channels"] = json!(["email"]);

        let (_, receipt) = self.post(members).await;
        receipt["id"].as_u64().unwrap_or_else(|| panic!("{receipt}"))
    }

    async fn listed(&self) -> Value {
        self.json("GET", "/recurring", &Value::Null).await.1
    }
}

#[tokio::test]
async fn a_start_in_the_past_sets_the_rhythm_and_sends_nothing() {
    for (repeat, at, next) in [
        ("every 14d", "2026-06-29T09:00", "2026-07-13T07:00Z"),
        ("every 1d", "2026-01-01T09:00", "2026-07-02T07:00Z"),
        ("every 1d", "2026-03-29T02:30", "2026-07-02T00:30Z"),
        ("every 5h", "2026-07-01T00:00Z", "2026-07-01T15:00Z"),
    ] {
        let service = serve(sends()).await;
        service
            .schedule(json!({ "repeat": repeat, "at": at, "zone": "Europe/Berlin" }))
            .await;
        service.advance(1).await;

        assert_eq!(
            service.listed().await[0]["next"],
            millis(next),
            "{repeat} from {at}"
        );
        assert_eq!(service.center.queue().counts().await.unwrap().accepted, 1);
    }

    let service = serve(sends()).await;
    let late = json!({ "to": "ada", "text": "Hi", "at": "2026-07-01T11:00", "within_s": 60 });
    assert_eq!(service.post(late).await.0, 400);
}

#[tokio::test]
async fn until_includes_its_day_and_its_time() {
    for (last, expected) in [
        ("2026-07-03", 2),
        ("2026-07-03T09:00", 2),
        ("2026-07-03T08:59", 1),
    ] {
        let provider = sends();
        let service = serve(provider.clone()).await;
        service
            .schedule(json!({ "repeat": "daily 09:00", "until": last }))
            .await;

        for _ in 0..4 {
            service.advance(24 * 3_600).await;
        }
        assert_eq!(provider.count(), expected, "{last}");
    }
}

#[tokio::test]
async fn local_times_move_with_their_recipient_unless_they_name_a_zone() {
    let service = serve(sends()).await;
    service
        .schedule(json!({ "repeat": "daily 09:00", "until": "2026-07-31" }))
        .await;
    service
        .schedule(json!({ "repeat": "daily 09:00", "zone": "UTC" }))
        .await;
    let once = service.schedule(json!({ "at": "2026-07-01T13:00" })).await;
    service
        .json("PATCH", "/people/ada", &json!({ "zone": "America/Los_Angeles" }))
        .await;

    let listed = service.listed().await;
    assert_eq!(listed[0]["next"], millis("2026-07-02T16:00Z"));
    assert_eq!(listed[0]["repeat"], "daily 09:00 until 2026-08-01T07:00:00Z");
    assert_eq!(listed[1]["next"], millis("2026-07-02T09:00Z"));

    for (seconds, expected) in [(8 * 3_600 - 1, State::Held), (1, State::Sent)] {
        service.advance(seconds).await;
        let status = service.center.queue().status(once).await.unwrap().unwrap();
        assert_eq!(
            status.states[Email as usize],
            expected,
            "{:?}",
            service.clock.now()
        );
    }
}

#[tokio::test]
async fn one_digest_and_one_reminder_leave_after_quiet_hours() {
    let provider = sends();
    let service = serve(provider.clone()).await;
    service
        .json(
            "PATCH",
            "/people/ada",
            &json!({ "quiet": { "from": "11:00", "to": "16:30" } }),
        )
        .await;
    service
        .schedule(json!({ "subject": "water", "repeat": "every 1h" }))
        .await;

    for _ in 0..4 {
        service
            .schedule(json!({ "subject": "comment", "digest_s": 600 }))
            .await;
        service.advance(3_600).await;
    }
    assert_eq!(provider.count(), 0);

    service.advance(1_800).await;
    until("both leave", || provider.count() >= 2).await;

    let messages = provider.messages.lock().unwrap();
    let mut subjects: Vec<_> = messages
        .iter()
        .map(|message| message.content.as_ref().unwrap().field("subject"))
        .collect();
    subjects.sort_unstable();
    assert_eq!(subjects, [Some("comment (+3)"), Some("water")]);
}

#[tokio::test]
async fn the_last_messages_include_those_from_before_the_page_was_opened() {
    let service = serve(sends()).await;
    service.schedule(json!({})).await;
    service.advance(0).await;

    assert_eq!(service.center.recent().len(), 1);
}
