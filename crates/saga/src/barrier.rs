//! Makes steps idempotent in the service that they call, the *participant*.
//!
//! A participant may get a step twice, a compensation without its step, or a step after its compensation.
//! A *barrier* stores a [`Mark`] for each step, by which [`admit`] decides what to do with a call.
//! [`Barrier`] keeps the marks in memory.

use std::collections::{HashMap, VecDeque};

use backends::{HandlerError, HandlerResult};
use parking_lot::Mutex;

use crate::Key;

/// What a service stores about a saga step, to recognize duplicate and late calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Mark {
    /// The step took effect.
    Acted,
    /// The step was compensated, or its compensation arrived before it.
    Undone,
}

/// How a service must handle a call to a step or compensation. Returned by [`admit`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Admission {
    /// Run the step or compensation. In the same transaction, store [`Mark::Acted`] for a step, or
    /// [`Mark::Undone`] for a compensation.
    Run,
    /// This is a duplicate, so return the same response as before.
    Repeat,
    /// The step arrived after its compensation, so reject it.
    Late,
    /// The compensation arrived before its step, so there is nothing to undo. Store [`Mark::Undone`], so that
    /// the step is rejected if it arrives later.
    Nothing,
}

/// Decides how to handle a call, so that you can build a barrier on your own database.
///
/// Store one [`Mark`] for each step of each saga, and read and write it in the same transaction as the effect.
///
/// `mark` is the step's stored mark, if any. `is_undo` is `true` if the call is the step's compensation.
///
/// ```
/// use saga::backend::{Admission, Mark, admit};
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

/// Makes a step and its compensation idempotent, by remembering their calls in memory.
///
/// Use it in the service that a saga calls. Each effect is applied at most once and undone at most once, even
/// if calls arrive repeatedly or out of order.
///
/// `R` is the step's response, such as a payment id. It is passed to the compensation.
///
/// An error of the effect is returned with its [class](crate::RetryClass) and delay. The barrier then stores nothing,
/// so a later [`undo`](Self::undo) has nothing to undo. An effect that fails must therefore leave no change behind.
///
/// ```
/// use saga::{Barrier, Key};
///
/// let barrier = Barrier::new();
/// let key = Key { saga: "order-17", step: "charge", is_undo: false };
/// let mut charged = 0;
/// for _ in 0..3 {
///     let payment = barrier.act(key, || { charged += 500; Ok("payment-1") });
///     assert_eq!(payment.ok(), Some("payment-1"));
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
    /// Creates a barrier that remembers the last million steps. That is usually enough to recognize a duplicate
    /// call that arrives late.
    #[must_use]
    pub fn new() -> Self {
        Self::with_capacity(1_000_000)
    }

    /// Creates a barrier that remembers the last `capacity` steps. A call that arrives after its step has been
    /// forgotten is treated as the first call.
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

    /// Applies a step's effect, or returns the earlier response if it was already applied. `effect` runs under
    /// a lock, which blocks other calls.
    ///
    /// # Errors
    ///
    /// Returns the error from `effect`, in which case the barrier stores nothing. Returns a refusal if the step
    /// was already undone.
    pub fn act(&self, key: Key<'_>, effect: impl FnOnce() -> HandlerResult<R>) -> HandlerResult<R> {
        let results = &mut *self.results.lock();
        let id = step_id(key);

        let stored = results.by_step.get(&id);
        let is_undo = false;
        let admission = admit(stored.map(mark_of), is_undo);

        match (admission, stored) {
            (Admission::Repeat, Some(Some(response))) => Ok(response.clone()),
            (Admission::Late, _) => Err(HandlerError::permanent(LATE_STEP)),
            _ => {
                // `Run`: this is the first call of the step.
                let response = effect()?;
                results.insert(id, Some(response.clone()), self.capacity);
                Ok(response)
            }
        }
    }

    /// Undoes a step's effect, if it was applied and is not undone yet. `effect` receives the step's response,
    /// and runs under a lock, which blocks other calls.
    ///
    /// # Errors
    ///
    /// Returns the error from `effect`, in which case the barrier stores nothing.
    pub fn undo(&self, key: Key<'_>, effect: impl FnOnce(&R) -> HandlerResult) -> HandlerResult {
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
) -> HandlerResult<String> {
    let mut json = Vec::new();
    backends::__private::json::write_readable(&mut json, response)
        .map_err(|error| response_error("the response cannot be stored", error))?;
    Ok(String::from_utf8(json)?)
}

/// Reads the stored response of a step that has had its effect.
#[cfg(any(feature = "disk", feature = "postgres"))]
pub(crate) fn decode_response<R: serde::de::DeserializeOwned>(json: &str) -> HandlerResult<R> {
    backends::__private::json::from_slice(json.as_bytes())
        .map_err(|error| response_error("the stored response cannot be read", error))
}

/// The effect has run by the time that its response fails, so this is never a refusal.
#[cfg(any(feature = "disk", feature = "postgres"))]
fn response_error(what: &str, error: impl std::fmt::Display) -> HandlerError {
    HandlerError::transient(format_args!("{what}: {}", backends::__private::excerpt(error)))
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
