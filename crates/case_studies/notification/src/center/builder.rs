//! Configures a [`Center`], and starts its workers.

use std::{sync::Arc, time::Duration};

use backends::Result;
use clock::{Clock, WallClock};
use parking_lot::Mutex;

use super::{
    Center, Running,
    dispatcher::{Dispatcher, GuardedProvider, ReservedGate},
    recent::RecentEvents,
    worker,
};
use crate::{
    Backoff, backoff, invalid,
    notification::Channel,
    preferences::MAX_WORKERS,
    profile::Profile,
    provider::{BoxFuture, Guard, Outcome, OutgoingMessage, Provider, WorkerConfig},
    queue::Queue,
    recipients::Recipients,
    recording::Recording,
};

/// Configures a [`Center`]. It needs at least one [provider](Self::provider), and has a queue in memory by default.
///
/// Recipients are [unreachable](crate::DropReason::Unreachable) on channels without a provider. But if all
/// providers only [record](Recording) their messages, so do those channels.
#[derive(Debug)]
pub struct Builder {
    recipients: Arc<Recipients>,
    queue: Option<Queue>,
    clock: Arc<dyn Clock>,
    /// By channel, in the order in which they are tried.
    providers: [Vec<GuardedProvider>; 3],
    /// By channel; `None` for what its first provider asks for.
    workers: [Option<WorkerConfig>; 3],
    backoff: Backoff,
    timeout: Duration,
}

impl Builder {
    pub(super) fn new(recipients: Arc<Recipients>) -> Self {
        Self {
            recipients,
            queue: None,
            clock: Arc::new(WallClock),
            providers: Default::default(),
            workers: [None; 3],
            backoff: backoff::DEFAULT,
            timeout: Duration::from_secs(30),
        }
    }

    /// Sets the queue. The default is one in memory.
    #[must_use]
    pub fn queue(self, queue: Queue) -> Self {
        Self {
            queue: Some(queue),
            ..self
        }
    }

    /// Sets the clock, which has to count from 1970.
    #[must_use]
    pub fn clock(self, clock: Arc<dyn Clock>) -> Self {
        Self { clock, ..self }
    }

    /// Adds a provider of `channel`. It is called only if all of `guards` admit the message; they are called
    /// in their order.
    ///
    /// A channel may have several providers. The next one is called if the one before it cannot take the
    /// message, but not if it may have taken it.
    #[must_use]
    pub fn provider(
        mut self,
        channel: Channel,
        provider: Arc<dyn Provider>,
        guards: Vec<Arc<dyn Guard>>,
    ) -> Self {
        self.providers[channel as usize].push(GuardedProvider { provider, guards });
        self
    }

    /// Sets the workers of a channel. The default is what its first provider requests.
    #[must_use]
    pub fn workers(mut self, channel: Channel, config: WorkerConfig) -> Self {
        self.workers[channel as usize] = Some(config);
        self
    }

    /// Sets the pauses between attempts. By default they double from a second to half an hour, and a message is
    /// retried until it expires. A message counts at most 255 attempts, so a higher limit is never reached.
    #[must_use]
    pub fn backoff(self, backoff: Backoff) -> Self {
        Self { backoff, ..self }
    }

