//! A notice in the queue.

use std::{sync::Arc, time::Duration};

use clock::Time;

use crate::{
    content::Content,
    moment::Plan,
    notice::{Channel, Channels, Notice, Person, Priority, Route},
    queue::{State, Status},
};

/// The state of a notice on one channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Delivery {
    pub(crate) state: State,
    /// The attempts that have ended, at most 254.
    pub(crate) attempts: u8,
    pub(crate) round: u8,
    /// An earlier attempt may have arrived, as its outcome is unknown.
    pub(crate) doubt: bool,
    /// The time of the next attempt, in the state `Waiting`.
    pub(crate) due: Time,
}

impl Delivery {
    pub(super) const fn new(state: State) -> Self {
        Self {
            state,
            attempts: 0,
            round: 0,
            doubt: false,
            due: Time::ZERO,
        }
    }

    pub(super) fn count_attempt(&mut self) {
        self.attempts = self.attempts.saturating_add(1).min(254);
    }
}

/// A notice, in about a hundred bytes.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) id: u64,
    /// Distinguishes the notice from others that had its slot, and from the notice that it replaced.
    pub(crate) tag: u32,
    /// Counts changes, so that a late write does not undo a newer one.
    pub(crate) version: u32,
    pub(crate) tenant: u32,
    pub(crate) to: Person,
    pub(crate) category: u8,
    pub(crate) priority: Priority,
    /// The notice is not tried again, as it was cancelled or another channel succeeded.
    pub(crate) stopped: bool,
    pub(crate) route: Route,
    /// When the notice starts, or when its next channel is tried; zero for neither.
    pub(crate) at: Time,
    pub(crate) expires: Time,
    pub(crate) deliveries: [Delivery; 3],
    pub(crate) content: Option<Arc<Content>>,
    /// What happens when it starts, instead of sending it.
    pub(crate) plan: Option<Arc<Plan>>,
}

impl Entry {
    /// A notice that is put now.
    pub(super) fn new(now: Time, id: u64, notice: &Notice, lifetime: Duration) -> Self {
        let at = notice.at.as_ref().map_or(now, |moment| moment.at.max(now));
        let mut deliveries = [Delivery::new(State::Unasked); 3];
        for channel in notice.route.order() {
            deliveries[channel as usize].state = State::Held;
        }

        Self {
            id,
            tag: 0,
            version: 0,
            tenant: notice.tenant,
            to: notice.to,
            category: notice.category,
            priority: notice.priority,
            stopped: false,
            route: notice.route,
            at,
            expires: at + notice.lifetime.unwrap_or(lifetime),
            deliveries,
            content: notice.content.clone(),
            plan: notice.at.as_ref().and_then(|moment| moment.plan).map(Arc::new),
        }
    }

    pub(super) fn is_open(&self) -> bool {
        self.deliveries.iter().any(|delivery| delivery.state.is_open())
    }

    pub(super) fn having(&self, state: State) -> Channels {
        Channel::ALL
            .into_iter()
            .filter(|channel| self.deliveries[*channel as usize].state == state)
            .collect()
    }

    pub(super) fn status(&self) -> Status {
        status(self.id, &self.deliveries)
    }
}

pub(super) fn status(id: u64, deliveries: &[Delivery; 3]) -> Status {
    Status {
        id,
        states: deliveries.map(|delivery| delivery.state),
        attempts: deliveries.map(|delivery| delivery.attempts),
    }
}
