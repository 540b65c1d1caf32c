//! Runs a saga from the state in its log to its end: asks `rule.rs` what comes next, calls the steps, and
//! appends the results.

use std::{future::poll_fn, mem, pin::pin, sync::Arc, task::Poll};

use backends::{Error, ErrorKind, Result};

use super::{
    Inner, Value, micros,
    outcome::known,
    owned_saga::{OwnedSaga, with_retries},
    step_call::{StepCall, StepOutcome},
};
use crate::{
    BoxFuture, Call, Cause, Ended, Lease, Phase, SagaId, SagaLog, Stored,
    call::SagaContext,
    plan::{Plan, StepSet, each, one},
    record::Event,
    replay::Replay,
    rule::{Kind, Next, State},
    step::StepDefinition,
    telemetry,
};

/// The largest value, in bytes of JSON.
const LARGEST: usize = 1 << 20;

/// A saga that this process is running.
pub(super) struct SagaRun<'e, T, S, L> {
    engine: &'e Inner<T, S, L>,
    owned: &'e OwnedSaga,
    /// Reused by every step that runs alone.
    call: Call<S>,
    /// Maps the steps of the plan to those of this release, if the two differ.
    steps: Option<Vec<usize>>,
    state: State,
    /// Steps that were called, or that an earlier owner may have called.
    called: StepSet,
    /// Steps that an earlier owner may have called without recording the answer.
    inherited: StepSet,
    phase: Phase,
    deadline: Option<u64>,
    cause: Option<Cause>,
    stuck: Option<(usize, String)>,
    value: T,
    /// The value in the log, as JSON.
    before: Vec<u8>,
    /// The next value as JSON.
    after: Vec<u8>,
    record: Vec<u8>,
}

/// Steps that run in parallel, each on a copy of the value.
struct ParallelSteps<'e, T> {
    steps: StepSet,
    work: Vec<BoxFuture<'e, FinishedStep<T>>>,
}

struct FinishedStep<T> {
    step: usize,
    kind: Kind,
    attempt: u32,
    verdict: StepOutcome,
    /// The copy that a parallel step has worked on.
    copy: Option<T>,
}

/// A saga that an earlier owner left unfinished, read from its records.
pub(super) struct UnfinishedSaga<T, S> {
    state: State,
    place: Arc<SagaContext<S>>,
    steps: Option<Vec<usize>>,
    value: T,
    json: Vec<u8>,
    deadline: Option<u64>,
    cause: Option<Cause>,
    stuck: Option<(usize, String)>,
}

impl<T: Value, S> UnfinishedSaga<T, S> {
    /// Returns `Unsupported` if this release cannot read the saga, or lacks one of its steps.
    pub(super) fn read<L: SagaLog>(engine: &Inner<T, S, L>, stored: &Stored) -> Result<Self> {
        let backend = engine.log.capability().backend;
        let replay = Replay::of(stored, backend, |_, _, _| {})?;
        let mut place = Arc::clone(&engine.context);

        let mut steps = None;
        if replay.plan != engine.context.plan {
            let find = |name: &str| engine.saga.steps.all.iter().position(|step| step.name == name);
            steps = replay.plan.steps().iter().map(|step| find(&step.name)).collect();

            if steps.is_none() {
                let why = format!("this release lacks a step of saga {}", stored.head.saga);
                return Err(Error::new(ErrorKind::Unsupported, backend, "recover", why));
            }

            place = Arc::new(SagaContext {
                plan: replay.plan,
                services: Arc::clone(&engine.context.services),
            });
        }

        Ok(Self {
            state: replay.state,
            place,
            steps,
            value: read(&replay.value, backend)?,
            json: replay.value,
            deadline: replay.deadline,
            cause: replay.cause,
            stuck: replay.stuck.into_iter().next(),
        })
    }
}

