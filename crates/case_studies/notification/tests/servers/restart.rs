//! What a queue still has after its process has ended.

use std::{slice, time::Duration};

use clock::{Clock, ManualClock};
use notification::{
    Category, Channel,
    Channel::{Email, Push, Sms},
    Channels, Content, Notification, Priority, Profile, Quiet, Recipients, Recurrence, Route, Schedule,
    Settings, State, Subscription, Verdict, Zone,
    backend::{ProviderKind, Settled},
};
use testkit::Trials;

use super::{
    locations::{Location, Opened, on_each_location},
    world::{ADA, LONG, SECOND, look, noon, settle, take},
};

pub(crate) fn trials() -> Trials {
    let suite = on_each_location![true;
        nothing_is_lost_and_only_what_was_with_a_worker_is_repeated_and_marked,
        what_became_due_meanwhile_comes_once_and_the_oldest_first,
        dead_letters_keys_and_people_are_still_known,
        dead_letters_outlast_a_lower_limit_and_discarded_ones_stay_gone,
        resent_letters_take_no_capacity_from_critical_notifications,
        a_standby_reads_a_value_without_taking_the_queue,
        a_key_has_any_length_and_any_characters,
        a_key_keeps_its_fingerprint_until_it_expires,
        a_category_keeps_its_index_when_the_list_changes,
        a_notice_that_was_replaced_stays_replaced,
        what_was_sent_just_before_is_still_known,
        local_times_and_digests_hold_over_a_restart_while_the_clocks_change,
        recurring_notices_and_digests_go_on_after_a_restart,
        what_was_only_recorded_stays_so,
        a_move_to_another_zone_holds_and_leaves_fixed_zones_alone,
        an_opt_out_still_holds_for_another_spelling,
    ];

    #[cfg(feature = "disk")]
    let suite = suite.and(
        testkit::tests![|test, url| testkit::block_on(test(url)); a_folder_of_the_first_release_opens_whole]
            .on(testkit::Backend::Disk, testkit::Test::setup()),
    );
    suite.into()
}

/// Opens the place like a new process. The previous queue was dropped, not closed.
async fn open(location: &Location, clock: &ManualClock) -> Opened {
    location.open(Settings::default(), clock).await
}

fn only(channel: Channel) -> Notification {
    Notification::new(ADA).route(Route::all(channel.into()))
}

async fn dead_letters_outlast_a_lower_limit_and_discarded_ones_stay_gone(location: &Location) {
    let clock = noon();
    let before = open(location, &clock).await;
    let both = Notification::new(ADA).route(Route::all(Channels::from(Email).with(Sms)));
    let receipts = before.put(&[only(Email), both.clone(), both], &[]).await.unwrap();
    let [one, two, three] = [0, 1, 2].map(|index| receipts[index].id);
    for channel in [Email, Sms] {
        for message in take(&before, channel).await {
            settle(&before, &message, Verdict::Dead("refused".into())).await;
        }
    }
    assert_eq!(before.discard(&[(one, Email), (two, Email)]).await.unwrap(), 2);
    drop(before);

    let settings = Settings {
        dead_letters: 1,
        ..Settings::default()
    };
    let after = location.open(settings, &clock).await;
    let letters = after.dead_letters(None, 9).await.unwrap();
    let letters: Vec<_> = letters.iter().map(|letter| (letter.id, letter.channel)).collect();
    assert_eq!(letters, [(three, Sms), (three, Email), (two, Sms)]);
    for id in [one, two] {
        assert_eq!(
            after.status(id).await.unwrap().unwrap().states[Email as usize],
            State::Forgotten
        );
    }
    after.put(&[only(Email)], &[]).await.unwrap_err();
}

