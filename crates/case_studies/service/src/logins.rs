//! Knows which logins are valid, and ends the WebSockets and event streams of a browser that logs out.
//!
//! A *login* lasts from the login page to the logout, and all tabs of one browser share it. Its [cookie] is signed,
//! so only logouts have to be stored. Each process has them all in memory, and reads new ones every second.
//!
//! A *realm* is a random number that lives as long as the logouts do: in the store, or else in this process. A login
//! is valid only while its realm is known. So if logouts are lost, their logins end instead of coming back.

use std::{
    collections::HashMap,
    future::pending,
    sync::{Arc, Weak},
    time::{Duration, SystemTime},
};

use axum::{body::Body, http::header::CONTENT_TYPE, response::Response};
use backends::{Backend, ErrorKind, Result};
use futures_util::StreamExt;
use parking_lot::Mutex;
use tokio::{sync::watch, time::sleep};

use crate::page::unique_id;

mod cookie;
pub(crate) mod store;

pub(crate) use cookie::{Claim, Cookie, fingerprint};
use store::{Entry, Store};

/// How long a login lasts, in seconds.
pub(crate) const LIFETIME: u64 = 30 * 86_400;
/// How long a logout is kept, in seconds. The extra day is for clocks that differ.
const RETENTION: u64 = LIFETIME + 86_400;
/// Each read goes back by this many seconds, for logouts that were dated by a slower clock.
const READ_OVERLAP: u64 = 3_600;
const READ_INTERVAL: Duration = Duration::from_secs(1);

/// The login of a browser, from [`Access::login_of`](crate::Access::login_of). It ends when that browser logs
/// out, or logs in again. For a request with a bearer token or without any, it never ends.
#[derive(Clone, Debug)]
pub struct Login {
    /// Nothing is sent on this channel: the login ends when it closes.
    channel: Option<watch::Receiver<()>>,
    /// Has the sender, which has to outlive the [`Access`](crate::Access).
    _logins: Arc<Logins>,
}

impl Login {
    /// Whether the login has ended.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.channel
            .as_ref()
            .is_some_and(|channel| channel.has_changed().is_err())
    }

    /// Waits until the login has ended.
    ///
    /// Cancel safe.
    pub async fn ended(&mut self) {
        match &mut self.channel {
            Some(channel) => while channel.changed().await.is_ok() {},
            None => pending().await,
        }
    }
}

/// What a process knows of the logins of its service.
#[derive(Debug)]
pub(crate) struct Logins(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The realm of new logins.
    own_realm: u128,
    /// The realms in the store. Processes that start it at the same moment add one each.
    stored_realms: Vec<u128>,
    /// The time of each logout, by the id of its login.
    ended: HashMap<u128, u64>,
    /// The logouts that the store has not confirmed yet.
    unsaved: Vec<u128>,
    watched: HashMap<u128, watch::Sender<()>>,
    store: Option<Arc<dyn Store>>,
}

impl Logins {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(State {
            own_realm: unique_id(),
            ..State::default()
        }))
    }

    /// Begins a login with a valid token.
    pub(crate) fn begin(&self, token: &str) -> Claim {
        Claim {
            fingerprint: fingerprint(token),
            realm: self.0.lock().own_realm,
            id: unique_id(),
            began: now(),
        }
    }

    /// Whether a login with a valid signature has neither ended nor expired.
    pub(crate) fn is_current(&self, claim: &Claim) -> bool {
        let is_expired = now().saturating_sub(claim.began) >= LIFETIME;

        let state = self.0.lock();
        let is_realm_known = claim.realm == state.own_realm || state.stored_realms.contains(&claim.realm);
        is_realm_known && !is_expired && !state.ended.contains_key(&claim.id)
    }

    /// Ends a login in this process, and stores that. If that fails or the future is dropped, it is stored later.
    pub(crate) async fn end(&self, id: u128) -> Result<()> {
        let store = {
            let mut state = self.0.lock();
            if state.ended.contains_key(&id) && !state.unsaved.contains(&id) {
                return Ok(());
            }

            state.end(id, now());
            let Some(store) = state.store.clone() else {
                return Ok(());
            };
            if !state.unsaved.contains(&id) {
                state.unsaved.push(id);
            }
            store
        };
        self.save(&*store, id).await
    }

    async fn save(&self, store: &dyn Store, id: u128) -> Result<()> {
        // It is dated now, since other processes read only recent entries.
        store.add(Entry { at: now(), id }).await?;
        self.0.lock().unsaved.retain(|other| *other != id);
        Ok(())
    }

    /// Reads the stored logouts, and follows them from now on.
    pub(crate) async fn attach(self: &Arc<Self>, backend: &Backend, name: &str) -> Result<()> {
        let Some(store) = store::open(backend, name).await? else {
            return Ok(());
        };

        let read_at = now();
        let entries = store.read(read_at.saturating_sub(RETENTION)).await?;
        let realm = match entries.iter().find(|entry| entry.is_realm()) {
            Some(entry) => entry.id,
            None => {
                let entry = Entry::realm(unique_id());
                store.add(entry).await?;
                entry.id
            }
        };

        tokio::spawn(follow(Arc::downgrade(self), Arc::downgrade(&store), read_at));
        let mut state = self.0.lock();
        state.own_realm = realm;
        state.stored_realms.clear();
        state.apply(&entries);
        state.store = Some(store);
        Ok(())
    }

    /// Stores the logouts that are not stored yet, and reads those of other processes.
    async fn synchronize(&self, store: &dyn Store, last_read_at: u64) -> Result<()> {
        let entries = store.read(last_read_at.saturating_sub(READ_OVERLAP)).await?;
        let unsaved = {
            let mut state = self.0.lock();
            state.apply(&entries);
            state.unsaved.clone()
        };

        for id in unsaved {
            self.save(store, id).await?;
        }
        Ok(())
    }

    /// Without an id, the login never ends.
    pub(crate) fn watch(self: &Arc<Self>, id: Option<u128>) -> Login {
        Login {
            channel: id.map(|id| self.0.lock().watch(id)),
            _logins: Arc::clone(self),
        }
    }

    /// Makes a response end with a login, if it is an event stream.
    pub(crate) fn tie_stream(self: &Arc<Self>, id: u128, response: Response) -> Response {
        let content_type = response.headers().get(CONTENT_TYPE);
        if content_type.is_none_or(|kind| kind != "text/event-stream") {
            return response;
        }

        let mut login = self.watch(Some(id));
        let ended = async move { login.ended().await };
        response.map(|body| Body::from_stream(body.into_data_stream().take_until(ended)))
    }
}

