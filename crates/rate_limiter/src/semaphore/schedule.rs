//! When the keys of a semaphore need their next requests, and which of these go first.

use std::{
    collections::{BTreeSet, HashMap},
    mem,
    sync::Arc,
    time::Duration,
};

use tokio::time::Instant;

use super::{
    server::{Lane, Request},
    tickets::Tickets,
};

pub(super) type Key = Arc<[u8]>;

#[derive(Default)]
pub(super) struct Schedule {
    keys: HashMap<Key, Entry>,
    /// For each lane, the requests that are not in flight, by the time at which they are due.
    lanes: [BTreeSet<(Instant, Key)>; Lane::ALL.len()],
}

#[derive(Default)]
struct Entry {
    tickets: Tickets,
    /// The time under which the key is in each lane.
    due: [Option<Instant>; Lane::ALL.len()],
}

impl Schedule {
    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    pub(super) fn shrink_to(&mut self, keys: usize) {
        self.keys.shrink_to(keys);
    }

    pub(super) fn next_due(&self, lane: Lane) -> Option<Instant> {
        self.lanes[lane as usize].first().map(|(due, _)| *due)
    }

    /// Lets a caller change the tickets of `key`. That never brings a renewal forward.
    pub(super) fn change<T>(&mut self, key: &Key, change: impl FnOnce(&mut Tickets) -> T) -> T {
        let Entry { tickets, due } = self.keys.entry(Arc::clone(key)).or_default();
        let had_news = tickets.has_news();
        let result = change(tickets);

        // A key keeps its place, unless it has just become urgent.
        let is_in_lane = due[tickets.lane() as usize].is_some();
        if !tickets.is_in_flight() && (!is_in_lane || (tickets.has_news() && !had_news)) {
            self.plan(key, Some(Instant::now()), false);
        }
        result
    }

    /// Starts up to `max` of the requests in `lane` that have been due for at least `overdue`.
    pub(super) fn start_batch(&mut self, lane: Lane, max: usize, overdue: Duration) -> Vec<Request> {
        let now = Instant::now();
        let mut batch = Vec::new();

        while batch.len() < max
            && self.next_due(lane).is_some_and(|due| due + overdue <= now)
            && let Some((_, key)) = self.lanes[lane as usize].pop_first()
            && let Some(Entry { tickets, due }) = self.keys.get_mut(&key)
        {
            due[lane as usize] = None;
            let changes = match lane {
                Lane::Renewals => tickets.start_renewal(now),
                Lane::Releases | Lane::Others => tickets.start_request(now),
            };

            match changes {
                Some(changes) => batch.push(Request { key, changes }),
                None => self.finish(&key, lane, |_| {}),
            }
        }
        batch
    }

    /// Lets `apply` give a reply in `lane` to the tickets of `key`, and plans what follows from it.
    pub(super) fn finish(&mut self, key: &Key, lane: Lane, apply: impl FnOnce(&mut Tickets)) {
        if let Some(entry) = self.keys.get_mut(key) {
            apply(&mut entry.tickets);
        }
        // A renewal must not postpone a poll, but any reply may have granted a permit.
        self.plan(key, (lane != Lane::Renewals).then(Instant::now), true);
    }

    /// Plans the next request of `key` as of `request_at`, if that is given, and its next renewal if `plans_renewal`.
    /// Forgets the key if it has nothing left to do.
    fn plan(&mut self, key: &Key, request_at: Option<Instant>, plans_renewal: bool) {
        let Some(Entry { tickets, due }) = self.keys.get_mut(key) else {
            return;
        };
        let mut set = |lane: Lane, time: Option<Instant>| {
            let requests = &mut self.lanes[lane as usize];
            if let Some(old) = mem::replace(&mut due[lane as usize], time) {
                requests.remove(&(old, Arc::clone(key)));
            }
            requests.extend(time.map(|time| (time, Arc::clone(key))));
        };

        if let Some(now) = request_at {
            let next = tickets.next_request(now);
            for lane in [Lane::Releases, Lane::Others] {
                set(lane, next.filter(|_| lane == tickets.lane()));
            }
        }
        if plans_renewal {
            set(Lane::Renewals, tickets.next_renewal());
        }

        if due.iter().all(Option::is_none) && !tickets.is_in_flight() && !tickets.is_renewing() {
            self.keys.remove(key);
        }
    }
}
