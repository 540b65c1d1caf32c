//! Makes steps idempotent in the service that they call, the *participant*.
//!
//! A participant may get a step twice, a compensation without its step, or a step after its compensation.
//! A *barrier* stores a [`Mark`] for each step, by which [`admit`] decides what to do with a call.
//! [`Barrier`] keeps the marks in memory.

use std::collections::{HashMap, VecDeque};

use parking_lot::Mutex;

use crate::{Key, StepError, StepResult};

/// What a participant stores about a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Mark {
    /// The step had its effect.
    Acted,
    /// The step was compensated, or its compensation came first.
    Undone,
}

/// What a participant does with a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Admission {
    /// Apply the effect, and store the mark in the same transaction.
    Run,
    /// The effect was applied before: return the same response.
    Repeat,
    /// The step arrives after its compensation: refuse it.
    Late,
    /// The compensation arrives before its step: store the mark, and do nothing else.
    Nothing,
}

/// The rule of a barrier, for participants that store the marks themselves. Store one mark per saga and step,
/// and read and write it in the transaction of the effect.
///
/// `mark` is what is stored for the step, and `is_undo` says whether the call is its compensation.
///
/// ```
/// use saga::{Admission, Mark, admit};
///
/// assert_eq!(admit(None, false), Admission::Run);
/// assert_eq!(admit(Some(Mark::Undone), false), Admission::Late);
/// ```
#[must_use]
pub const fn admit(mark: Option<Mark>, is_undo: bool) -> Admission {
    match (mark, is_undo) {
        (None, false) | (Some(Mark::Acted), true) => Admission::Run,
        (Some(Mark::Acted), false) | (Some(Mark::Undone), true) => Admission::Repeat,
        (Some(Mark::Undone), false) => Admission::Late,
        (None, true) => Admission::Nothing,
    }
}

/// Guards the effects of a participant in this process: each is applied once and undone once, in whatever
/// order and however often the calls arrive.
///
/// `R` is the response of a step, such as the number of a payment. The compensation gets it.
///
/// ```
/// use saga::{Barrier, Key};
///
/// let barrier = Barrier::new();
/// let key = Key { saga: "order-17", step: "charge", is_undo: false };
/// let mut charged = 0;
/// for _ in 0..3 {
///     let payment = barrier.act(key, || { charged += 500; Ok("payment-1") });
///     assert_eq!(payment, Ok("payment-1"));
/// }
/// assert_eq!(charged, 500);
/// ```
pub struct Barrier<R = ()> {
    results: Mutex<StepResults<R>>,
    capacity: usize,
}

struct StepResults<R> {
    /// The response of each step, by `SAGA/STEP`; `None` if the step was undone.
    by_step: HashMap<Box<str>, Option<R>>,
    /// In the order of their first calls.
    order: VecDeque<Box<str>>,
}

/// The reason of the refusal if a step arrives after its compensation.
pub(crate) const LATE_STEP: &str = "the step was undone before it arrived";

impl<R: Clone> Barrier<R> {
    /// Remembers the last million steps, which is meant to outlast any delayed call.
    #[must_use]
    pub fn new() -> Self {
        Self::with_capacity(1_000_000)
    }

    /// Remembers the last `capacity` steps. A call that is delayed until its step is forgotten counts as the
    /// first one.
    #[must_use]
    pub fn with_capacity(capacity: usize) -> Self {
        Self {
            results: Mutex::new(StepResults {
                by_step: HashMap::new(),
                order: VecDeque::new(),
            }),
            capacity,
        }
    }

    /// Applies the effect of a step. If it was applied before, returns the same response instead. `effect`
    /// runs under a lock, which blocks the other calls.
    ///
    /// # Errors
    ///
    /// The errors of `effect`, in which case the barrier stores nothing; a refusal if the step was undone
    /// before.
    pub fn act(&self, key: Key<'_>, effect: impl FnOnce() -> Result<R, StepError>) -> Result<R, StepError> {
        let results = &mut *self.results.lock();
        let id = step_id(key);

        let stored = results.by_step.get(&id);
        let is_undo = false;
        let admission = admit(stored.map(mark_of), is_undo);

        match (admission, stored) {
            (Admission::Repeat, Some(Some(response))) => Ok(response.clone()),
            (Admission::Late, _) => Err(StepError::refused(LATE_STEP)),
            _ => {
                // `Run`: this is the first call of the step.
                let response = effect()?;
                results.insert(id, Some(response.clone()), self.capacity);
                Ok(response)
            }
        }
    }

    /// Undoes the effect of a step if it was applied and has not been undone. `effect` gets the response of
    /// the step, and runs under a lock, which blocks the other calls.
    ///
    /// # Errors
    ///
    /// The errors of `effect`, in which case the barrier stores nothing.
    pub fn undo(&self, key: Key<'_>, effect: impl FnOnce(&R) -> StepResult) -> StepResult {
        let results = &mut *self.results.lock();
        let id = step_id(key);

        let stored = results.by_step.get(&id);
        let is_undo = true;
        let admission = admit(stored.map(mark_of), is_undo);

        match (admission, stored) {
            (Admission::Run, Some(Some(response))) => effect(response)?,
            (Admission::Repeat, _) => return Ok(()),
            // The step has not arrived. The mark refuses it if it comes later.
            _ => {}
        }

        results.insert(id, None, self.capacity);
        Ok(())
    }
}

impl<R> StepResults<R> {
    /// Stores the response of a step, and evicts the oldest step if there are more than `capacity`.
    fn insert(&mut self, id: Box<str>, response: Option<R>, capacity: usize) {
        let was_known = self.by_step.insert(id.clone(), response).is_some();
        if was_known {
            return;
        }

        self.order.push_back(id);
        if self.order.len() > capacity
            && let Some(oldest) = self.order.pop_front()
        {
            self.by_step.remove(&oldest);
        }
    }
}

/// The stored form of a response. Fails unless a repeated call and the compensation can read it back.
#[cfg(any(feature = "disk", feature = "postgres"))]
pub(crate) fn encode_response<R: serde::Serialize + serde::de::DeserializeOwned>(
    response: &R,
) -> Result<String, StepError> {
    let mut json = Vec::new();
    backends::json::write_readable(&mut json, response)
        .map_err(|error| StepError::Unknown(format!("the response cannot be stored: {error}")))?;
    Ok(String::from_utf8(json)?)
}

fn mark_of<R>(stored: &Option<R>) -> Mark {
    if stored.is_some() {
        Mark::Acted
    } else {
        Mark::Undone
    }
}

/// One id for a step and its compensation.
fn step_id(key: Key<'_>) -> Box<str> {
    [key.saga, "/", key.step].concat().into()
}

impl<R: Clone> Default for Barrier<R> {
    fn default() -> Self {
        Self::new()
    }
}

backends::impl_debug!(<R> Barrier { steps: results.lock().by_step.len() });
