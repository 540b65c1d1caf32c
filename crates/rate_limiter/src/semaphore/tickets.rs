//! The tickets that this process has for one key on a server: what to send next, when, and what the reply means.
//!
//! A key has one request in flight. So the server sees the waiters in their order, and a release does not overtake the
//! request that took its permit. Only as many waiters as there are permits join the server's queue. The others stay
//! here, which keeps that queue short and lets processes take turns.
//!
//! Renewals have a request of their own, which no slow poll can hold up. Their order does not matter, because a renewal
//! never adds a ticket.

use std::{collections::BTreeMap, mem, time::Duration};

use backends::{
    __private::{Pauses, lease::usable_until},
    Error, ErrorKind, Result, Retry,
};
use tokio::{
    sync::{oneshot, watch},
    time::Instant,
};

use super::{
    Terms,
    server::{Action, Change, Lane},
};

const RENEWALS_PER_LEASE: u32 = 4;
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(5);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Pauses before renewals and releases are repeated after a failure.
const RETRIES: Pauses = Pauses::new(Duration::from_millis(20), Duration::from_millis(500));

/// What the owner of a ticket knows about it.
#[derive(Clone)]
pub(super) enum Status {
    /// It is not known yet whether a permit is free.
    Asking,
    Waiting,
    /// The permit is lost at `until`, unless it is renewed before.
    Held {
        until: Instant,
    },
    Denied,
    Failed(Error),
}

/// Gets the result of the key's next request, with the number of holders.
pub(super) type Listener = oneshot::Sender<Result<u32>>;

#[derive(Default)]
pub(super) struct Tickets {
    holders: BTreeMap<u128, Entry>,
    /// In the order of their arrival, because the ids of a process ascend.
    waiters: BTreeMap<u128, Entry>,
    /// Callers that do not wait.
    takers: BTreeMap<u128, Entry>,
    /// Tickets that the server may still have, each with the time by which it has expired anyway.
    leaving: BTreeMap<u128, Instant>,
    listeners: Vec<Listener>,
    /// How many waiters join the server's queue: the largest limit of any.
    max_joined: usize,
    /// The first waiter with its place on the server, and since when it has been there.
    front: Option<((u128, u32), Instant)>,
    /// Whether something has happened that the server has to learn at once.
    has_news: bool,
    in_flight: Option<InFlight>,
    /// The number of requests in a row that have failed.
    failures: u32,
    renewals: Renewals,
}

#[derive(Default)]
struct Renewals {
    /// When the one in flight was sent.
    sent_at: Option<Instant>,
    /// The number in a row that have failed, and the end of the pause after the last.
    failures: Option<(u32, Instant)>,
}

struct Entry {
    terms: Terms,
    status: watch::Sender<Status>,
    /// The number of requests with this ticket that the server may have executed.
    requests: u32,
    renew_at: Instant,
}

struct InFlight {
    sent_at: Instant,
    listeners: Vec<Listener>,
    /// Waiters with a greater id arrived after the request was sent.
    last_waiter: Option<u128>,
}

impl Status {
    pub(super) fn is_held(&self) -> bool {
        matches!(self, Self::Held { until } if Instant::now() < *until)
    }
}

impl Tickets {
    pub(super) fn add(&mut self, id: u128, terms: Terms, may_wait: bool) -> watch::Receiver<Status> {
        let limit = terms.limit as usize;
        // With that many waiters ahead, the server need not be asked.
        let is_behind = may_wait && self.waiters.len() >= self.max_joined.max(limit);
        let (status, receiver) = watch::channel(if is_behind {
            Status::Waiting
        } else {
            Status::Asking
        });
        self.has_news |= !is_behind;

        let entry = Entry {
            terms,
            status,
            requests: 0,
            renew_at: Instant::now(),
        };
        if may_wait {
            self.max_joined = self.max_joined.max(limit);
            self.waiters.insert(id, entry);
        } else {
            self.takers.insert(id, entry);
        }
        receiver
    }

    /// Gives up a ticket. `was_granted` covers a permit that was lost, and so has no entry.
    pub(super) fn leave(&mut self, id: u128, lease: Duration, was_granted: bool) {
        let entry = self.remove(id);
        if was_granted || entry.is_some_and(|entry| entry.requests > 0) {
            self.leaving.insert(id, Instant::now() + lease);
            self.has_news = true;
        }
    }

    pub(super) fn listen(&mut self, listener: Listener) {
        self.listeners.push(listener);
        self.has_news = true;
    }

    pub(super) const fn is_in_flight(&self) -> bool {
        self.in_flight.is_some()
    }

    pub(super) const fn has_news(&self) -> bool {
        self.has_news
    }

    pub(super) const fn is_renewing(&self) -> bool {
        self.renewals.sent_at.is_some()
    }

