//! Ends the process between any two operations, in memory. No effect remains that should be undone, none
//! happens twice, and every saga can be finished.

use std::sync::Arc;

use saga::{Engine, Memory, Operator, Phase, SagaId};
use testkit::SplitMix64;

use crate::world::{Fate, InMemory, Mortal, SHAPES, Trip, World, check, saga, trips};

type Process = Engine<Trip, World<Arc<InMemory>>, Mortal<Memory>>;

struct Machine {
    log: Memory,
    participants: Arc<InMemory>,
    shape: usize,
}

impl Machine {
    fn process(&self, end: Option<u64>, is_repaired: bool) -> (Process, Arc<Fate>) {
        let fate = Fate::after(end, false);
        let world = World {
            participants: Arc::clone(&self.participants),
            fate: Arc::clone(&fate),
            log: Arc::new(self.log.clone()),
            is_repaired,
        };

        (
            Engine::new(
                saga(self.shape),
                world,
                Mortal(self.log.clone(), Arc::clone(&fate)),
            )
            .unwrap(),
            fate,
        )
    }
}

/// Ends the process after `end` points, and the one that recovers after `next_end`. Returns the number of
/// points, and how many processes ended.
async fn run(shape: usize, trip: &Trip, end: Option<u64>, next_end: Option<u64>) -> (u64, u64) {
    let about = format!("shape {shape}, {trip:?}, ended after {end:?} and {next_end:?}");
    let machine = Machine {
        log: Memory::with_capacity(64),
        participants: Arc::default(),
        shape,
    };

    let id = SagaId::from("a");
    let (process, fate) = machine.process(end, false);
    let ended = process.execute(&id, trip.clone()).await;
    let mut ends = u64::from(fate.is_over());
    assert!(fate.is_over() || ended.is_ok(), "{about}: {ended:?}");

    let points = fate.points();
    if fate.is_over() {
        let (process, fate) = machine.process(next_end, false);
        _ = process.take_over().await.unwrap();
        ends += u64::from(fate.is_over());
        let (process, _) = machine.process(None, false);
        _ = process.take_over().await.unwrap();
    }

    let operator = Operator::new(machine.log.clone());
    let mut history = operator.show(&id).await.unwrap();
    if history
        .as_ref()
        .is_some_and(|history| history.head.phase == Phase::Parked)
    {
        operator.retry(&id).await.unwrap();
        let recovered = machine.process(None, true).0.take_over().await.unwrap();
        assert_eq!(recovered.undone, 1, "{about}: {recovered:?}");
        history = operator.show(&id).await.unwrap();
    }

    // The process may have ended before the saga began.
    let outcome = history.map_or("undone", |history| history.outcome());
    check("a", outcome, shape, &machine.participants.effects.lock(), &about);
    (points, ends)
}

#[test]
fn whenever_the_process_ends_everything_is_done_or_undone_once() {
    let shapes = |first: usize| {
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .start_paused(true)
                .build();

            runtime.unwrap().block_on(async {
                let mut random = SplitMix64(first as u64);
                let mut ends = 0;
                for shape in (first..SHAPES).step_by(2) {
                    for trip in trips(shape) {
                        let (points, _) = run(shape, &trip, None, None).await;
                        for end in 0..points {
                            ends += run(shape, &trip, Some(end), Some(random.below(points / 2 + 1)))
                                .await
                                .1;
                        }
                    }
                }

                ends
            })
        })
    };

    let ends: u64 = [0, 1]
        .map(shapes)
        .into_iter()
        .map(|thread| thread.join().unwrap())
        .sum();

    assert!(ends >= 10_000, "only {ends} processes ended");
    println!("{ends} processes ended");
}
