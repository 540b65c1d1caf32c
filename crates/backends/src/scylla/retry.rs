//! Decides when the driver may send a lightweight transaction again.

use scylla::{
    errors::{DbError, RequestAttemptError},
    policies::retry::{RequestInfo, RetryDecision, RetryPolicy, RetrySession},
};

/// The retry policy for lightweight transactions: tries the next node only if nothing was executed.
///
/// The default policy also repeats a statement that lacked replicas, or whose read timed out. A transaction
/// may have been applied by then. Its repetition would be refused, as if another client had come first.
///
/// [`prepare`](super::prepare) sets this policy on a statement with a condition. A batch needs it set by hand.
#[derive(Clone, Copy, Debug)]
pub struct TransactionRetryPolicy;

impl RetryPolicy for TransactionRetryPolicy {
    fn new_session(&self) -> Box<dyn RetrySession> {
        Box::new(Self)
    }
}

impl RetrySession for TransactionRetryPolicy {
    fn decide_should_retry(&mut self, request: RequestInfo<'_>) -> RetryDecision {
        match request.error {
            RequestAttemptError::UnableToAllocStreamId
            | RequestAttemptError::DbError(DbError::IsBootstrapping, _) => {
                RetryDecision::RetryNextTarget(None)
            }
            _ => RetryDecision::DontRetry,
        }
    }

    fn reset(&mut self) {}
}
