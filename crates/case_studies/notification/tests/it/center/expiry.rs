//! Which expired messages become dead letters. No test waits for real time to pass.

use std::{sync::Arc, time::Duration};

use notification::{
    AttemptCallback, Center,
    Channel::{Email, Sms},
    Guard, Outcome, Profile, Quiet, State, Zone,
};

use super::{
    only, pass,
    waiting::{clock, limit},
};
use crate::world::{ADA, SECOND, Scripted, recipients};

const MINUTE: Duration = Duration::from_mins(1);
const HOUR: Duration = Duration::from_hours(1);

#[tokio::test(start_paused = true)]
async fn a_message_that_waits_in_vain_for_an_hour_becomes_a_dead_letter() {
    for (lifetime, expected) in [(HOUR, State::Dead), (HOUR - SECOND, State::Expired)] {
        for guard in [used_up(), Arc::new(AskAgain)] {
            let center = start(guard);
            let id = center.send(only(Email).within(lifetime)).await.unwrap();
            assert_eq!(final_state(&center, id).await, expected, "{lifetime:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_expired_message_is_no_dead_letter_after_an_opt_out() {
    let center = start(Arc::new(AskAgain));
    let id = center.send(only(Email).within(HOUR)).await.unwrap();

    // The message next reaches a worker when it has expired.
    pass(HOUR - MINUTE).await;
    center.recipients().opt_out(ADA, 0, Email.into()).await.unwrap();
    assert_eq!(final_state(&center, id).await, State::Expired);
}

#[tokio::test(start_paused = true)]
async fn quiet_hours_prevent_a_dead_letter_only_if_they_cover_the_whole_lifetime() {
    // It is noon.
    for (quiet_from, expected) in [("11:00", State::Expired), ("12:30", State::Dead)] {
        let center = start(Arc::new(AskAgain));
        let ada = center.recipients().find_or_add("ada").await.unwrap();
        let profile = Profile {
            quiet: Quiet::new(quiet_from, "18:00", Zone::named("UTC").unwrap()).unwrap(),
            ..Profile::default()
        };
        center.recipients().update(ada, profile).await.unwrap();

        let id = center.send(only(Email).within(HOUR)).await.unwrap();
        assert_eq!(final_state(&center, id).await, expected, "{quiet_from}");
    }
}

#[tokio::test(start_paused = true)]
async fn after_a_long_pause_only_channels_with_a_provider_have_dead_letters() {
    let clock = crate::world::noon();
    let builder = Center::builder(recipients()).clock(Arc::new(clock.clone()));
    let provider = Scripted::new(|_| Some(Outcome::Sent));
    let center = builder.provider(Email, provider, vec![]).start().unwrap();

    // The workers run on this thread, so they first see the messages after these have expired.
    let id = center.send(notification::Notification::new(ADA)).await.unwrap();
    clock.advance(48 * HOUR);
    pass(SECOND).await;

    let states = center.queue().status(id).await.unwrap().unwrap().states;
    assert_eq!(
        (states[Email as usize], states[Sms as usize]),
        (State::Dead, State::Expired)
    );
}

#[cfg(feature = "disk")]
#[tokio::test]
async fn a_message_that_expires_between_two_processes_becomes_a_dead_letter() {
    use clock::Clock;
    use notification::{Channel::Push, Disk, Notification, Settings, Verdict};

    use crate::world::{LONG, noon, settle, take};

    let (folder, clock) = (testkit::Scratch::new().unwrap(), noon());
    let directory = backends::Disk::open(folder.path()).await.unwrap();
    let open = || Disk::open(directory.clone(), Settings::default(), Arc::new(clock.clone()));

    // The text message is still queued, the push is with a worker, and the mail waits for a retry.
    let before = open().await.unwrap().queue().clone();
    let id = before.put(&[Notification::new(ADA)], &[]).await.unwrap()[0].id;
    let retry = Verdict::Retry {
        at: clock.now() + (24 * HOUR - MINUTE),
        failed: true,
        doubt: false,
    };
    settle(&before, &take(&before, Email).await[0], retry).await;
    assert_eq!(take(&before, Push).await.len(), 1);

    // Nothing has happened to this one, so its short lifetime is known.
    let code = before.put(&[only(Email).within(MINUTE)], &[]).await.unwrap()[0].id;
    drop(before);
    clock.advance(48 * HOUR);

    let queue = open().await.unwrap().queue().clone();
    let mut builder = Center::builder(recipients()).clock(Arc::new(clock.clone()));
    for channel in [Email, Sms, Push] {
        builder = builder.provider(channel, Scripted::new(|_| Some(Outcome::Sent)), vec![]);
    }
    let _center = builder.queue(queue.clone()).start().unwrap();

    let all_ended = async {
        while queue.counts().await.unwrap().open > 0 {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(LONG, all_ended).await.unwrap();

    let states = async |id| queue.status(id).await.unwrap().unwrap().states;
    assert_eq!(states(id).await, [State::Dead; 3]);
    assert_eq!(states(code).await[Email as usize], State::Expired);
}

/// A limit that gives no estimate, so that workers take a message again and again, and postpone it.
#[derive(Debug)]
struct AskAgain;

impl Guard for AskAgain {
    fn admit(&self) -> Result<Option<AttemptCallback>, Duration> {
        Err(10 * MINUTE)
    }
}

fn used_up() -> Arc<dyn Guard> {
    let limit = limit("1/day");
    assert!(limit.admit().is_ok());
    limit
}

fn start(guard: Arc<dyn Guard>) -> Center {
    let builder = Center::builder(recipients()).clock(Arc::new(clock()));
    let provider = Scripted::new(|_| Some(Outcome::Sent));
    builder.provider(Email, provider, vec![guard]).start().unwrap()
}

async fn final_state(center: &Center, id: u64) -> State {
    pass(HOUR + 20 * MINUTE).await;
    center.queue().status(id).await.unwrap().unwrap().states[Email as usize]
}
