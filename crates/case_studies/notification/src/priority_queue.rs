//! The lanes of one channel: one queue for each priority, and the choice between them.

use std::{collections::VecDeque, time::Duration};

use clock::Time;
use hashbrown::HashMap;

use super::notice::Priority;

/// The messages that a tenant may send before it is the next one's turn.
const TURN: usize = 16;
/// The largest batch of CRITICAL messages. It is small, so that none of them waits behind many others.
const URGENT: usize = 16;
/// While there are always CRITICAL messages, others that have waited for long get one place for this many of
/// them.
const SHARE: usize = 16;
/// The smallest share that is worth a batch.
const LEAST: usize = 8;

/// A message that waits: where the delivery queue has it, and since when it has been due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct QueuedMessage {
    pub(super) slot: u32,
    pub(super) tag: u32,
    pub(super) since: Time,
}

#[derive(Debug, Default)]
pub(super) struct PriorityQueue {
    levels: [Level; Priority::ALL.len()],
    /// CRITICAL messages that were taken since the other lanes had their share.
    owed: usize,
}

/// The messages of one priority. Tenants take turns, and each has a queue of its own.
#[derive(Debug, Default)]
struct Level {
    tenants: HashMap<u32, VecDeque<QueuedMessage>>,
    /// Each tenant that has messages, once.
    turns: VecDeque<u32>,
    spare: Vec<VecDeque<QueuedMessage>>,
}

impl PriorityQueue {
    pub(super) fn push(&mut self, priority: Priority, tenant: u32, ticket: QueuedMessage) {
        self.levels[priority as usize].push(tenant, ticket);
    }

    /// Takes up to `most` messages from the lane whose turn it is, and passes them to `accept`, which returns
    /// whether they are still wanted.
    ///
    /// CRITICAL comes first, and `reserved` workers take nothing else. Of the other lanes, the one whose
    /// first message has been due longest has its turn, where each lane further down counts as `aging` later.
    /// So no lane starves, and no message waits for more than `aging` because of later ones in the lane
    /// above.
    pub(super) fn take(
        &mut self,
        now: Time,
        aging: Duration,
        reserved: bool,
        most: usize,
        mut accept: impl FnMut(QueuedMessage) -> bool,
    ) -> usize {
        loop {
            let Some((priority, most)) = self.choose(now, aging, reserved, most) else {
                return 0;
            };

            let taken = self.levels[priority as usize].take(most, &mut accept);
            if priority == Priority::Critical {
                // The other lanes get no share for messages that were taken while they were empty.
                self.owed = if self.next_below(aging).is_some() {
                    self.owed + taken
                } else {
                    0
                };
            } else {
                self.owed = self.owed.saturating_sub(taken * SHARE);
            }

            // The lane may have had only cancelled messages.
            if taken > 0 {
                return taken;
            }
        }
    }

    fn choose(&self, now: Time, aging: Duration, reserved: bool, most: usize) -> Option<(Priority, usize)> {
        let urgent = self.levels[0].since().is_some();
        let below = if reserved { None } else { self.next_below(aging) };
        match below {
            Some((since, priority)) if urgent => {
                let share = self.owed / SHARE;
                if share >= LEAST && now.since(since) >= aging {
                    return Some((priority, most.min(share)));
                }
            }
            Some((_, priority)) => return Some((priority, most)),
            None => {}
        }

        urgent.then_some((Priority::Critical, most.min(URGENT)))
    }

    /// The lane below CRITICAL whose turn it is, and since when its first message has been due.
    fn next_below(&self, aging: Duration) -> Option<(Time, Priority)> {
        let below = Priority::ALL.into_iter().skip(1).zip(0..);
        let waiting = below.filter_map(|(priority, place)| {
            let since = self.levels[priority as usize].since()?;
            Some((since + aging.saturating_mul(place), since, priority))
        });
        waiting.min().map(|(_, since, priority)| (since, priority))
    }
}

impl Level {
    fn push(&mut self, tenant: u32, ticket: QueuedMessage) {
        let queue = self.tenants.entry(tenant).or_insert_with(|| {
            self.turns.push_back(tenant);
            self.spare.pop().unwrap_or_default()
        });
        queue.push_back(ticket);
    }

    /// Since when the next message has been due.
    fn since(&self) -> Option<Time> {
        let queue = self.tenants.get(self.turns.front()?)?;
        queue.front().map(|ticket| ticket.since)
    }

