//! Decides when the driver may send a lightweight transaction again.

use scylla::{
    errors::{DbError, RequestAttemptError},
    policies::retry::{DefaultRetrySession, RequestInfo, RetryDecision, RetryPolicy, RetrySession},
};

/// How often an insert is repeated after the server has reported a timeout.
const MAX_INSERT_RETRIES: u8 = 3;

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

/// A retry policy for an `INSERT .. IF NOT EXISTS` that replaces a plain write. Unlike that write, it can time out on
/// a healthy server, if it collides with another transaction. All attempts share the timeout of the request.
#[derive(Debug)]
pub(super) struct InsertRetryPolicy;

#[derive(Default)]
struct InsertRetries {
    timeouts: u8,
    other_errors: DefaultRetrySession,
}

impl RetryPolicy for InsertRetryPolicy {
    fn new_session(&self) -> Box<dyn RetrySession> {
        Box::<InsertRetries>::default()
    }
}

impl RetrySession for InsertRetries {
    fn decide_should_retry(&mut self, request: RequestInfo<'_>) -> RetryDecision {
        match request.error {
            RequestAttemptError::DbError(DbError::ReadTimeout { .. } | DbError::WriteTimeout { .. }, _)
                if self.timeouts < MAX_INSERT_RETRIES =>
            {
                self.timeouts += 1;
                RetryDecision::RetrySameTarget(None)
            }
            _ => self.other_errors.decide_should_retry(request),
        }
    }

    fn reset(&mut self) {
        *self = Self::default();
    }
}
