//! A connection to one server, shared by any number of tasks.
//!
//! Requests are encoded directly into a buffer, which is written as soon as the previous one was sent: on a
//! busy connection, more requests share a system call. Replies arrive in the order of the requests. If other
//! replies are outstanding, the writing task first lets the tasks run that the last replies have woken.
//! Written one by one, requests of 64 tasks would take three times the CPU time.
//!
//! The multiplexed connection of the `redis` crate is not used, for these reasons. It takes 1.5 times the CPU
//! time for a command of a deep pipeline. It does not report which requests were sent when it breaks. It
//! keeps a connection to a silent server. Its cluster client drops all replies to a pipeline after a single
//! redirect.

use std::{
    collections::VecDeque,
    mem,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    sync::{Notify, oneshot},
    task::{AbortHandle, yield_now},
    time::{Instant, sleep, sleep_until, timeout_at},
};

use super::{
    error::Failure,
    resp::{Decoder, ProtocolError, Reply},
};
use crate::{ErrorKind, Retry, config::MAX_TIMEOUT};

/// Maximum number of outstanding replies. Further requests fail as `Overloaded`.
pub(super) const MAX_PENDING_REPLIES: usize = 1 << 17;
/// If replies are due and the server is silent for this long, or for the request timeout if that is longer,
/// the connection is closed and all waiting requests fail.
const MIN_SILENCE: Duration = Duration::from_millis(250);
/// How much longer a [`Monitor`] waits. If this process was suspended, the server has had no time to reply.
const GRACE_PERIOD: Duration = Duration::from_millis(100);
/// Maximum number of unsent bytes. Further requests fail as `Overloaded`.
const MAX_UNSENT: usize = 64 << 20;
/// The initial size of the read buffer, and the least by which it grows.
const READ_BYTES: usize = 64 << 10;
/// A buffer that has grown beyond this size shrinks back to it once it is empty.
const MAX_RETAINED_BYTES: usize = 1 << 20;

/// A connection that is logged in. Dropping it closes it.
pub(super) struct MultiplexedConnection {
    shared: Arc<Shared>,
    task: AbortHandle,
}

/// Watches a connection, without keeping it open.
pub(super) struct Monitor {
    shared: Arc<Shared>,
}

/// The outstanding reply to a request. Dropping it discards the reply, but does not cancel the request.
#[derive(Debug)]
pub(super) struct PendingReply {
    receiver: oneshot::Receiver<Vec<Reply>>,
    /// The offset of the request among all bytes that the connection sends. After a failure, it shows whether
    /// the request was written at all.
    stream_offset: u64,
}

/// The state that the callers share with the task that reads and writes.
#[derive(Debug)]
struct Shared {
    queue: Mutex<Queue>,
    /// Notified when there is something to write.
    has_requests: Notify,
    /// Wakes all that wait for the end of the connection.
    ended: Notify,
    /// Number of commands without a reply yet, sent or not.
    outstanding: AtomicUsize,
}

#[derive(Debug, Default)]
struct Queue {
    /// Encoded requests that are not being written yet.
    unsent: Vec<u8>,
    /// Total number of bytes that were appended to `unsent`.
    bytes_appended: u64,
    /// Total number of bytes that were taken from `unsent` for writing.
    bytes_taken: u64,
    /// Number of commands in `unsent`.
    unsent_commands: usize,
    /// The requests that wait for replies, in the order of the wire.
    waiters: VecDeque<Waiter>,
    /// The time of the last read, or of the request that ended an idle period.
    silent_since: Option<Instant>,
    /// How long the server may be silent while replies are due. Without a [`Monitor`], there is no limit.
    max_silence: Option<Duration>,
    /// `Some` once the connection has ended.
    end_reason: Option<Failure>,
}

#[derive(Debug)]
struct Waiter {
    /// Number of expected replies.
    reply_count: usize,
    /// The replies so far. The caller allocates this list, so that the same thread frees it.
    replies: Vec<Reply>,
    sender: oneshot::Sender<Vec<Reply>>,
}