/// Begins a saga and runs it to its end.
pub(super) async fn execute<T: Value, S: Send + Sync + 'static, L: SagaLog>(
    engine: Arc<Inner<T, S, L>>,
    saga: SagaId,
    mut value: T,
) -> Result<Ended<T>> {
    let backend = engine.log.capability().backend;
    let refuse = |kind, why: String| Error::new(kind, backend, "execute", why);
    saga.check(backend)?;

    let Some(entered) = engine.count.enter() else {
        return Err(refuse(ErrorKind::Closed, "the engine was closed".to_owned()));
    };

    if engine.count.running() > engine.most {
        return Err(refuse(
            ErrorKind::Overloaded,
            format!("{} sagas are running", engine.most),
        ));
    }

    if let Some((a, b)) = find_overlap(&engine, &mut value) {
        let why = format!("{a} and {b} run at the same time and change the same part of the value");
        return Err(refuse(ErrorKind::Invalid, why));
    }

    let mut before = Vec::with_capacity(128);
    let mut record = Vec::with_capacity(256);
    write(&value, &mut before).map_err(|why| refuse(ErrorKind::Invalid, why))?;

    let at = engine.now();
    let deadline = engine
        .saga
        .deadline
        .map(|deadline| at.saturating_add(micros(deadline)));

    let begun = Event::Begun {
        run: entered.number,
        deadline,
        plan: &engine.context.plan.bytes,
        value: &before,
    };

    begun.write(at, &mut record);
    let lease = Lease {
        owner: Arc::clone(&engine.owner),
        until: at + engine.lease,
    };

    // Safe to repeat: for the same first record, `begin` returns `true` again.
    if !with_retries(|| engine.log.begin(&saga, &lease, &record, at)).await? {
        return existing_outcome(&engine, &saga).await;
    }

    let owned = OwnedSaga::new(saga, 1, 1, lease.until);
    let run = SagaRun {
        engine: &engine,
        owned: &owned,
        call: Call::new(&owned.saga, &engine.context),
        steps: None,
        state: State::new(&engine.context.plan),
        called: 0,
        inherited: 0,
        phase: Phase::Running,
        deadline,
        cause: None,
        stuck: None,
        value,
        before,
        after: Vec::with_capacity(128),
        record,
    };

    run.finish().await
}

/// The outcome of the saga that already has this id.
async fn existing_outcome<T: Value, S, L: SagaLog>(
    engine: &Inner<T, S, L>,
    saga: &SagaId,
) -> Result<Ended<T>> {
    let backend = engine.log.capability().backend;
    if let Some(stored) = engine.log.load(saga).await?
        && let Some(ended) = known(&stored, backend)?
    {
        return Ok(ended);
    }

    Err(Error::new(
        ErrorKind::Conflict,
        backend,
        "execute",
        format!("saga {saga} is running"),
    ))
}

pub(super) fn ended<T>(
    value: T,
    cause: Option<Cause>,
    stuck: Option<&(usize, String)>,
    name: impl Fn(usize) -> String,
) -> Ended<T> {
    match (stuck, cause) {
        (Some((step, why)), _) => Ended::Parked {
            value,
            step: name(*step),
            why: why.clone(),
        },
        (None, Some(cause)) => Ended::Undone { value, cause },
        (None, None) => Ended::Completed(value),
    }
}

