//! Records what happens during an operation: the answer of the filter, and whether the store had an entry.

use std::cell::{Cell, RefCell};

use filters::Answer;

tokio::task_local! {
    /// The record of the operation that runs in this task.
    pub(crate) static TRACE: Trace;
}

#[derive(Debug, Default)]
pub(crate) struct Trace {
    /// Whether the store had an entry.
    hit: Cell<bool>,
    /// The answer of a filter in memory for a single key.
    single_answer: Cell<Option<Answer>>,
    /// The answers for a batch, or those of a filter on a server.
    batch_answers: RefCell<Vec<Answer>>,
}

impl Trace {
    pub(crate) fn record_hit() {
        // A background refresh belongs to no operation, so its task has no trace.
        let _ = TRACE.try_with(|trace| trace.hit.set(true));
    }

    #[inline]
    pub(crate) fn record_answer(answer: Answer) {
        let _ = TRACE.try_with(|trace| trace.single_answer.set(Some(answer)));
    }

    pub(crate) fn record_answers(answers: &[Answer]) {
        let _ = TRACE.try_with(|trace| trace.batch_answers.borrow_mut().extend_from_slice(answers));
    }

    /// Whether the store had an entry, and the answer of the filter for a single key; `None` if there is no
    /// filter, or if it did not answer.
    pub(crate) fn read() -> (bool, Option<Answer>) {
        TRACE.with(|trace| {
            let first = || trace.batch_answers.borrow().first().copied();
            (trace.hit.get(), trace.single_answer.get().or_else(first))
        })
    }

    /// Takes the answers of the filter for a batch, padded with `None` if it did not answer.
    pub(crate) fn take_answers(key_count: usize) -> Vec<Option<Answer>> {
        TRACE.with(|trace| {
            let mut answers: Vec<_> = trace.batch_answers.take().into_iter().map(Some).collect();
            answers.resize(key_count, None);
            answers
        })
    }
}
