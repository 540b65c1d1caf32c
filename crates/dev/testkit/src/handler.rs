//! Runs an async function as a web server runs a handler, to check that services can use its code.

use std::panic::resume_unwind;

/// Runs a handler with one argument as a web server does, on any thread of a runtime. A test that calls it
/// proves that services can use the code inside the handler.
///
/// # Panics
///
/// Panics if the handler does.
pub async fn answered<F, T>(handler: impl Fn(T) -> F + Clone + Send + Sync + 'static, state: T) -> F::Output
where
    F: Future<Output: Send> + Send + 'static,
{
    tokio::spawn(handler(state))
        .await
        .unwrap_or_else(|join_error| resume_unwind(join_error.into_panic()))
}