async fn resent_letters_take_no_capacity_from_critical_notifications(location: &Location) {
    let clock = noon();
    let settings = Settings {
        capacity: 2,
        ..Settings::default()
    };
    let codes = [only(Push).priority(Priority::Critical)];

    let before = location.open(settings, &clock).await;
    let both = Notification::new(ADA).route(Route::all(Channels::from(Email).with(Sms)));
    let mut letters = Vec::new();

    // The last notification is still in progress when its e-mail is resent.
    for failing in [&[Email, Sms][..], &[Email, Sms], &[Email]] {
        let id = before.put(slice::from_ref(&both), &[]).await.unwrap()[0].id;
        for &channel in failing {
            let messages = take(&before, channel).await;
            settle(&before, &messages[0], Verdict::Dead("refused".into())).await;
            letters.push((id, channel));
        }
    }
    assert_eq!(before.send_again(&letters).await.unwrap(), letters.len());

    before.put(&[only(Push)], &[]).await.unwrap_err();
    before.put(&codes, &[]).await.unwrap();
    drop(before);

    let after = location.open(settings, &clock).await;
    after.put(&codes, &[]).await.unwrap();
    after.put(&codes, &[]).await.unwrap_err();

    // The letters take their allowance with them.
    for channel in [Email, Sms] {
        for message in take(&after, channel).await {
            settle(&after, &message, Verdict::Sent).await;
        }
    }
    assert_eq!(after.counts().await.unwrap().open, 2);
    after.put(&codes, &[]).await.unwrap_err();
}

async fn a_standby_reads_a_value_without_taking_the_queue(location: &Location) {
    assert_eq!(location.peek("channels").await, None);

    let owner = open(location, &noon()).await;
    assert_eq!(location.peek("channels").await, None);
    for value in [&b""[..], b"sms"] {
        owner.set("channels", value).await.unwrap();
        // Kafka shows a write to others shortly after it has confirmed it, and before it accepts the next one.
        owner.put(&[only(Email)], &[]).await.unwrap();
        assert_eq!(location.peek("channels").await.as_deref(), Some(value));
    }
    owner.put(&[only(Email)], &[]).await.unwrap();
}

async fn nothing_is_lost_and_only_what_was_with_a_worker_is_repeated_and_marked(location: &Location) {
    let clock = noon();
    let before = open(location, &clock).await;
    let hello = Content::message("Hello", "Ada");
    let receipts = before
        .put(&vec![only(Email).content(hello.clone()); 5], &[])
        .await
        .unwrap();
    let first = before.take(Email, false, 3, None).await.unwrap();

    settle(&before, &first[0], Verdict::Sent).await;

    let retry = Verdict::Retry {
        at: clock.now() + SECOND,
        failed: true,
        doubt: false,
    };

    settle(&before, &first[1], retry).await;
    let holder = format!("are with another process: process {}", std::process::id());
    assert!(location.refusal().await.contains(&holder));
    drop(before);

    let after = open(location, &clock).await;
    let messages = take(&after, Email).await;
    let seen: Vec<_> = messages
        .iter()
        .map(|message| (message.id, message.repeat))
        .collect();
    let id = |location: usize| receipts[location].id;
    assert_eq!(seen.len(), 3);

    for expected in [(id(2), true), (id(3), false), (id(4), false)] {
        assert!(seen.contains(&expected), "{seen:?}");
    }

    assert!(
        messages
            .iter()
            .all(|message| *message.content.as_deref().unwrap() == hello)
    );

    assert_eq!(
        messages.iter().find(|message| message.repeat).unwrap().name(),
        first[2].name()
    );
    clock.advance(SECOND);
    look(&after).await;

    let messages = take(&after, Email).await;
    assert_eq!(
        (messages[0].id, messages[0].attempt, messages[0].repeat),
        (id(1), 2, false)
    );

    // The name of a message is never used again.
    assert!(after.put(&[only(Email)], &[]).await.unwrap()[0].id > id(4));
}

async fn what_became_due_meanwhile_comes_once_and_the_oldest_first(location: &Location) {
    let clock = noon();
    let before = open(location, &clock).await;
    let at = |seconds: u32| Schedule::at(clock.now() + seconds * SECOND);
    let notifications = [9, 3, 6, 40].map(|seconds| only(Push).at(at(seconds)));
    let receipts = before.put(&notifications, &[]).await.unwrap();
    let cancelled = before.put(&[only(Push).at(at(4))], &[]).await.unwrap()[0].id;
    assert_eq!(before.cancel(cancelled).await.unwrap(), Push.into());
    clock.advance(LONG);
    drop(before);

    let after = open(location, &clock).await;
    let ids: Vec<u64> = take(&after, Push)
        .await
        .iter()
        .map(|message| message.id)
        .collect();
    assert_eq!(ids, [receipts[1].id, receipts[2].id, receipts[0].id]);
    look(&after).await;
    assert!(take(&after, Push).await.is_empty());
}