impl MultiplexedConnection {
    /// Uses a connection that is logged in. Its tasks run on the Tokio runtime of the caller.
    pub(super) fn new<R, W>(reader: R, writer: W) -> Self
    where
        R: AsyncRead + Send + Unpin + 'static,
        W: AsyncWrite + Send + Unpin + 'static,
    {
        let shared = Arc::new(Shared {
            queue: Mutex::default(),
            has_requests: Notify::new(),
            ended: Notify::new(),
            outstanding: AtomicUsize::new(0),
        });

        // The task owns this guard. If the task is aborted or its runtime ends, dropping the guard fails the
        // waiting requests.
        let guard = EndGuard {
            shared: Arc::clone(&shared),
        };
        let task = tokio::spawn(async move {
            let shared = &guard.shared;
            let failure = tokio::select! {
                biased;
                // Whoever has ended the connection has recorded the reason.
                () = shared.wait_for_end() => return,
                failure = read_replies(shared, reader) => failure,
                failure = write_requests(shared, writer) => failure,
            };
            shared.end(failure);
        });

        Self {
            shared,
            task: task.abort_handle(),
        }
    }

    /// Limits the silence of the server from now on (see `MIN_SILENCE`). A connection that is logging in, or
    /// that runs blocking commands, has only the deadlines of its requests.
    pub(super) fn monitor(&self, request_timeout: Duration) -> Monitor {
        self.shared.queue().max_silence = Some(request_timeout.max(MIN_SILENCE));
        Monitor {
            shared: Arc::clone(&self.shared),
        }
    }

    pub(super) fn is_ended(&self) -> bool {
        self.shared.queue().end_reason.is_some()
    }

    /// The reason why the connection has ended, if it has.
    pub(super) fn end_reason(&self) -> Option<Failure> {
        self.shared.queue().end_reason.clone()
    }

    /// Sends the bytes that `encode` appends: `reply_count` commands with one reply each.
    ///
    /// Returns at once. The bytes are sent when the runtime next runs the connection's task.
    pub(super) fn send(
        &self,
        reply_count: usize,
        encode: impl FnOnce(&mut Vec<u8>),
    ) -> Result<PendingReply, Failure> {
        debug_assert!(reply_count > 0, "a request has at least one command");
        let (sender, receiver) = oneshot::channel();
        let replies = Vec::with_capacity(reply_count);

        let mut queue = self.shared.queue();
        if let Some(failure) = &queue.end_reason {
            // `unsent` marks the failure as safe to retry.
            return Err(failure.clone().unsent());
        }

        // A single request that exceeds the limit is accepted if it is alone.
        let outstanding = self.shared.outstanding.load(Ordering::Relaxed);
        if outstanding > 0 && outstanding + reply_count > MAX_PENDING_REPLIES {
            let text = format!("request not sent: {outstanding} requests are already waiting for a reply");
            return Err(Failure::new(ErrorKind::Overloaded, Retry::Safe, text));
        }

        let stream_offset = queue.bytes_appended;
        let unsent_bytes = queue.unsent.len();
        if unsent_bytes > MAX_UNSENT {
            let text = format!("request not sent: {unsent_bytes} bytes are already queued for sending");
            return Err(Failure::new(ErrorKind::Overloaded, Retry::Safe, text));
        }

        if self.shared.outstanding.fetch_add(reply_count, Ordering::Relaxed) == 0 {
            queue.silent_since = Some(Instant::now());
        }

        encode(&mut queue.unsent);
        queue.bytes_appended += (queue.unsent.len() - unsent_bytes) as u64;
        queue.unsent_commands += reply_count;

        queue.waiters.push_back(Waiter {
            reply_count,
            replies,
            sender,
        });

        drop(queue);
        self.shared.has_requests.notify_one();

        Ok(PendingReply {
            receiver,
            stream_offset,
        })
    }

    /// Waits for the replies, one per command. After `deadline` the request fails with a timeout. If the
    /// server has by then been silent for too long (see `MIN_SILENCE`), the whole connection is closed.
    pub(super) async fn wait(&self, pending: PendingReply, deadline: Instant) -> Result<Vec<Reply>, Failure> {
        let PendingReply {
            receiver,
            stream_offset,
        } = pending;
        match timeout_at(deadline, receiver).await {
            Ok(Ok(replies)) => Ok(replies),
            // The sender was dropped, so the connection has ended.
            Ok(Err(_)) => Err(self.shared.failure_of(stream_offset)),
            Err(_) => {
                // The monitor would come a little later, and the next request be sent in vain.
                self.shared.end_if_silent();
                Err(Failure::timed_out())
            }
        }
    }
}

impl Drop for MultiplexedConnection {
    fn drop(&mut self) {
        self.task.abort();
    }
}

crate::impl_debug!(MultiplexedConnection { ended: end_reason() });

impl Monitor {
    /// Closes the connection when the server has been silent for too long. Returns when it has ended, for
    /// whatever reason.
    ///
    /// Callers cannot be relied on for this: all of them may give up before the request timeout.
    pub(super) async fn run(&self) {
        tokio::select! {
            () = self.shared.wait_for_end() => {}
            () = self.wait_for_silence() => {}
        }
    }

