//! The table of subscribed pub/sub channels: the stage of each, its connection, and the callers that wait for
//! it.

use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicUsize, Ordering},
    },
};

use bytes::Bytes;
use tokio::sync::oneshot;

use super::{Channel, ChannelKind};
use crate::Result;

const KINDS: [ChannelKind; 3] = [ChannelKind::Named, ChannelKind::Pattern, ChannelKind::Sharded];

/// One map for each kind of channel, from its name to its state.
#[derive(Default)]
pub(super) struct Subscriptions {
    by_kind: [HashMap<Bytes, ChannelState>; KINDS.len()],
}

pub(super) struct ChannelState {
    /// The number that the user has given the channel. It accompanies each message.
    pub(super) number: u64,
    pub(super) stage: Stage,
    /// How often in a row a cluster has redirected the subscription to another node.
    pub(super) redirects: usize,
    /// The callers that wait until this channel is live.
    pub(super) waiters: Vec<Arc<ActivationWaiter>>,
}

/// Identifies a connection. No id is used twice.
pub(super) type ConnectionId = u64;

/// How far a subscription has come, and on which connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// It has no connection.
    Unassigned,
    /// Requested from the server, and not confirmed yet.
    Requested(ConnectionId),
    /// Confirmed, while other subscriptions of the same request are not.
    Confirmed(ConnectionId),
    /// Messages are passed on.
    Live(ConnectionId),
}

/// A caller that waits until its channels are live.
pub(super) struct ActivationWaiter {
    /// How many of its channels are not live yet.
    remaining: AtomicUsize,
    sender: Mutex<Option<oneshot::Sender<Result<()>>>>,
}

impl Subscriptions {
    pub(super) fn get(&self, kind: ChannelKind, name: &[u8]) -> Option<&ChannelState> {
        self.by_kind[kind as usize].get(name)
    }

    pub(super) fn stage(&self, channel: &Channel) -> Option<Stage> {
        self.get(channel.kind, &channel.name)
            .map(|subscription| subscription.stage)
    }

    pub(super) fn get_mut(&mut self, channel: &Channel) -> Option<&mut ChannelState> {
        self.by_kind[channel.kind as usize].get_mut(&channel.name)
    }

    /// Returns the state of a channel, and adds the channel if it is new. A known channel keeps its number.
    pub(super) fn add(&mut self, channel: Channel, number: u64) -> &mut ChannelState {
        let new = || ChannelState {
            number,
            stage: Stage::Unassigned,
            redirects: 0,
            waiters: Vec::new(),
        };

        self.by_kind[channel.kind as usize]
            .entry(channel.name)
            .or_insert_with(new)
    }

    pub(super) fn remove(&mut self, channel: &Channel) -> Option<ChannelState> {
        self.by_kind[channel.kind as usize].remove(&channel.name)
    }

    /// A sharded channel on the connection, if there is one.
    pub(super) fn any_sharded_on(&self, connection: ConnectionId) -> Option<Channel> {
        let kind = ChannelKind::Sharded;
        let (name, _) = self.by_kind[kind as usize]
            .iter()
            .find(|(_, subscription)| subscription.is_on(connection))?;
        Some(Channel {
            kind,
            name: name.clone(),
        })
    }

    /// Whether the connection has any channels.
    pub(super) fn has_any_on(&self, connection: ConnectionId) -> bool {
        let mut subscriptions = self.by_kind.iter().flat_map(HashMap::values);
        subscriptions.any(|subscription| subscription.is_on(connection))
    }

    /// All channels of the connection.
    pub(super) fn channels_on(&self, connection: ConnectionId) -> Vec<Channel> {
        let mut channels = Vec::new();
        for kind in KINDS {
            for (name, subscription) in &self.by_kind[kind as usize] {
                if subscription.is_on(connection) {
                    channels.push(Channel {
                        kind,
                        name: name.clone(),
                    });
                }
            }
        }

        channels
    }
}

impl ChannelState {
    fn is_on(&self, connection: ConnectionId) -> bool {
        self.stage.connection() == Some(connection)
    }
}

impl Stage {
    pub(super) fn connection(self) -> Option<ConnectionId> {
        match self {
            Self::Unassigned => None,
            Self::Requested(connection) | Self::Confirmed(connection) | Self::Live(connection) => {
                Some(connection)
            }
        }
    }
}

impl ActivationWaiter {
    pub(super) fn new(count: usize, sender: oneshot::Sender<Result<()>>) -> Arc<Self> {
        Arc::new(Self {
            remaining: AtomicUsize::new(count),
            sender: Mutex::new(Some(sender)),
        })
    }

    /// Notes that another channel of the caller is live.
    pub(super) fn mark_channel_live(&self) {
        let was_last = self.remaining.fetch_sub(1, Ordering::Relaxed) == 1;
        if was_last {
            self.finish(Ok(()));
        }
    }

    /// Sends the result to the caller. Only the first call has an effect.
    pub(super) fn finish(&self, result: Result<()>) {
        let sender = self.sender.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(sender) = sender {
            // The caller may no longer wait.
            let _ = sender.send(result);
        }
    }
}