async fn dead_letters_keys_and_people_are_still_known(location: &Location) {
    let clock = noon();
    let categories = || [Category::new("news"), Category::new("offers")];
    let before = open(location, &clock).await;
    let recipients = Recipients::open(categories(), before.store()).await.unwrap();
    let ada = recipients.find_or_add("ada").await.unwrap();
    let bert = recipients.find_or_add("bert").await.unwrap();
    let zone = Zone::named("America/St_Johns").unwrap();

    let profile = Profile {
        email: Some("ada@example.com".into()),
        phone: None,
        push: Some(Subscription {
            endpoint: "https://a".into(),
            p256dh: "b".into(),
            auth: "c".into(),
        }),
        zone,
        quiet: Quiet::new("22:00", "07:30", zone).unwrap(),
    };

    recipients.update(ada, profile.clone()).await.unwrap();
    recipients.opt_out(bert, 1, Channels::from(Sms)).await.unwrap();
    let id = before.put(&[only(Email).key("k")], &[]).await.unwrap()[0].id;

    settle(
        &before,
        &take(&before, Email).await[0],
        Verdict::Dead("552 too large".into()),
    )
    .await;

    assert_eq!(before.secret([1; 32]).await.unwrap(), [1; 32]);
    drop((recipients, before));

    let after = open(location, &clock).await;
    let recipients = Recipients::open(categories(), after.store()).await.unwrap();
    assert_eq!(
        (recipients.find("ada"), recipients.profile(ada)),
        (Some(ada), Some(profile))
    );
    assert_eq!(
        recipients.preferences().quiet(ada).hours(),
        Some(("22:00".to_owned(), "07:30".to_owned()))
    );
    assert!(
        recipients.preferences().has_opted_out(bert, 1, Sms)
            && !recipients.preferences().has_opted_out(bert, 0, Sms)
    );
    assert_eq!(recipients.find_or_add("cora").await.unwrap().0, 2);

    let retry = after.put(&[only(Email).key("k")], &[]).await.unwrap()[0];
    assert_eq!((retry.id, retry.known), (id, true));

    let messages = after.dead_letters(None, 9).await.unwrap();
    assert_eq!((messages.len(), &*messages[0].reason), (1, "552 too large"));
    assert_eq!(after.send_again(&[(id, Email)]).await.unwrap(), 1);
    assert_eq!(take(&after, Email).await[0].round, 1);
    assert_eq!(after.secret([2; 32]).await.unwrap(), [1; 32]);
    drop((recipients, after));

    let last = open(location, &clock).await;
    assert!(last.dead_letters(None, 9).await.unwrap().is_empty());
    assert!(take(&last, Email).await[0].repeat);
}

async fn a_key_keeps_its_fingerprint_until_it_expires(location: &Location) {
    let clock = noon();
    let before = open(location, &clock).await;
    before.put(&[only(Email).key("plain")], &[]).await.unwrap();
    for fingerprint in [u64::MAX, 7] {
        let notifications = [only(Email).key("k")];
        before.put(&notifications, &[fingerprint]).await.unwrap();
    }
    drop(before);

    let after = open(location, &clock).await;
    let keys = ["k", "plain", "unknown"].map(Box::from);
    assert_eq!(
        after.fingerprints(&keys).await.unwrap(),
        [Some(u64::MAX), None, None]
    );

    clock.advance(Settings::default().keys_for + SECOND);
    assert_eq!(after.fingerprints(&keys).await.unwrap(), [None; 3]);
}

async fn a_category_keeps_its_index_when_the_list_changes(location: &Location) {
    let clock = noon();
    let before = open(location, &clock).await;
    let categories = ["news", "50% off\n"].map(Category::new);
    drop(
        Recipients::open_by_name(categories, &[], before.store())
            .await
            .unwrap(),
    );
    drop(before);

    let after = open(location, &clock).await;
    let categories = ["billing", "news"].map(Category::new);
    let recipients = Recipients::open_by_name(categories, &[], after.store())
        .await
        .unwrap();
    assert_eq!(
        recipients.categories(),
        ["news", "50% off\n", "billing"].map(Category::new)
    );
}

