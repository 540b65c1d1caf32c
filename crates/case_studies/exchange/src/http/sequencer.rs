//! Executes the orders of all clients in one thread, and writes them to the journal in batches.

use std::{fmt, future::pending, sync::Arc, thread, time::Duration};

use axum::extract::ws::Utf8Bytes;
use backends::{Error, ErrorKind, Result};
use clock::{Clock, WallClock};
use hashbrown::HashMap;
use service::{Followed, Follower};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{MissedTickBehavior, interval},
};

use super::{journal_writer::JournalWriter, message::BookView, outbox::Outbox};
use crate::{
    ClientOrder, Market, Order, Refusal, Rejection, Status,
    journal::JournalFile,
    market::Change,
    page::{Figure, Page},
};

/// The way to the thread that executes orders.
#[derive(Debug)]
pub(super) struct Sequencer {
    jobs: mpsc::Sender<Job>,
    books: Followed<Books, Books>,
    failure: watch::Receiver<Option<Error>>,
}

/// What a trader asks for.
#[derive(Debug)]
pub(super) enum Request {
    Place {
        id: Option<Box<str>>,
        symbol: u32,
        order: Order,
    },
    Replace {
        id: Box<str>,
        price: u32,
        quantity: u32,
    },
    Cancel {
        id: Box<str>,
    },
}

/// The order that a request was about, and whether it is a new one; or its id, and the reason why nothing was
/// done.
pub(super) type Answer = Result<(ClientOrder, bool), (Option<Box<str>>, Rejection)>;

/// Where the answers to requests go.
#[derive(Debug)]
pub(super) enum Reply {
    /// To the request itself; it is a single one.
    Once(oneshot::Sender<Answer>),
    Socket(Arc<Outbox>),
}

/// The books of symbols as JSON, each with its index.
pub(super) type Books = Vec<(u32, Utf8Bytes)>;

enum Job {
    Orders {
        trader: Arc<str>,
        requests: Vec<Request>,
        reply: Reply,
    },
    /// Sends the open orders of a trader to a socket, and every change of an order from then on.
    Follow {
        trader: Arc<str>,
        outbox: Arc<Outbox>,
    },
    /// Looks at the market once all executed orders are on disk.
    Read(Box<dyn FnOnce(&Observed<'_>) + Send>),
    Tick,
    Close(oneshot::Sender<()>),
}

/// Counts requests by outcome.
fn count(accepted: usize, refused: usize) {
    #[cfg(feature = "metrics")]
    for (outcome, requests) in [("accepted", accepted), ("refused", refused)] {
        let labels = [(backends::telemetry::OUTCOME, outcome)];
        backends::telemetry::kit::count("patterns.exchange.requests", &labels, requests as u64);
    }
    let _ = (accepted, refused);
}

/// What a reader sees.
pub(super) struct Observed<'a> {
    pub(super) market: &'a Market,
    /// The length of the journal in bytes; 0 without a journal.
    pub(super) journal: u64,
}

/// The jobs that wait. Further clients wait for room.
const QUEUE: usize = 4_096;
/// The most requests that share a record of the journal.
const TOGETHER: usize = 8_192;
/// How often clients get new books.
const TICK: Duration = Duration::from_millis(50);
/// The page shows ten states a second.
const TICKS_OF_PAGE: u64 = 2;
/// The prices of a side, and the last trades, in the books for WebSockets.
const DEPTH: usize = 20;
const TRADES: usize = 50;

impl Sequencer {
    pub(super) fn start(market: Market, journal: Option<JournalFile>, page: Page) -> Result<Self> {
        let (jobs, queue) = mpsc::channel(QUEUE);
        let (failed, failure) = watch::channel(None);
        let books = Followed::new();
        let worker = Worker::new(market, journal, page, books.clone());

        let run = move || {
            if let Err(error) = worker.run(queue) {
                failed.send_replace(Some(error));
            }
        };

        thread::Builder::new()
            .name("exchange".to_owned())
            .spawn(run)
            .map_err(|error| {
                Error::new(
                    ErrorKind::Unavailable,
                    "exchange",
                    "start",
                    "no thread can be started",
                )
                .with_source(error)
            })?;

        let ticking = jobs.downgrade();
        tokio::spawn(async move {
            let mut ticks = interval(TICK);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

            while let Some(jobs) = ticking.upgrade() {
                // A busy worker shows the market a little later.
                let is_open = !matches!(
                    jobs.try_send(Job::Tick),
                    Err(mpsc::error::TrySendError::Closed(_))
                );
                drop(jobs);

                if !is_open {
                    break;
                }
                ticks.tick().await;
            }
        });

        Ok(Self { jobs, books, failure })
    }