    /// Whether the connection was closed because its server was silent.
    pub(super) fn has_timed_out(&self) -> bool {
        let end_reason = &self.shared.queue().end_reason;
        end_reason
            .as_ref()
            .is_some_and(|failure| failure.kind() == ErrorKind::Timeout)
    }

    /// Whether this monitor belongs to `connection`.
    pub(super) fn watches(&self, connection: &MultiplexedConnection) -> bool {
        Arc::ptr_eq(&self.shared, &connection.shared)
    }

    /// Closes the connection, and fails the waiting requests.
    pub(super) fn end(&self, failure: Failure) {
        self.shared.end(failure);
    }

    /// Requests do not touch this timer. It wakes at the earliest time at which the limit can be reached.
    async fn wait_for_silence(&self) {
        loop {
            let deadline = self.shared.silence_deadline();
            if Instant::now() < deadline {
                sleep_until(deadline).await;
                continue;
            }

            sleep(GRACE_PERIOD).await;
            if self.shared.end_if_silent() {
                return;
            }
        }
    }
}

impl Shared {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Closes the connection. The first reason is kept.
    fn end(&self, failure: Failure) {
        let mut queue = self.queue();
        if queue.end_reason.is_none() {
            queue.end_reason = Some(failure);
            // A waiting request notices that its sender is gone, and then reads the reason.
            let waiters = mem::take(&mut queue.waiters);
            queue.unsent = Vec::new();
            drop(queue);
            drop(waiters);
            self.ended.notify_waiters();
        }
    }

    async fn wait_for_end(&self) {
        // Created before the check, so that an end in between is not missed.
        let ended = self.ended.notified();
        if self.queue().end_reason.is_none() {
            ended.await;
        }
    }

    /// When the silence of the server reaches its limit, unless data arrives. On an idle connection, that is
    /// the time for a request that is sent now.
    fn silence_deadline(&self) -> Instant {
        let queue = self.queue();
        let is_reply_due = self.outstanding.load(Ordering::Relaxed) > 0;
        let silent_since = queue.silent_since.filter(|_| is_reply_due);
        silent_since.unwrap_or_else(Instant::now) + queue.max_silence.unwrap_or(MAX_TIMEOUT)
    }

    /// Closes the connection if the silence has reached its limit, and returns whether it has.
    fn end_if_silent(&self) -> bool {
        let is_silent = Instant::now() >= self.silence_deadline();
        if is_silent {
            self.end(Failure::timed_out());
        }
        is_silent
    }

    /// Whether a request that the writer has taken still waits for its reply.
    fn has_replies_in_flight(&self) -> bool {
        let unsent_commands = self.queue().unsent_commands;
        self.outstanding.load(Ordering::Relaxed) > unsent_commands
    }

    /// The reason why a request on an ended connection has no reply.
    fn failure_of(&self, stream_offset: u64) -> Failure {
        let queue = self.queue();
        let failure = queue.end_reason.clone().unwrap_or_else(Failure::broken);

        // If the writer never took the request, the server cannot have executed it.
        if stream_offset >= queue.bytes_taken {
            failure.unsent()
        } else {
            failure
        }
    }
}

impl Queue {
    /// Swaps the data to write for an empty buffer.
    fn take_unsent(&mut self, bytes: &mut Vec<u8>) {
        mem::swap(&mut self.unsent, bytes);
        self.bytes_taken += bytes.len() as u64;
        self.unsent_commands = 0;
    }
}

/// Ends the connection when its task ends, for any reason.
struct EndGuard {
    shared: Arc<Shared>,
}

impl Drop for EndGuard {
    fn drop(&mut self) {
        self.shared.end(Failure::broken());
    }
}

/// Writes queued requests until the connection fails.
async fn write_requests(shared: &Shared, mut writer: impl AsyncWrite + Unpin) -> Failure {
    let mut bytes = Vec::new();
    loop {
        shared.queue().take_unsent(&mut bytes);

        if bytes.is_empty() {
            shared.has_requests.notified().await;
            if shared.has_replies_in_flight() {
                // Tasks that the last replies have woken are about to send. Their requests can share the
                // system call.
                yield_now().await;
            }
            continue;
        }

        // With TLS, written data is not sent until it is flushed.
        if writer.write_all(&bytes).await.is_err() || writer.flush().await.is_err() {
            return Failure::broken();
        }

        bytes.clear();
        bytes.shrink_to(MAX_RETAINED_BYTES);
    }
}

