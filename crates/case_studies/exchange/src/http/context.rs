//! What all handlers of the service share, and how a request names its trader.

use std::sync::Arc;

use axum::{
    extract::{FromRequestParts, State},
    http::{StatusCode, request::Parts},
};
use service::{Access, Permit, Problem, quote, request::parameter, resolve_name, trim_name};
use tokio::sync::watch;

use super::sequencer::Sequencer;

/// The state of the handlers.
#[derive(Debug)]
pub(super) struct Context {
    pub(super) access: Access,
    pub(super) sequencer: Sequencer,
    /// The names of the symbols, which do not change while the service runs.
    pub(super) symbols: Arc<[String]>,
    /// The highest price of an order, in ticks.
    pub(super) max_price: u32,
    /// Whether WebSockets have to end. Each of them has a receiver.
    pub(super) closing: watch::Sender<bool>,
}

/// Extracts the [`Context`].
pub(super) type App = State<Arc<Context>>;

impl Context {
    /// The index of the symbol with this name.
    pub(super) fn symbol(&self, name: &str) -> Option<u32> {
        let index = self.symbols.iter().position(|symbol| symbol == name)?;
        Some(index as u32)
    }

    /// The index of a symbol that a URL names, or a 404.
    pub(super) fn known_symbol(&self, name: &str) -> Result<u32, Problem> {
        self.symbol(name)
            .ok_or_else(|| Problem::not_found(format!("there is no symbol {}", quote(name))))
    }

    /// The name of the symbol with this index.
    pub(super) fn symbol_name(&self, symbol: u32) -> &str {
        self.symbols.get(symbol as usize).map_or("", String::as_str)
    }

    /// The trader whom a request means. A journal may have a name with spaces around it, but no new one gets there.
    async fn trader_name<'a>(&self, typed: &'a str) -> Result<&'a str, Problem> {
        if trim_name(typed) == typed {
            return Ok(typed);
        }

        let name = typed.to_owned();
        let is_stored = self
            .sequencer
            .read(move |market| market.trader(&name).is_some())
            .await?;
        Ok(resolve_name(typed, |_| is_stored))
    }
}

/// Extracts the name of the trader who sends a request: the owner of the token, or the parameter `trader` on
/// a service without tokens. The route has to be [guarded](Access::guard).
pub(super) struct Trader(pub(super) Arc<str>);

/// The trader of a request that names none, on a service without tokens.
const ANYONE: &str = "anyone";

impl FromRequestParts<Arc<Context>> for Trader {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, app: &Arc<Context>) -> Result<Self, Problem> {
        let name_in_query = parameter(&parts.uri, "trader");

        if !app.access.has_tokens() {
            let name = app
                .trader_name(name_in_query.as_deref().unwrap_or(ANYONE))
                .await?;
            if !is_trader_name(name) {
                let detail = "a trader's name must be 1 to 64 characters and at most 255 bytes long, without \
                     control characters";
                return Err(Problem::bad_request(detail));
            }
            return Ok(Self(name.into()));
        }

        // The guard of the route has checked the token, and has left its `Permit` in the request.
        if let Some(Permit { owner, .. }) = parts.extensions.get::<Permit>() {
            let names_another_trader = name_in_query.is_some_and(|name| *name != **owner);
            if !names_another_trader {
                return Ok(Self(Arc::clone(owner)));
            }
        }

        Err(Problem::new(
            StatusCode::FORBIDDEN,
            "the token belongs to another trader",
        ))
    }
}

/// The journal stores the length of a name in one byte.
fn is_trader_name(name: &str) -> bool {
    (1..=64).contains(&name.chars().count())
        && name.len() <= u8::MAX.into()
        && !name.contains(char::is_control)
}

#[cfg(test)]
mod tests {
    use service::PublicUrl;
    use testkit::Scratch;

    use super::*;
    use crate::{Setup, http::Service, journal::JournalFile};

    #[tokio::test]
    async fn a_name_with_spaces_in_a_journal_stays_a_trader_of_its_own() {
        let scratch = Scratch::new().unwrap();
        let setup = Setup {
            traders: 1,
            symbols: vec!["OAK".into()],
            max_price: 1_000,
            cash: 1_000,
            shares: 10,
        };
        let open = || JournalFile::open(scratch.path().join("journal"), &setup, |_| {}).unwrap();

        let (mut journal, mut written) = open();
        let mut entries = Vec::new();
        for name in ["ben", "ben ", " "] {
            written.find_or_add_trader(name, &mut entries).unwrap();
        }
        journal.write_entries(&entries).unwrap();
        drop(journal);

        let (journal, market) = open();
        assert_eq!((market.traders(), market.state()), (3, written.state()));

        let access = Access::new(PublicUrl::parse("http://127.0.0.1").unwrap(), "exchange-token");
        let service = Service::start(market, Some(journal), access).unwrap();
        for (typed, meant) in [
            ("ben", "ben"),
            ("ben ", "ben "),
            (" ", " "),
            (" ben", "ben"),
            ("ann ", "ann"),
        ] {
            assert_eq!(service.context.trader_name(typed).await.unwrap(), meant);
        }
        service.close().await;
    }
}
