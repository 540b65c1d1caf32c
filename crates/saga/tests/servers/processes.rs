//! Processes that end at any point, and others that finish their sagas.

use std::sync::Arc;

use saga::{Engine, ListFilter, Operator, Phase, SagaLog};
use testkit::{Failed, SplitMix64};

use crate::{
    left,
    world::{Fate, InMemory, Mortal, SHAPES, Trip, World, check, saga, steps, trips},
};

/// Two processes with the same log: the first ends at any point, the other finishes its saga.
pub(crate) async fn taken_over(
    first: impl SagaLog + Clone,
    other: impl SagaLog + Clone,
) -> Result<(), Failed> {
    let mut random = SplitMix64(1);
    let mut ends = 0;
    let operator = Operator::new(other.clone());

    for shape in 0..SHAPES {
        for (n, trip) in trips(shape).into_iter().enumerate() {
            let id = format!("{shape}-{n}");
            let participants = Arc::<InMemory>::default();
            let end = random.below(4 * steps(shape) as u64 + 4);
            let about = format!("shape {shape}, {trip:?}, ended after {end}");
            let (dying, fate) = process(&first, shape, &participants, Some(end), false)?;
            let ended = dying.execute(&*id, Trip::clone(&trip)).await;
            assert!(fate.is_over() || ended.is_ok(), "{about}: {ended:?}");
            ends += u32::from(fate.is_over());
            _ = process(&other, shape, &participants, None, false)?
                .0
                .take_over()
                .await?;

            let mut history = operator.show(&id.as_str().into()).await?;
            if history
                .as_ref()
                .is_some_and(|history| history.head.phase == Phase::Parked)
            {
                operator.retry(&id.as_str().into()).await?;
                _ = process(&other, shape, &participants, None, true)?
                    .0
                    .take_over()
                    .await?;
                history = operator.show(&id.as_str().into()).await?;
            }

            // The process may have ended before the saga began.
            let outcome = history.map_or("undone", |history| history.outcome());
            check(&id, outcome, shape, &participants.effects.lock(), &about);
        }
    }

    assert!(ends > 100, "only {ends} processes ended");
    Ok(())
}

type Process<L> = (Engine<Trip, World<Arc<InMemory>>, Mortal<L>>, Arc<Fate>);

fn process<L: SagaLog + Clone>(
    log: &L,
    shape: usize,
    participants: &Arc<InMemory>,
    end: Option<u64>,
    is_repaired: bool,
) -> Result<Process<L>, Failed> {
    let fate = Fate::after(end, false);
    let participants = Arc::clone(participants);

    let world = World {
        participants,
        fate: Arc::clone(&fate),
        log: Arc::new(log.clone()),
        is_repaired,
    };

    Ok((
        Engine::builder(saga(shape), world, Mortal(log.clone(), Arc::clone(&fate)))
            .manual_recovery()
            .build()?,
        fate,
    ))
}

/// Prints how long the recovery took. `SAGA_UNFINISHED` sets the number of sagas.
#[expect(clippy::print_stdout, reason = "prints a figure")]
pub(crate) async fn recovered(log: impl SagaLog + Clone) -> Result<(), Failed> {
    let took = left::leave_and_recover(log.clone(), left::unfinished()).await;
    println!("{} sagas were recovered in {took:?}", left::unfinished());
    let parked = log.list(ListFilter::Parked, None, usize::MAX).await?.len();
    assert_eq!(
        log.forget(1 << 53, usize::MAX).await? + parked,
        left::unfinished() as usize
    );
    assert_eq!(log.list(ListFilter::All, None, usize::MAX).await?.len(), parked);
    Ok(())
}
