//! Sagas that fail in every way, participants that count their effects, and a process that may end between
//! any two operations.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use saga::{
    Backoff, Barrier, Call, DynSagaLog, Error, ErrorKind, Forward, HandlerError, HandlerResult, Head, Key,
    ListFilter, Result, Saga, SagaId, SagaLog, Step,
    backend::{Append, Capability, Lease, Stored},
    branch, parallel,
};
use serde::{Deserialize, Serialize};

/// Decides when a process ends. It is asked before and after every write and every effect.
#[derive(Debug)]
pub(crate) struct Fate {
    left: AtomicI64,
    is_over: AtomicBool,
    /// Whether the process is killed by `kill -9`, instead of only failing all further operations.
    is_real: bool,
}

const FOREVER: i64 = i64::MAX;

impl Fate {
    pub(crate) fn after(points: Option<u64>, is_real: bool) -> Arc<Self> {
        let left = points.map_or(FOREVER, |points| i64::try_from(points).unwrap());
        Arc::new(Self {
            left: AtomicI64::new(left),
            is_over: AtomicBool::new(false),
            is_real,
        })
    }

    pub(crate) fn is_over(&self) -> bool {
        self.is_over.load(Ordering::SeqCst)
    }

    /// Returns how often a process that never ends has asked.
    pub(crate) fn points(&self) -> u64 {
        FOREVER
            .saturating_sub(self.left.load(Ordering::SeqCst))
            .cast_unsigned()
    }

    fn goes_on(&self) -> Result<()> {
        if !self.is_over() && self.left.fetch_sub(1, Ordering::SeqCst) > 0 {
            return Ok(());
        }

        if self.is_real {
            use rustix::process::{Signal, getpid, kill_process};
            kill_process(getpid(), Signal::KILL).unwrap();
        }

        self.is_over.store(true, Ordering::SeqCst);

        Err(Error::new(
            ErrorKind::Closed,
            "test",
            "write",
            "the process has ended",
        ))
    }
}

/// A log whose process may end.
#[derive(Clone, Debug)]
pub(crate) struct Mortal<L>(pub(crate) L, pub(crate) Arc<Fate>);

impl<L: SagaLog> SagaLog for Mortal<L> {
    fn capability(&self) -> Capability {
        self.0.capability()
    }

    async fn begin(&self, saga: &SagaId, lease: &Lease, record: &[u8], at: u64) -> Result<bool> {
        self.1.goes_on()?;
        let begun = self.0.begin(saga, lease, record, at).await;
        self.1.goes_on().and(begun)
    }

    async fn append(&self, saga: &SagaId, append: Append<'_>) -> Result<bool> {
        self.1.goes_on()?;
        let appended = self.0.append(saga, append).await;
        self.1.goes_on().and(appended)
    }

    async fn claim(&self, head: &Head, lease: &Lease) -> Result<Option<Stored>> {
        self.1.goes_on()?;
        let claimed = self.0.claim(head, lease).await;
        self.1.goes_on().and(claimed)
    }

    async fn load(&self, saga: &SagaId) -> Result<Option<Stored>> {
        self.0.load(saga).await
    }

    async fn list(&self, which: ListFilter, after: Option<&SagaId>, most: usize) -> Result<Vec<Head>> {
        self.0.list(which, after, most).await
    }

    async fn cancel(&self, saga: &SagaId) -> Result<bool> {
        self.0.cancel(saga).await
    }

    async fn forget(&self, before: u64, most: usize) -> Result<usize> {
        self.0.forget(before, most).await
    }

    async fn health(&self) -> Result<()> {
        self.0.health().await
    }

    async fn close(&self) -> Result<()> {
        self.0.close().await
    }
}

