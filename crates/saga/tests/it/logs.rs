//! The log messages that explain why an order is not done.

use std::{assert_matches, sync::atomic::Ordering, time::Duration};

use saga::{
    Backoff, Call, Engine, HandlerError, HandlerResult, Memory, Saga, SagaLog as _, Step, TokioClock,
};
use testkit::Log;
use tokio::time::timeout;

use crate::{
    left::{Leaves, act},
    server::Server,
};

async fn reserve(_: &mut String, _: &Call) -> HandlerResult {
    Ok(())
}

async fn fails(_: &mut String, _: &Call) -> HandlerResult {
    Err(HandlerError::transient("the bank is closed"))
}

#[tokio::test(start_paused = true)]
async fn failures_are_logged_with_the_saga_the_step_and_the_reason() {
    let few = Backoff::times(2).first(Duration::from_millis(1));
    let saga = Saga::new([
        Step::new("seat", reserve).undo(fails).retry_undo(few),
        Step::new("pay", fails),
    ]);
    let engine = Engine::new(saga, (), Memory::new()).unwrap();
    let logged = Log::of("saga");
    let ended = engine.execute("order-17", "secret".to_owned()).await;

    assert_matches!(ended, Ok(saga::SagaOutcome::Parked { .. }));
    let lines = logged.events();
    assert_eq!(
        logged.levels(""),
        ["WARN", "ERROR", "WARN", "WARN", "ERROR"],
        "{lines:#?}"
    );

    assert!(
        lines
            .iter()
            .all(|line| line.contains("order-17") && line.contains("the bank is closed"))
    );

    assert!(!lines.iter().any(|line| line.contains("secret")), "{lines:#?}");
    assert!(lines[1].contains("pay") && lines[4].contains("seat") && lines[4].contains("attempt=2"));
}