async fn a_key_has_any_length_and_any_characters(location: &Location) {
    let clock = noon();
    let settings = Settings {
        keys_for: 10 * SECOND,
        ..Settings::default()
    };
    let long = "k".repeat(5_000);

    let keys = [
        format!("{long}1"),
        format!("{long}2"),
        String::new(),
        "a\0b".to_owned(),
    ];

    let notifications = keys.map(|key| only(Email).key(key));
    let known = async |queue: &Opened, notifications: &[Notification]| {
        let receipts = queue.put(notifications, &[]).await.unwrap();
        receipts.iter().map(|receipt| receipt.known).collect::<Vec<_>>()
    };

    let before = location.open(settings, &clock).await;
    assert_eq!(known(&before, &notifications[..1]).await, [false]);
    clock.advance(5 * SECOND);
    assert_eq!(known(&before, &notifications).await, [true, false, false, false]);
    drop(before);

    let after = location.open(settings, &clock).await;
    assert_eq!(known(&after, &notifications).await, [true; 4]);
    clock.advance(7 * SECOND);
    assert_eq!(known(&after, &[only(Email).key("another")]).await, [false]);
    drop(after);

    let last = location.open(settings, &clock).await;
    assert_eq!(known(&last, &notifications[1..]).await, [true; 3]);
    assert_eq!(known(&last, &notifications[..1]).await, [false], "it is too old");
}

async fn a_notice_that_was_replaced_stays_replaced(location: &Location) {
    let clock = noon();
    let before = open(location, &clock).await;
    let at = |seconds: u32| Schedule::at(clock.now() + seconds * SECOND);

    let id = before
        .put(&[only(Email).at(at(5)).content(Content::message("", "old"))], &[])
        .await
        .unwrap()[0]
        .id;

    let new = only(Sms).at(at(9)).content(Content::message("", "new"));
    assert!(before.replace(id, &new).await.unwrap());
    clock.advance(10 * SECOND);
    drop(before);

    let after = open(location, &clock).await;
    assert!(take(&after, Email).await.is_empty());

    let messages = take(&after, Sms).await;
    assert_eq!(
        (
            messages[0].id,
            messages[0].content.as_ref().unwrap().field("text")
        ),
        (id, Some("new"))
    );
}

async fn what_was_sent_just_before_is_still_known(location: &Location) {
    let clock = noon();
    let settings = Settings {
        remembered: 2,
        ..Settings::default()
    };

    let before = location.open(settings, &clock).await;
    let ids: Vec<u64> = before
        .put(&vec![only(Email); 4], &[])
        .await
        .unwrap()
        .iter()
        .map(|new| new.id)
        .collect();

    for message in before.take(Email, false, 3, None).await.unwrap() {
        settle(&before, &message, Verdict::Sent).await;
    }

    // This message may have been sent, too.
    assert_eq!(take(&before, Email).await.len(), 1);
    drop(before);

    for _ in 0..2 {
        let after = location.open(settings, &clock).await;
        assert_eq!(after.status(ids[0]).await.unwrap(), None, "there is room for two");

        for (id, state, attempts) in [
            (ids[1], State::Sent, 1),
            (ids[2], State::Sent, 1),
            (ids[3], State::Queued, 0),
        ] {
            let status = after.status(id).await.unwrap().unwrap();
            assert_eq!((status.states[0], status.attempts[0]), (state, attempts));
        }
    }
}

async fn local_times_and_digests_hold_over_a_restart_while_the_clocks_change(location: &Location) {
    const HOUR: Duration = Duration::from_hours(1);

    let berlin = Zone::named("Europe/Berlin").unwrap();
    // At noon, UTC. On the next day, the clocks of Berlin skip from 2 to 3, and show 9 at 7, UTC.
    let saturday = Schedule::parse("2027-03-27T12:00:00Z", Zone::UTC).unwrap().time();
    let clock = ManualClock::at(saturday);
    let before = open(location, &clock).await;
    let daily = Schedule::recurring("daily 09:00".parse().unwrap(), berlin, saturday).unwrap();
    let skipped = Schedule::parse("2027-03-28T02:30", berlin).unwrap();

    let notifications = [
        only(Sms).at(daily),
        only(Push).at(skipped),
        only(Email)
            .at(Schedule::digest(24 * HOUR))
            .content(Content::message("one", "...")),
    ];

    before.put(&notifications, &[]).await.unwrap();
    drop(before);

    let after = open(location, &clock).await;
    for (minutes, channel) in [(810, Push), (19 * 60, Sms), (24 * 60, Email), (43 * 60, Sms)] {
        clock.set(saturday + Duration::from_secs(minutes * 60 - 1));
        look(&after).await;
        assert!(
            take(&after, channel).await.is_empty(),
            "{channel} comes too early"
        );
        clock.advance(SECOND);
        look(&after).await;

        let messages = take(&after, channel).await;
        assert_eq!(messages.len(), 1, "{channel} after {minutes} minutes");
        settle(&after, &messages[0], Verdict::Sent).await;
    }
}

