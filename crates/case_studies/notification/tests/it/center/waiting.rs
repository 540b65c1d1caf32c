//! Messages that wait for a rate limit or an open circuit. These tests run on a paused clock.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use circuit_breaker::CircuitBreaker;
use clock::{Clock, TokioClock};
use notification::{
    Center, Channel::Email, Guard, Notification, Outcome, Priority, RecipientId, Route, Schedule, State,
    WorkerConfig, Zone,
};
use rate_limiter::{Direct, Limit};

use super::{Closed, only, pass, state};
use crate::world::{ADA, SECOND, Scripted, later, noon, recipients};

#[tokio::test(start_paused = true)]
async fn the_next_permit_goes_to_the_most_urgent_message() {
    for (quota, seconds) in [("30/min burst 1", 2), ("30/min burst 1", 60), ("1/s", 2)] {
        let provider = working();
        let center = start(&provider, vec![limit(quota)]);
        send_newsletter(&center, 100).await;
        pass(seconds * SECOND + SECOND / 2).await;

        // No message was taken in vain, which would have cost a write.
        let counts = center.queue().counts().await.unwrap();
        assert_eq!((counts.sending[0], counts.waiting[0]), (0, 0), "{quota}");

        let before = provider.count();
        let high = center.send(only(Email).priority(Priority::High)).await.unwrap();
        let critical = center
            .send(only(Email).priority(Priority::Critical))
            .await
            .unwrap();
        pass(4 * SECOND).await;
        assert_eq!(ids(&provider)[before..][..2], [critical, high], "{quota}");
    }
}

#[tokio::test(start_paused = true)]
async fn by_default_a_normal_message_passes_a_campaign_that_is_minutes_old() {
    let provider = working();
    let center = start(&provider, vec![limit("2/s burst 1")]);
    send_newsletter(&center, 1_000).await;
    pass(120 * SECOND).await;

    let normal = center.send(only(Email)).await.unwrap();
    pass(2 * SECOND).await;
    assert!(ids(&provider).contains(&normal));
}

#[tokio::test(start_paused = true)]
async fn an_open_circuit_uses_no_permits_and_probes_with_the_most_urgent_message() {
    let provider = working();
    let breaker = open_circuit(10 * SECOND);
    let center = start(&provider, vec![limit("51/day"), breaker.clone()]);
    send_newsletter(&center, 50).await;
    pass(5 * SECOND).await;
    assert!(
        breaker.stats().rejected > 0,
        "alerts and fleets rely on rejections"
    );
    let critical = center
        .send(only(Email).priority(Priority::Critical))
        .await
        .unwrap();

    pass(7 * SECOND).await;
    assert_eq!((ids(&provider)[0], provider.count()), (critical, 51));
}

#[tokio::test(start_paused = true)]
async fn urgent_messages_that_always_fail_do_not_get_every_probe() {
    let provider = Scripted::with(WorkerConfig::default(), |message| match message.priority {
        Priority::Low => Some(Outcome::Sent),
        _ => Some(later()),
    });
    let center = start(&provider, vec![open_circuit(10 * SECOND)]);
    let failing = vec![only(Email).priority(Priority::Critical); 30];
    center.send_all(&failing).await.unwrap();
    let good = center.send(only(Email).priority(Priority::Low)).await.unwrap();

    pass(60 * SECOND).await;
    assert_eq!(ids(&provider).get(1), Some(&good));
}

#[tokio::test(start_paused = true)]
async fn a_new_message_gets_the_next_probe_before_those_that_keep_failing() {
    let provider = Scripted::with(WorkerConfig::default(), |message| {
        Some(if message.to == ADA { Outcome::Sent } else { later() })
    });
    let center = start(&provider, vec![open_circuit(10 * SECOND)]);
    send_newsletter(&center, 30).await;
    pass(405 * SECOND).await;

    let good = center.send(only(Email).priority(Priority::Low)).await.unwrap();
    pass(25 * SECOND).await;
    assert!(ids(&provider).contains(&good));
}