/// The services that have the effects.
pub(crate) trait Participants: Send + Sync + 'static {
    fn act(&self, key: Key<'_>) -> impl Future<Output = HandlerResult> + Send;
    fn undo(&self, key: Key<'_>) -> impl Future<Output = HandlerResult> + Send;
}

/// For each `saga/step`, how often it was done, and how often it was undone.
pub(crate) type Effects = BTreeMap<String, (u32, u32)>;

#[derive(Default)]
pub(crate) struct InMemory {
    barrier: Barrier,
    pub(crate) effects: Mutex<Effects>,
}

impl Participants for Arc<InMemory> {
    async fn act(&self, key: Key<'_>) -> HandlerResult {
        self.barrier.act(key, || {
            self.effects
                .lock()
                .entry(format!("{}/{}", key.saga, key.step))
                .or_default()
                .0 += 1;
            Ok(())
        })
    }

    async fn undo(&self, key: Key<'_>) -> HandlerResult {
        self.barrier.undo(key, |()| {
            self.effects
                .lock()
                .entry(format!("{}/{}", key.saga, key.step))
                .or_default()
                .1 += 1;
            Ok(())
        })
    }
}

/// The services of a process.
pub(crate) struct World<P> {
    pub(crate) participants: P,
    pub(crate) fate: Arc<Fate>,
    pub(crate) log: Arc<dyn DynSagaLog>,
    /// Whether the broken compensations work again.
    pub(crate) is_repaired: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Trip {
    /// Written by each step, and read by the later ones.
    marks: [u32; 8],
    plot: Plot,
}

/// Faults other than the end of the process.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Plot {
    fails: Option<(usize, Way)>,
    /// How many attempts of each compensation fail.
    stubborn: u32,
    /// The saga is cancelled during this step.
    cancelled: Option<usize>,
    /// The compensation of this step fails until the service is repaired.
    broken: Option<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Way {
    Refuses,
    LostBefore,
    LostAfter,
}

/// The number of shapes. A shape is a number of steps in sequence, or one of the last two.
pub(crate) const SHAPES: usize = 10;
const PARALLEL: usize = 8;
const PIVOT: usize = 9;

pub(crate) fn steps(shape: usize) -> usize {
    match shape {
        PARALLEL => 6,
        PIVOT => 4,
        _ => shape + 1,
    }
}

pub(crate) fn saga<P: Participants>(shape: usize) -> Saga<Trip, World<P>> {
    let quick = Backoff::times(3).first(Duration::from_millis(1));
    let one = |n: usize| {
        Step::new(&format!("s{n}"), act::<P>)
            .undo(undo::<P>)
            .retry_undo(quick)
    };
    let last =
        |n: usize| -> Forward<Trip, World<P>> { Forward::new(&format!("s{n}"), act::<P>).retry(quick) };

    match shape {
        PARALLEL => {
            let group: Step<Trip, World<P>> = parallel([
                branch(
                    |trip: &mut Trip| <&mut [u32; 2]>::try_from(&mut trip.marks[1..3]).unwrap(),
                    [one(1), one(2)],
                ),
                branch(|trip: &mut Trip| &mut trip.marks[3], [one(3)]),
                branch(|trip: &mut Trip| &mut trip.marks[4], [one(4)]),
            ]);

            Saga::new([one(0), group, one(5)])
        }
        PIVOT => Saga::new([one(0), one(1)]).pivot([last(2), last(3)]),
        _ => Saga::new((0..=shape).map(one)),
    }
}

/// Returns a trip for each fault that can happen to a shape.
pub(crate) fn trips(shape: usize) -> Vec<Trip> {
    let steps = steps(shape);
    let mut plots = vec![Plot::default()];
    for at in 0..steps {
        for way in [Way::Refuses, Way::LostBefore, Way::LostAfter] {
            plots.push(Plot {
                fails: Some((at, way)),
                ..Plot::default()
            });
        }

        plots.push(Plot {
            cancelled: Some(at),
            ..Plot::default()
        });
    }

    let fails = Some((if shape == PIVOT { 2 } else { steps - 1 }, Way::Refuses));
    plots.push(Plot {
        fails,
        stubborn: 2,
        ..Plot::default()
    });

    plots.push(Plot {
        fails,
        broken: Some(0),
        ..Plot::default()
    });

    plots.push(Plot {
        fails,
        stubborn: 1,
        cancelled: Some(0),
        ..Plot::default()
    });

    plots
        .into_iter()
        .map(|plot| Trip {
            plot,
            ..Trip::default()
        })
        .collect()
}

const LOST: &str = "connection lost";

fn number<P>(call: &Call<World<P>>) -> usize {
    call.key().step[1..].parse().unwrap()
}

async fn act<P: Participants>(trip: &mut Trip, world: &Call<World<P>>) -> HandlerResult {
    let step = number(world);
    world.fate.goes_on()?;

    if trip.plot.cancelled == Some(step) {
        SagaLog::cancel(&world.log, world.saga()).await?;
    }

    // Only the first attempt fails, so steps that cannot be undone succeed in the end.
    let way = trip
        .plot
        .fails
        .filter(|(at, _)| *at == step && world.attempt() == 1)
        .map(|(_, way)| way);

    match way {
        Some(Way::Refuses) => return Err(HandlerError::permanent("no")),
        Some(Way::LostBefore) => return Err(HandlerError::transient(LOST)),
        Some(Way::LostAfter) | None => {}
    }

    world.participants.act(world.key()).await?;
    world.fate.goes_on()?;

    if way.is_some() {
        return Err(HandlerError::transient(LOST));
    }

    assert!(
        step == 0 || trip.marks[0] == 1,
        "{:?} does not know what the first step left",
        world.key()
    );

    trip.marks[step] = step as u32 + 1;
    Ok(())
}

async fn undo<P: Participants>(trip: &mut Trip, world: &Call<World<P>>) -> HandlerResult {
    let step = number(world);
    world.fate.goes_on()?;

    if world.attempt() <= trip.plot.stubborn || trip.plot.broken == Some(step) && !world.is_repaired {
        return Err(HandlerError::transient(LOST));
    }

    world.participants.undo(world.key()).await?;
    world.fate.goes_on()?;
    trip.marks[step] = 0;
    Ok(())
}

/// Compares the effects of a saga that has ended with its outcome.
pub(crate) fn check(saga: &str, outcome: &str, shape: usize, effects: &Effects, about: &str) {
    for step in 0..steps(shape) {
        let (acted, undone) = effects
            .get(&format!("{saga}/s{step}"))
            .copied()
            .unwrap_or_default();

        let is_right = match outcome {
            "completed" => (acted, undone) == (1, 0),
            "undone" => acted == undone && acted <= 1,
            _ => false,
        };

        assert!(
            is_right,
            "{about}: {outcome}, but step {step} was done {acted} times and undone {undone} times"
        );
    }
}
