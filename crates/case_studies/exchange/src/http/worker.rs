//! The thread that owns the market: it executes the orders of all clients, and writes them to the journal.
//!
//! It works in batches (group commit). It executes all jobs that are waiting, writes their entries to the
//! journal as one record, and waits for the disk. Only then does it notify clients and run reads, so nobody
//! sees an order that a crash could take back.
//!
//! An [`Outbox`] is the queue of what one WebSocket has to send to its client.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use axum::http::StatusCode;
use backends::Result;
use clock::{Clock, WallClock};
use hashbrown::HashMap;
use service::Problem;
use tokio::sync::{mpsc, oneshot};

use super::{
    journal_writer::JournalWriter,
    outbox::Outbox,
    publisher::Publisher,
    request::{Accepted, Outcome, Refused, Request},
    telemetry,
};
use crate::{
    journal::JournalFile,
    market::{Change, ClientOrder, Market, Rejection, Status},
    order::{Kind, Order, Refusal},
};

/// What the worker is asked to do. `trader` is a name.
pub(super) enum Job {
    /// Executes a request that came over HTTP.
    Request {
        trader: Arc<str>,
        request: Request,
        reply: oneshot::Sender<Outcome>,
    },
    /// Executes requests that came over the WebSocket with this outbox.
    SocketRequests {
        trader: Arc<str>,
        requests: Vec<Request>,
        outbox: Arc<Outbox>,
    },
    /// Sends the open orders of a trader to an outbox, and every change of an order from then on.
    Subscribe {
        trader: Arc<str>,
        outbox: Arc<Outbox>,
    },
    SetPaused {
        is_paused: bool,
        reply: oneshot::Sender<Result<()>>,
    },
    Read(Read),
    /// Publishes the books, forgets closed sockets, and compacts the journal if that is due.
    Tick,
    Close(oneshot::Sender<()>),
}

type Read = Box<dyn FnOnce(&Committed<'_>) + Send>;

/// The state that a read sees. All of it is on disk.
pub(super) struct Committed<'a> {
    pub(super) market: &'a Market,
    /// The length of the journal in bytes; 0 without a journal.
    pub(super) journal_len: u64,
    pub(super) is_paused: bool,
}

pub(super) struct Worker {
    market: Market,
    journal: Option<JournalWriter>,
    publisher: Publisher,
    is_paused: bool,
    max_open_orders: Arc<AtomicUsize>,
    /// The outboxes of the WebSockets, by the name of their trader, who may have no account yet.
    subscribers: HashMap<Arc<str>, Vec<Arc<Outbox>>>,
    /// The buffer for the orders that one request has changed.
    changes: Vec<Change>,
    /// The journal entries of the current batch.
    entries: Vec<u8>,
    /// What clients receive once these entries are on disk, in this order.
    notifications: Vec<Notification>,
}

enum Notification {
    HttpOutcome(oneshot::Sender<Outcome>, Outcome),
    SocketOutcome(Arc<Outbox>, Outcome),
    /// An order has changed. The socket `except` sent the request that changed it, and gets the outcome
    /// instead.
    Change {
        change: Change,
        except: Option<Arc<Outbox>>,
    },
    /// Sends the open orders to the outbox, and registers it for later changes.
    Subscribed {
        trader: Arc<str>,
        outbox: Arc<Outbox>,
    },
}

/// What the jobs of a batch leave to do after its commit.
#[derive(Default)]
struct Batch {
    requests: usize,
    reads: Vec<Read>,
    has_tick: bool,
    close: Option<oneshot::Sender<()>>,
}

/// A batch takes no further job once it has this many requests.
const MAX_BATCH: usize = 8_192;

impl Worker {
    pub(super) fn new(
        market: Market,
        journal: Option<JournalFile>,
        publisher: Publisher,
        max_open_orders: Arc<AtomicUsize>,
    ) -> Self {
        telemetry::describe_requests();

        Self {
            market,
            is_paused: journal.as_ref().is_some_and(JournalFile::is_paused),
            journal: journal.map(JournalWriter::new),
            publisher,
            max_open_orders,
            subscribers: HashMap::new(),
            changes: Vec::new(),
            entries: Vec::new(),
            notifications: Vec::new(),
        }
    }

    /// Runs until it is closed, all senders are gone, or the journal cannot be written.
    pub(super) fn run(mut self, mut jobs: mpsc::Receiver<Job>) -> Result<()> {
        while let Some(first) = jobs.blocking_recv() {
            let batch = self.execute_batch(first, &mut jobs);
            self.commit()?;
            self.notify();

            let state = Committed {
                market: &self.market,
                journal_len: self.journal.as_ref().map_or(0, JournalWriter::len),
                is_paused: self.is_paused,
            };
            for read in batch.reads {
                read(&state);
            }

            if batch.has_tick {
                self.tick();
            }

            if let Some(reply) = batch.close {
                // The caller may open the journal as soon as it has the reply, so it is closed first. The
                // send fails only if the caller no longer waits.
                drop(self.journal.take());
                let _ = reply.send(());
                break;
            }
        }

        Ok(())
    }

