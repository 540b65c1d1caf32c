//! The behaviour that all queues share.

use std::{sync::Arc, time::Duration};

use clock::{Clock, ManualClock, Time};
use notification::{
    Channel,
    Channel::{Email, Push, Sms},
    Channels, Content, DropReason, Notification, Priority, Queue, RecipientId, Recurrence, Route, Schedule,
    Settings, State, Verdict, Zone,
};
use testkit::{Backend, Suite, Test, Trials, block_on, tests};

use super::world::{ADA, LONG, SECOND, look, noon, settle, take};

const HOUR: Duration = Duration::from_hours(1);
const DAY: Duration = Duration::from_hours(24);

/// Runs a case on the queue in memory, and in each place where one outlives its process.
macro_rules! cases {
    ($(async fn $name:ident($queue:ident, $clock:ident) $(with $settings:expr)? => $case:block)+) => {
        $(async fn $name($queue: &Queue, $clock: &ManualClock) $case)+

        /// The settings of the case with this name.
        fn settings(name: &str) -> Settings {
            $($(if name == stringify!($name) {
                return $settings;
            })?)+
            Settings::default()
        }

        mod in_memory {
            use super::*;

            $(async fn $name() {
                let clock = noon();
                super::$name(&Queue::in_memory(settings(stringify!($name)), Arc::new(clock.clone())), &clock).await;
            })+

            pub(super) fn suite() -> Suite<Test> {
                tests![|test, _| block_on(test()); $($name),+].on(Backend::Memory, Test::setup())
            }
        }

        #[cfg(any(feature = "disk", feature = "redis", feature = "kafka", feature = "postgres"))]
        mod in_locations {
            use super::*;
            use crate::locations::{Location, on_each_location};

            $(async fn $name(location: &Location) {
                let clock = noon();
                let opened = location.open(settings(stringify!($name)), &clock).await;
                Box::pin(super::$name(&*opened, &clock)).await;
            })+

            pub(super) fn suite() -> Suite<Test> {
                on_each_location![true; $($name),+]
            }
        }
    };
}

pub(crate) fn trials() -> Trials {
    let large = tests![|test, _| block_on(test());
        a_hundred_thousand_reminders_due_in_one_second_all_leave,
        large_dead_letters_stay_and_fill_the_queue_by_their_size,
    ];
    let suite = in_memory::suite().and(large.on(Backend::Memory, Test::setup()));
    #[cfg(any(feature = "disk", feature = "redis", feature = "kafka", feature = "postgres"))]
    let suite = suite.and(in_locations::suite());
    suite.into()
}

fn only(channel: Channel) -> Notification {
    Notification::new(ADA).route(Route::all(channel.into()))
}

async fn put(queue: &Queue, notification: Notification) -> u64 {
    queue.put(&[notification], &[]).await.unwrap()[0].id
}

async fn state(queue: &Queue, id: u64) -> [State; 3] {
    queue.status(id).await.unwrap().unwrap().states
}

const SENT: Verdict = Verdict::Sent;

fn dead() -> Verdict {
    Verdict::Dead("refused".into())
}

/// Makes dead letters of these mails, and returns their ids and channels.
async fn give_up(queue: &Queue, mails: &[Notification]) -> Vec<(u64, Channel)> {
    let receipts = queue.put(mails, &[]).await.unwrap();
    while let batch @ [_, ..] = &take(queue, Email).await[..] {
        for message in batch {
            settle(queue, message, dead()).await;
        }
    }
    receipts.iter().map(|receipt| (receipt.id, Email)).collect()
}

fn again(clock: &ManualClock, after: Duration) -> Verdict {
    Verdict::Retry {
        at: clock.now() + after,
        failed: true,
        doubt: false,
    }
}

