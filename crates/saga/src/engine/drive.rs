//! Runs a saga from the state in its log to its end: asks `rule.rs` what comes next, calls the steps, and
//! appends the results.
//!
//! A step that runs alone changes the value in place. Parallel steps each get a copy, and their parts are
//! merged when they are done. The value is also kept as JSON, as the log has it: a record contains the
//! value only if that has changed, and a failed attempt is rolled back from it.
//!
//! The *value* is the user's data, of type `T`; `S` is the services of the steps, and `L` the log. A step is
//! identified by its index in the *plan*, the order of the steps in the first record. A saga *turns back*
//! when it begins to undo its steps, which is possible until the *pivot*, the first step that cannot be
//! undone.

use std::{future::poll_fn, mem, pin::pin, sync::Arc, task::Poll};

use backends::{Error, ErrorKind, Result};

use super::{
    Inner, Value, micros,
    outcome::{decode_value, outcome_of, stored_outcome},
    owned_saga::{OwnedSaga, with_retries},
    step_call::{StepCall, StepOutcome},
};
use crate::{
    BoxFuture, Call, Cause, Lease, Phase, SagaId, SagaLog, SagaOutcome, Stored,
    call::SagaContext,
    plan::Plan,
    record::Event,
    replay::{Replay, StuckStep},
    rule::{Kind, Next, State},
    step::StepDefinition,
    step_set::StepSet,
    telemetry,
};

/// The largest value, in bytes of JSON.
const MAX_VALUE_BYTES: usize = 1 << 20;

/// A saga that this process is running.
pub(super) struct SagaRun<'e, T, S, L> {
    engine: &'e Inner<T, S, L>,
    owned: &'e OwnedSaga,
    /// Reused by every step that runs alone.
    call: Call<S>,
    /// For each step of the plan, the index of its code in this release; `None` if this release has the same
    /// plan.
    definition_indices: Option<Vec<usize>>,
    state: State,
    /// Steps that were called, or that an earlier owner may have called.
    called: StepSet,
    /// Steps that an earlier owner may have called without recording the response.
    inherited: StepSet,
    /// The phase that the log has.
    phase: Phase,
    /// In microseconds since the Unix epoch.
    deadline: Option<u64>,
    /// Why the saga has turned back, if it has.
    cause: Option<Cause>,
    /// The first step that waits for an operator, and its error.
    stuck: Option<StuckStep>,
    value: T,
    /// The value in the log, as JSON.
    stored_json: Vec<u8>,
    /// A buffer for the value after a step, as JSON, which is compared with `stored_json`.
    next_json: Vec<u8>,
    /// A buffer for the next record.
    record: Vec<u8>,
}

/// Steps that run in parallel, each on a copy of the value.
struct ParallelSteps<'e, T> {
    steps: StepSet,
    futures: Vec<BoxFuture<'e, FinishedStep<T>>>,
}

/// A step or compensation after its last attempt.
struct FinishedStep<T> {
    step: usize,
    kind: Kind,
    attempt: u32,
    outcome: StepOutcome,
    /// The copy that a parallel step has worked on.
    copy: Option<T>,
}

/// A saga that an earlier owner left unfinished, read from its records.
pub(super) struct UnfinishedSaga<T, S> {
    state: State,
    context: Arc<SagaContext<S>>,
    definition_indices: Option<Vec<usize>>,
    value: T,
    json: Vec<u8>,
    deadline: Option<u64>,
    cause: Option<Cause>,
    stuck: Option<StuckStep>,
}

impl<T: Value, S> UnfinishedSaga<T, S> {
    /// Returns `Unsupported` if this release cannot read the saga, or lacks one of its steps.
    pub(super) fn read<L: SagaLog>(engine: &Inner<T, S, L>, stored: &Stored) -> Result<Self> {
        let backend = engine.log.capability().backend;
        let replay = Replay::of(stored, backend)?;
        let mut context = Arc::clone(&engine.context);

        // The saga follows the plan that it began with, which another release may have written.
        let mut definition_indices = None;
        if replay.plan != engine.context.plan {
            let Some(indices) = find_definitions(&replay.plan, &engine.saga.steps.all) else {
                let why = format!("this release lacks a step of saga {}", stored.head.saga);
                return Err(Error::new(ErrorKind::Unsupported, backend, "recover", why));
            };

            definition_indices = Some(indices);
            context = Arc::new(SagaContext {
                plan: replay.plan,
                services: Arc::clone(&engine.context.services),
            });
        }

        Ok(Self {
            state: replay.state,
            context,
            definition_indices,
            value: decode_value(&replay.value, backend)?,
            json: replay.value,
            deadline: replay.deadline,
            cause: replay.cause,
            stuck: replay.stuck.into_iter().next(),
        })
    }
}

