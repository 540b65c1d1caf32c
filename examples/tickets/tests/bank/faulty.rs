//! A bank and a printer that sometimes fail, before or after they have done their work.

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
    http::{HeaderMap, StatusCode, Uri},
};
use parking_lot::Mutex;
use testkit::{Failed, SplitMix64, eventually};
use tokio::net::TcpListener;

#[derive(Default)]
pub(crate) struct Bank {
    requests: AtomicU64,
    /// For each payment, whether it was refunded.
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
                paid.all(|(payment, _)| order(payment).is_some_and(|order| printed.contains(&order)))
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

            if payments.get(&format!("{order}/charge/do")) != Some(&false) {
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

/// The order of a payment, `abba.ann.1/charge/do`, or of a ticket, `abba.ann.1: ..`.
fn order(text: &str) -> Option<String> {
    Some(text.split(['/', ':']).next()?.to_owned())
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

    let payment = || headers["idempotency-key"].to_str().unwrap_or_default().to_owned();
    match what.path() {
        "/charge" if text.ends_with('7') => return Ok("declined"),
        "/charge" => _ = bank.payments.lock().entry(payment()).or_default(),
        "/refund" => _ = bank.payments.lock().insert(payment(), true),
        "/print" => bank.tickets.lock().push(text),
        _ => return Err(StatusCode::NOT_FOUND),
    }

    if dice < 10 {
        Err(StatusCode::INTERNAL_SERVER_ERROR)
    } else {
        Ok("done")
    }
}