    /// The lane of the next request that is no renewal.
    pub(super) fn lane(&self) -> Lane {
        if self.leaving.is_empty() {
            Lane::Others
        } else {
            Lane::Releases
        }
    }

    /// Returns when the next renewal is due, or `None` if there is no holder or a renewal is in flight.
    pub(super) fn next_renewal(&self) -> Option<Instant> {
        if self.is_renewing() {
            return None;
        }

        let due = self.holders.values().map(|holder| holder.renew_at).min()?;
        Some(
            self.renewals
                .failures
                .map_or(due, |(_, retry_at)| due.max(retry_at)),
        )
    }

    /// Starts a renewal, and returns its changes. Returns `None` if none is needed after all.
    pub(super) fn start_renewal(&mut self, now: Instant) -> Option<Vec<Change>> {
        // The ticket of a lost permit is left to expire, which gives its holder a moment to stop.
        self.holders.retain(|_, holder| holder.status.borrow().is_held());

        let due = self.holders.iter().filter(|(_, holder)| holder.renew_at <= now);
        let renew = |(id, holder): (&u128, &Entry)| Change {
            action: Action::Renew,
            id: *id,
            terms: holder.terms,
        };
        let changes: Vec<_> = due.map(renew).collect();

        self.renewals.sent_at = (!changes.is_empty()).then_some(now);
        self.is_renewing().then_some(changes)
    }

    /// Applies the reply to the renewal in flight. Renewals fall on whole intervals after `epoch`, so that those of all
    /// keys share batches.
    pub(super) fn finish_renewal(
        &mut self,
        changes: &[Change],
        reply: &Result<Vec<u32>>,
        backend: &'static str,
        epoch: Instant,
    ) {
        let Some(sent_at) = self.renewals.sent_at.take() else {
            return;
        };

        match reply.as_deref() {
            Ok([holders, positions @ ..]) if positions.len() == changes.len() => {
                self.renewals.failures = None;
                for (change, position) in changes.iter().zip(positions) {
                    let holds = (1..=*holders).contains(position);
                    self.settle(change, holds.then_some(sent_at), backend, epoch);
                }
            }
            Ok(_) | Err(_) => {
                let earlier = self.renewals.failures.map_or(0, |(count, _)| count);
                let retry_at = Instant::now() + RETRIES.after(earlier).pause();
                self.renewals.failures = Some((earlier.saturating_add(1), retry_at));
            }
        }
    }

    /// Returns when the next request other than a renewal is due, or `None` if none is needed.
    pub(super) fn next_request(&self, now: Instant) -> Option<Instant> {
        if self.has_news {
            return Some(now);
        }

        let poll = self
            .waiters
            .values()
            .next()
            .map(|first| now + self.poll_interval(first.terms, now));
        let release = (!self.leaving.is_empty()).then_some(now);
        let due = [poll, release].into_iter().flatten().min()?;

        Some(match self.failures {
            0 => due,
            failures => due.max(now + RETRIES.after(failures - 1).pause()),
        })
    }

    /// Starts a request, and returns its changes. Returns `None` if no request is needed after all.
    pub(super) fn start_request(&mut self, now: Instant) -> Option<Vec<Change>> {
        self.has_news = false;
        self.leaving.retain(|_, expires_at| now < *expires_at);

        let change = |action, id, terms| Change { action, id, terms };
        let leaves = self
            .leaving
            .keys()
            .map(|id| change(Action::Leave, *id, Terms::default()));
        let mut changes: Vec<_> = leaves.collect();

        let mut send = |action, (id, entry): (&u128, &mut Entry)| {
            entry.requests = entry.requests.saturating_add(1);
            changes.push(change(action, *id, entry.terms));
        };
        let first_waiters = self.waiters.iter_mut().take(self.max_joined);
        first_waiters.for_each(|waiter| send(Action::Join, waiter));
        self.takers.iter_mut().for_each(|taker| send(Action::Take, taker));

        if changes.is_empty() && self.listeners.is_empty() {
            return None;
        }

        self.in_flight = Some(InFlight {
            sent_at: now,
            listeners: mem::take(&mut self.listeners),
            last_waiter: self.waiters.keys().next_back().copied(),
        });
        Some(changes)
    }

    /// Applies the reply to the request in flight. `epoch` is as for [`finish_renewal`](Self::finish_renewal).
    pub(super) fn finish_request(
        &mut self,
        changes: &[Change],
        reply: &Result<Vec<u32>>,
        backend: &'static str,
        epoch: Instant,
    ) {
        let Some(request) = self.in_flight.take() else {
            return;
        };

        let result = match reply.as_deref() {
            Ok([holders, positions @ ..]) if positions.len() == changes.len() => {
                self.failures = 0;
                self.note_front(changes, positions);
                for (change, position) in changes.iter().zip(positions) {
                    let holds = (1..=*holders).contains(position);
                    self.settle(change, holds.then_some(request.sent_at), backend, epoch);
                }
                Ok(*holders)
            }
            Ok(_) => Err(self.fail(changes, &request, Error::unexpected_reply(backend, "semaphore"))),
            Err(error) => Err(self.fail(changes, &request, error.clone())),
        };

        for listener in request.listeners {
            // A caller that is gone needs no result.
            let _ = listener.send(result.clone());
        }
    }