    fn take(&mut self, most: usize, accept: &mut impl FnMut(QueuedMessage) -> bool) -> usize {
        /// A longer queue is not reused, so that its memory is freed.
        const KEPT: usize = 1 << 16;

        let mut taken = 0;
        while taken < most {
            let Some(tenant) = self.turns.pop_front() else {
                break;
            };

            let Some(queue) = self.tenants.get_mut(&tenant) else {
                continue;
            };

            let left = most - taken;
            let end = taken
                + if self.turns.is_empty() {
                    left
                } else {
                    left.min(TURN)
                };

            while taken < end {
                let Some(ticket) = queue.pop_front() else { break };
                taken += usize::from(accept(ticket));
            }

            if !queue.is_empty() {
                self.turns.push_back(tenant);
            } else if let Some(queue) = self.tenants.remove(&tenant)
                && self.spare.len() < 4
                && queue.capacity() <= KEPT
            {
                self.spare.push(queue);
            }
        }

        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn ticket(slot: u32, since: u64) -> QueuedMessage {
        QueuedMessage {
            slot,
            tag: 0,
            since: Time::ZERO + Duration::from_millis(since),
        }
    }

    fn taken(lanes: &mut PriorityQueue, now: u64, reserved: bool, most: usize) -> Vec<u32> {
        let mut slots = Vec::new();
        lanes.take(
            Time::ZERO + Duration::from_millis(now),
            SECOND,
            reserved,
            most,
            |ticket| {
                slots.push(ticket.slot);
                true
            },
        );

        slots
    }

    #[test]
    fn lanes_are_emptied_in_the_order_of_their_urgency() {
        let mut lanes = PriorityQueue::default();
        for (place, priority) in Priority::ALL.into_iter().rev().enumerate() {
            lanes.push(priority, 0, ticket(place as u32, 0));
        }

        let order: Vec<_> = (0..4).flat_map(|_| taken(&mut lanes, 0, false, 1)).collect();
        assert_eq!(order, [3, 2, 1, 0]);
        assert!(taken(&mut lanes, 0, false, 1).is_empty());

        // With unlimited `aging`, a lane that is alone still has its turn.
        lanes.push(Priority::Low, 0, ticket(1, 0));
        assert_eq!(lanes.take(Time::ZERO, Duration::MAX, false, 1, |_| true), 1);
    }

    #[test]
    fn reserved_workers_take_nothing_but_critical() {
        let mut lanes = PriorityQueue::default();
        lanes.push(Priority::High, 0, ticket(1, 0));
        assert!(taken(&mut lanes, 0, true, 9).is_empty());
        lanes.push(Priority::Critical, 0, ticket(2, 0));
        assert_eq!(taken(&mut lanes, 0, true, 9), [2]);
    }

    #[test]
    fn a_lane_that_has_waited_goes_before_a_higher_one_that_came_later() {
        let mut lanes = PriorityQueue::default();
        lanes.push(Priority::Normal, 0, ticket(1, 0));
        lanes.push(Priority::High, 0, ticket(2, 999));
        lanes.push(Priority::High, 0, ticket(3, 1_001));
        let order: Vec<_> = (0..3).flat_map(|_| taken(&mut lanes, 1_001, false, 1)).collect();
        assert_eq!(order, [2, 1, 3]);
    }

    #[test]
    fn normal_keeps_a_twentieth_under_endless_critical() {
        let mut lanes = PriorityQueue::default();
        (0..10_000).for_each(|slot| lanes.push(Priority::Normal, 0, ticket(slot, 0)));
        let mut critical = 0;

        let mut normal = 0;
        while critical < 20_000 {
            for _ in 0..16 {
                lanes.push(Priority::Critical, 0, ticket(u32::MAX, 5_000));
            }

            let slots = taken(&mut lanes, 5_000, false, 256);
            if slots[0] == u32::MAX {
                critical += slots.len();
            } else {
                normal += slots.len();
            }
        }

        assert!(
            normal * 20 >= critical + normal && normal * 10 < critical,
            "{normal} beside {critical}"
        );
    }

    #[test]
    fn a_campaign_does_not_fill_the_lane_of_others() {
        let mut lanes = PriorityQueue::default();
        (0..100_000).for_each(|slot| lanes.push(Priority::Normal, 1, ticket(slot, 0)));
        lanes.push(Priority::Normal, 2, ticket(u32::MAX, 1));
        let slots = taken(&mut lanes, 1, false, 256);
        assert!(slots.len() == 256 && slots.contains(&u32::MAX));
    }

    #[test]
    fn what_was_cancelled_takes_no_place_in_a_lot() {
        let mut lanes = PriorityQueue::default();
        (0..100).for_each(|slot| lanes.push(Priority::High, 0, ticket(slot, 0)));
        lanes.push(Priority::Low, 0, ticket(100, 0));
        let accept = |ticket: QueuedMessage| ticket.slot == 100;
        assert_eq!(lanes.take(Time::ZERO, SECOND, false, 10, accept), 1);
    }
}