async fn recurring_notices_and_digests_go_on_after_a_restart(location: &Location) {
    const HOUR: Duration = Duration::from_hours(1);

    let clock = noon();
    let before = open(location, &clock).await;
    let recurrence: Recurrence = "every 2h".parse().unwrap();
    let every = Schedule::recurring(recurrence, Zone::UTC, clock.now() + HOUR).unwrap();
    let repeated = only(Sms).at(every).content(Content::message("", "again"));

    let digest = |text| {
        only(Email)
            .at(Schedule::digest(HOUR))
            .content(Content::message(text, "..."))
    };

    let ids: Vec<u64> = before
        .put(&[repeated, digest("one"), digest("two")], &[])
        .await
        .unwrap()
        .iter()
        .map(|new| new.id)
        .collect();

    drop(before);

    let after = open(location, &clock).await;
    let last = after.put(&[digest("three")], &[]).await.unwrap()[0].id;
    clock.advance(HOUR);
    look(&after).await;

    // The copy and the digest are made, and no worker has them yet.
    drop(after);
    let after = open(location, &clock).await;
    look(&after).await;

    let copies = take(&after, Sms).await;
    let digests = take(&after, Email).await;
    assert_eq!((copies.len(), digests.len()), (1, 1));
    assert_eq!(
        digests[0].content.as_ref().unwrap().field("subject"),
        Some("one (+2)")
    );
    settle(&after, &copies[0], Verdict::Sent).await;
    drop(after);

    // A worker had the digest.
    let after = open(location, &clock).await;
    look(&after).await;
    let retry = take(&after, Email).await;
    assert_eq!(
        (retry.len(), retry[0].repeat, retry[0].name()),
        (1, true, digests[0].name())
    );
    assert_eq!(retry[0].content, digests[0].content);
    settle(&after, &retry[0], Verdict::Sent).await;

    for id in [ids[1], ids[2], last] {
        assert_eq!(
            after.status(id).await.unwrap().unwrap().states[Email as usize],
            State::Sent
        );
    }

    assert!(take(&after, Sms).await.is_empty());
    let recurring = after.recurring(None, 9).await.unwrap();
    assert_eq!(
        (recurring.len(), recurring[0].id, recurring[0].recurrence),
        (1, ids[0], recurrence)
    );
    clock.advance(2 * HOUR);
    look(&after).await;

    let next = take(&after, Sms).await;
    assert!(next.len() == 1 && next[0].id != copies[0].id && next[0].content == copies[0].content);
}

async fn what_was_only_recorded_stays_so(location: &Location) {
    let clock = noon();
    let before = open(location, &clock).await;
    let id = before.put(&[Notification::new(ADA)], &[]).await.unwrap()[0].id;

    for channel in [Email, Sms, Push] {
        let handle = take(&before, channel).await[0].handle;
        let settled = vec![Settled {
            handle,
            channel,
            verdict: Verdict::Sent,
        }];
        let settling = if channel == Sms {
            before.settle(settled, ProviderKind::Sending)
        } else {
            before.settle(settled, ProviderKind::Recording)
        };
        settling.await.unwrap();
    }
    drop(before);

    let after = open(location, &clock).await;
    assert_eq!(
        after.status(id).await.unwrap().unwrap().was_recorded,
        [Some(true), Some(false), Some(true)]
    );
}

