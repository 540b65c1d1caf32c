//! A reference to a member's client that a blocking task can safely drop.

use std::{
    ops::Deref,
    sync::{Arc, mpsc},
    time::Duration,
};

use backends::__private::kafka::drop_later;

/// Like an `Arc`, but dropping the last reference blocks for at most `max_wait`.
///
/// A blocking task can outlive its member, and then has to close the client. During an outage, that can take until
/// the brokers are back, and the runtime cannot shut down meanwhile. We still wait for a while, so that a process
/// that is about to exit leaves its group if it can.
pub(super) struct Handle<T: Send + 'static> {
    client: Option<Arc<T>>,
    max_wait: Duration,
}

impl<T: Send> Handle<T> {
    pub(super) fn new(client: Arc<T>, max_wait: Duration) -> Self {
        Self {
            client: Some(client),
            max_wait,
        }
    }
}

impl<T: Send> Deref for Handle<T> {
    type Target = Arc<T>;

    fn deref(&self) -> &Arc<T> {
        self.client.as_ref().expect("only `drop` takes the client")
    }
}

impl<T: Send> Drop for Handle<T> {
    fn drop(&mut self) {
        if let Some(client) = self.client.take().and_then(Arc::into_inner) {
            // A tuple drops its parts in order, so the channel closes after the client.
            let (in_progress, closed) = mpsc::sync_channel::<()>(0);
            drop_later((client, in_progress));
            let _ = closed.recv_timeout(self.max_wait);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::from_mins(1);

    /// Closes by sending a message, so it is stuck while the channel is full.
    struct Client(mpsc::SyncSender<()>);

    impl Drop for Client {
        fn drop(&mut self) {
            let _ = self.0.send(());
        }
    }

    #[test]
    fn the_last_handle_waits_until_the_client_has_closed() {
        let (report, closed) = mpsc::sync_channel(1);
        let client = Arc::new(Client(report));

        drop(Handle::new(Arc::clone(&client), LONG));
        assert_eq!(closed.try_recv(), Err(mpsc::TryRecvError::Empty));

        drop(Handle::new(client, LONG));
        assert_eq!(closed.try_recv(), Ok(()));
    }

    #[test]
    fn the_last_handle_stops_waiting_for_a_client_that_is_stuck() {
        let (report, closed) = mpsc::sync_channel(0);
        let handle = Handle::new(Arc::new(Client(report)), Duration::from_millis(10));

        let task = std::thread::spawn(move || drop(handle));
        testkit::eventually(LONG, "the handle is dropped", || task.is_finished());

        // The client still closes once it can.
        assert_eq!(closed.recv_timeout(LONG), Ok(()));
    }
}
