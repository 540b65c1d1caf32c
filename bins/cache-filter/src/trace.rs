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
    /// The answer of a filter in memory for a single key.
    one: Cell<Option<Answer>>,
    /// The answers for a batch, or those of a filter on a server.
    many: RefCell<Vec<Answer>>,
}

impl Trace {
    pub(crate) fn hit() {
        // A background refresh belongs to no operation.
        let _ = TRACE.try_with(|trace| trace.hit.set(true));
    }

    #[inline]
    pub(crate) fn answered(answer: Answer) {
        let _ = TRACE.try_with(|trace| trace.one.set(Some(answer)));
    }

    pub(crate) fn answered_many(answers: &[Answer]) {
        let _ = TRACE.try_with(|trace| trace.many.borrow_mut().extend_from_slice(answers));
    }

    /// Whether the store had an entry, and the answer of the filter for a single key; `None` if there is no
    /// filter, or if it did not answer.
    pub(crate) fn read() -> (bool, Option<Answer>) {
        TRACE.with(|trace| {
            let first = || trace.many.borrow().first().copied();
            (trace.hit.get(), trace.one.get().or_else(first))
        })
    }

    /// The answers of the filter for this many keys.
    pub(crate) fn read_many(keys: usize) -> Vec<Option<Answer>> {
        TRACE.with(|trace| {
            let mut answers: Vec<_> = trace.many.take().into_iter().map(Some).collect();
            answers.resize(keys, None);
            answers
        })
    }
}
