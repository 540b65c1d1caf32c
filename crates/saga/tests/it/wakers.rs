//! A saga that runs in the task of its caller wakes the task that polled it last.

#[path = "../../../backends/tests/shared/tasks.rs"]
mod tasks;

use std::{future::pending, pin::pin, time::Duration};

use saga::{Call, Engine, HandlerResult, Memory, Saga, Step, TokioClock, branch, nothing, parallel};
use tasks::{assert_wakes_after_move, pass};

const SECOND: Duration = Duration::from_secs(1);

async fn slow(_: &mut u64, _: &Call<()>) -> HandlerResult {
    pass(SECOND).await;
    Ok(())
}

async fn hangs(_: &mut u64, _: &Call<()>) -> HandlerResult {
    pending().await
}

fn engine(step: Step<u64, ()>, lease: Duration) -> Engine<u64, (), Memory> {
    let builder = Engine::builder(Saga::new([step]), (), Memory::new());
    builder.clock(TokioClock::new()).lease(lease).build().unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_saga_that_has_moved_to_another_task_is_woken_by_its_steps_and_their_timeouts() {
    let steps = [
        Step::new("slow", slow),
        Step::new("hangs", hangs).timeout(SECOND),
        parallel([
            branch(nothing, [Step::new("a", slow)]),
            branch(nothing, [Step::new("b", slow)]),
        ]),
    ];

    for step in steps {
        let engine = engine(step, 3_600 * SECOND);
        assert_wakes_after_move(pin!(engine.execute(1_u64, 0)), pass(SECOND)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_saga_that_has_moved_to_another_task_is_woken_to_renew_its_lease() {
    let engine = engine(Step::new("hangs", hangs).timeout(3_600 * SECOND), SECOND);
    assert_wakes_after_move(pin!(engine.execute(1_u64, 0)), pass(SECOND)).await;
}
