//! Subscriptions and publishers wake the task that polled them last.

// A broker cannot be made to confirm a message at a given moment, so the test takes its place.
#[cfg(feature = "kafka")]
#[expect(dead_code, reason = "only the wait for a report is tested")]
#[path = "../../src/kafka/in_flight.rs"]
mod in_flight;
#[path = "../../../backends/tests/shared/tasks.rs"]
mod tasks;

use std::{
    future::poll_fn,
    pin::{Pin, pin},
};

use futures_core::Stream;
use pubsub::{Bus, Memory, Message, Options};
use tasks::assert_wakes_after_move;

#[tokio::test(start_paused = true)]
async fn a_stream_of_events_is_woken_after_it_has_moved_to_another_task() {
    for options in [Options::new(), Options::new().group("g")] {
        let bus = Memory::new();
        let mut events = bus.subscribe(&"a".parse().unwrap(), options).await.unwrap();

        let next = poll_fn(|context| Pin::new(&mut events).poll_next(context));
        let publish = bus.publish(Message::new(&"a".parse().unwrap(), ""));
        assert_wakes_after_move(pin!(next), publish).await;
    }
}

#[cfg(feature = "kafka")]
#[tokio::test(start_paused = true)]
async fn a_publisher_that_has_moved_to_another_task_is_woken_by_its_delivery_report() {
    let in_flight = in_flight::InFlight::new(1);
    let mut report = pin!(in_flight.reserve(1).await.unwrap());
    let ticket = report.ticket(0);

    assert_wakes_after_move(report.as_mut(), async { in_flight.report(ticket, None) }).await;
    assert!(report.await.is_empty());
}