#[tokio::test(start_paused = true)]
async fn a_message_that_failed_in_an_outage_does_not_fall_behind_a_later_campaign() {
    let clock = clock();
    let back_at = clock.now() + 15 * SECOND;
    let provider = Scripted::with(WorkerConfig::default(), move |_| {
        Some(if clock.now() < back_at {
            later()
        } else {
            Outcome::Sent
        })
    });
    let center = start(&provider, vec![open_circuit(10 * SECOND), limit("1/s")]);
    let early = center.send(only(Email).priority(Priority::Low)).await.unwrap();
    pass(15 * SECOND).await;
    assert_eq!(ids(&provider), [early]);

    send_newsletter(&center, 1_000).await;
    pass(100 * SECOND).await;
    assert!(ids(&provider)[1..].contains(&early));
}

#[tokio::test(start_paused = true)]
async fn a_critical_message_does_not_draw_the_backlog_out_of_the_queue_in_an_outage() {
    let center = start(&Scripted::new(|_| Some(later())), vec![open_circuit(10 * SECOND)]);
    send_newsletter(&center, 100).await;
    pass(11 * SECOND).await;
    center
        .send(only(Email).priority(Priority::Critical))
        .await
        .unwrap();

    for _ in 0..120 {
        pass(SECOND).await;
        let counts = center.queue().counts().await.unwrap();
        assert!(counts.sending[0] + counts.waiting[0] <= 3, "{counts:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn close_sends_what_only_waits_for_the_next_permits_in_memory() {
    for (quota, sent) in [("10/s burst 1", 10), ("1/min", 1)] {
        let provider = working();
        let builder = Center::builder(recipients()).clock(Arc::new(clock()));
        let builder = builder.provider(Email, provider.clone(), vec![limit(quota)]);
        let center = builder.start().unwrap();
        send_newsletter(&center, 10).await;
        pass(SECOND / 20).await;

        center.close(30 * SECOND).await;
        assert_eq!(provider.count(), sent, "{quota}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_limit_recovers_when_its_clock_is_set_back() {
    let clock = noon();
    let limit = Direct::with_clock(
        Limit::token_bucket("1/s".parse().unwrap()).unwrap(),
        clock.clone(),
    );
    let provider = working();
    let center = start(&provider, vec![Arc::new(limit)]);
    send_newsletter(&center, 3).await;
    pass(2 * SECOND).await;

    clock.set(clock::Time::ZERO + 1_000 * SECOND);
    pass(2 * SECOND).await;
    clock.advance(SECOND);
    pass(2 * SECOND).await;
    assert_eq!(provider.count(), 2);
}

#[tokio::test(start_paused = true)]
async fn messages_behind_a_limit_end_without_waiting_for_their_turn() {
    let provider = working();
    let center = start(&provider, vec![limit("1/s")]);
    send_newsletter(&center, 100).await;

    let low = only(Email).priority(Priority::Low);
    let cancelled = center.send(low.clone()).await.unwrap();
    let expired = center.send(low.clone().within(SECOND)).await.unwrap();
    let unwanted = center.send(low).await.unwrap();
    pass(5 * SECOND / 2).await;
    assert!(center.queue().cancel(cancelled).await.unwrap().contains(Email));
    center.recipients().opt_out(ADA, 0, Email.into()).await.unwrap();

    pass(2 * SECOND).await;
    assert_eq!(state(&center, expired).await, State::Expired);
    assert_eq!(state(&center, unwanted).await, State::OptedOut);
    assert_eq!(provider.count(), 5);
}

#[tokio::test(start_paused = true)]
async fn a_message_that_waits_for_a_guard_without_an_estimate_can_be_cancelled() {
    let provider = working();
    let guard = Arc::new(Closed::default());
    let builder = Center::builder(recipients()).provider(Email, provider.clone(), vec![guard.clone()]);
    let center = builder.start().unwrap();
    let id = center.send(only(Email)).await.unwrap();
    pass(SECOND).await;

    assert!(center.queue().cancel(id).await.unwrap().contains(Email));
    guard.is_open.store(true, Ordering::SeqCst);
    pass(SECOND).await;
    assert_eq!(provider.count(), 0);
}

#[tokio::test(start_paused = true)]
async fn messages_that_expire_behind_an_open_circuit_become_dead_letters() {
    let center = start(&Scripted::new(|_| Some(later())), vec![open_circuit(10 * SECOND)]);
    center.send(only(Email)).await.unwrap();
    center
        .send_all(&vec![only(Email).within(25 * SECOND); 40])
        .await
        .unwrap();

    pass(27 * SECOND).await;
    let counts = center.queue().counts().await.unwrap();
    assert_eq!((counts.dead, counts.open), (40, 1));
}

#[tokio::test(start_paused = true)]
async fn an_earlier_outage_makes_no_dead_letters() {
    let center = start(&working(), vec![limit("1/min"), open_circuit(SECOND)]);
    center.send(only(Email)).await.unwrap();
    pass(5 * SECOND).await;

    let id = center.send(only(Email).within(SECOND)).await.unwrap();
    pass(3 * SECOND).await;
    assert_eq!(state(&center, id).await, State::Expired);
}

#[tokio::test(start_paused = true)]
async fn messages_that_expire_long_after_an_outage_are_no_dead_letters() {
    let center = start(&working(), vec![limit("1/s"), open_circuit(5 * SECOND)]);
    let mails = vec![only(Email).within(30 * SECOND); 60];
    center.send_all(&mails).await.unwrap();

    pass(40 * SECOND).await;
    let counts = center.queue().counts().await.unwrap();
    assert_eq!((counts.dead, counts.open), (0, 0));
    assert!(counts.sent[0] < 30);
}

#[tokio::test(start_paused = true)]
async fn only_the_last_occurrence_behind_an_open_circuit_is_sent() {
    let provider = working();
    let center = start(&provider, vec![open_circuit(9_000 * SECOND)]);
    let hourly = Schedule::recurring("every 1h".parse().unwrap(), Zone::default(), noon().now()).unwrap();
    center.send(only(Email).at(hourly)).await.unwrap();

    pass(9_010 * SECOND).await;
    assert_eq!(provider.count(), 1);
}

#[tokio::test(start_paused = true)]
async fn occurrences_behind_a_backlog_that_moves_are_all_sent() {
    let provider = working();
    let center = start(&provider, vec![limit("6/min burst 1")]);
    send_newsletter(&center, 20).await;
    let schedule = Schedule::recurring("every 1min".parse().unwrap(), Zone::default(), noon().now()).unwrap();
    let recurring = only(Email).priority(Priority::Low).at(schedule);
    center.send(recurring).await.unwrap();

    // The newsletter takes over three minutes, and the first occurrence is due at once.
    pass(235 * SECOND).await;
    assert_eq!(provider.count(), 20 + 4);
}

fn start(provider: &Arc<Scripted>, guards: Vec<Arc<dyn Guard>>) -> Center {
    let builder = Center::builder(recipients()).clock(Arc::new(clock()));
    builder.provider(Email, provider.clone(), guards).start().unwrap()
}

pub(super) fn clock() -> TokioClock {
    TokioClock::starting_at(noon().now())
}

fn working() -> Arc<Scripted> {
    Scripted::with(WorkerConfig::default(), |_| Some(Outcome::Sent))
}

pub(super) fn limit(quota: &str) -> Arc<dyn Guard> {
    let limit = Limit::token_bucket(quota.parse().unwrap()).unwrap();
    Arc::new(Direct::with_clock(limit, clock()))
}

pub(super) fn open_circuit(open_for: Duration) -> Arc<CircuitBreaker> {
    let builder = CircuitBreaker::builder()
        .consecutive_failures(1)
        .open_for(open_for);
    let breaker = builder.clock(clock()).build().unwrap();
    breaker.call(|| Err::<(), _>("down")).unwrap_err();
    Arc::new(breaker)
}

async fn send_newsletter(center: &Center, count: usize) {
    let mail = Notification::new(RecipientId(1)).route(Route::all(Email.into()));
    center
        .send_all(&vec![mail.priority(Priority::Low); count])
        .await
        .unwrap();
}

fn ids(provider: &Scripted) -> Vec<u64> {
    provider
        .messages
        .lock()
        .unwrap()
        .iter()
        .map(|message| message.id)
        .collect()
}