    /// Executes a request, and returns once it is on disk.
    ///
    /// Not cancel safe: a request that was sent is executed even if the call is dropped.
    pub(super) async fn execute(&self, trader: Arc<str>, request: Request) -> Result<Answer> {
        let (reply, answer) = oneshot::channel();
        self.submit(trader, vec![request], Reply::Once(reply)).await?;
        answer.await.map_err(|_| closed())
    }

    /// Sends requests. Their answers go to `reply`.
    pub(super) async fn submit(&self, trader: Arc<str>, requests: Vec<Request>, reply: Reply) -> Result<()> {
        self.send(Job::Orders {
            trader,
            requests,
            reply,
        })
        .await
    }

    /// Sends the open orders of a trader to a socket, and every change of an order from then on.
    pub(super) async fn follow(&self, trader: Arc<str>, outbox: Arc<Outbox>) -> Result<()> {
        self.send(Job::Follow { trader, outbox }).await
    }

    /// The newest books: all of them first, then those that change.
    pub(super) fn books(&self) -> Follower<Books, Books> {
        self.books.follow()
    }

    /// Looks at the market, which has all orders that were answered before.
    pub(super) async fn read<T: Send + 'static>(
        &self,
        look: impl FnOnce(&Observed<'_>) -> T + Send + 'static,
    ) -> Result<T> {
        let (sender, seen) = oneshot::channel();
        let read = Box::new(move |observed: &Observed<'_>| drop(sender.send(look(observed))));
        self.send(Job::Read(read)).await?;
        seen.await.map_err(|_| closed())
    }

    /// Waits until the journal cannot be written.
    pub(super) async fn failed(&self) -> Error {
        let mut failure = self.failure.clone();
        loop {
            if let Some(error) = &*failure.borrow_and_update() {
                return Error::new(error.kind(), "exchange", "write", error.to_string());
            }

            if failure.changed().await.is_err() {
                // It has ended as it was asked to.
                return pending().await;
            }
        }
    }

    /// Executes what has arrived, and refuses all further jobs.
    pub(super) async fn close(&self) {
        let (sender, closed) = oneshot::channel();
        if self.send(Job::Close(sender)).await.is_ok() {
            let _ = closed.await;
        }
    }

    async fn send(&self, job: Job) -> Result<()> {
        self.jobs.send(job).await.map_err(|_| closed())
    }
}

fn closed() -> Error {
    Error::new(
        ErrorKind::Closed,
        "exchange",
        "send",
        "the exchange accepts no more orders",
    )
}

impl fmt::Debug for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Job")
    }
}

/// The state of the thread.
struct Worker {
    market: Market,
    journal: Option<JournalWriter>,
    /// Executed commands that are not in the journal yet.
    entries: Vec<u8>,
    /// The results that clients receive once these entries are in the journal.
    results: Vec<Event>,
    sockets: HashMap<u32, Vec<Arc<Outbox>>>,
    published: Published,
}

enum Event {
    Answer(Reply, Answer),
    /// An order has changed. The socket whose request did so gets the answer instead.
    Change(Change, Option<Arc<Outbox>>),
    Follow(u32, Arc<Outbox>),
}

impl Worker {
    fn new(market: Market, journal: Option<JournalFile>, page: Page, books: Followed<Books, Books>) -> Self {
        let published = Published::new(&market, page, books);
        let journal = journal.map(JournalWriter::new);

        Self {
            market,
            journal,
            entries: Vec::new(),
            results: Vec::new(),
            sockets: HashMap::new(),
            published,
        }
    }

