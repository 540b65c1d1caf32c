//! A bank and a printer that sometimes fail, before or after they have done their work.
//!
//! Like a real provider, the bank declines some cards, and rejects an idempotency key that another request used.

use std::{
    collections::{HashMap, HashSet},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use axum::{
    Router,
    extract::State,
    http::{HeaderMap, HeaderValue, StatusCode, Uri},
};
use parking_lot::Mutex;
use testkit::{Failed, SplitMix64, eventually};
use tokio::net::TcpListener;

#[derive(Default)]
pub(crate) struct Bank {
    requests: AtomicU64,
    /// The first request with each idempotency key.
    keys: Mutex<HashMap<HeaderValue, String>>,
    /// For each order's payment, whether it was refunded.
    payments: Mutex<HashMap<String, bool>>,
    tickets: Mutex<Vec<String>>,
}

impl Bank {
    pub(crate) async fn open() -> Result<(Arc<Self>, String), Failed> {
        let bank = Arc::<Self>::default();
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let url = format!("http://{}", listener.local_addr()?);
        let router = Router::new().fallback(answer).with_state(Arc::clone(&bank));
        tokio::spawn(async move { axum::serve(listener, router).await });
        Ok((bank, url))
    }

    /// Waits until every payment has its ticket or its refund, and every order in `sold` its ticket. Returns
    /// the concert and the seat of each ticket, or what is wrong with them.
    pub(crate) fn settled(
        &self,
        sold: &HashMap<String, String>,
        within: Duration,
    ) -> Result<HashSet<(String, String)>, String> {
        let printed = || {
            self.tickets
                .lock()
                .iter()
                .filter_map(|text| order(text))
                .collect::<HashSet<_>>()
        };

        eventually(
            within,
            "each payment has a ticket or a refund, and each seat a ticket",
            || {
                let printed = printed();
                let payments = self.payments.lock();
                let mut paid = payments.iter().filter(|(_, is_refunded)| !**is_refunded);
                paid.all(|(order, _)| printed.contains(order))
                    && sold.keys().all(|order| printed.contains(order))
            },
        );

        let tickets = self.tickets.lock();
        let payments = self.payments.lock();
        let mut copies = HashSet::new();

        let mut owners = HashMap::new();
        for text in &*tickets {
            if !copies.insert(text) {
                return Err(format!("printed twice, and not marked: {text}"));
            }

            let order = order(text).unwrap_or_default();
            let seat = text.split([' ', ',']).nth(3).unwrap_or_default().to_owned();

            if sold
                .get(&order)
                .is_some_and(|told| *told != format!("seat {seat}"))
            {
                return Err(format!("the customer was told {:?}: {text}", sold[&order]));
            }

            if payments.get(&order) != Some(&false) {
                return Err(format!("not paid, or refunded: {text}"));
            }

            let concert = order.split('.').next().unwrap_or_default().to_owned();
            let owner = owners.entry((concert, seat)).or_insert_with(|| order.clone());
            if *owner != order {
                return Err(format!("the seat of {owner} was sold twice: {text}"));
            }
        }

        Ok(owners.into_keys().collect())
    }
}

/// The order of a ticket, `abba.ann.1: ..`.
fn order(text: &str) -> Option<String> {
    Some(text.split(':').next()?.to_owned())
}

async fn answer(
    State(bank): State<Arc<Bank>>,
    what: Uri,
    headers: HeaderMap,
    text: String,
) -> Result<&'static str, StatusCode> {
    let dice = SplitMix64(bank.requests.fetch_add(1, Relaxed)).below(100);
    if dice < 5 {
        return Err(StatusCode::SERVICE_UNAVAILABLE);
    }

    if what != "/print" {
        let key = headers["idempotency-key"].clone();
        let request = format!("{what} {text}");
        if *bank.keys.lock().entry(key).or_insert(request.clone()) != request {
            return Err(StatusCode::BAD_REQUEST);
        }
    }

    // Chance alone rarely fails all attempts of a charge, so these orders make sure that there are refunds.
    let is_response_lost = dice < 10 || (what == "/charge" && text.ends_with("13"));
    match what.path() {
        "/charge" if text.ends_with('7') => return Ok("declined"),
        "/charge" => _ = bank.payments.lock().entry(text).or_default(),
        "/refund" => _ = bank.payments.lock().insert(text, true),
        "/print" => bank.tickets.lock().push(text),
        _ => return Err(StatusCode::NOT_FOUND),
    }

    if is_response_lost {
        Err(StatusCode::INTERNAL_SERVER_ERROR)
    } else {
        Ok("done")
    }
}