/// For each step of `plan`, the index of the step of that name in `steps`. Returns `None` if one is missing.
fn find_definitions<T, S>(plan: &Plan, steps: &[StepDefinition<T, S>]) -> Option<Vec<usize>> {
    let mut indices = Vec::with_capacity(plan.steps().len());
    for planned in plan.steps() {
        indices.push(steps.iter().position(|step| step.name == *planned.name)?);
    }
    Some(indices)
}

/// Begins a saga and runs it to its end.
pub(super) async fn execute<T: Value, S: Send + Sync + 'static, L: SagaLog>(
    engine: Arc<Inner<T, S, L>>,
    saga: SagaId,
    mut value: T,
) -> Result<SagaOutcome<T>> {
    let backend = engine.log.capability().backend;
    let error = |kind, why: String| Error::new(kind, backend, "execute", why);
    saga.check(backend)?;

    // While the guard lives, the saga counts as running, and `close` waits for it. The guard's number goes
    // into the first record, so that two calls with the same id write different records.
    let Some(running_guard) = engine.running.enter() else {
        return Err(error(ErrorKind::Closed, "the engine was closed".to_owned()));
    };

    check_can_begin(&engine, &mut value)?;

    let mut stored_json = Vec::with_capacity(128);
    let mut record = Vec::with_capacity(256);
    encode_value(&value, &mut stored_json).map_err(|why| error(ErrorKind::Invalid, why))?;

    let at = engine.now();
    let deadline = engine
        .saga
        .deadline
        .map(|deadline| at.saturating_add(micros(deadline)));

    // The first record has all that another owner needs to continue the saga.
    let begun = Event::Begun {
        run: running_guard.number,
        deadline,
        plan: &engine.context.plan.bytes,
        value: &stored_json,
    };

    begun.write(at, &mut record);

    let lease = Lease {
        owner: Arc::clone(&engine.owner),
        until: at + engine.lease_micros,
    };

    // Safe to repeat: for the same first record, `begin` returns `true` again.
    let has_begun = with_retries(|| engine.log.begin(&saga, &lease, &record, at)).await?;
    if !has_begun {
        return existing_outcome(&engine, &saga).await;
    }

    let owned = OwnedSaga::begun(saga, lease.until);
    let run = SagaRun {
        engine: &engine,
        owned: &owned,
        call: Call::new(&owned.saga, &engine.context),
        definition_indices: None,
        state: State::new(&engine.context.plan),
        called: StepSet::EMPTY,
        inherited: StepSet::EMPTY,
        phase: Phase::Running,
        deadline,
        cause: None,
        stuck: None,
        value,
        stored_json,
        next_json: Vec::with_capacity(128),
        record,
    };

    run.finish().await
}

/// Fails if too many sagas are running, or if parallel steps would change the same part of `value`. The value
/// is not changed; it is mutable only because the parts are reached by mutable references.
fn check_can_begin<T, S, L: SagaLog>(engine: &Inner<T, S, L>, value: &mut T) -> Result<()> {
    let error = |kind, why: String| Error::new(kind, engine.log.capability().backend, "execute", why);

    // The count already includes the new saga.
    if engine.running.count() > engine.max_running {
        let why = format!("{} sagas are running", engine.max_running);
        return Err(error(ErrorKind::Overloaded, why));
    }

    if let Some((first, second)) = find_overlap(engine, value) {
        let why = format!("{first} and {second} run at the same time and change the same part of the value");
        return Err(error(ErrorKind::Invalid, why));
    }
    Ok(())
}

/// The outcome of the saga that already has this id.
async fn existing_outcome<T: Value, S, L: SagaLog>(
    engine: &Inner<T, S, L>,
    saga: &SagaId,
) -> Result<SagaOutcome<T>> {
    let backend = engine.log.capability().backend;
    if let Some(stored) = engine.log.load(saga).await?
        && let Some(outcome) = stored_outcome(&stored, backend)?
    {
        return Ok(outcome);
    }

    Err(Error::new(
        ErrorKind::Conflict,
        backend,
        "execute",
        format!("saga {saga} is running"),
    ))
}

