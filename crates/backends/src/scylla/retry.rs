//! Decides when the driver may send a lightweight transaction again.

use scylla::{
    errors::{DbError, RequestAttemptError},
    policies::retry::{RequestInfo, RetryDecision, RetryPolicy, RetrySession},
};

/// A retry policy for lightweight transactions, which tries the next node only if nothing was executed.
///
/// The default policy also retries a statement if too few replicas were available or its read timed out. That
/// is unsafe for a transaction, because the first attempt may have been applied. The retry's `IF` condition
/// would then fail, as if another client had won the race.
///
/// [`prepare`](super::prepare) sets this policy on conditional statements. For a batch, set it yourself.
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
