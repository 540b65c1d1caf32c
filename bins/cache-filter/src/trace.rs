//! Records what happens during an operation: the answer of the filter, and whether the store had an entry.

use std::cell::{Cell, RefCell};

use filters::Answer;

tokio::task_local! {
    /// The record of the operation that runs in this task.
    pub(crate) static TRACE: Trace;
}

#[derive(Debug, Default)]
pub(crate) struct Trace {
    hit: Cell<bool>,
    one: Cell<Option<Answer>>,
    many: RefCell<Vec<Answer>>,
}

impl Trace {
    pub(crate) fn hit() {
        // A background refresh belongs to no operation.
        let _ = TRACE.try_with(|seen| seen.hit.set(true));
    }

    #[inline]
    pub(crate) fn answered(answer: Answer) {
        let _ = TRACE.try_with(|seen| seen.one.set(Some(answer)));
    }

    pub(crate) fn answered_many(answers: &[Answer]) {
        let _ = TRACE.try_with(|seen| seen.many.borrow_mut().extend_from_slice(answers));
    }

    /// Whether the store had an entry, and the answer of the filter for a single key; `None` if there is no
    /// filter, or if it did not answer.
    pub(crate) fn read() -> (bool, Option<Answer>) {
        TRACE.with(|seen| {
            let first = || seen.many.borrow().first().copied();
            (seen.hit.get(), seen.one.get().or_else(first))
        })
    }

    /// The answers of the filter for this many keys.
    pub(crate) fn read_many(keys: usize) -> Vec<Option<Answer>> {
        TRACE.with(|seen| {
            let mut answers: Vec<_> = seen.many.take().into_iter().map(Some).collect();
            answers.resize(keys, None);
            answers
        })
    }
}