impl State {
    fn apply(&mut self, entries: &[Entry]) {
        for entry in entries {
            if !entry.is_realm() {
                self.end(entry.id, entry.at);
            } else if !self.stored_realms.contains(&entry.id) {
                self.stored_realms.push(entry.id);
                // Another process may have found the store empty, and would not know an earlier realm.
                self.own_realm = entry.id;
            }
        }
    }

    fn end(&mut self, id: u128, at: u64) {
        self.watched.remove(&id);
        if self.ended.contains_key(&id) {
            return;
        }

        if self.ended.len() == self.ended.capacity() {
            let oldest = now().saturating_sub(RETENTION);
            self.ended.retain(|_, at| *at >= oldest);
        }
        self.ended.insert(id, at);
    }

    fn watch(&mut self, id: u128) -> watch::Receiver<()> {
        // The logout may have come since the request was permitted.
        if self.ended.contains_key(&id) {
            return watch::Sender::new(()).subscribe();
        }

        // Most browsers leave without logging out. Forget them before the map has to grow.
        if self.watched.len() == self.watched.capacity() {
            self.watched.retain(|_, sender| !sender.is_closed());
        }
        let sender = self.watched.entry(id).or_insert_with(|| watch::Sender::new(()));
        sender.subscribe()
    }
}

/// Keeps `logins` up to date, until they are dropped or get another store, or the backend is closed.
async fn follow(logins: Weak<Logins>, store: Weak<dyn Store>, mut last_read_at: u64) {
    loop {
        sleep(READ_INTERVAL).await;
        let (Some(logins), Some(store)) = (logins.upgrade(), store.upgrade()) else {
            return;
        };

        let read_at = now();
        match logins.synchronize(&*store, last_read_at).await {
            Ok(()) => last_read_at = read_at,
            Err(error) if error.kind() == ErrorKind::Closed => return,
            // The service reports an outage of its storage itself.
            Err(_) => {}
        }
    }
}

/// In seconds since 1970.
fn now() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn logins_that_nobody_watches_are_forgotten_and_the_others_kept() {
        let logins = Arc::new(Logins::new());
        let watched = logins.watch(Some(0));
        for id in 1..10_000 {
            drop(logins.watch(Some(id)));
        }

        assert!(logins.0.lock().watched.len() < 100);
        assert!(!watched.has_ended());
        logins.end(0).await.unwrap();
        assert!(watched.has_ended() && logins.watch(Some(0)).has_ended());
    }

    #[test]
    fn a_login_expires_before_its_logout_is_forgotten() {
        let logins = Logins::new();
        let aged = |age| Claim {
            began: now() - age,
            ..logins.begin("token")
        };
        assert!(logins.is_current(&aged(LIFETIME - 3_600)) && !logins.is_current(&aged(LIFETIME)));

        let mut state = State::default();
        state.end(0, now() - LIFETIME);
        for id in 1..10_000 {
            state.end(id, now() - RETENTION - 1);
        }
        assert!(state.ended.len() < 100 && state.ended.contains_key(&0));
    }
}
