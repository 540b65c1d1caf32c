//! The exchange as an HTTP service with accounts, a WebSocket and a live page.
//!
//! `/openapi.json` describes its routes. With tokens, they need these roles:
//!
//! | route | role |
//! |---|---|
//! | `/` (the live page), `/ws`, and `GET` of orders, the account, symbols, books and trades | `read` |
//! | placing, changing and cancelling orders, also on the page and the WebSocket | `write` |
//! | `GET /trading` | `read` or `operate` |
//! | `PATCH /trading`, `GET /accounts`, `GET /state` | `operate` |
//! | `/openapi.json` | none |
//!
//! After `kill -9` or a power cut, the service replays the journal and reaches the same state, byte for byte.
//! A snapshot replaces the journal while trading continues. This keeps the file size and the startup time from
//! growing with the number of orders.
//!
//! A trader with 10,000 open and 10,000 finished orders takes about 10 MB of memory, or up to 25 MB if the open
//! orders' prices are far apart. A symbol without orders takes about 2 KB.
//!
//! # The way of an order
//!
//! 1. A handler, or the task of a WebSocket, checks the token and the JSON of the order.
//! 2. It queues the order for the *sequencer*: one thread that owns the [`Market`], and executes the orders
//!    of all clients one after the other.
//! 3. The sequencer refuses the order if trading is paused, or if its trader has too many open orders. Such a
//!    refusal is not written to the journal, so a replay does not depend on either setting.
//! 4. It writes all orders that have arrived meanwhile to the journal as one record, and waits for the disk.
//! 5. Only then do the responses leave, and the traders whose orders were matched are notified.
//!
//! ```
//! # async fn f() -> backends::Result<()> {
//! use exchange::{Setup, http::Service, journal::JournalFile};
//! use service::{Access, PublicUrl};
//!
//! let setup = Setup { traders: 1, symbols: vec!["ACME".into()], max_price: 1_000_000, cash: 1_000_000, shares: 100 };
//! let (journal, market) = JournalFile::open("exchange.journal", &setup, |_| {})?;
//! let access = Access::new(PublicUrl::parse("http://127.0.0.1:8090")?, "exchange-token");
//! let service = Service::start(market, Some(journal), access)?;
//! let router = service.router(); // for axum::serve
//! # Ok(())
//! # }
//! ```

use std::{sync::Arc, time::Duration};

use axum::{Router, http::StatusCode};
use backends::{Error, Result};
use service::{Access, Problem, Role, openapi::refuse_misleading_parameters};
use tokio::{sync::watch, time::timeout};

use crate::{journal::JournalFile, market::Market, page::Page};

mod api;
mod context;
mod journal_writer;
mod operator;
mod order_request;
mod outbox;
mod publisher;
mod request;
mod sequencer;
mod socket;
mod telemetry;
mod view;
mod worker;

use context::Context;
use sequencer::Sequencer;

/// The service. Clones share it.
#[derive(Clone, Debug)]
pub struct Service {
    context: Arc<Context>,
    page: Page,
}

/// How long [`Service::close`] waits for WebSockets to send their last messages.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

impl Service {
    /// How many open orders a trader may have, unless [`set_max_open_orders`](Self::set_max_open_orders) is
    /// called.
    pub const DEFAULT_MAX_OPEN_ORDERS: usize = 10_000;

    /// Starts to execute orders. Without a journal, the market is gone with the process. The owners of the
    /// tokens of `access` are the traders; without tokens, a request may name its trader: `?trader=ann`.
    /// Needs a Tokio runtime with time enabled.
    ///
    /// # Errors
    ///
    /// [`Unavailable`](backends::ErrorKind::Unavailable) if no thread can be started.
    pub fn start(market: Market, journal: Option<JournalFile>, access: Access) -> Result<Self> {
        let setup = market.exchange().setup();
        let symbols = setup.symbols.clone().into();
        let max_price = setup.max_price;

        let page = Page::new();
        let sequencer = Sequencer::start(market, journal, page.clone(), Self::DEFAULT_MAX_OPEN_ORDERS)?;
        let context = Context {
            access,
            sequencer,
            symbols,
            max_price,
            closing: watch::Sender::new(false),
        };
        Ok(Self {
            context: Arc::new(context),
            page,
        })
    }

    /// Sets how many open orders one trader may have, in all books together. At the limit, further limit and
    /// post-only orders get 422. A trader who has more already keeps them.
    pub fn set_max_open_orders(&self, max: usize) {
        self.context.sequencer.set_max_open_orders(max);
    }

    /// The router. It needs the addresses of clients: serve it with
    /// `into_make_service_with_connect_info::<SocketAddr>()`.
    pub fn router(&self) -> Router {
        let access = &self.context.access;
        let page = self.page.service_router(access, self.context.max_price);
        let routes = page.merge(api::routes(&self.context));

        // The guard checks tokens only for `routes`: `GET` and `HEAD` need the role `Read`, and other methods
        // `Write`. The operator's handlers check their tokens themselves, and the OpenAPI description needs
        // none.
        let router = access
            .guard(routes, Role::Read, Role::Write)
            .merge(operator::routes(&self.context))
            .merge(api::description_route());
        let router = refuse_misleading_parameters(router, api::DESCRIPTION)
            .merge(access.login("Stock exchange"))
            .method_not_allowed_fallback(method_not_allowed)
            .fallback(not_found);
        access.show_problems(router)
    }

    /// Checks that orders are executed.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    ///
    /// [`Closed`](backends::ErrorKind::Closed) after [`close`](Self::close), and after the journal could not
    /// be written.
    pub async fn health(&self) -> Result<()> {
        // An empty read succeeds only if the sequencer still serves its queue.
        self.context.sequencer.read(|_| ()).await
    }

    /// Waits until the journal cannot be written, and returns the reason. The service accepts no orders from
    /// then on: start the process again, so that it continues from the journal.
    ///
    /// Cancel safe.
    pub async fn failed(&self) -> Error {
        self.context.sequencer.failed().await
    }

    /// Executes the orders that have arrived, closes all WebSockets, and accepts no more orders.
    ///
    /// Cancel safe.
    pub async fn close(&self) {
        self.context.sequencer.close().await;
        // Each WebSocket holds a receiver of `closing`, and ends on this signal.
        self.context.closing.send_replace(true);

        // Wait until all sockets have ended. One whose client reads nothing would never end, hence the
        // timeout.
        let _ = timeout(CLOSE_TIMEOUT, self.context.closing.closed()).await;
    }
}

async fn method_not_allowed() -> Problem {
    Problem::new(
        StatusCode::METHOD_NOT_ALLOWED,
        "this method is not allowed for this path",
    )
}

async fn not_found() -> Problem {
    Problem::not_found("there is nothing at this path")
}