    /// Runs until it is told to end, or until all senders are gone.
    fn run(mut self, mut jobs: mpsc::Receiver<Job>) -> Result<()> {
        while let Some(first) = jobs.blocking_recv() {
            let mut next = Some(first);
            let mut count = 0;
            let mut reads = Vec::new();
            let mut is_tick = false;

            let mut closing = None;
            while let Some(job) = next.take() {
                match job {
                    Job::Orders {
                        trader,
                        requests,
                        reply,
                    } => {
                        count += requests.len();
                        self.execute(&trader, requests, reply);
                    }
                    Job::Follow { trader, outbox } => {
                        let known = self.market.trader(&trader);
                        let trader = known.or_else(|| self.admit(&trader));
                        if let Some(trader) = trader {
                            // From here on, the changes of its orders are noted.
                            self.sockets.entry(trader).or_default();
                            self.results.push(Event::Follow(trader, outbox));
                        }
                    }
                    Job::Read(read) => reads.push(read),
                    Job::Tick => is_tick = true,
                    Job::Close(sender) => {
                        closing = Some(sender);
                        jobs.close();
                    }
                }

                if count < TOGETHER {
                    next = jobs.try_recv().ok();
                }
            }

            self.commit()?;
            self.send_results();
            let journal = self.journal.as_ref().map_or(0, JournalWriter::len);
            let observed = Observed {
                market: &self.market,
                journal,
            };

            reads.into_iter().for_each(|read| read(&observed));

            if is_tick {
                self.published.publish(&self.market);
                if let Some(journal) = &mut self.journal {
                    journal.shorten(&self.market);
                }
            }

            if let Some(sender) = closing {
                // A caller of `close` may open the journal as soon as the channel is closed.
                drop(self.journal.take());
                let _ = sender.send(());
                break;
            }
        }

        Ok(())
    }

    /// The number of a trader, who is added if the name is new; `None` if the exchange supports no more
    /// traders.
    fn admit(&mut self, trader: &str) -> Option<u32> {
        if self.entries.is_empty() {
            let now = WallClock.now().as_micros() / 1_000;
            self.market.set_time(now, &mut self.entries);
        }
        self.market.admit(trader, &mut self.entries).ok()
    }

    fn execute(&mut self, trader: &str, requests: Vec<Request>, reply: Reply) {
        let trader = self.admit(trader);
        let origin = match &reply {
            Reply::Socket(outbox) => Some(Arc::clone(outbox)),
            Reply::Once(_) => None,
        };

        let mut once = Some(reply);
        for request in requests {
            let answer = match trader {
                Some(trader) => carry_out(&mut self.market, trader, request, &mut self.entries),
                None => Err((request.into_id(), Rejection::Refused(Refusal::Trader))),
            };

            let own = answer.as_ref().ok().map(|(order, _)| order.number);
            for change in self.market.take_changes() {
                self.published.changed(change.order.symbol);
                let is_answer = Some(change.trader) == trader && Some(change.order.number) == own;

                // The trader knows a refused order from the answer alone.
                let is_refused = matches!(change.order.status, Status::Refused(_));
                if !is_refused && self.sockets.contains_key(&change.trader) {
                    self.results
                        .push(Event::Change(change, origin.clone().filter(|_| is_answer)));
                }
            }

            let reply = match &origin {
                Some(outbox) => Some(Reply::Socket(Arc::clone(outbox))),
                None => once.take(),
            };

            self.published.orders += 1;
            self.results
                .extend(reply.map(|reply| Event::Answer(reply, answer)));
        }
    }

    /// Writes what was executed to the disk.
    fn commit(&mut self) -> Result<()> {
        if let Some(journal) = self.journal.as_mut().filter(|_| !self.entries.is_empty()) {
            journal.commit(&self.entries)?;
        }
        self.entries.clear();
        Ok(())
    }

    /// Tells clients what is on disk now.
    fn send_results(&mut self) {
        let is_accepted = |event: &Event| match event {
            Event::Answer(_, answer) => Some(answer.is_ok()),
            _ => None,
        };

        let accepted = self.results.iter().filter_map(is_accepted);
        count(
            accepted.clone().filter(|is| *is).count(),
            accepted.filter(|is| !is).count(),
        );

        for event in self.results.drain(..) {
            match event {
                // A client that has gone asks again, with the same id.
                Event::Answer(Reply::Once(sender), answer) => drop(sender.send(answer)),
                Event::Answer(Reply::Socket(outbox), answer) => outbox.answer(answer),
                Event::Change(change, origin) => {
                    let Some(sockets) = self.sockets.get_mut(&change.trader) else {
                        continue;
                    };

                    // Only the table has a socket that was closed.
                    sockets.retain(|socket| Arc::strong_count(socket) > 1);
                    if sockets.is_empty() {
                        self.sockets.remove(&change.trader);
                        continue;
                    }

                    let is_origin = |socket: &Arc<Outbox>| {
                        origin.as_ref().is_some_and(|origin| Arc::ptr_eq(origin, socket))
                    };

                    sockets
                        .iter()
                        .filter(|socket| !is_origin(socket))
                        .for_each(|socket| socket.change(&change.order));
                }
                Event::Follow(trader, outbox) => {
                    let open = self
                        .market
                        .orders(trader)
                        .filter(|order| order.status == Status::Open);
                    outbox.open(open.cloned().collect());

                    let sockets = self.sockets.entry(trader).or_default();
                    sockets.retain(|socket| Arc::strong_count(socket) > 1 && !Arc::ptr_eq(socket, &outbox));
                    sockets.push(outbox);
                }
            }
        }
    }
}

