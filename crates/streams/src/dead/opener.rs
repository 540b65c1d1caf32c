//! Finds the dead-letter stream that a consumer uses unless its options name another.

use std::{fmt, sync::Arc};

use backends::{Name, Result};

use crate::{SharedStream, backend::BoxFuture};

/// What the name of a dead-letter stream adds to the name of its stream.
pub(crate) const SUFFIX: &str = ".dead";

/// Opens a dead-letter stream when you await it. [`Stream::dead_letters`](crate::Stream::dead_letters) returns it.
///
/// Unlike a future, it borrows nothing and can be cloned. So a consumer can keep it until its first dead letter, and
/// try again after an error.
#[derive(Clone)]
#[must_use = "the stream is opened only if you await this"]
pub struct DeadLetterOpener(Arc<dyn Fn() -> BoxFuture<'static, Result<SharedStream>> + Send + Sync>);

impl DeadLetterOpener {
    /// Creates an opener that calls `open` with a clone of `handle` each time it is awaited.
    pub fn new<H, F>(handle: H, open: impl Fn(H) -> F + Send + Sync + 'static) -> Self
    where
        H: Clone + Send + Sync + 'static,
        F: Future<Output = Result<SharedStream>> + Send + 'static,
    {
        Self(Arc::new(move || Box::pin(open(handle.clone()))))
    }
}

impl IntoFuture for DeadLetterOpener {
    type Output = Result<SharedStream>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        (self.0)()
    }
}

impl fmt::Debug for DeadLetterOpener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DeadLetterOpener").finish_non_exhaustive()
    }
}

/// Returns the name of the default dead-letter stream of the stream `name`, which is `NAME.dead`.
///
/// If that would be longer than a [`Name`] may be, `NAME` is replaced with its [substitute](Name::or_substitute).
///
/// ```
/// assert_eq!(streams::backend::dead_letter_name("orders"), "orders.dead");
/// ```
#[must_use]
pub fn dead_letter_name(name: &str) -> String {
    let plain = format!("{name}{SUFFIX}");
    match (Name::new(name), Name::new(&plain)) {
        (Ok(name), Err(_)) => format!("{}{SUFFIX}", name.or_substitute(|_| false)),
        _ => plain,
    }
}
