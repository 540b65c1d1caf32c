//! Ends the WebSockets and event streams of a browser that logs out.
//!
//! A *login* lasts from the login page to the logout, and all tabs of one browser share it. Its id in a cookie
//! tells it from the logins of other browsers with the same token.

use std::{
    collections::HashMap,
    future::pending,
    hash::{BuildHasher, RandomState},
    sync::Arc,
};

use axum::{body::Body, http::header::CONTENT_TYPE, response::Response};
use futures_util::StreamExt;
use parking_lot::Mutex;
use tokio::sync::watch;

/// The login of a browser, from [`Access::login_of`](crate::Access::login_of). It ends when that browser logs
/// out of this process, or logs in again. For a request with a bearer token or without any, it never ends.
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

/// The logins that are being watched.
#[derive(Debug, Default)]
pub(crate) struct Logins {
    hasher: RandomState,
    watched: Mutex<HashMap<LoginKey, watch::Sender<()>>>,
}

/// The hash of a token and the id of a login. The id alone is no secret, so it must not suffice to end a login.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct LoginKey(u64);

impl Logins {
    pub(crate) fn key(&self, token: &str, id: &str) -> LoginKey {
        LoginKey(self.hasher.hash_one((token, id)))
    }

    /// Without a key, the login never ends.
    pub(crate) fn watch(self: &Arc<Self>, key: Option<LoginKey>) -> Login {
        let channel = key.map(|key| {
            let mut watched = self.watched.lock();
            // Most browsers leave without logging out. Forget them before the map has to grow.
            if watched.len() == watched.capacity() {
                watched.retain(|_, sender| !sender.is_closed());
            }
            watched
                .entry(key)
                .or_insert_with(|| watch::Sender::new(()))
                .subscribe()
        });

        Login {
            channel,
            _logins: Arc::clone(self),
        }
    }

    pub(crate) fn end(&self, key: LoginKey) {
        self.watched.lock().remove(&key);
    }

    /// Makes a response end with a login, if it is an event stream.
    pub(crate) fn tie_stream(self: &Arc<Self>, key: LoginKey, response: Response) -> Response {
        let content_type = response.headers().get(CONTENT_TYPE);
        if content_type.is_none_or(|kind| kind != "text/event-stream") {
            return response;
        }

        let mut login = self.watch(Some(key));
        let ended = async move { login.ended().await };
        response.map(|body| Body::from_stream(body.into_data_stream().take_until(ended)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logins_that_nobody_watches_are_forgotten_and_the_others_kept() {
        let logins = Arc::new(Logins::default());
        let watched = logins.watch(Some(LoginKey(0)));
        for key in 1..10_000 {
            drop(logins.watch(Some(LoginKey(key))));
        }

        assert!(logins.watched.lock().len() < 100);
        assert!(!watched.has_ended());
        logins.end(LoginKey(0));
        assert!(watched.has_ended());
    }
}
