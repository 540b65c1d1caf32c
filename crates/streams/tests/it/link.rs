//! A stream in memory behind a link whose faults a test switches on and off.

use std::{
    future::pending,
    mem,
    sync::{Arc, Mutex},
    time::Duration,
};

use streams::{
    Error, ErrorKind, Memory, Result, Stream,
    backend::{Assignment, BoxFuture, Capability, Entry, FetchRequest, FetchResponse, Member},
};
use tokio::time::timeout;

/// Lets time pass on a paused clock.
pub(crate) async fn pass(time: Duration) {
    let _ = timeout(time, pending::<()>()).await;
}

#[derive(Debug, Default)]
pub(crate) struct Faults {
    /// Heartbeats and exchanges fail.
    pub(crate) is_down: bool,
    /// How long the response to a heartbeat takes, after the stream has applied it.
    pub(crate) heartbeat_delay: Duration,
    /// How long an exchange takes to reach the stream.
    pub(crate) exchange_delay: Duration,
    /// Exchanges return their acknowledgements as not stored.
    pub(crate) rejects_acks: bool,
    /// The next exchange returns all earlier entries again.
    pub(crate) redelivers_once: bool,
    /// The stream claims to be on a server.
    pub(crate) is_shared: bool,
    /// This many calls of `waiting` take half a second.
    pub(crate) slow_counts: u32,
    /// How long each fetched entry takes to arrive.
    pub(crate) entry_delay: Duration,
    /// A request for more than this many entries takes 5 s, and then has this result.
    pub(crate) times_out_above: Option<(usize, Result<(), ErrorKind>)>,
    /// The number of exchanges so far.
    pub(crate) exchanges: u32,
}

#[derive(Clone, Debug)]
pub(crate) struct Link {
    stream: Memory,
    faults: Arc<Mutex<Faults>>,
}

#[derive(Debug)]
struct LinkedMember {
    link: Link,
    inner: Box<dyn Member>,
    fetched: Vec<Entry>,
}

impl Link {
    pub(crate) fn to(stream: &Memory) -> Self {
        Self {
            stream: stream.clone(),
            faults: Arc::default(),
        }
    }

    pub(crate) fn faults<T>(&self, access: impl FnOnce(&mut Faults) -> T) -> T {
        access(&mut self.faults.lock().unwrap())
    }

    fn check_up(&self) -> Result<()> {
        if self.faults(|faults| faults.is_down) {
            return Err(Error::transient("the link is down"));
        }
        Ok(())
    }
}

impl Stream for Link {
    forward! {
        [stream] name, append, create_group_at_end, waiting_records, oldest_records, wait_for_transactions,
        groups, remove_group, blocked_keys, health, close, dead_letters,
    }

    fn capability(&self) -> Capability {
        let mut capability = self.stream.capability();
        capability.shared = self.faults(|faults| faults.is_shared);
        capability
    }

    async fn join(&self, group: &str, lease: Duration) -> Result<Box<dyn Member>> {
        Ok(Box::new(LinkedMember {
            link: self.clone(),
            inner: self.stream.join(group, lease).await?,
            fetched: Vec::new(),
        }))
    }

    async fn waiting(&self, group: &str) -> Result<u64> {
        self.check_up()?;
        if self.faults(|faults| faults.slow_counts) > 0 {
            self.faults(|faults| faults.slow_counts -= 1);
            pass(Duration::from_millis(500)).await;
        }
        self.stream.waiting(group).await
    }
}

impl Member for LinkedMember {
    forward! {
        [inner] wait, leave, save_attempts, attempts, set_ack_timeout, set_idle_poll_interval, now,
        take_cleanup_error, fetch_error, has_unstored_attempts, expiring, rereader, watchlist,
    }

    fn heartbeat<'a>(&'a mut self, given_up: &'a [u32]) -> BoxFuture<'a, Result<Assignment>> {
        Box::pin(async move {
            self.link.check_up()?;
            let assignment = self.inner.heartbeat(given_up).await;
            pass(self.link.faults(|faults| faults.heartbeat_delay)).await;
            assignment
        })
    }

    fn fetch<'a>(&'a mut self, request: &'a FetchRequest) -> BoxFuture<'a, Result<FetchResponse>> {
        Box::pin(async move {
            self.link.check_up()?;
            self.link.faults(|faults| faults.exchanges += 1);
            pass(self.link.faults(|faults| faults.exchange_delay)).await;

            let mut request = request.clone();
            if let Some((max_entries, result)) = self.link.faults(|faults| faults.times_out_above)
                && request.max_entries > max_entries
            {
                pass(Duration::from_secs(5)).await;
                result.map_err(|kind| Error::new(kind, "link", "take", "no reply"))?;
                request.max_entries = 0;
            }

            let mut rejected = Vec::new();
            if self.link.faults(|faults| faults.rejects_acks) {
                rejected = mem::take(&mut request.acks);
            }

            let mut response = self.inner.fetch(&request).await?;
            let transfer_time = self.link.faults(|faults| faults.entry_delay) * response.entries.len() as u32;
            if !transfer_time.is_zero() {
                pass(transfer_time).await;
            }

            response.unstored_acks.extend(rejected);
            self.fetched.extend(response.entries.clone());
            if self.link.faults(|faults| mem::take(&mut faults.redelivers_once)) {
                let redelivered = self.fetched.iter().cloned();
                response.entries = redelivered
                    .map(|entry| Entry {
                        deliveries: 1,
                        ..entry
                    })
                    .collect();
            }
            Ok(response)
        })
    }
}