/// Passes replies to their waiters until the connection fails.
async fn read_replies(shared: &Shared, mut reader: impl AsyncRead + Unpin) -> Failure {
    let mut decoder = Decoder::default();
    let mut buffer = Vec::with_capacity(READ_BYTES);

    // All queued waiters are moved here at once, so that the lock is not taken for each reply. If this future
    // is dropped, they are dropped too, which wakes their callers.
    let mut waiters = VecDeque::<Waiter>::new();
    loop {
        // Keep room for the next read. For a long reply, the buffer doubles.
        if buffer.capacity() - buffer.len() < READ_BYTES / 2 {
            buffer.reserve(READ_BYTES.max(buffer.len()));
        }

        match reader.read_buf(&mut buffer).await {
            Ok(1..) => {}
            Ok(0) | Err(_) => return Failure::broken(),
        }

        let now = Instant::now();
        shared.queue().silent_since = Some(now);

        let mut parsed_len = 0;
        loop {
            let (reply, reply_len) = match decoder.decode(&buffer[parsed_len..]) {
                Ok(Some(decoded)) => decoded,
                Ok(None) => break,
                Err(ProtocolError) => return Failure::invalid_protocol(),
            };

            parsed_len += reply_len;
            if let Err(failure) = deliver(shared, &mut waiters, reply) {
                return failure;
            }
        }

        buffer.drain(..parsed_len);
        if buffer.is_empty() {
            buffer.shrink_to(MAX_RETAINED_BYTES);
        }
    }
}