    /// Applies the result of one change. `leased_at` is when it was sent, if its ticket holds a permit.
    fn settle(&mut self, change: &Change, leased_at: Option<Instant>, backend: &'static str, epoch: Instant) {
        let Change { action, id, terms } = *change;
        if action == Action::Leave {
            self.leaving.remove(&id);
            return;
        }

        // The owner may have dropped the ticket meanwhile.
        let Some(mut entry) = self.remove(id) else { return };
        let now = Instant::now();

        match (action, leased_at) {
            (Action::Renew, None) => entry.tell(Status::Held { until: now }),
            (Action::Take, None) => entry.tell(Status::Denied),
            (_, None) => {
                entry.tell(Status::Waiting);
                self.waiters.insert(id, entry);
            }
            (Action::Take | Action::Join, Some(at)) if usable_until(at, terms.lease) <= now => {
                let message = "the reply took longer than the permit's lease";
                let error = Error::new(ErrorKind::Timeout, backend, "semaphore", message);
                self.reject(id, &entry, error.mark_idempotent());
            }
            (_, Some(at)) => {
                entry.start_lease(at, epoch);
                self.holders.insert(id, entry);
            }
        }
    }

    /// Fails the calls that were pending when `request` was sent, and returns their error. Releases stay for the
    /// next request.
    fn fail(&mut self, changes: &[Change], request: &InFlight, error: Error) -> Error {
        self.failures = self.failures.saturating_add(1);
        let had_no_effect = error.retry() != Retry::Ambiguous;
        // Whatever the request has taken is released, so its callers can retry.
        let error = error.mark_idempotent();

        for change in changes
            .iter()
            .filter(|change| matches!(change.action, Action::Take | Action::Join))
        {
            if let Some(mut entry) = self.remove(change.id) {
                entry.requests -= u32::from(had_no_effect);
                self.reject(change.id, &entry, error.clone());
            }
        }

        while let Some(first) = self.waiters.first_entry()
            && Some(*first.key()) <= request.last_waiter
        {
            let (id, entry) = first.remove_entry();
            self.reject(id, &entry, error.clone());
        }
        error
    }

    fn reject(&mut self, id: u128, entry: &Entry, error: Error) {
        if entry.requests > 0 {
            self.leaving.insert(id, Instant::now() + entry.terms.lease);
        }
        entry.tell(Status::Failed(error));
    }

    fn remove(&mut self, id: u128) -> Option<Entry> {
        let maps = [&mut self.holders, &mut self.takers, &mut self.waiters];
        maps.into_iter().find_map(|entries| entries.remove(&id))
    }

    fn note_front(&mut self, changes: &[Change], positions: &[u32]) {
        let first = changes
            .iter()
            .zip(positions)
            .find(|(change, _)| change.action == Action::Join);
        let front = first.map(|(change, position)| (change.id, *position));

        if front != self.front.map(|(front, _)| front) {
            self.front = front.map(|front| (front, Instant::now()));
        }
    }

    /// A permit is idle until its next holder polls. So the interval is a fraction of the time for which the queue has
    /// stood still. A poll also renews the tickets of the waiters.
    fn poll_interval(&self, terms: Terms, now: Instant) -> Duration {
        let renewal_interval = terms.lease / RENEWALS_PER_LEASE;
        // Only a release in this process can free a permit, and its request asks for the waiters too.
        if self.holders.len() >= terms.limit as usize {
            return renewal_interval;
        }

        let standstill = self.front.map_or(Duration::ZERO, |(_, since)| now - since);
        let interval = (standstill / 4).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL);
        interval.min(renewal_interval)
    }
}

impl Entry {
    fn tell(&self, status: Status) {
        self.status.send_replace(status);
    }

    /// Records that the server has granted or renewed the permit in a request that was sent at `sent_at`.
    fn start_lease(&mut self, sent_at: Instant, epoch: Instant) {
        let interval = self.terms.lease / RENEWALS_PER_LEASE;
        let into_interval = (sent_at - epoch).as_nanos() % interval.as_nanos();
        self.renew_at = sent_at + (interval - Duration::from_nanos(into_interval as u64));

        // The owner reads the clock under the same lock, so a permit that it has seen as lost stays lost.
        self.status.send_if_modified(|status| {
            let is_grant = !matches!(status, Status::Held { .. });
            if is_grant || status.is_held() {
                let until = usable_until(sent_at, self.terms.lease);
                *status = Status::Held { until };
            }
            is_grant
        });
    }
}