    /// Executes `first`, and the jobs that wait behind it.
    fn execute_batch(&mut self, first: Job, jobs: &mut mpsc::Receiver<Job>) -> Batch {
        let mut batch = Batch::default();
        self.execute_job(first, &mut batch);

        while batch.requests < MAX_BATCH {
            if batch.close.is_some() {
                // Accept no further jobs, but still execute those that are queued.
                jobs.close();
            }
            let Ok(job) = jobs.try_recv() else { break };
            self.execute_job(job, &mut batch);
        }

        batch
    }

    fn execute_job(&mut self, job: Job, batch: &mut Batch) {
        match job {
            Job::Request {
                trader,
                request,
                reply,
            } => {
                batch.requests += 1;
                let outcome = self.execute(&trader, request, None);
                self.notifications.push(Notification::HttpOutcome(reply, outcome));
            }
            Job::SocketRequests {
                trader,
                requests,
                outbox,
            } => {
                batch.requests += requests.len();
                for request in requests {
                    let outcome = self.execute(&trader, request, Some(&outbox));
                    self.notifications
                        .push(Notification::SocketOutcome(Arc::clone(&outbox), outcome));
                }
            }
            Job::Subscribe { trader, outbox } => {
                // The entry makes `execute` collect the changes of this trader's orders from here on. The
                // outbox is added to it only after the commit, when it has got the open orders.
                self.subscribers.entry(Arc::clone(&trader)).or_default();
                self.notifications
                    .push(Notification::Subscribed { trader, outbox });
            }
            // `set_paused` waits for the disk itself, so the reply need not wait for the commit.
            Job::SetPaused { is_paused, reply } => drop(reply.send(self.set_paused(is_paused))),
            Job::Read(read) => batch.reads.push(read),
            Job::Tick => batch.has_tick = true,
            Job::Close(reply) => batch.close = Some(reply),
        }
    }

    /// Executes one request. `origin` is the outbox of the WebSocket that has sent it.
    fn execute(&mut self, name: &str, request: Request, origin: Option<&Arc<Outbox>>) -> Outcome {
        self.publisher.count_request();
        let outcome = self.apply(name, &request).map_err(|problem| Refused {
            id: request.into_id(),
            problem,
        });

        // A request may change several orders: its own, and each one that it has matched. The owners of all
        // of them are notified if they have subscribed.
        self.market.take_changes(&mut self.changes);
        for change in self.changes.drain(..) {
            self.publisher.mark_changed(change.order.symbol);

            // The trader learns of a refused order from the outcome alone.
            let owner = &self.market.names()[change.trader as usize];
            if matches!(change.order.status, Status::Refused(_)) || !self.subscribers.contains_key(owner) {
                continue;
            }

            // Whether this is the order that the request was about, not one that it has matched.
            let is_requested_order = match &outcome {
                Ok(accepted) => **owner == *name && accepted.order.number == change.order.number,
                Err(_) => false,
            };
            let except = if is_requested_order { origin.cloned() } else { None };
            self.notifications.push(Notification::Change { change, except });
        }

        outcome
    }

    /// Checks a request against the rules of the service, and passes it to the market.
    fn apply(&mut self, name: &str, request: &Request) -> Result<Accepted, Problem> {
        // The first entry of a batch sets the time for all of its orders.
        if self.entries.is_empty() {
            let millis = WallClock.now().as_micros() / 1_000;
            self.market.set_time(millis, &mut self.entries);
        }

        let known_trader = self.market.trader(name);
        match request {
            Request::Place { id, symbol, order } => {
                self.check_new_order(known_trader, id.as_deref(), order)?;
                let trader = match known_trader {
                    Some(trader) => trader,
                    None => self.open_account(name)?,
                };

                let (order, is_new) =
                    self.market
                        .place(trader, id.as_deref(), *symbol, *order, &mut self.entries)?;
                Ok(Accepted {
                    order: order.clone(),
                    is_new,
                })
            }
            Request::Replace {
                id,
                price,
                quantity,
                restated,
            } => {
                self.check_not_paused()?;
                let trader = known_trader.ok_or(Rejection::Unknown)?;
                restated.check(self.market.order(trader, id).ok_or(Rejection::Unknown)?)?;
                let order = self
                    .market
                    .replace(trader, id, *price, *quantity, &mut self.entries)?;
                Ok(Accepted::existing(order))
            }
            // A trader can always withdraw, also during a pause.
            Request::Cancel { id, restated } => {
                let trader = known_trader.ok_or(Rejection::Unknown)?;
                restated.check(self.market.order(trader, id).ok_or(Rejection::Unknown)?)?;
                let order = self.market.cancel(trader, id, &mut self.entries)?;
                Ok(Accepted::existing(order))
            }
        }
    }