/// Adds a reply to the oldest of `waiters`, and wakes that caller once it has all of its replies.
#[inline]
fn deliver(shared: &Shared, waiters: &mut VecDeque<Waiter>, reply: Reply) -> Result<(), Failure> {
    if waiters.is_empty() {
        mem::swap(waiters, &mut shared.queue().waiters);
    }

    let Some(oldest) = waiters.front_mut() else {
        // Data without a request: a message that the server sends before it closes the connection.
        return Err(Failure::broken());
    };

    oldest.replies.push(reply);
    if oldest.replies.len() == oldest.reply_count
        && let Some(waiter) = waiters.pop_front()
    {
        shared
            .outstanding
            .fetch_sub(waiter.reply_count, Ordering::Relaxed);
        // A dropped caller needs no reply.
        let _ = waiter.sender.send(waiter.replies);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::{
        io,
        pin::Pin,
        task::{Context, Poll},
    };

    use redis::Value;
    use tokio::io::{DuplexStream, duplex, split};

    use super::*;

    const LONG: Duration = Duration::from_secs(20);

    /// A connection, and the server's end of the connection, with a small buffer in between.
    fn pair() -> (MultiplexedConnection, DuplexStream) {
        let (client, server) = duplex(64);
        let (reader, writer) = split(client);
        (MultiplexedConnection::new(reader, writer), server)
    }

    fn send(connection: &MultiplexedConnection, bytes: &[u8], reply_count: usize) -> PendingReply {
        connection
            .send(reply_count, |out| out.extend_from_slice(bytes))
            .unwrap()
    }

    fn integer(value: i64) -> Reply {
        Reply::Value(Value::Int(value))
    }

    async fn expect(server: &mut DuplexStream, bytes: &[u8]) {
        let mut got = vec![0; bytes.len()];
        server.read_exact(&mut got).await.unwrap();
        assert_eq!(got, bytes);
    }

    #[tokio::test]
    async fn replies_reach_their_requests_after_another_was_dropped() {
        let (connection, mut server) = pair();
        let deadline = Instant::now() + LONG;
        let first = send(&connection, b"a", 2);
        let dropped = send(&connection, b"b", 1);
        let last = send(&connection, b"c", 1);

        drop(dropped);
        expect(&mut server, b"abc").await;
        server.write_all(b":1\r\n:2\r\n:3\r\n:4\r\n").await.unwrap();
        assert_eq!(
            connection.wait(first, deadline).await.unwrap(),
            [1, 2].map(integer)
        );
        assert_eq!(connection.wait(last, deadline).await.unwrap(), [integer(4)]);
    }

    #[tokio::test(start_paused = true)]
    async fn only_silence_while_a_reply_is_due_ends_a_connection() {
        let (connection, mut server) = pair();
        let monitor = connection.monitor(LONG);
        let survives = async |time: Duration| timeout_at(Instant::now() + time, monitor.run()).await.is_err();
        assert!(survives(10 * LONG).await, "it is idle");

        // Nobody waits for these replies.
        send(&connection, b"a", 3);
        for _ in 0..2 {
            assert!(survives(LONG * 3 / 4).await, "the server is only slow");
            server.write_all(b"+OK\r\n").await.unwrap();
        }

        assert!(!survives(LONG + 2 * GRACE_PERIOD).await);
        assert_eq!(connection.end_reason().unwrap().kind(), ErrorKind::Timeout);
    }

    /// Records the length of each write.
    struct Pieces(Arc<Mutex<Vec<usize>>>);

    impl AsyncWrite for Pieces {
        fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
            self.0.lock().unwrap().push(bytes.len());
            Poll::Ready(Ok(bytes.len()))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn requests_of_many_tasks_share_a_write() {
        let pieces = Arc::new(Mutex::new(Vec::new()));
        let written = || pieces.lock().unwrap().iter().sum::<usize>();
        let (reader, _server) = duplex(64);

        let connection = Arc::new(MultiplexedConnection::new(reader, Pieces(Arc::clone(&pieces))));

        // A single request is sent at once. From then on a reply is outstanding.
        send(&connection, b"a", 1);
        while written() < 1 {
            yield_now().await;
        }

        // The 20 tasks are spawned on the only worker thread, so all are ready before the writing task runs.
        let sender = Arc::clone(&connection);
        tokio::spawn(async move {
            for _ in 0..20 {
                let connection = Arc::clone(&sender);
                tokio::spawn(async move { send(&connection, b"b", 1) });
            }
        });

        while written() < 21 {
            yield_now().await;
        }

        // One write for `a`, and ideally one for the 20 others. The runtime may interrupt these to poll its
        // sockets, which splits that write in two.
        assert!(pieces.lock().unwrap().len() <= 3, "{:?}", pieces.lock().unwrap());
    }

    #[tokio::test]
    async fn a_broken_connection_is_ambiguous_only_for_sent_requests() {
        let (connection, mut server) = pair();
        let deadline = Instant::now() + LONG;
        let sent = send(&connection, &[b'x'; 1_000], 1);

        // The first bytes are being sent, and the rest does not fit into the buffer.
        expect(&mut server, b"x").await;
        let unsent = send(&connection, b"y", 1);
        drop(server);
        assert_eq!(
            connection.wait(sent, deadline).await.unwrap_err().retry(),
            Retry::Ambiguous
        );
        assert_eq!(
            connection.wait(unsent, deadline).await.unwrap_err().retry(),
            Retry::Safe
        );

        let late = connection.send(1, |out| out.push(b'z')).unwrap_err();
        assert_eq!((late.kind(), late.retry()), (ErrorKind::Unavailable, Retry::Safe));
    }

    #[tokio::test]
    async fn pending_replies_are_limited() {
        let (connection, mut server) = pair();
        let largest = send(&connection, b"a", MAX_PENDING_REPLIES);
        let refused = connection.send(1, |out| out.push(b'b')).unwrap_err();
        assert_eq!(
            (refused.kind(), refused.retry()),
            (ErrorKind::Overloaded, Retry::Safe)
        );
        expect(&mut server, b"a").await;

        let reply = async {
            server
                .write_all(&b"+OK\r\n".repeat(MAX_PENDING_REPLIES))
                .await
                .unwrap();
        };
        let (replies, ()) = tokio::join!(connection.wait(largest, Instant::now() + LONG), reply);
        // Once the replies have arrived, there is room for the refused request.
        assert_eq!(replies.unwrap().len(), MAX_PENDING_REPLIES);
        send(&connection, b"b", 1);
        expect(&mut server, b"b").await;
    }

    #[tokio::test]
    async fn invalid_data_and_unrequested_replies_end_the_connection() {
        for (received, retry) in [
            ("HTTP\r\n", Retry::Ambiguous),
            ("+OK\r\n+OK\r\n", Retry::Ambiguous),
        ] {
            let (connection, mut server) = pair();
            let pending = send(&connection, b"a", 1);
            expect(&mut server, b"a").await;
            server.write_all(received.as_bytes()).await.unwrap();

            // In the second case, the request succeeds with the first `OK`. Only the surplus one ends the
            // connection.
            if let Err(failure) = connection.wait(pending, Instant::now() + LONG).await {
                assert_eq!(failure.retry(), retry);
            }

            // Closed by the client.
            assert_eq!(server.read(&mut [0]).await.unwrap(), 0);
            assert!(connection.is_ended());
        }
    }
}
