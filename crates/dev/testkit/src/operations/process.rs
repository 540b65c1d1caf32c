//! The handler and the network of one simulated process.
//!
//! A *history* is the plan of one test run: it says what each call of the handler does, and when the server
//! has a fault. The *trace* records the events of the run, and knows the current fault and which processes
//! have ended.

use std::{
    future::pending,
    pin::pin,
    task::{Context, Waker},
    thread,
    time::Duration,
};

use tokio::time::{advance, sleep};

use super::{
    history::{Call, Fault, LONG_CALL, Outcome, Time, Work},
    steady::Disruption,
    trace::{Event, Trace},
};

/// A process of the service. Once it has ended, its calls and requests hang, so tasks that outlive it have no
/// effect.
#[derive(Clone, Debug)]
pub struct Process {
    number: usize,
    is_new_release: bool,
    trace: Trace,
}

/// Why a simulated request has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestError {
    /// The server is down, and has not executed it.
    Unavailable,
    /// The server has executed it, and the reply was lost.
    Timeout,
    /// The server has no room, and has not executed it.
    Full,
}

impl RequestError {
    /// The text that an adapter gives to the error.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Unavailable => "no connection",
            Self::Timeout => "no reply",
            Self::Full => "the server is out of memory",
        }
    }
}

impl Process {
    pub(super) fn new(number: usize, trace: Trace) -> Self {
        let is_new_release = trace.lock().is_released;
        Self {
            number,
            is_new_release,
            trace,
        }
    }

    /// Whether the process runs the release that has ended a [`Disruption::Release`].
    #[must_use]
    pub fn is_new_release(&self) -> bool {
        self.is_new_release
    }

    /// The handler: does what the history says for this call of item `id`. `attempt` is the number that the
    /// pattern states, from 1.
    ///
    /// A dropped call is recorded as a failure, unless it is a [long one](super::Profile::long_calls).
    pub async fn handle(&self, id: usize, attempt: Option<u32>) -> Outcome {
        let Some(call) = self.begin_call(id, attempt) else {
            return pending().await;
        };

        let mut guard = CallGuard {
            process: self,
            id,
            outcome: None,
            is_long: call.work == Work::Long,
        };

        match call.work {
            Work::None => {}
            Work::Sleep(time) => sleep(time).await,
            Work::Compute(time) => self.compute(time),
            Work::Long => sleep(LONG_CALL).await,
            Work::Hang => pending().await,
        }

        self.hang_if_ended().await;
        // The guard records this outcome when it is dropped. If the call is dropped earlier, it records none.
        guard.outcome = Some(call.outcome);
        call.outcome
    }

    /// A handler that cannot wait. Returns `None` if the process has ended.
    #[must_use]
    pub fn handle_now(&self, id: usize, attempt: Option<u32>) -> Option<Outcome> {
        let outcome = Some(self.begin_call(id, attempt)?.outcome);
        // The guard records the end of the call, unless the process has ended.
        drop(CallGuard {
            process: self,
            id,
            outcome,
            is_long: false,
        });

        outcome
    }

    /// Runs a call of a storage in memory as a request to a server: it takes time in both directions, and
    /// meets the current fault.
    ///
    /// # Errors
    ///
    /// During a fault.
    pub async fn request<T>(&self, request: impl Future<Output = T>) -> Result<T, RequestError> {
        if matches!(self.cross_network().await, Some(Fault::Restart | Fault::Failover)) {
            return Err(RequestError::Unavailable);
        }

        let response = request.await;
        match self.cross_network().await {
            // The request was executed, and any fault loses its reply.
            Some(_) => Err(RequestError::Timeout),
            None => Ok(response),
        }
    }

    /// Runs a [request](Self::request) that needs room on the server.
    ///
    /// # Errors
    ///
    /// During a fault, and while the server is full.
    pub async fn write<T>(&self, request: impl Future<Output = T>) -> Result<T, RequestError> {
        let write = async {
            if self.trace.lock().disruption == Some(Disruption::FullServer) {
                return Err(RequestError::Full);
            }
            Ok(request.await)
        };

        self.request(write).await?
    }

    /// Returns at once, or never if the process has ended.
    pub async fn hang_if_ended(&self) {
        if self.trace.lock().ended_processes.contains(&self.number) {
            pending::<()>().await;
        }
    }

    /// Records the start of a call, and returns what it has to do; `None` if the process has ended.
    fn begin_call(&self, id: usize, attempt: Option<u32>) -> Option<Call> {
        let mut state = self.trace.lock();
        if state.ended_processes.contains(&self.number) {
            return None;
        }

        state.record(Event::Called {
            id,
            process: self.number,
            attempt,
        });

        Some(state.take_next_call(id))
    }

    /// Lets time pass without yielding to the runtime.
    fn compute(&self, duration: Duration) {
        let time = self.trace.lock().time;
        match time {
            // The first poll moves the clock. Only the rest of the future yields.
            Time::Paused => _ = pin!(advance(duration)).poll(&mut Context::from_waker(Waker::noop())),
            Time::Real => thread::sleep(duration),
        }
    }

    /// Waits for the latency of the network, and returns the fault at the arrival.
    async fn cross_network(&self) -> Option<Fault> {
        // One of these values at random, so half of the messages take no time.
        let latency_ms = self.trace.lock().random.of(&[0, 0, 1, 5]);
        if latency_ms > 0 {
            sleep(Duration::from_millis(latency_ms)).await;
        }

        self.hang_if_ended().await;
        self.trace.lock().fault
    }
}

/// Records the end of a call, also if it is dropped.
struct CallGuard<'a> {
    process: &'a Process,
    id: usize,
    outcome: Option<Outcome>,
    is_long: bool,
}

impl Drop for CallGuard<'_> {
    fn drop(&mut self) {
        let process = self.process.number;
        let mut state = self.process.trace.lock();
        if state.ended_processes.contains(&process) {
            return;
        }

        let id = self.id;
        state.record(match self.outcome {
            None if self.is_long => Event::Interrupted { id, process },
            outcome => Event::Returned { id, process, outcome },
        });
    }
}
