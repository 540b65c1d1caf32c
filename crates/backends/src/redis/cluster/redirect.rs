//! Parses the errors by which a node of a Redis Cluster refuses a command, and limits the attempts that
//! follow.
//!
//! A refused command was not executed, so it may be sent again.

use std::{sync::Arc, time::Duration};

use redis::{ServerError, ServerErrorKind, Value};
use tokio::time::{Instant, sleep};

use crate::{
    __private::Pauses,
    redis::{endpoint::Address, topology::UNKNOWN_HOST},
};

/// After more redirects in a row, the nodes probably disagree about the owner. A pause lets them agree.
const MAX_IMMEDIATE_REDIRECTS: usize = 2;
/// The pauses before a refused command is sent again. The longest is about the time that moving a few keys
/// takes.
const BACKOFF: Pauses = Pauses::new(Duration::from_millis(1), Duration::from_millis(32));

/// Why a node did not execute a command. The address in a redirect is `None` if that node has no host name
/// yet.
pub(in crate::redis) enum Refusal {
    /// `MOVED`: the slot belongs to another node.
    Moved(Option<Address>),
    /// `ASK`: the slot is moving, and the key is at the other node already. That node needs `ASKING` before
    /// the command.
    Ask(Option<Address>),
    /// `TRYAGAIN`: some of the keys are at this node, and some at another.
    TryAgain,
    /// `CLUSTERDOWN`, `READONLY` or `MASTERDOWN`: the cluster is changing, and the slot map has to be
    /// refreshed.
    Other,
}

/// Tracks the attempts of one request.
pub(in crate::redis) struct Redirects {
    /// The number of redirects in a row. A refusal that `requires_waiting` resets it.
    count: usize,
    max_count: usize,
    backoff: Pauses,
    started_at: Instant,
}

impl Refusal {
    /// Returns `None` for any reply that is no refusal.
    pub(in crate::redis) fn parse(reply: &Value) -> Option<Self> {
        let Value::ServerError(error) = reply else {
            return None;
        };

        match error.kind()? {
            ServerErrorKind::Moved => Some(Self::Moved(parse_address(error))),
            ServerErrorKind::Ask => Some(Self::Ask(parse_address(error))),
            ServerErrorKind::TryAgain => Some(Self::TryAgain),
            ServerErrorKind::ClusterDown | ServerErrorKind::ReadOnly | ServerErrorKind::MasterDown => {
                Some(Self::Other)
            }
            _ => None,
        }
    }

    /// Whether the server at `sender` says that the slot has moved to that same address. The address then leads
    /// to the server's successor, which only a new connection reaches.
    pub(in crate::redis) fn is_self_redirect(&self, sender: &Address) -> bool {
        matches!(self, Self::Moved(Some(address)) if address.clone().or_host_of(sender) == *sender)
    }

    /// Whether the client can only try again later.
    fn requires_waiting(&self) -> bool {
        matches!(self, Self::TryAgain | Self::Moved(None) | Self::Ask(None))
    }
}

impl Redirects {
    /// Only the deadline limits the attempts. A fixed number would run out within milliseconds while two nodes
    /// disagree, or while a slot moves several times.
    pub(in crate::redis) const UNLIMITED: usize = usize::MAX;
    /// The limit for a request that should not wait for a stuck slot. A batch would hold back the replies of all
    /// its other slots, and a cache can go to its database instead.
    pub(in crate::redis) const FEW: usize = 8;

    pub(in crate::redis) fn new(max_count: usize) -> Self {
        Self {
            count: 0,
            max_count,
            backoff: BACKOFF,
            started_at: Instant::now(),
        }
    }

    /// Counts a refusal, and pauses if that can help. Returns whether to send the command again.
    pub(in crate::redis) async fn prepare_retry(&mut self, refusal: &Refusal, deadline: Instant) -> bool {
        if self.count >= self.max_count {
            return false;
        }

        let must_wait = refusal.requires_waiting();
        self.count = if must_wait { 0 } else { self.count + 1 };

        let should_pause = must_wait || self.count > MAX_IMMEDIATE_REDIRECTS;
        let pause = if should_pause {
            self.backoff.pause()
        } else {
            Duration::ZERO
        };

        // A command that is sent just before the deadline would time out with an unknown outcome, whereas a
        // refusal is safe to repeat. So a quarter of the time spent so far must remain for the reply.
        let now = Instant::now();
        let reserved_for_reply = (now - self.started_at) / 4;
        let is_too_late = now + pause + reserved_for_reply >= deadline;
        if is_too_late {
            return false;
        }

        if should_pause {
            sleep(pause).await;
        }
        true
    }
}

impl Address {
    /// Completes the address in a redirect. An empty host stands for that of the node that sent it.
    pub(super) fn or_host_of(self, sender: &Self) -> Self {
        if self.host.is_empty() {
            Self {
                host: Arc::clone(&sender.host),
                port: self.port,
            }
        } else {
            self
        }
    }
}

/// Parses the address in a redirect such as `MOVED 3999 127.0.0.1:6381`, whose details are the slot and the
/// address. `None` if the cluster uses host names and the node has none.
fn parse_address(redirect: &ServerError) -> Option<Address> {
    let address = redirect.details()?.split_ascii_whitespace().nth(1)?;
    let (host, port) = address.rsplit_once(':')?;
    if host == UNKNOWN_HOST {
        return None;
    }

    Some(Address {
        host: host.into(),
        port: port.parse().ok()?,
    })
}