impl<'e, T: Value, S: Send + Sync + 'static, L: SagaLog> SagaRun<'e, T, S, L> {
    /// Continues a saga that an earlier owner left unfinished.
    pub(super) fn resume(
        engine: &'e Inner<T, S, L>,
        owned: &'e OwnedSaga,
        unfinished: UnfinishedSaga<T, S>,
    ) -> Self {
        let UnfinishedSaga {
            state,
            context,
            definition_indices,
            value,
            json,
            deadline,
            cause,
            stuck,
        } = unfinished;

        Self {
            engine,
            owned,
            call: Call::new(&owned.saga, &context),
            definition_indices,
            // The log does not show which started steps the earlier owner has called, so all of them count.
            called: state.started,
            inherited: state.in_doubt(),
            state,
            phase: Phase::Running,
            deadline,
            cause,
            stuck,
            value,
            stored_json: json,
            next_json: Vec::new(),
            record: Vec::new(),
        }
    }

    /// Runs the saga to its end, and wakes the callers that wait for it.
    pub(super) async fn finish(self) -> Result<SagaOutcome<T>> {
        let engine = self.engine;
        let owned = self.owned;

        let result = self.drive().await;
        if let Err(error) = &result {
            telemetry::left_to_recovery(&owned.saga, error);
        }

        owned.remove_cancel_signal(engine);
        engine.waiters.notify(&owned.saga);
        result
    }

    /// Calls steps until the saga has ended or is parked.
    async fn drive(mut self) -> Result<SagaOutcome<T>> {
        let mut in_progress = ParallelSteps {
            steps: StepSet::EMPTY,
            futures: Vec::new(),
        };

        let final_phase = loop {
            self.turn_back_if_needed(in_progress.steps).await?;

            match self.state.next(self.plan(), in_progress.steps) {
                // `kind_of` tells steps from compensations by the state.
                Next::Do(steps) | Next::Undo(steps) => self.call_steps(steps, &mut in_progress).await?,
                // No step can start until one of the parallel steps has ended.
                Next::Wait => {
                    let finished =
                        run_with_lease(self.owned.keep_lease(self.engine), in_progress.next_finished())
                            .await?;
                    self.record_outcome(finished, in_progress.steps).await?;
                }
                end @ (Next::Parked | Next::Completed | Next::Undone) => break end.phase(),
            }
        };

        // The last record usually sets the final phase. After a cancel request, the log keeps the saga
        // running instead, since it might have to turn back. An append without a record then ends it.
        if self.phase != final_phase {
            self.owned.set_final_phase(self.engine, final_phase).await?;
        }

        let plan = &self.call.context.plan;
        Ok(outcome_of(self.value, self.cause, self.stuck, plan))
    }

    /// Turns the saga back if a cancel was requested or the deadline has passed, and if that is still
    /// possible.
    async fn turn_back_if_needed(&mut self, in_progress: StepSet) -> Result<()> {
        if self.state.is_undoing {
            return Ok(());
        }

        let is_overdue = self
            .deadline
            .is_some_and(|deadline| self.engine.now() >= deadline);

        let should_turn_back = is_overdue || self.owned.is_cancelled();
        if !should_turn_back || !self.state.can_turn_back(self.plan(), self.called) {
            return Ok(());
        }

        // If both apply, the cancel is recorded as the cause.
        let event = Event::Turned {
            is_overdue: is_overdue && !self.owned.is_cancelled(),
            called: self.called,
        };
        self.append_event(&event, in_progress).await
    }

    /// Calls these steps. A step that runs alone works on the value itself, and its result is
    /// recorded before this returns. Other steps are only added to `in_progress`, each with a copy.
    async fn call_steps(&mut self, steps: StepSet, in_progress: &mut ParallelSteps<'e, T>) -> Result<()> {
        let is_alone = steps.len() == 1 && in_progress.steps.is_empty();

        for step in steps.iter() {
            self.called.insert(step);
            let step_call = StepCall {
                engine: self.engine,
                owned: self.owned,
                step: self.definition(step),
                kind: self.kind_of(step),
                deadline: self.deadline,
            };

            // A step with a `merger` belongs to a parallel branch, and may change only its part of the value.
            // So it gets a copy even if it runs alone.
            if !is_alone || step_call.step.merger.is_some() {
                self.start_on_copy(step, step_call, in_progress)?;
                continue;
            }

            let kind = step_call.kind;
            self.call.begin(step, kind == Kind::Undo, self.is_inherited(step));
            let work = step_call.run(&mut self.call, &mut self.value, &self.stored_json);
            let outcome = run_with_lease(self.owned.keep_lease(self.engine), work).await?;

            let finished = FinishedStep {
                step,
                kind,
                attempt: self.call.attempt(),
                outcome,
                copy: None,
            };
            return self.record_outcome(finished, in_progress.steps).await;
        }

        Ok(())
    }

    /// Adds a step to the parallel ones, with its own copy of the value.
    fn start_on_copy(
        &self,
        step: usize,
        step_call: StepCall<'e, T, S, L>,
        in_progress: &mut ParallelSteps<'e, T>,
    ) -> Result<()> {
        let kind = step_call.kind;
        let mut call = Call::new(&self.owned.saga, &self.call.context);
        call.begin(step, kind == Kind::Undo, self.is_inherited(step));

        let mut copy = decode_value(&self.stored_json, self.engine.log.capability().backend)?;
        let stored_json = self.stored_json.clone();

        in_progress.steps.insert(step);
        in_progress.futures.push(Box::pin(async move {
            let outcome = step_call.run(&mut call, &mut copy, &stored_json).await;
            FinishedStep {
                step,
                kind,
                attempt: call.attempt(),
                outcome,
                copy: Some(copy),
            }
        }));
        Ok(())
    }

    /// What a call of `step` means now, which decides how its failures are handled.
    fn kind_of(&self, step: usize) -> Kind {
        if self.state.is_undoing {
            Kind::Undo
        } else if self.plan().pivot() == Some(step) {
            Kind::Pivot
        } else if self.plan().forward.contains(step) {
            Kind::Forward
        } else {
            Kind::Step
        }
    }

    /// Whether an earlier owner may have called `step`.
    fn is_inherited(&self, step: usize) -> bool {
        self.inherited.contains(step)
    }

    fn plan(&self) -> &Plan {
        &self.call.context.plan
    }

    /// The code of a step of the plan.
    fn definition(&self, step: usize) -> &'e StepDefinition<T, S> {
        let index = self
            .definition_indices
            .as_ref()
            .map_or(step, |indices| indices[step]);
        &self.engine.saga.steps.all[index]
    }

    /// Appends the result of a step, with the value if it has changed.
    async fn record_outcome(&mut self, finished: FinishedStep<T>, in_progress: StepSet) -> Result<()> {
        let FinishedStep {
            step,
            kind,
            attempt,
            mut outcome,
            copy,
        } = finished;

        if matches!(outcome, StepOutcome::Done) {
            if let Some(copy) = copy {
                self.merge_copy(step, copy);
            }

            // The step had its effect, but counts as failed if its value cannot be stored.
            if let Err(why) = encode_value(&self.value, &mut self.next_json) {
                self.value = decode_value(&self.stored_json, self.engine.log.capability().backend)?;
                // Only a step that can be undone may be given up. Any other call parks the saga.
                outcome = if kind == Kind::Step {
                    StepOutcome::Unknown(why)
                } else {
                    StepOutcome::Stuck(why)
                };
            }
        }

        // The event borrows this buffer while `append_event` borrows `self`, so the buffer is moved out until
        // then.
        let next_json = mem::take(&mut self.next_json);
        // `None` if the value is unchanged. Only the events for `Done` use it; after any other outcome,
        // `next_json` is outdated.
        let value = (next_json != self.stored_json).then_some(&*next_json);

        let event = match &outcome {
            StepOutcome::Done if kind == Kind::Undo => Event::Undone { step, value },
            StepOutcome::Done => Event::Done { step, value },
            StepOutcome::Refused(why) => Event::Refused { step, why },
            StepOutcome::Unknown(why) => Event::Unknown { step, why },
            StepOutcome::Stuck(why) => Event::Stuck { step, why },
        };

        self.append_event(&event, in_progress).await?;

        // The two buffers are reused. They swap roles if the log now has the new value.
        if let StepOutcome::Done = outcome {
            self.next_json = mem::replace(&mut self.stored_json, next_json);
        } else {
            self.next_json = next_json;
        }

        if let StepOutcome::Unknown(why) | StepOutcome::Stuck(why) = &outcome {
            let name = self.plan().name(step);
            let is_parked = matches!(outcome, StepOutcome::Stuck(_));
            telemetry::given_up(
                &self.owned.saga,
                name,
                kind == Kind::Undo,
                attempt,
                is_parked,
                why,
            );
        }

        if let StepOutcome::Stuck(why) = outcome {
            self.stuck.get_or_insert(StuckStep { step, why });
        }
        Ok(())
    }

    /// Takes over the changes that `step` has made to its copy of the value: only its own part if it has a
    /// `merger`, and otherwise the whole copy.
    fn merge_copy(&mut self, step: usize, mut copy: T) {
        match &self.definition(step).merger {
            Some(merger) => merger.merge(&mut self.value, &mut copy),
            None => self.value = copy,
        }
    }

    /// Appends a record with the phase that results from it. The state in memory changes only after the
    /// append has succeeded.
    async fn append_event(&mut self, event: &Event<'_>, in_progress: StepSet) -> Result<()> {
        let plan = &self.call.context.plan;
        let mut state = self.state;
        let is_legal = match event.change() {
            Some(change) => state.apply(plan, change).is_ok(),
            None => false,
        };
        if !is_legal {
            let backend = self.engine.log.capability().backend;
            let why = format!("{event:?} does not fit saga {}", self.owned.saga);
            return Err(Error::new(ErrorKind::Corrupt, backend, "append", why));
        }

        let phase = state.next(plan, in_progress).phase();
        let at = self.engine.now();
        // `write` replaces the content of the buffer.
        event.write(at, &mut self.record);

        let phase = self
            .owned
            .append(self.engine, Some(&self.record), phase, at)
            .await?;

        // The first event that turns the saga back is its cause. Later ones, such as of parallel steps, are
        // not.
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
    async fn next_finished(&mut self) -> FinishedStep<T> {
        let finished = poll_fn(|cx| {
            for index in 0..self.futures.len() {
                if let Poll::Ready(finished) = self.futures[index].as_mut().poll(cx) {
                    drop(self.futures.swap_remove(index));
                    return Poll::Ready(finished);
                }
            }

            Poll::Pending
        })
        .await;

        self.steps.remove(finished.step);
        finished
    }
}