#[tokio::test(start_paused = true)]
async fn a_saga_that_this_release_cannot_finish_is_a_warning() {
    let log = Memory::new();
    let saga = |name: &'static str| Saga::new([Step::new(name, act)]);
    let old = Engine::new(saga("seat"), (), Leaves::new(log.clone(), 1)).unwrap();
    old.execute("order-17", 1).await.unwrap_err();

    let logged = Log::of("saga");
    let new = Engine::new(saga("pay"), (), log).unwrap();
    assert_eq!(new.take_over().await.unwrap().foreign, 1);

    let lines = logged.events();
    assert_eq!(lines.len(), 1, "{lines:#?}");

    assert!(
        ["WARN", "order-17", "lacks a step"]
            .iter()
            .all(|part| lines[0].contains(part)),
        "{lines:#?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_log_that_cannot_be_searched_is_a_warning_with_the_name_of_the_engine() {
    let log = Memory::new();
    let saga = Saga::new([Step::new("seat", act)]);
    let engine = Engine::builder(saga, (), log.clone())
        .name("orders")
        .build()
        .unwrap();

    log.close().await.unwrap();
    let logged = Log::of("saga");
    timeout(Duration::from_secs(1), engine.watch(Duration::from_secs(60)))
        .await
        .unwrap_err();

    let lines = logged.events();
    assert!(!lines.is_empty());

    assert!(
        lines
            .iter()
            .all(|line| line.contains("WARN") && line.contains("orders")),
        "{lines:#?}"
    );
}

#[tokio::test(start_paused = true)]
async fn an_outage_is_logged_at_its_start_once_a_minute_and_at_its_end() {
    let log = Server::default();
    let builder = Engine::builder(Saga::new([Step::new("seat", act)]), (), log.clone());
    let builder = builder
        .clock(TokioClock::new())
        .retention(Duration::from_hours(24));
    let engine = builder.build().unwrap();
    let second = Duration::from_secs(1);
    let logged = Log::of("saga");

    assert!(engine.execute("before", 1).await.unwrap().is_completed());
    timeout(5 * second, engine.watch(second)).await.unwrap_err();
    assert!(logged.events().is_empty());

    log.is_down.store(true, Ordering::SeqCst);
    for id in 0..100_u64 {
        let engine = engine.clone();
        tokio::spawn(async move { engine.execute(id, 1).await });
    }
    timeout(30 * second, engine.watch(second)).await.unwrap_err();
    assert_eq!(logged.levels("responding"), ["WARN"]);

    timeout(120 * second, engine.watch(second)).await.unwrap_err();
    log.is_down.store(false, Ordering::SeqCst);
    timeout(60 * second, engine.watch(second)).await.unwrap_err();
    assert_eq!(logged.levels("old sagas"), ["WARN", "WARN", "WARN", "INFO"]);
    assert_eq!(logged.levels("responding again"), ["INFO"]);
}

#[cfg(feature = "metrics-0_25")]
#[test]
fn sagas_are_counted_by_outcome_and_name() {
    use saga::SagaOutcome;
    use testkit::{DebugValue, Recorder};

    let few = Backoff::times(1);
    let saga = Saga::new([Step::new("seat", reserve), Step::new("pay", fails).retry(few)]);
    let engine = Engine::builder(saga, (), Memory::new())
        .name("orders")
        .build()
        .unwrap();

    let recorder = Recorder::start();
    testkit::block_on(async {
        for order in ["a", "b"] {
            let ended = engine.execute(order, String::new()).await;
            assert_matches!(ended, Ok(SagaOutcome::Undone { .. }));
        }
    });

    let mut counted: Vec<_> = (recorder.take().0.into_iter())
        .map(|series| {
            (
                series.name().to_owned(),
                series.label_values().join(" "),
                series.value,
            )
        })
        .filter(|(.., value)| *value != DebugValue::Counter(0))
        .collect();

    let ended = counted.pop().unwrap();
    assert_eq!(
        (ended.0.as_str(), ended.1.as_str()),
        ("patterns.saga.ended", "memory execute undone orders")
    );
    assert_eq!((ended.2, counted.len()), (DebugValue::Counter(2), 0));
}

#[cfg(feature = "metrics-0_25")]
#[tokio::test(start_paused = true)]
async fn a_saga_is_counted_once_whatever_its_callers_do() {
    use saga::Operator;
    use testkit::Recorder;

    let recorder = Recorder::start();
    let metrics = || {
        let lines = recorder.take().0.into_iter().map(|series| {
            assert!(series.has_help, "{series:?} has no help text");
            format!(
                "{} {} {}",
                series.name(),
                series.label_values().join(" "),
                series.number()
            )
        });
        lines.collect::<Vec<_>>()
    };
    let assert_has = |metrics: &[String], line: &str| {
        let line = format!("patterns.saga.{line}");
        assert!(metrics.contains(&line), "{line} is not in {metrics:#?}");
    };

    let seat = Step::new("seat", reserve)
        .undo(fails)
        .retry_undo(Backoff::STANDARD);
    let engine = Engine::builder(Saga::new([seat, Step::new("pay", fails)]), (), Memory::new())
        .name("orders")
        .build()
        .unwrap();
    let at_start = metrics();
    assert_has(&at_start, "ended memory execute parked orders 0");
    assert_has(&at_start, "ended memory recover unavailable orders 0");
    assert_has(&at_start, "troubles memory lost orders 0");

    // The first caller leaves, and the second gets the stored outcome.
    let second = Duration::from_secs(1);
    for id in ["a", "b"] {
        timeout(second, engine.execute(id, String::new()))
            .await
            .unwrap_err();
        engine.outcome(id, 60 * second).await.unwrap();
        assert!(!engine.execute(id, String::new()).await.unwrap().is_completed());
    }

    timeout(second, engine.watch(second)).await.unwrap_err();
    let parked = metrics();
    assert_has(&parked, "ended memory execute parked orders 2");
    assert_has(&parked, "parked_now memory orders 2");

    let operator = Operator::new(engine.log().clone());
    operator.resolve(&"a".into(), "seat", "by hand").await.unwrap();
    timeout(second, engine.watch(second)).await.unwrap_err();
    assert_has(&metrics(), "parked_now memory orders 1");

    // More sagas are parked than one interval lists.
    for id in 0..1_200_u64 {
        let engine = engine.clone();
        tokio::spawn(async move { engine.execute(id, String::new()).await });
    }
    tokio::time::sleep(60 * second).await;
    timeout(3 * second, engine.watch(2 * second)).await.unwrap_err();
    assert_has(&metrics(), "parked_now memory orders 1201");
}

#[cfg(feature = "metrics-0_25")]
#[tokio::test(start_paused = true)]
async fn one_watch_loads_each_parked_saga_once_and_lowers_the_gauge_when_one_is_resolved() {
    use saga::{Forward, Operator};
    use testkit::{DebugValue, Recorder};

    let recorder = Recorder::start();
    let parked_now = || values_of(&recorder, "patterns.saga.parked_now", "server");

    // Only sagas that were taken over are loaded, because another version may have parked them.
    let log = Server::default();
    let saga = Saga::new([]).pivot([Forward::new("ship", fails).retry(Backoff::ONCE)]);
    let dying = Engine::new(saga.clone(), (), Leaves::new(log.clone(), 1)).unwrap();
    for id in ["a", "b"] {
        dying.execute(id, String::new()).await.unwrap_err();
    }
    let engine = Engine::new(saga, (), log.clone()).unwrap();
    assert_eq!(engine.take_over().await.unwrap().parked, 2);

    let interval = Duration::from_secs(1);
    let mut watch = std::pin::pin!(engine.watch(interval));
    log.loads.store(0, Ordering::SeqCst);
    timeout(5 * interval, &mut watch).await.unwrap_err();
    assert_eq!(log.loads.load(Ordering::SeqCst), 2);
    assert_eq!(parked_now(), [DebugValue::Gauge(2.0.into())]);

    Operator::new(log)
        .resolve(&"a".into(), "ship", "by hand")
        .await
        .unwrap();
    timeout(2 * interval, &mut watch).await.unwrap_err();
    assert_eq!(parked_now(), [DebugValue::Gauge(1.0.into())]);
}

#[cfg(feature = "metrics-0_25")]
#[tokio::test(start_paused = true)]
async fn a_saga_that_cannot_start_is_a_loss_only_if_its_caller_has_left() {
    use testkit::{DebugValue, Recorder};

    let minute = Duration::from_secs(60);
    for (can_start, patience, losses) in [
        (false, minute / 60, 1),
        (false, minute, 0),
        (true, minute / 60, 0),
    ] {
        let recorder = Recorder::start();
        let logged = Log::of("saga");

        let log = Server::default();
        log.refuses_sagas.store(!can_start, Ordering::SeqCst);
        log.is_down.store(true, Ordering::SeqCst);
        let engine = Engine::new(Saga::new([Step::new("seat", act)]), (), log).unwrap();

        let result = timeout(patience, engine.execute("order-17", 1)).await;
        assert_eq!(result.is_ok(), patience == minute);
        tokio::time::sleep(minute).await;

        let lines = logged.events();
        let is_loss = |line: &&String| {
            ["ERROR", "may not have started", "order-17"]
                .iter()
                .all(|part| line.contains(part))
        };
        assert_eq!(lines.iter().filter(is_loss).count(), losses, "{lines:#?}");
        assert_eq!(
            values_of(&recorder, "patterns.saga.troubles", "lost"),
            [DebugValue::Counter(losses as u64)]
        );
    }
}

/// The values of the series of this metric that have a label with the value `label`.
#[cfg(feature = "metrics-0_25")]
fn values_of(recorder: &testkit::Recorder, name: &str, label: &str) -> Vec<testkit::DebugValue> {
    (recorder.take().0.into_iter())
        .filter(|series| series.name() == name && series.has(label))
        .map(|series| series.value)
        .collect()
}

#[tokio::test(start_paused = true)]
async fn a_saga_keeps_its_span_after_its_caller_has_left() {
    use tracing::{Instrument as _, Level, Span};

    async fn note_span(spans: &mut Vec<String>, _: &Call) -> HandlerResult {
        tokio::time::sleep(Duration::from_secs(2)).await;
        spans.extend(Span::current().metadata().map(|span| span.name().to_owned()));
        Ok(())
    }

    for (level, span) in [(Level::DEBUG, "patterns.saga.execute"), (Level::INFO, "request")] {
        let _log = Log::at(level);
        let engine = Engine::new(Saga::new([Step::new("a", note_span)]), (), Memory::new()).unwrap();

        let request = timeout(Duration::from_secs(1), engine.execute("x", Vec::new()));
        request
            .instrument(tracing::info_span!("request"))
            .await
            .unwrap_err();

        let outcome = engine.outcome("x", Duration::from_secs(60)).await.unwrap();
        assert_eq!(outcome.unwrap().value(), &[span]);
    }
}