async fn a_move_to_another_zone_holds_and_leaves_fixed_zones_alone(location: &Location) {
    let clock = noon();
    let [tokyo, lima] = ["Asia/Tokyo", "America/Lima"].map(|name| Zone::named(name).unwrap());
    let fixed = Schedule::recurring("daily 09:00".parse().unwrap(), Zone::UTC, clock.now()).unwrap();
    let following = fixed.clone().following_recipient();

    let queue = open(location, &clock).await;
    queue
        .put(&[only(Sms).at(fixed.clone()), only(Sms).at(following)], &[])
        .await
        .unwrap();
    drop(queue);

    for (old, new) in [(Zone::UTC, tokyo), (tokyo, lima)] {
        open(location, &clock)
            .await
            .change_zone(ADA, old, new)
            .await
            .unwrap();
    }

    let listed = open(location, &clock).await.recurring(None, 9).await.unwrap();
    let listed: Vec<_> = listed.iter().map(|one| (one.zone, one.next)).collect();
    assert_eq!(
        listed,
        [
            (Zone::UTC, fixed.time()),
            (lima, fixed.time() + 5 * 3_600 * SECOND)
        ]
    );
}

async fn an_opt_out_still_holds_for_another_spelling(location: &Location) {
    let queue = open(location, &noon()).await;
    let before = Recipients::open([Category::new("news")], queue.store())
        .await
        .unwrap();
    let lower = before.find_or_add("ada@x.example").await.unwrap();
    let upper = before.find_or_add("Ada@X.example").await.unwrap();
    before.opt_out(lower, 0, Email.into()).await.unwrap();

    let after = Recipients::open([Category::new("news")], queue.store())
        .await
        .unwrap();
    assert!(after.has_opted_out(upper, 0, Email) && !after.has_opted_out(upper, 0, Sms));
}

/// The tables of the first release, with a notification that has failed once.
#[cfg(feature = "disk")]
const FIRST: &str = "
    CREATE TABLE notification_queue (
        id INTEGER PRIMARY KEY AUTOINCREMENT, version INTEGER NOT NULL, tenant INTEGER NOT NULL,
        person INTEGER NOT NULL, category INTEGER NOT NULL, priority INTEGER NOT NULL, route INTEGER NOT NULL,
        at INTEGER NOT NULL, expires INTEGER NOT NULL, wall TEXT, zone TEXT, legs BLOB NOT NULL, content BLOB
    ) STRICT;
    CREATE TABLE notification_dead (
        id INTEGER NOT NULL, channel INTEGER NOT NULL, at INTEGER NOT NULL, why TEXT NOT NULL,
        PRIMARY KEY (id, channel)
    ) STRICT, WITHOUT ROWID;
    CREATE TABLE notification_keys (key TEXT PRIMARY KEY, id INTEGER NOT NULL, at INTEGER NOT NULL) STRICT, WITHOUT ROWID;
    CREATE INDEX notification_keys_at ON notification_keys (at);
    CREATE TABLE notification_people (
        person INTEGER PRIMARY KEY, name TEXT NOT NULL UNIQUE, choices INTEGER NOT NULL, zone TEXT NOT NULL, quiet TEXT,
        email TEXT, phone TEXT, endpoint TEXT, p256dh TEXT, auth TEXT
    ) STRICT;
    CREATE TABLE notification_secret (secret BLOB NOT NULL) STRICT;
    INSERT INTO notification_queue VALUES (7, 2, 0, 0, 0, 2, 1, 0, 9000000000000000000, NULL, NULL,
        x'040100000000000000000000000000000000000000000000000000000000000000000000',
        x'010000006d0400000074657874020000004869');
    INSERT INTO notification_queue VALUES (8, 0, 0, 0, 0, 2, 1, 1, 9000000000000000000, NULL, NULL,
        x'010000000000000000000000000000000000000000000000000000000000000000000000', NULL);
";

#[cfg(feature = "disk")]
async fn a_folder_of_the_first_release_opens_whole(url: &str) {
    let clock = noon();
    let location = Location::new(url);
    let Location::Folder(scratch) = &location else {
        panic!("no directory")
    };

    let folder = backends::Disk::open(scratch.path()).await.unwrap();
    folder.migrate("notification", &[FIRST]).await.unwrap();
    folder.close().await;

    for _ in 0..2 {
        let queue = open(&location, &clock).await;
        look(&queue).await;
        let mut messages = take(&queue, Email).await;
        messages.sort_unstable_by_key(|message| message.id);

        let seen: Vec<_> = messages
            .iter()
            .map(|message| (message.id, message.content.as_deref()))
            .collect();
        let content = Content {
            template: "m".into(),
            fields: vec![("text".into(), "Hi".into())],
        };

        assert_eq!(seen, [(7, Some(&content)), (8, None)]);
        assert_eq!(messages[0].attempt, 2, "one has failed");
    }
}
