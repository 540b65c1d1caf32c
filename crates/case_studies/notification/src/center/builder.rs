use std::{
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use backends::Result;
use clock::{Clock, WallClock};
use parking_lot::Mutex;

use super::{Center, GuardedProvider, Inner, Running, worker};
use crate::{
    backoff::Backoff,
    choices::GATES,
    invalid,
    memory::Memory,
    notice::Channel,
    people::People,
    provider::{BoxFuture, Guard, Letter, Outcome, Provider, Staff},
    queue::Queue,
    recording::Recording,
};

/// Configures a [`Center`]. By default, it has a queue in memory, and [records](Recording) messages instead
/// of sending them.
///
/// Once one channel has a provider that sends, recipients are [unreachable](crate::Unsent::Unreachable) on
/// channels that have none.
#[derive(Debug)]
pub struct Builder {
    people: Arc<People>,
    queue: Option<Arc<dyn Queue>>,
    clock: Arc<dyn Clock>,
    providers: [Vec<GuardedProvider>; 3],
    staff: [Option<Staff>; 3],
    backoff: Backoff,
    patience: Duration,
}

impl Builder {
    pub(super) fn new(people: Arc<People>) -> Self {
        Self {
            people,
            queue: None,
            clock: Arc::new(WallClock),
            providers: Default::default(),
            staff: [None; 3],
            backoff: Backoff::default(),
            patience: Duration::from_secs(30),
        }
    }

    /// Sets the queue. The default is one in memory.
    #[must_use]
    pub fn queue(self, queue: Arc<dyn Queue>) -> Self {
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

    /// Adds a provider of `channel`. It is called only if all of `guards` admit the message; they are asked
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

    /// Sets the workers of a channel. The default is what its first provider asks for.
    #[must_use]
    pub fn staff(mut self, channel: Channel, staff: Staff) -> Self {
        self.staff[channel as usize] = Some(staff);
        self
    }

    /// Sets the pauses between attempts.
    #[must_use]
    pub fn backoff(self, backoff: Backoff) -> Self {
        Self { backoff, ..self }
    }

    /// Sets how long a provider may take to answer. The default is 30 seconds.
    #[must_use]
    pub fn patience(self, patience: Duration) -> Self {
        Self { patience, ..self }
    }

    /// Starts the workers. Needs a Tokio runtime with timers.
    ///
    /// # Errors
    ///
    /// `Invalid` for a channel without a general worker or with a batch size of zero, and for more than 256
    /// workers.
    pub fn start(self) -> Result<Center> {
        let Self {
            people,
            queue,
            clock,
            providers,
            staff,
            backoff,
            patience,
        } = self;

        let queue = queue.unwrap_or_else(|| Arc::new(Memory::with(Default::default(), Arc::clone(&clock))));
        let sends = providers
            .iter()
            .flatten()
            .any(|guarded| !guarded.provider.is_recording());

        let providers = providers.map(|mut providers| {
            if providers.is_empty() {
                let provider: Arc<dyn Provider> = if sends {
                    Arc::new(NoProvider)
                } else {
                    Arc::new(Recording::new())
                };

                providers.push(GuardedProvider {
                    provider,
                    guards: Vec::new(),
                });
            }

            providers.into_boxed_slice()
        });

        let staff = Channel::ALL.map(|channel| {
            staff[channel as usize].unwrap_or_else(|| providers[channel as usize][0].provider.staff())
        });

        if staff.iter().any(|staff| staff.general == 0 || staff.lot == 0) {
            return Err(invalid(
                "start",
                "each channel needs a worker with a batch size above zero",
            ));
        }

        let count = staff
            .iter()
            .map(|staff| staff.general.saturating_add(staff.reserved))
            .sum();
        let gates = people.choices().take_gates(count);
        let gates = gates.ok_or_else(|| invalid("start", format!("the maximum is {GATES} workers")))?;

        let inner = Arc::new(Inner {
            people,
            queue,
            clock,
            providers,
            backoff,
            patience,
            is_watched: AtomicBool::new(false),
            recent: Mutex::default(),
        });

        let (workers, running) = worker::start(&inner, staff, gates);
        Ok(Center(Arc::new(Running {
            inner,
            workers: Mutex::new(workers),
            _running: running,
        })))
    }
}

/// The provider of a channel that has none.
#[derive(Debug)]
struct NoProvider;

impl Provider for NoProvider {
    fn name(&self) -> &str {
        "none"
    }

    fn staff(&self) -> Staff {
        Staff {
            general: 1,
            reserved: 0,
            lot: 64,
        }
    }

    fn try_send(&self, _: &Letter) -> Option<Outcome> {
        Some(Outcome::NoAddress)
    }

    fn send<'a>(&'a self, _: &'a Letter) -> BoxFuture<'a, Outcome> {
        Box::pin(async { Outcome::NoAddress })
    }
}