    /// Sets how long a provider may take to reply. The default is 30 seconds. A mail server has up to ten more
    /// minutes to confirm a mail that it has received.
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Starts the workers. Needs a Tokio runtime with timers.
    ///
    /// # Errors
    ///
    /// [`Invalid`](backends::ErrorKind::Invalid) without any provider, for a channel without a general worker or
    /// with a batch size of zero, and for more than 256 workers. [`Config`](backends::ErrorKind::Config) if the
    /// queue is [durable](Queue::is_durable), and recipients were added that have no store.
    pub fn start(self) -> Result<Center> {
        if self.providers.iter().all(Vec::is_empty) {
            let text = "no channel has a provider; add one, or a `Recording` to send nothing";
            return Err(invalid("start", text));
        }

        let any_provider_sends = self
            .providers
            .iter()
            .flatten()
            .any(|guarded| !guarded.provider.is_recording());
        let has_provider = self
            .providers
            .each_ref()
            .map(|providers| !providers.is_empty() || !any_provider_sends);
        let providers = self
            .providers
            .map(|providers| or_default_provider(providers, any_provider_sends));

        let configs = worker_configs(self.workers, &providers)?;
        // `general` workers take all priorities, and `reserved` ones only critical messages.
        let worker_count = configs
            .iter()
            .map(|config| config.general.saturating_add(config.reserved))
            .sum();
        // Each worker needs a gate, by which an opt-out waits for a message that is just being handed over.
        let gates = ReservedGate::reserve(&self.recipients, worker_count).ok_or_else(|| {
            invalid(
                "start",
                format!("too many workers are configured; the maximum is {MAX_WORKERS}"),
            )
        })?;

        let queue = self
            .queue
            .unwrap_or_else(|| Queue::in_memory(Default::default(), Arc::clone(&self.clock)));
        if queue.is_durable() {
            self.recipients.require_store()?;
        }

        let dispatcher = Arc::new(Dispatcher {
            recipients: self.recipients,
            queue,
            clock: self.clock,
            providers,
            has_provider,
            down_until: Default::default(),
            throttles: Default::default(),
            backoff: self.backoff,
            timeout: self.timeout,
            recent: RecentEvents::default(),
        });

        // The workers end when `running` is dropped, which happens with the last clone of the center.
        let (workers, running) = worker::start(&dispatcher, configs, gates);
        Ok(Center(Arc::new(Running {
            dispatcher,
            workers: Mutex::new(workers),
            _running: running,
        })))
    }
}

/// The workers of each channel: those that were `configured`, or else those that its first provider requests.
fn worker_configs(
    configured: [Option<WorkerConfig>; 3],
    providers: &[Box<[GuardedProvider]>; 3],
) -> Result<[WorkerConfig; 3]> {
    let configs = Channel::ALL.map(|channel| {
        // Every channel has a provider by now, if only the default one. `workers` returns the workers that it
        // requests.
        let first_provider = &providers[channel as usize][0].provider;
        configured[channel as usize].unwrap_or_else(|| first_provider.workers())
    });

    for WorkerConfig {
        general, batch_size, ..
    } in configs
    {
        if general == 0 || batch_size == 0 {
            return Err(invalid(
                "start",
                "each channel needs at least one general worker and a batch size above zero",
            ));
        }
    }
    Ok(configs)
}

/// Returns `providers`, or a default one if there are none. The default records messages only if no channel
/// really sends any. Otherwise a recording would count as a success, and a route would not fall back to a
/// channel that sends.
fn or_default_provider(providers: Vec<GuardedProvider>, any_provider_sends: bool) -> Box<[GuardedProvider]> {
    if !providers.is_empty() {
        return providers.into();
    }

    let provider: Arc<dyn Provider> = if any_provider_sends {
        Arc::new(NoProvider)
    } else {
        Arc::new(Recording::new())
    };
    Box::new([GuardedProvider {
        provider,
        guards: Vec::new(),
    }])
}

/// The provider of a channel that has none. It reaches nobody.
#[derive(Debug)]
struct NoProvider;

impl Provider for NoProvider {
    fn name(&self) -> &str {
        "none"
    }

    fn can_reach(&self, _: &Profile) -> bool {
        false
    }

    fn workers(&self) -> WorkerConfig {
        WorkerConfig {
            general: 1,
            reserved: 0,
            batch_size: 64,
        }
    }

    fn try_send(&self, _: &OutgoingMessage) -> Option<Outcome> {
        Some(Outcome::NoAddress)
    }

    fn send<'a>(&'a self, _: &'a OutgoingMessage) -> BoxFuture<'a, Outcome> {
        Box::pin(async { Outcome::NoAddress })
    }
}