cases! {
    async fn a_mixed_batch_goes_by_the_priority_of_each(queue, _clock) => {
        let notifications = [Priority::Low, Priority::Critical, Priority::Normal, Priority::Critical, Priority::High];
        queue.put(&notifications.map(|priority| only(Email).priority(priority)), &[]).await.unwrap();
        let mut order = Vec::new();
        for _ in 0..4 {
            order.extend(take(queue, Email).await.iter().map(|message| message.priority));
        }
        assert_eq!(order, [Priority::Critical, Priority::Critical, Priority::High, Priority::Normal, Priority::Low]);
    }

    async fn a_retry_on_one_channel_repeats_nothing_on_another(queue, clock) => {
        let id = put(queue, Notification::new(ADA)).await;
        settle(queue, &take(queue, Email).await[0], SENT).await;
        settle(queue, &take(queue, Push).await[0], SENT).await;
        settle(queue, &take(queue, Sms).await[0], again(clock, SECOND)).await;
        assert_eq!(state(queue, id).await, [State::Sent, State::Waiting, State::Sent]);
        clock.advance(SECOND);
        look(queue).await;
        assert!(take(queue, Email).await.is_empty() && take(queue, Push).await.is_empty());
        let messages = take(queue, Sms).await;
        assert_eq!((messages[0].attempt, messages[0].repeat), (2, false));
        settle(queue, &messages[0], SENT).await;
        assert_eq!(state(queue, id).await, [State::Sent; 3]);
        assert_eq!(queue.counts().await.unwrap().open, 0);
    }

    async fn the_first_channel_that_succeeds_ends_the_others(queue, clock) => {
        let id = put(queue, Notification::new(ADA).route(Route::first(&[Push, Sms, Email], 10 * SECOND))).await;
        // One fails for good: the next is tried at once.
        assert!(take(queue, Sms).await.is_empty());
        settle(queue, &take(queue, Push).await[0], dead()).await;
        let sms = take(queue, Sms).await;
        assert!(sms.len() == 1 && take(queue, Email).await.is_empty());
        // One takes long: the next is tried, too.
        clock.advance(10 * SECOND);
        look(queue).await;
        settle(queue, &take(queue, Email).await[0], SENT).await;
        // The slow one is not tried again, whatever becomes of it.
        settle(queue, &sms[0], again(clock, SECOND)).await;
        assert_eq!(state(queue, id).await, [State::Sent, State::Cancelled, State::Dead]);
        clock.advance(LONG);
        look(queue).await;
        assert!(take(queue, Sms).await.is_empty());
    }

    async fn what_is_cancelled_in_time_never_leaves(queue, clock) => {
        let later = Schedule::at(clock.now() + SECOND);
        let scheduled = put(queue, Notification::new(ADA).at(later)).await;
        let queued = put(queue, only(Email)).await;
        for (id, channels) in [(scheduled, Channels::ALL), (queued, Email.into())] {
            assert_eq!(queue.cancel(id).await.unwrap(), channels);
            assert_eq!(queue.cancel(id).await.unwrap(), Channels::NONE);
        }
        clock.advance(LONG);
        look(queue).await;
        for channel in Channel::ALL {
            assert!(take(queue, channel).await.is_empty());
        }
        assert_eq!(queue.counts().await.unwrap().open, 0);
    }

    async fn a_late_cancellation_stops_the_remaining_channels(queue, clock) => {
        let id = put(queue, Notification::new(ADA)).await;
        let email = take(queue, Email).await;
        let sms = take(queue, Sms).await;
        assert_eq!(queue.cancel(id).await.unwrap(), Push.into());
        settle(queue, &email[0], SENT).await;
        settle(queue, &sms[0], again(clock, SECOND)).await;
        assert_eq!(state(queue, id).await, [State::Sent, State::Cancelled, State::Cancelled]);
    }

    async fn a_notice_is_replaced_only_before_it_leaves(queue, clock) => {
        let at = |seconds: u32| Schedule::at(clock.now() + seconds * SECOND);
        let id = put(queue, only(Email).at(at(5)).content(Content::message("", "old"))).await;
        let new = only(Email).at(at(9)).content(Content::message("", "new"));
        assert!(queue.replace(id, &new).await.unwrap());
        clock.advance(5 * SECOND);
        look(queue).await;
        assert!(take(queue, Email).await.is_empty());
        clock.advance(4 * SECOND);
        look(queue).await;
        let messages = take(queue, Email).await;
        assert_eq!((messages.len(), messages[0].id), (1, id));
        assert_eq!(messages[0].content.as_ref().unwrap().field("text"), Some("new"));
        assert!(!queue.replace(id, &new).await.unwrap() && !queue.replace(id + 99, &new).await.unwrap());
    }

    async fn the_same_key_is_the_same_notice(queue, clock) with Settings { keys_for: LONG, ..Settings::default() } => {
        let first = queue.put(&[only(Email).key("order 7"), only(Email).key("order 8")], &[]).await.unwrap();
        let again = queue.put(&[only(Email).key("order 8"), only(Email).key("order 9")], &[]).await.unwrap();
        assert_eq!((again[0].id, again[0].known, again[1].known), (first[1].id, true, false));
        assert_eq!(take(queue, Email).await.len(), 3);
        clock.advance(LONG + SECOND);
        assert!(!queue.put(&[only(Email).key("order 8")], &[]).await.unwrap()[0].known);
    }

    async fn a_dead_letter_starts_anew_under_another_name(queue, clock) => {
        let id = put(queue, Notification::new(ADA).within(SECOND)).await;
        settle(queue, &take(queue, Email).await[0], SENT).await;
        settle(queue, &take(queue, Push).await[0], SENT).await;
        let sms = take(queue, Sms).await.remove(0);
        settle(queue, &sms, dead()).await;
        let messages = queue.dead_letters(None, 9).await.unwrap();
        assert_eq!((messages.len(), messages[0].id, messages[0].channel, &*messages[0].reason), (1, id, Sms, "refused"));
        clock.advance(LONG);
        assert_eq!(queue.send_again(&[(id, Sms)]).await.unwrap(), 1);
        assert_eq!(queue.send_again(&[(id, Sms)]).await.unwrap(), 0);
        let new = take(queue, Sms).await.remove(0);
        assert!(new.expires > clock.now() && new.attempt == 1 && new.name() != sms.name());
        settle(queue, &new, SENT).await;
        assert!(take(queue, Email).await.is_empty() && queue.dead_letters(None, 9).await.unwrap().is_empty());
        assert_eq!(state(queue, id).await, [State::Sent; 3]);
    }

    async fn dead_letters_are_paged_and_sent_again_together(queue, _clock) => {
        let mut ids = Vec::new();
        for subject in ["old", "new"] {
            ids.push(put(queue, Notification::new(ADA).content(Content::message(subject, ""))).await);
        }
        for channel in [Email, Sms] {
            for message in take(queue, channel).await {
                settle(queue, &message, dead()).await;
            }
        }

        let first_page = queue.dead_letters(None, 3).await.unwrap();
        let listed: Vec<_> = first_page.iter().map(|letter| (letter.id, letter.channel)).collect();
        assert_eq!(listed, [(ids[1], Sms), (ids[1], Email), (ids[0], Sms)]);
        assert_eq!(first_page[0].content.as_ref().unwrap().field("subject"), Some("new"));

        assert_eq!(queue.send_again(&listed).await.unwrap(), 3);
        assert_eq!((take(queue, Email).await.len(), take(queue, Sms).await.len()), (1, 2));

        // The next page follows a letter that is gone.
        let rest = queue.dead_letters(Some(listed[2]), 3).await.unwrap();
        assert_eq!((rest.len(), rest[0].id, rest[0].channel), (1, ids[0], Email));
        assert!(queue.dead_letters(Some((ids[0], Email)), 3).await.unwrap().is_empty());
    }

    async fn there_is_only_so_much_room(queue, _clock) with Settings { capacity: 4, ..Settings::default() } => {
        // No wait would make room for five.
        let error = queue.put(&vec![only(Email); 5], &[]).await.unwrap_err();
        assert_eq!(error.kind(), backends::ErrorKind::Invalid);
        let four = vec![only(Email); 4];
        queue.put(&four, &[]).await.unwrap();
        let error = queue.put(&four[..1], &[]).await.unwrap_err();
        assert_eq!(error.kind(), backends::ErrorKind::Overloaded);
        let messages = take(queue, Email).await;
        let settling = async {
            for message in &messages {
                settle(queue, message, SENT).await;
            }
        };
        tokio::join!(queue.wait_for_capacity(), settling);
        queue.put(&four, &[]).await.unwrap();
    }

    async fn a_caller_that_needs_more_than_a_quarter_lets_the_workers_make_room(queue, _clock) with Settings { capacity: 4, ..Settings::default() } => {
        let four = vec![only(Email); 4];
        queue.put(&four[..1], &[]).await.unwrap();
        let retrying = async {
            while queue.put(&four, &[]).await.is_err() {
                queue.wait_for_capacity().await;
            }
        };
        let settling = async { settle(queue, &take(queue, Email).await[0], SENT).await };
        tokio::join!(retrying, settling);
        assert_eq!(take(queue, Email).await.len(), 4);
    }

    async fn beyond_their_limit_dead_letters_stay_and_only_critical_notifications_are_accepted(queue, _clock) with Settings { dead_letters: 2, ..Settings::default() } => {
        let critical = only(Email).priority(Priority::Critical);
        give_up(queue, &[only(Email)]).await;
        give_up(queue, &[only(Email), only(Email)]).await;

        for refused in [&[only(Sms)][..], &[critical.clone(), only(Email).priority(Priority::High)]] {
            let error = queue.put(refused, &[]).await.unwrap_err();
            assert_eq!(error.kind(), backends::ErrorKind::Overloaded);
            assert!(error.to_string().contains("3 dead letters"), "{error}");
        }
        queue.put(&[], &[]).await.unwrap();
        give_up(queue, &[critical]).await;

        let counts = queue.counts().await.unwrap();
        assert_eq!((counts.accepted, counts.dead, counts.forgotten, counts.open), (4, 4, 0, 0));
        assert_eq!(queue.dead_letters(None, 9).await.unwrap().len(), 4);
    }

    async fn resending_or_discarding_dead_letters_makes_room(queue, _clock) with Settings { dead_letters: 1, ..Settings::default() } => {
        for is_resent in [false, true] {
            let letters = give_up(queue, &[only(Email)]).await;
            let mut waiting = queue.wait_for_capacity();
            tokio::time::timeout(Duration::from_millis(10), &mut waiting).await.unwrap_err();

            let removing = if is_resent { queue.send_again(&letters) } else { queue.discard(&letters) };
            assert_eq!(removing.await.unwrap(), 1);
            tokio::time::timeout(LONG, waiting).await.unwrap();
        }
        put(queue, only(Email)).await;
    }

    async fn a_discarded_letter_is_not_sent_again_and_leaves_the_other_channels_alone(queue, _clock) => {
        let id = put(queue, Notification::new(ADA)).await;
        for channel in [Email, Sms] {
            settle(queue, &take(queue, channel).await[0], dead()).await;
        }

        assert_eq!(queue.discard(&[(id, Email), (id, Email), (id, Push), (id + 1, Sms)]).await.unwrap(), 1);
        assert_eq!(queue.send_again(&[(id, Email)]).await.unwrap(), 0);
        settle(queue, &take(queue, Push).await[0], SENT).await;
        assert_eq!(state(queue, id).await, [State::Forgotten, State::Dead, State::Sent]);

        assert_eq!(queue.discard(&[(id, Sms)]).await.unwrap(), 1);
        assert_eq!(state(queue, id).await, [State::Forgotten, State::Forgotten, State::Sent]);
        let counts = queue.counts().await.unwrap();
        assert_eq!((counts.dead, counts.forgotten, counts.open), (0, 2, 0));
    }

    async fn what_is_not_sent_is_counted_by_its_reason(queue, _clock) => {
        let id = put(queue, only(Sms)).await;
        settle(queue, &take(queue, Sms).await[0], Verdict::Dropped(DropReason::OptedOut)).await;
        let counts = queue.counts().await.unwrap();
        assert_eq!(counts.dropped[Sms as usize][DropReason::OptedOut as usize], 1);
        assert_eq!(state(queue, id).await[Sms as usize], State::OptedOut);
    }

    async fn a_recurring_notice_sends_a_copy_each_time_until_its_end(queue, clock) => {
        let daily: Recurrence = "daily 15:00".parse().unwrap();
        let at = |days: u32| clock.now() + days * DAY;
        let end = at(4);
        let schedule = Schedule::recurring(daily.until(end), Zone::UTC, clock.now()).unwrap();
        let hello = Content::message("", "Hi");
        let id = put(queue, only(Email).at(schedule).content(hello.clone())).await;
        look(queue).await;
        assert!(take(queue, Email).await.is_empty(), "it is noon");
        let listed = queue.recurring(None, 9).await.unwrap();
        assert_eq!((listed.len(), listed[0].id, listed[0].next), (1, id, clock.now() + 3 * HOUR));
        clock.advance(3 * HOUR);
        look(queue).await;
        let first = take(queue, Email).await;
        assert_eq!((first.len(), first[0].content.as_deref()), (1, Some(&hello)));
        settle(queue, &first[0], SENT).await;
        assert_eq!(state(queue, first[0].id).await[0], State::Sent);
        assert_eq!(state(queue, id).await[0], State::Held);
        // Of several times that were missed, the last one counts.
        clock.advance(2 * DAY + HOUR);
        look(queue).await;
        let second = take(queue, Email).await;
        assert_eq!((second.len(), second[0].queued), (1, Time::ZERO + clock.now().since(Time::ZERO + HOUR)));
        assert!(second[0].id != first[0].id && second[0].id != id);
        settle(queue, &second[0], SENT).await;
        clock.advance(2 * DAY);
        look(queue).await;
        assert!(take(queue, Email).await.len() == 1 && queue.recurring(None, 9).await.unwrap().is_empty());
        assert_eq!(state(queue, id).await[0], State::Expired);
    }

    async fn a_copy_that_is_sent_again_does_not_give_way_to_the_next_one(queue, clock) => {
        let hourly = Schedule::recurring("every 1h".parse().unwrap(), Zone::UTC, clock.now() + HOUR).unwrap();
        put(queue, only(Email).at(hourly)).await;
        clock.advance(HOUR);
        look(queue).await;
        let copy = take(queue, Email).await.remove(0);
        settle(queue, &copy, dead()).await;

        assert_eq!(queue.send_again(&[(copy.id, Email)]).await.unwrap(), 1);
        let postponed = Verdict::Retry { at: clock.now() + 2 * HOUR, failed: false, doubt: false };
        settle(queue, &take(queue, Email).await[0], postponed).await;
        assert_eq!(state(queue, copy.id).await[0], State::Waiting);
    }

    async fn a_recurring_notice_can_be_replaced_and_cancelled(queue, clock) => {
        let every = |text: &str| Schedule::recurring(text.parse().unwrap(), Zone::UTC, clock.now() + HOUR).unwrap();
        let id = put(queue, only(Email).at(every("every 6h"))).await;
        clock.advance(HOUR);
        look(queue).await;
        assert_eq!(take(queue, Email).await.len(), 1);
        assert!(queue.replace(id, &only(Sms).at(every("every 1h"))).await.unwrap());
        clock.advance(6 * HOUR);
        look(queue).await;
        assert!(take(queue, Email).await.is_empty() && take(queue, Sms).await.len() == 1);
        assert_eq!(queue.cancel(id).await.unwrap(), Sms.into());
        clock.advance(DAY);
        look(queue).await;
        assert!(take(queue, Sms).await.is_empty() && queue.recurring(None, 9).await.unwrap().is_empty());
    }

    async fn a_digest_is_one_message_with_all_that_came(queue, clock) => {
        let text = |text: &str| only(Email).at(Schedule::digest(HOUR)).content(Content::message(text, "..."));
        let receipts = queue.put(&[text("one"), text("two")], &[]).await.unwrap();
        let ids: Vec<u64> = receipts.iter().map(|new| new.id).collect();
        let other = Notification { to: RecipientId(7), ..text("other") };
        put(queue, other).await;
        clock.advance(HOUR / 2);
        let cancelled = put(queue, text("cancelled")).await;
        let last = put(queue, text("three")).await;
        assert_eq!(queue.cancel(cancelled).await.unwrap(), Email.into());
        look(queue).await;
        assert!(take(queue, Email).await.is_empty());
        clock.advance(HOUR / 2);
        look(queue).await;
        let mut messages = take(queue, Email).await;
        messages.sort_unstable_by_key(|message| message.to);
        assert_eq!(messages.len(), 2, "one for each recipient");
        let content = messages[0].content.as_deref().unwrap();
        assert_eq!(content.field("subject"), Some("one (+2)"));
        let texts = content.field("text").unwrap();
        let locations: Vec<_> = ["one", "two", "three"].map(|part| texts.find(part)).to_vec();
        assert!(locations[0].is_some() && locations.is_sorted() && !texts.contains("cancelled"), "{texts}");
        assert_eq!(messages[1].content.as_deref().unwrap().field("subject"), Some("other"));
        settle(queue, &messages[0], SENT).await;
        for id in ids.into_iter().chain([last]) {
            assert_eq!(state(queue, id).await, [State::Sent, State::Unasked, State::Unasked]);
        }
        // The next one comes an hour later at the earliest.
        put(queue, text("four")).await;
        clock.advance(HOUR - SECOND);
        look(queue).await;
        assert!(take(queue, Email).await.is_empty());
        clock.advance(SECOND);
        look(queue).await;
        assert_eq!(take(queue, Email).await.len(), 1);
    }

    async fn what_is_too_much_for_one_digest_is_in_the_next(queue, clock) => {
        let long = "x".repeat(150_000);
        let notification = |subject| only(Email).at(Schedule::digest(HOUR)).content(Content::message(subject, &long));
        queue.put(&["one", "two", "three"].map(notification), &[]).await.unwrap();
        for subject in ["one (+1)", "three"] {
            clock.advance(HOUR);
            look(queue).await;
            let messages = take(queue, Email).await;
            assert_eq!((messages.len(), messages[0].content.as_ref().unwrap().field("subject")), (1, Some(subject)));
            settle(queue, &messages[0], SENT).await;
        }
    }

    async fn a_closed_queue_gives_out_nothing_and_takes_what_was_settled(queue, _clock) => {
        let id = put(queue, only(Email)).await;
        let message = take(queue, Email).await.remove(0);
        queue.close();
        assert_eq!(queue.take(Email, false, 1, None).await.unwrap_err().kind(), backends::ErrorKind::Closed);
        assert_eq!(queue.put(&[only(Email)], &[]).await.unwrap_err().kind(), backends::ErrorKind::Closed);
        settle(queue, &message, SENT).await;
        assert_eq!(state(queue, id).await[Email as usize], State::Sent);
    }
}

