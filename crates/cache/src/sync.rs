//! The lock of shards and flights, and the way in which a thread waits. Under `--cfg patterns_loom`, they are those
//! of the model checker Loom, which tests the interleavings of threads.

#[cfg(not(patterns_loom))]
pub(crate) use {
    parking_lot::{Mutex, MutexGuard},
    std::thread::park_timeout,
};

#[cfg(patterns_loom)]
pub(crate) use self::model::{Mutex, MutexGuard, park_timeout};

#[cfg(patterns_loom)]
mod model {
    pub(crate) use loom::sync::MutexGuard;

    #[derive(Debug, Default)]
    pub(crate) struct Mutex<T>(loom::sync::Mutex<T>);

    impl<T> Mutex<T> {
        pub(crate) fn new(value: T) -> Self {
            Self(loom::sync::Mutex::new(value))
        }

        pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
            self.0.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
        }
    }

    /// Loom has no timeouts, and a parked thread may always wake early.
    pub(crate) fn park_timeout(_: std::time::Duration) {
        loom::thread::yield_now();
    }
}