/// Runs `work`. While that is pending, also polls `lease`, which renews the lease. `lease` completes only if
/// another owner has claimed the saga: `work` is then dropped, and the error is returned.
async fn run_with_lease<R>(lease: impl Future<Output = Error>, work: impl Future<Output = R>) -> Result<R> {
    let mut lease = pin!(lease);
    let mut work = pin!(work);
    poll_fn(|cx| match work.as_mut().poll(cx) {
        Poll::Ready(result) => Poll::Ready(Ok(result)),
        Poll::Pending => lease.as_mut().poll(cx).map(Err),
    })
    .await
}

/// Finds two parallel steps that change the same part of the value, by comparing the address ranges of their
/// parts.
fn find_overlap<'e, T, S, L>(engine: &'e Inner<T, S, L>, value: &mut T) -> Option<(&'e str, &'e str)> {
    let steps = &engine.saga.steps.all;

    for &(first, second) in &engine.parallel_pairs {
        let first = &steps[first];
        let second = &steps[second];
        let (Some(first_part), Some(second_part)) = (&first.merger, &second.merger) else {
            continue;
        };

        let first_range = first_part.address_range(value);
        let second_range = second_part.address_range(value);
        if first_range.start < second_range.end && second_range.start < first_range.end {
            return Some((&first.name, &second.name));
        }
    }

    None
}

/// Replaces the content of `out` by the value as JSON.
fn encode_value<T: Value>(value: &T, out: &mut Vec<u8>) -> Result<(), String> {
    out.clear();
    serde_json::to_writer(&mut *out, value)
        .map_err(|error| format!("the value cannot be stored: {error}"))?;

    if out.len() > MAX_VALUE_BYTES {
        return Err(format!(
            "the value has {} bytes as JSON: the maximum is {MAX_VALUE_BYTES}",
            out.len()
        ));
    }

    Ok(())
}
