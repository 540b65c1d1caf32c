//! Checks that a saga in the log is the one that a caller means by its id.
//!
//! The first record has the steps and the value that the saga began with, and stays for as long as the saga. If
//! this release cannot read that record, nothing is refused here, because the call may be a true retry.

use backends::{__private::excerpt, Error, ErrorKind, Result};

use super::{Inner, Value, owned_saga::with_retries, recover::release_of};
use crate::{SagaId, SagaLog, backend::Stored, plan::Plan, record::Event, same_value::is_same_value};

/// Loads the saga that already has the id of a new one, and fails unless the new one is a retry of it. `json` is
/// the value of the new one. Returns `None` if the saga has been removed meanwhile.
pub(super) async fn load_retried<T: Value, S, L: SagaLog>(
    engine: &Inner<T, S, L>,
    op: &'static str,
    saga: &SagaId,
    json: &[u8],
) -> Result<Option<Stored>> {
    let Some(stored) = with_retries(|| engine.log.load(saga)).await? else {
        return Ok(None);
    };
    check_kind(engine, op, &stored)?;

    if let Some(Event::Begun { value, .. }) = first_event(&stored)
        && !is_same_value::<T>(value, json)
    {
        let why = format!(
            "saga {} was started with another value: repeat that value in a retry, and use a new id for a new saga",
            excerpt(saga)
        );
        let backend = engine.log.capability().backend;
        return Err(Error::new(ErrorKind::Invalid, backend, op, why));
    }

    Ok(Some(stored))
}

/// Fails with `Config` if `stored` is of another kind.
pub(super) fn check_kind<T, S, L: SagaLog>(
    engine: &Inner<T, S, L>,
    op: &'static str,
    stored: &Stored,
) -> Result<()> {
    if is_other_kind(engine, stored) {
        return Err(other_kind_error(engine, ErrorKind::Config, op, stored));
    }
    Ok(())
}

/// Whether the engine has none of the steps of `stored`, under any name that they have had.
pub(super) fn is_other_kind<T, S, L>(engine: &Inner<T, S, L>, stored: &Stored) -> bool {
    let Some(Event::Begun { plan, .. }) = first_event(stored) else {
        return false;
    };

    *plan != *engine.context.plan.bytes
        && Plan::read(plan).is_some_and(|plan| !release_of(engine).has_any_step_of(&plan))
}

#[cold]
pub(super) fn other_kind_error<T, S, L: SagaLog>(
    engine: &Inner<T, S, L>,
    kind: ErrorKind,
    op: &'static str,
    stored: &Stored,
) -> Error {
    let why = format!(
        "saga {} has none of this engine's steps: give each kind of saga its own log, or declare new names with \
         `Saga::renamed`",
        excerpt(&stored.head.saga)
    );
    Error::new(kind, engine.log.capability().backend, op, why)
}

fn first_event(stored: &Stored) -> Option<Event<'_>> {
    let (_, event) = Event::read(stored.records.first()?).ok()?;
    Some(event)
}