impl<'e, T: Value, S: Send + Sync + 'static, L: SagaLog> SagaRun<'e, T, S, L> {
    /// Continues a saga that an earlier owner left unfinished.
    pub(super) fn resume(
        engine: &'e Inner<T, S, L>,
        owned: &'e OwnedSaga,
        left: UnfinishedSaga<T, S>,
    ) -> Self {
        let UnfinishedSaga {
            state,
            place,
            steps,
            value,
            json,
            deadline,
            cause,
            stuck,
        } = left;

        Self {
            engine,
            owned,
            call: Call::new(&owned.saga, &place),
            steps,
            called: state.started,
            inherited: state.unanswered(),
            state,
            phase: Phase::Running,
            deadline,
            cause,
            stuck,
            value,
            before: json,
            after: Vec::new(),
            record: Vec::new(),
        }
    }

    pub(super) async fn finish(self) -> Result<Ended<T>> {
        let engine = self.engine;
        let owned = self.owned;

        let ended = self.drive().await;
        if let Err(error) = &ended {
            telemetry::left(&owned.saga, error);
        }

        owned.leave(engine);
        engine.waiters.notify(&owned.saga);
        ended
    }

    async fn drive(mut self) -> Result<Ended<T>> {
        let mut busy = ParallelSteps {
            steps: 0,
            work: Vec::new(),
        };

        loop {
            self.turn_back_if_due(busy.steps).await?;
            let next = self.state.next(self.plan(), busy.steps);
            match next {
                Next::Do(todo) | Next::Undo(todo) => {
                    self.call(todo, &mut busy).await?;
                    continue;
                }
                Next::Wait => {
                    let finished = run_with_lease(self.owned.renew(self.engine), busy.next()).await?;
                    self.settle(finished, busy.steps).await?;
                    continue;
                }
                Next::Parked | Next::Completed | Next::Undone => {}
            }

            if self.phase != next.phase() {
                self.owned
                    .append(self.engine, None, next.phase(), self.engine.now())
                    .await?;
            }

            let call = self.call;
            return Ok(ended(self.value, self.cause, self.stuck.as_ref(), |step| {
                call.place.plan.name(step).to_owned()
            }));
        }
    }

    /// Turns the saga back if a cancel was requested or the deadline has passed, and if that is still
    /// possible.
    async fn turn_back_if_due(&mut self, busy: StepSet) -> Result<()> {
        if self.state.is_back {
            return Ok(());
        }

        let is_overdue = self
            .deadline
            .is_some_and(|deadline| self.engine.now() >= deadline);

        if !(is_overdue || self.owned.is_cancelled()) || !self.state.can_turn(self.plan(), self.called) {
            return Ok(());
        }

        let is_overdue = is_overdue && !self.owned.is_cancelled();
        self.log(
            &Event::Turned {
                is_overdue,
                called: self.called,
            },
            busy,
        )
        .await
    }

    /// Calls the steps in `todo`: a single one on the value itself, parallel ones on copies.
    async fn call(&mut self, todo: StepSet, busy: &mut ParallelSteps<'e, T>) -> Result<()> {
        let is_alone = todo.count_ones() == 1 && busy.steps == 0;
        for step in each(todo) {
            let defined = self.definition(step);
            let kind = match one(step) {
                _ if self.state.is_back => Kind::Undo,
                step if step == self.plan().pivot() => Kind::Pivot,
                step if step & self.plan().forward != 0 => Kind::Forward,
                _ => Kind::Step,
            };

            self.called |= one(step);
            let engine = self.engine;
            let owned = self.owned;
            let deadline = self.deadline;
            let was_called = self.inherited & one(step) != 0;

            let work = StepCall {
                engine,
                owned,
                step: defined,
                kind,
                deadline,
            };

            if is_alone && defined.keep.is_none() {
                self.call.begin(step, kind == Kind::Undo, was_called);
                let work = work.run(&mut self.call, &mut self.value, &self.before);
                let verdict = run_with_lease(owned.renew(engine), work).await?;
                let attempt = self.call.attempt();

                return self
                    .settle(
                        FinishedStep {
                            step,
                            kind,
                            attempt,
                            verdict,
                            copy: None,
                        },
                        0,
                    )
                    .await;
            }

            let mut call = Call::new(&owned.saga, &self.call.place);
            call.begin(step, kind == Kind::Undo, was_called);
            let mut copy = read(&self.before, engine.log.capability().backend)?;
            let before = self.before.clone();
            busy.steps |= one(step);

            busy.work.push(Box::pin(async move {
                let verdict = work.run(&mut call, &mut copy, &before).await;
                FinishedStep {
                    step,
                    kind,
                    attempt: call.attempt(),
                    verdict,
                    copy: Some(copy),
                }
            }));
        }

        Ok(())
    }

    fn plan(&self) -> &Plan {
        &self.call.place.plan
    }

    fn definition(&self, step: usize) -> &'e StepDefinition<T, S> {
        let place = self.steps.as_ref().map_or(step, |steps| steps[step]);
        &self.engine.saga.steps.all[place]
    }

    /// Appends the result of a step, with the value if it has changed.
    async fn settle(&mut self, finished: FinishedStep<T>, busy: StepSet) -> Result<()> {
        let FinishedStep {
            step,
            kind,
            attempt,
            mut verdict,
            copy,
        } = finished;

        if matches!(verdict, StepOutcome::Done) {
            match (copy, &self.definition(step).keep) {
                (Some(mut copy), Some(keep)) => keep.merge(&mut self.value, &mut copy),
                (Some(copy), None) => self.value = copy,
                (None, _) => {}
            }

            if let Err(why) = write(&self.value, &mut self.after) {
                self.value = read(&self.before, self.engine.log.capability().backend)?;
                verdict = if kind == Kind::Step {
                    StepOutcome::Unknown(why)
                } else {
                    StepOutcome::Stuck(why)
                };
            }
        }

        let after = mem::take(&mut self.after);
        let value = (after != self.before).then_some(&*after);

        let event = match &verdict {
            StepOutcome::Done if kind == Kind::Undo => Event::Undone { step, value },
            StepOutcome::Done => Event::Done { step, value },
            StepOutcome::Refused(why) => Event::Refused { step, why },
            StepOutcome::Unknown(why) => Event::Unknown { step, why },
            StepOutcome::Stuck(why) => Event::Stuck { step, why },
        };

        self.log(&event, busy).await?;

        if let StepOutcome::Done = verdict {
            self.after = mem::replace(&mut self.before, after);
        } else {
            self.after = after;
        }

        if let StepOutcome::Unknown(why) | StepOutcome::Stuck(why) = &verdict {
            let name = self.plan().name(step);
            let parks = matches!(verdict, StepOutcome::Stuck(_));
            telemetry::given_up(&self.owned.saga, name, kind == Kind::Undo, attempt, parks, why);
        }

        if let StepOutcome::Stuck(why) = verdict {
            self.stuck.get_or_insert((step, why));
        }
        Ok(())
    }

    /// Appends a record, and updates the state.
    async fn log(&mut self, event: &Event<'_>, busy: StepSet) -> Result<()> {
        let plan = &self.call.place.plan;
        let mut state = self.state;
        if event
            .change()
            .is_none_or(|change| state.apply(plan, change).is_err())
        {
            let backend = self.engine.log.capability().backend;
            let why = format!("{event:?} does not fit saga {}", self.owned.saga);
            return Err(Error::new(ErrorKind::Corrupt, backend, "append", why));
        }

        let phase = state.next(plan, busy).phase();
        let at = self.engine.now();
        event.write(at, &mut self.record);

        let phase = self
            .owned
            .append(self.engine, Some(&self.record), phase, at)
            .await?;

        if let Some(cause) = Cause::of(event, plan) {
            self.cause.get_or_insert(cause);
        }

        self.state = state;
        self.phase = phase;
        Ok(())
    }
}