/// Another notification system stops for good when 8,000 reminders are due at once.
async fn a_hundred_thousand_reminders_due_in_one_second_all_leave() {
    const COUNT: u64 = 100_000;

    let clock = noon();
    let queue = Queue::in_memory(Settings::default(), Arc::new(clock.clone()));
    let start = clock.now();

    for batch_size in 0..COUNT / 1_000 {
        let due = |location: u64| {
            Schedule::at(start + LONG + Duration::from_micros(batch_size * 1_000 + location) * 10)
        };
        let notifications: Vec<Notification> =
            (0..1_000).map(|location| only(Push).at(due(location))).collect();
        queue.put(&notifications, &[]).await.unwrap();
    }

    clock.advance(LONG + SECOND);
    let mut taken = Vec::new();
    let taking = async {
        while taken.len() < COUNT as usize {
            taken.extend(
                queue
                    .take(Push, false, 256, None)
                    .await
                    .unwrap()
                    .into_iter()
                    .map(|message| message.queued),
            );
        }
    };

    tokio::select! {
        () = queue.run_timers() => {}
        taken = tokio::time::timeout(LONG, taking) => taken.unwrap(),
    }
    assert!(taken.is_sorted(), "the oldest come first");
}

async fn large_dead_letters_stay_and_fill_the_queue_by_their_size() {
    let queue = Queue::in_memory(Settings::default(), Arc::new(noon()));
    // The copies share their content.
    let mail = only(Email).content(Content::message("", &"x".repeat(1 << 20)));

    give_up(&queue, &vec![mail.clone(); 1_000]).await;
    let last = give_up(&queue, &vec![mail; 24]).await;
    assert_eq!(queue.counts().await.unwrap().dead, 1_024);
    queue.put(&[only(Email)], &[]).await.unwrap_err();

    queue.discard(&last).await.unwrap();
    put(&queue, only(Email)).await;
}
