//! The exchange as an HTTP service with accounts, a WebSocket and a live page. Feature `http`.
//!
//! | path | what |
//! |---|---|
//! | `/` | the page |
//! | `/orders` | `POST` places an order; `GET` lists one's own |
//! | `/orders/ID` | `GET`, `PATCH` and `DELETE` show, change and cancel an order |
//! | `/account` | one's own cash and shares |
//! | `/symbols`, `/book/SYMBOL`, `/trades/SYMBOL` | the market |
//! | `/ws` | a WebSocket with all of that |
//! | `/state` | the length of the journal and a digest of the state, for operators |
//! | `/openapi.json` | the description of the API |
//!
//! A sequencer executes the orders of all clients one after the other in a thread of its own. It answers them
//! once their records are on disk, which those that arrive meanwhile share.
//!
//! ```
//! # async fn f() -> backends::Result<()> {
//! use exchange::{Setup, http::Service, journal::JournalFile};
//! use service::{Access, PublicUrl};
//!
//! let setup = Setup { traders: 1, symbols: vec!["ACME".into()], highest: 1_000_000, cash: 1_000_000, shares: 100 };
//! let (journal, market) = JournalFile::open("exchange.journal", &setup, |_| {})?;
//! let access = Access::new(PublicUrl::parse("http://127.0.0.1:8090")?, "exchange-token");
//! let service = Service::start(market, Some(journal), access)?;
//! let router = service.router(); // for axum::serve
//! # Ok(())
//! # }
//! ```

use std::{sync::Arc, time::Duration};

use axum::{
    Router,
    extract::FromRequestParts,
    http::{StatusCode, request::Parts},
};
use backends::{Error, Result};
use service::{Access, Permit, Problem, Role, request::parameter};
use tokio::{sync::watch, time::timeout};

use super::{Market, journal::JournalFile, page::Page};

mod api;
mod journal_writer;
mod message;
mod outbox;
mod sequencer;
mod socket;

use sequencer::Sequencer;

/// The service. Clones share it.
#[derive(Clone, Debug)]
pub struct Service(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    access: Access,
    page: Page,
    sequencer: Sequencer,
    /// The names of the symbols, which do not change while the service runs.
    symbols: Arc<[String]>,
    highest: u32,
    /// Whether sockets have to end. Each socket has a receiver.
    closing: watch::Sender<bool>,
}

/// The name of the trader who does not say one, on a service without tokens.
const ANYONE: &str = "anyone";

impl Service {
    /// Starts to execute orders. Without a journal, the market is gone with the process. The owners of the
    /// tokens of `access` are the traders; without tokens, a request may name its trader: `?trader=ann`.
    /// Needs a Tokio runtime with time enabled.
    ///
    /// # Errors
    ///
    /// `Unavailable` if no thread can be started.
    pub fn start(market: Market, journal: Option<JournalFile>, access: Access) -> Result<Self> {
        let setup = market.exchange().setup();
        let symbols = setup.symbols.clone().into();
        let highest = setup.highest;
        let page = Page::new();
        let sequencer = Sequencer::start(market, journal, page.clone())?;
        let closing = watch::Sender::new(false);

        Ok(Self(Arc::new(Inner {
            access,
            page,
            sequencer,
            symbols,
            highest,
            closing,
        })))
    }

    /// The router. It needs the addresses of clients: serve it with
    /// `into_make_service_with_connect_info::<SocketAddr>()`.
    pub fn router(&self) -> Router {
        let access = &self.0.access;
        let routes = self.0.page.router_with_orders(access).merge(api::routes(&self.0));

        let not_allowed = async || {
            Problem::new(
                StatusCode::METHOD_NOT_ALLOWED,
                "this method is not allowed for this path",
            )
        };

        let not_found = async || Problem::not_found("there is nothing at this path");
        access
            .guard(routes, Role::Read, Role::Write)
            .merge(api::open_routes(&self.0))
            .merge(access.login("Stock exchange"))
            .method_not_allowed_fallback(not_allowed)
            .fallback(not_found)
    }

    /// Checks that orders are executed.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    ///
    /// `Closed` after [`close`](Self::close), and after the journal could not be written.
    pub async fn health(&self) -> Result<()> {
        self.0.sequencer.read(|_| ()).await
    }

    /// Waits until the journal cannot be written, and returns the reason. The service accepts no orders from
    /// then on: start the process again, so that it continues from the journal.
    ///
    /// Cancel safe.
    pub async fn failed(&self) -> Error {
        self.0.sequencer.failed().await
    }

    /// Answers the orders that have arrived, closes all WebSockets, and accepts no more orders.
    ///
    /// Cancel safe.
    pub async fn close(&self) {
        const PATIENCE: Duration = Duration::from_secs(1);
        self.0.sequencer.close().await;
        self.0.closing.send_replace(true);
        // A client that reads nothing cannot be notified.
        let _ = timeout(PATIENCE, self.0.closing.closed()).await;
    }
}

impl Inner {
    fn symbol(&self, name: &str) -> Option<u32> {
        (0..)
            .zip(&*self.symbols)
            .find(|(_, symbol)| *symbol == name)
            .map(|(at, _)| at)
    }

    /// The same for a symbol in the URL of a request: 404 if there is none.
    fn known_symbol(&self, name: &str) -> Result<u32, Problem> {
        self.symbol(name)
            .ok_or_else(|| Problem::not_found(format!("there is no symbol {name:?}")))
    }

    /// The name of a symbol.
    fn name(&self, symbol: u32) -> &str {
        self.symbols.get(symbol as usize).map_or("", String::as_str)
    }
}

/// Extracts the name of the trader who sends a request. The route has to be [guarded](Access::guard).
struct Trader(Arc<str>);

impl FromRequestParts<Arc<Inner>> for Trader {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, service: &Arc<Inner>) -> Result<Self, Problem> {
        let named = parameter(&parts.uri, "trader");
        if service.access.is_open() {
            let name = named.as_deref().unwrap_or(ANYONE);
            let is_name = (1..=64).contains(&name.len()) && !name.contains(char::is_control);
            let problem = || Problem::bad_request("the name of a trader has 1 to 64 bytes");

            return if is_name {
                Ok(Self(name.into()))
            } else {
                Err(problem())
            };
        }

        match parts.extensions.get::<Permit>() {
            Some(Permit { owner, .. }) if named.is_none_or(|name| *name == **owner) => {
                Ok(Self(Arc::clone(owner)))
            }
            _ => Err(Problem::new(
                StatusCode::FORBIDDEN,
                "the token belongs to another trader",
            )),
        }
    }
}
