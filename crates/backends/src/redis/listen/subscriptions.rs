//! The subscribed channels and their states.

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

/// Items by kind and name.
#[derive(Default)]
pub(super) struct Subscriptions([HashMap<Bytes, ChannelState>; KINDS.len()]);

pub(super) struct ChannelState {
    /// The number under which the sink knows the channel.
    pub(super) number: u64,
    pub(super) stage: Stage,
    /// Number of redirects in a row.
    pub(super) hops: usize,
    pub(super) waiters: Vec<Arc<ActivationWaiter>>,
}

/// The state of a subscription, with the id of its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Nowhere,
    /// Requested from the server, and not confirmed yet.
    Asked(u64),
    /// Confirmed, while other subscriptions of the same request are not.
    Confirmed(u64),
    /// Active: messages are passed on.
    Live(u64),
}

/// A caller that waits until its channels are active.
pub(super) struct ActivationWaiter {
    left: AtomicUsize,
    answer: Mutex<Option<oneshot::Sender<Result<()>>>>,
}

impl Subscriptions {
    pub(super) fn get(&self, kind: ChannelKind, name: &[u8]) -> Option<&ChannelState> {
        self.0[kind as usize].get(name)
    }

    pub(super) fn get_mut(&mut self, channel: &Channel) -> Option<&mut ChannelState> {
        self.0[channel.kind as usize].get_mut(&channel.name)
    }

    pub(super) fn add(&mut self, channel: Channel, number: u64) -> &mut ChannelState {
        let new = || ChannelState {
            number,
            stage: Stage::Nowhere,
            hops: 0,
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
    pub(super) fn are_on(&self, connection: u64) -> bool {
        self.0.iter().any(|subscriptions| {
            subscriptions
                .values()
                .any(|subscription| subscription.stage.connection() == Some(connection))
        })
    }

    /// All channels of the connection.
    pub(super) fn on(&self, connection: u64) -> Vec<Channel> {
        let mut channels = Vec::new();
        for kind in KINDS {
            let on_line = self.0[kind as usize]
                .iter()
                .filter(|(_, subscription)| subscription.stage.connection() == Some(connection));
            channels.extend(on_line.map(|(name, _)| Channel {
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
            Self::Nowhere => None,
            Self::Asked(connection) | Self::Confirmed(connection) | Self::Live(connection) => {
                Some(connection)
            }
        }
    }
}

impl ActivationWaiter {
    pub(super) fn new(count: usize, answer: oneshot::Sender<Result<()>>) -> Arc<Self> {
        Arc::new(Self {
            left: AtomicUsize::new(count),
            answer: Mutex::new(Some(answer)),
        })
    }

    /// Notes that another channel of the caller is active.
    pub(super) fn arrived(&self) {
        if self.left.fetch_sub(1, Ordering::Relaxed) == 1 {
            self.end(Ok(()));
        }
    }

    pub(super) fn end(&self, result: Result<()>) {
        let answer = self.answer.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(answer) = answer {
            // The caller may no longer wait.
            let _ = answer.send(result);
        }
    }
}
