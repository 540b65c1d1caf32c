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
pub(super) struct Subscriptions([HashMap<Bytes, ChannelState>; KINDS.len()]);

pub(super) struct ChannelState {
    /// The number under which the sink knows the channel.
    pub(super) number: u64,
    pub(super) stage: Stage,
    /// Number of redirects in a row.
    pub(super) redirects: usize,
    pub(super) waiters: Vec<Arc<ActivationWaiter>>,
}

/// The state of a subscription, with the id of its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// It has no connection.
    Unassigned,
    /// Requested from the server, and not confirmed yet.
    Requested(u64),
    /// Confirmed, while other subscriptions of the same request are not.
    Confirmed(u64),
    /// Active: messages are passed on.
    Live(u64),
}

/// A caller that waits until its channels are active.
pub(super) struct ActivationWaiter {
    /// How many of its channels are not active yet.
    remaining: AtomicUsize,
    sender: Mutex<Option<oneshot::Sender<Result<()>>>>,
}

impl Subscriptions {
    pub(super) fn get(&self, kind: ChannelKind, name: &[u8]) -> Option<&ChannelState> {
        self.0[kind as usize].get(name)
    }

    pub(super) fn stage(&self, channel: &Channel) -> Option<Stage> {
        self.get(channel.kind, &channel.name)
            .map(|subscription| subscription.stage)
    }

    pub(super) fn get_mut(&mut self, channel: &Channel) -> Option<&mut ChannelState> {
        self.0[channel.kind as usize].get_mut(&channel.name)
    }

    /// Returns the state of a channel, and adds the channel if it is new. A known channel keeps its number.
    pub(super) fn add(&mut self, channel: Channel, number: u64) -> &mut ChannelState {
        let new = || ChannelState {
            number,
            stage: Stage::Unassigned,
            redirects: 0,
            waiters: Vec::new(),
        };

        self.0[channel.kind as usize]
            .entry(channel.name)
            .or_insert_with(new)
    }

    pub(super) fn remove(&mut self, channel: &Channel) -> Option<ChannelState> {
        self.0[channel.kind as usize].remove(&channel.name)
    }

    /// A sharded channel on the connection, if there is one.
    pub(super) fn sharded_on(&self, connection: u64) -> Option<Channel> {
        let kind = ChannelKind::Sharded;
        let (name, _) = self.0[kind as usize]
            .iter()
            .find(|(_, subscription)| subscription.stage.connection() == Some(connection))?;
        Some(Channel {
            kind,
            name: name.clone(),
        })
    }

    /// Whether the connection has any channels.
    pub(super) fn has_any_on(&self, connection: u64) -> bool {
        self.0.iter().any(|subscriptions| {
            subscriptions
                .values()
                .any(|subscription| subscription.stage.connection() == Some(connection))
        })
    }

    /// All channels of the connection.
    pub(super) fn channels_on(&self, connection: u64) -> Vec<Channel> {
        let mut channels = Vec::new();
        for kind in KINDS {
            let on_connection = self.0[kind as usize]
                .iter()
                .filter(|(_, subscription)| subscription.stage.connection() == Some(connection));
            channels.extend(on_connection.map(|(name, _)| Channel {
                kind,
                name: name.clone(),
            }));
        }

        channels
    }
}

impl Stage {
    pub(super) fn connection(self) -> Option<u64> {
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

    /// Notes that another channel of the caller is active.
    pub(super) fn channel_live(&self) {
        if self.remaining.fetch_sub(1, Ordering::Relaxed) == 1 {
            self.end(Ok(()));
        }
    }

    /// Sends the result to the caller. Only the first call has an effect.
    pub(super) fn end(&self, result: Result<()>) {
        let sender = self.sender.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(sender) = sender {
            // The caller may no longer wait.
            let _ = sender.send(result);
        }
    }
}