fn carry_out(market: &mut Market, trader: u32, request: Request, entries: &mut Vec<u8>) -> Answer {
    let done = match &request {
        Request::Place { id, symbol, order } => market
            .place(trader, id.as_deref(), *symbol, *order, entries)
            .map(|(order, is_new)| (order.clone(), is_new)),
        Request::Replace { id, price, quantity } => market
            .replace(trader, id, *price, *quantity, entries)
            .map(|order| (order.clone(), false)),
        Request::Cancel { id } => market
            .cancel(trader, id, entries)
            .map(|order| (order.clone(), false)),
    };

    done.map_err(|rejection| (request.into_id(), rejection))
}

impl Request {
    fn into_id(self) -> Option<Box<str>> {
        match self {
            Self::Place { id, .. } => id,
            Self::Replace { id, .. } | Self::Cancel { id } => Some(id),
        }
    }
}

/// The market as everyone sees it: in WebSockets and on the page.
struct Published {
    books: Followed<Books, Books>,
    page: Page,
    /// The newest book of each symbol.
    newest: Books,
    is_changed: Vec<bool>,
    /// The number of the last trade of each symbol that clients and the page have.
    told: Vec<u64>,
    shown: Vec<u64>,
    orders: u64,
    ticks: u64,
    /// The orders at the beginning of the second, and those of the second before.
    second: (u64, u64),
}

impl Published {
    fn new(market: &Market, page: Page, books: Followed<Books, Books>) -> Self {
        let symbols = market.exchange().setup().symbols.len();
        Self {
            books,
            page,
            newest: (0..symbols as u32)
                .map(|symbol| (symbol, Utf8Bytes::default()))
                .collect(),
            is_changed: vec![true; symbols],
            told: vec![0; symbols],
            shown: vec![0; symbols],
            orders: 0,
            ticks: 0,
            second: (0, 0),
        }
    }

    fn changed(&mut self, symbol: u32) {
        if let Some(is_changed) = self.is_changed.get_mut(symbol as usize) {
            *is_changed = true;
        }
    }

    fn publish(&mut self, market: &Market) {
        let mut changes = Vec::new();
        for (symbol, book) in &mut self.newest {
            let at = *symbol as usize;
            if !std::mem::take(&mut self.is_changed[at]) {
                continue;
            }

            let trades = market.trades(*symbol);
            let old = trades.len().saturating_sub(TRADES);

            let json = |after| {
                let new = market
                    .trades(*symbol)
                    .skip(old)
                    .filter(|trade| trade.number > after);
                let book = BookView::new(market, *symbol, DEPTH).trades(new);

                // Numbers and names can always be written as JSON.
                Utf8Bytes::from(serde_json::to_string(&book).unwrap_or_default())
            };

            *book = json(0);
            changes.push((*symbol, json(self.told[at])));
            self.told[at] = trades.last().map_or(0, |trade| trade.number);
        }

        if !changes.is_empty() {
            self.books.advance(self.newest.clone(), changes);
        }

        if self.ticks.is_multiple_of(TICKS_OF_PAGE) {
            self.show(market);
        }
        self.ticks += 1;
    }

    fn show(&mut self, market: &Market) {
        const SECOND: u64 = 20;

        if self.ticks.is_multiple_of(SECOND) {
            self.second = (self.orders, self.orders - self.second.0);
        }

        let quotes = self.newest.iter().filter_map(|(symbol, _)| market.quote(*symbol));
        let mut trades = Vec::new();
        for ((symbol, _), shown) in self.newest.iter().zip(&mut self.shown) {
            trades.extend(
                market
                    .trades(*symbol)
                    .filter(|trade| trade.number > *shown)
                    .map(|trade| trade.of(*symbol)),
            );

            *shown = market.trades(*symbol).last().map_or(0, |trade| trade.number);
        }

        let figures: [Figure; 2] = [
            ("Orders a second", self.second.1.to_string()),
            ("Traders", market.traders().to_string()),
        ];

        // Numbers and names can always be written as JSON.
        let _ = self.page.show(market.exchange(), quotes, &trades, &figures);
    }
}