impl<T> ParallelSteps<'_, T> {
    /// Waits until one of the steps has ended.
    async fn next(&mut self) -> FinishedStep<T> {
        let finished = poll_fn(|cx| {
            for place in 0..self.work.len() {
                if let Poll::Ready(finished) = self.work[place].as_mut().poll(cx) {
                    drop(self.work.swap_remove(place));
                    return Poll::Ready(finished);
                }
            }

            Poll::Pending
        })
        .await;

        self.steps &= !one(finished.step);
        finished
    }
}

/// Runs `work`, and polls `lease`, which renews the lease, only while the work is pending.
async fn run_with_lease<R>(lease: impl Future<Output = Error>, work: impl Future<Output = R>) -> Result<R> {
    let mut lease = pin!(lease);
    let mut work = pin!(work);
    poll_fn(|cx| match work.as_mut().poll(cx) {
        Poll::Ready(result) => Poll::Ready(Ok(result)),
        Poll::Pending => lease.as_mut().poll(cx).map(Err),
    })
    .await
}

/// Finds two parallel steps that change the same part of the value.
fn find_overlap<'e, T, S, L>(engine: &'e Inner<T, S, L>, value: &mut T) -> Option<(&'e str, &'e str)> {
    let steps = &engine.saga.steps.all;
    let mut place = |step: usize| steps[step].keep.as_ref().map(|keep| keep.place(value));
    let (a, b) = engine
        .parallel
        .iter()
        .find(|(a, b)| match (place(*a), place(*b)) {
            (Some(a), Some(b)) => a.start < b.end && b.start < a.end,
            _ => false,
        })?;

    Some((&steps[*a].name, &steps[*b].name))
}

fn write<T: Value>(value: &T, out: &mut Vec<u8>) -> Result<(), String> {
    out.clear();
    serde_json::to_writer(&mut *out, value)
        .map_err(|error| format!("the value cannot be stored: {error}"))?;

    if out.len() > LARGEST {
        return Err(format!(
            "the value has {} bytes as JSON: the maximum is {LARGEST}",
            out.len()
        ));
    }

    Ok(())
}

pub(super) fn read<T: Value>(json: &[u8], backend: &'static str) -> Result<T> {
    serde_json::from_slice(json).map_err(|error| {
        let why = format!("the stored value cannot be read by this release: {error}");
        Error::new(ErrorKind::Unsupported, backend, "read", why).with_source(error)
    })
}
