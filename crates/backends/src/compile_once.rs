//! Keeps the code of a future out of the crates that await it.
//!
//! Like a generic function, an `async fn` is compiled again in each crate that awaits it, together with
//! everything that it awaits. For a driver, that takes a minute in every release build of a user's program.

use std::{
    mem::ManuallyDrop,
    pin::Pin,
    task::{Context, Poll},
};

/// Boxes `future`, so that its code is compiled only in the first crate that reaches this call.
///
/// Dependent crates link to that copy, because rustc shares the instances of an `#[inline(never)]` function.
/// A crate reaches the call only from a function that is neither `async` nor generic. So make the call in
/// such a function, or in code that one already leads to, as a pattern's `open` leads to all of its stores.
///
/// The result is as lazy and as cancel safe as `future`. Unlike a [`BoxFuture`](crate::BoxFuture), it is `Sync`
/// if `future` is, which may depend on the enabled features. `Send` is declared, because a caller that has to
/// prove it through all layers of a driver comes close to the compiler's recursion limit.
#[inline(never)]
pub fn compile_once<F: Future + Send>(future: F) -> impl Future<Output = F::Output> + Send {
    Compiled {
        future: ManuallyDrop::new(Some(Box::pin(future))),
        poll: F::poll,
        drop: |future| *future = None,
    }
}

/// A future that is polled and dropped through function pointers, so that its owner needs none of its code.
struct Compiled<F, T> {
    future: ManuallyDrop<Option<Pin<Box<F>>>>,
    poll: fn(Pin<&mut F>, &mut Context<'_>) -> Poll<T>,
    drop: fn(&mut Option<Pin<Box<F>>>),
}

impl<F, T> Future for Compiled<F, T> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        let this = self.get_mut();
        let future = this.future.as_mut().expect("only `drop` removes the future");
        (this.poll)(future.as_mut(), cx)
    }
}

impl<F, T> Drop for Compiled<F, T> {
    fn drop(&mut self) {
        (self.drop)(&mut self.future);
    }
}