    /// Adds a trader at their first order. If that fails, as when the exchange is full, the order is refused.
    fn open_account(&mut self, name: &str) -> Result<u32, Rejection> {
        self.market
            .find_or_add_trader(name, &mut self.entries)
            .map_err(|_| Rejection::Refused(Refusal::Trader))
    }

    /// Refuses an order during a pause, and one that could exceed the limit of open orders. `trader` is
    /// `None` before the first order.
    fn check_new_order(&self, trader: Option<u32>, id: Option<&str>, order: &Order) -> Result<(), Problem> {
        let max = self.max_open_orders.load(Ordering::Relaxed);
        let open = trader.map_or(0, |trader| self.market.open_orders(trader));
        // Only these two kinds can stay open in the book.
        let exceeds_limit = open >= max && matches!(order.kind, Kind::Limit | Kind::PostOnly);
        if !self.is_paused && !exceeds_limit {
            return Ok(());
        }

        // Let the repetition of a known order pass, so that its client learns that it was placed.
        if let (Some(trader), Some(id)) = (trader, id)
            && self.market.order(trader, id).is_some()
        {
            return Ok(());
        }

        self.check_not_paused()?;
        let detail =
            format!("a trader may have {max} open orders, and this one has {open}: cancel some first");
        Err(Problem::new(StatusCode::UNPROCESSABLE_ENTITY, detail))
    }

    fn check_not_paused(&self) -> Result<(), Problem> {
        if self.is_paused {
            return Err(Problem::new(
                StatusCode::CONFLICT,
                "trading is paused; orders can only be cancelled",
            ));
        }
        Ok(())
    }

    fn set_paused(&mut self, is_paused: bool) -> Result<()> {
        if let Some(journal) = &self.journal {
            journal.set_paused(is_paused)?;
        }
        self.is_paused = is_paused;
        Ok(())
    }

    /// Writes what was executed to the disk.
    fn commit(&mut self) -> Result<()> {
        if let Some(journal) = &mut self.journal
            && !self.entries.is_empty()
        {
            journal.commit(&self.entries)?;
        }
        self.entries.clear();
        Ok(())
    }

    /// Sends the notifications of the batch, whose entries are on disk now.
    fn notify(&mut self) {
        count_outcomes(&self.notifications);

        for notification in self.notifications.drain(..) {
            match notification {
                // The send fails if the client has gone. It can repeat its order with the same id.
                Notification::HttpOutcome(reply, outcome) => drop(reply.send(outcome)),
                Notification::SocketOutcome(outbox, outcome) => outbox.push_outcome(outcome),
                Notification::Change { change, except } => {
                    let owner = &self.market.names()[change.trader as usize];
                    for outbox in self.subscribers.get(owner).into_iter().flatten() {
                        let is_excepted = except.as_ref().is_some_and(|except| Arc::ptr_eq(except, outbox));
                        if !is_excepted {
                            outbox.push_change(&change.order);
                        }
                    }
                }
                Notification::Subscribed { trader, outbox } => {
                    outbox.push_open_orders(open_orders(&self.market, &trader));

                    // A socket that has fallen behind subscribes a second time, and must not be listed twice.
                    let outboxes = self.subscribers.entry(trader).or_default();
                    outboxes.retain(|other| !Arc::ptr_eq(other, &outbox));
                    outboxes.push(outbox);
                }
            }
        }
    }

    fn tick(&mut self) {
        self.publisher.publish(&self.market, self.is_paused);

        // When a socket has ended, only this table still has its outbox.
        self.subscribers.retain(|_, outboxes| {
            outboxes.retain(|outbox| Arc::strong_count(outbox) > 1);
            !outboxes.is_empty()
        });

        if let Some(journal) = &mut self.journal {
            journal.compact(&self.market);
        }
    }
}

/// The open orders of the trader with this name, who may have no account yet.
fn open_orders(market: &Market, name: &str) -> Vec<ClientOrder> {
    let Some(trader) = market.trader(name) else {
        return Vec::new();
    };
    market
        .orders(trader)
        .filter(|order| order.status == Status::Open)
        .cloned()
        .collect()
}

/// Adds the outcomes among the notifications to the metric of requests.
fn count_outcomes(notifications: &[Notification]) {
    let mut accepted = 0;
    let mut refused = 0;
    for notification in notifications {
        match notification {
            Notification::HttpOutcome(_, Ok(_)) | Notification::SocketOutcome(_, Ok(_)) => accepted += 1,
            Notification::HttpOutcome(_, Err(_)) | Notification::SocketOutcome(_, Err(_)) => refused += 1,
            Notification::Change { .. } | Notification::Subscribed { .. } => {}
        }
    }

    telemetry::count_requests(accepted, refused);
}
