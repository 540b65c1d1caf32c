//! Assigns the partitions of a stream to the members of a consumer group, each of which has a lease that it
//! renews by heartbeats.

use std::collections::BTreeMap;

use crate::backend::Assignment;

/// Assigns partitions to the members of a consumer group. Use it in a backend whose server does not do that itself.
///
/// A member keeps its partitions for as long as it renews its lease. Partitions are spread evenly, so the members'
/// partition counts differ by at most one. A member that has too many partitions releases each extra partition as
/// soon as it has no unfinished entries from that partition.
///
/// ```
/// let mut assignor = streams::backend::Assignor::new(4);
/// assert_eq!(assignor.heartbeat(0, 1, 5_000, &[]).partitions, [0, 1, 2, 3]);
///
/// // A second member joins, and the first one is told to release half of its partitions.
/// assignor.heartbeat(10, 2, 5_000, &[]);
/// assert_eq!(assignor.heartbeat(20, 1, 5_000, &[]).revoked, [2, 3]);
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assignor {
    /// The lease of each member, by its id.
    members: BTreeMap<u64, Lease>,
    /// The member that owns each partition.
    owners: Vec<Option<u64>>,
}

/// The lease of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Lease {
    /// When the lease expires.
    end: u64,
    /// The duration of the lease. It never has more time left than this, even if the clock is set back.
    length: u64,
}

impl Assignor {
    /// Creates an assignor with this many partitions and no members.
    #[must_use]
    pub fn new(partitions: u32) -> Self {
        Self {
            members: BTreeMap::new(),
            owners: vec![None; partitions as usize],
        }
    }

    /// Returns whether `member` is in the group. A member whose lease has expired is removed only when another member
    /// sends a heartbeat. Once a member is removed, its partitions may be assigned to others.
    #[must_use]
    pub fn contains(&self, member: u64) -> bool {
        self.members.contains_key(&member)
    }

    /// Returns how many members have a valid lease.
    #[must_use]
    pub fn count_members(&self, now: u64) -> usize {
        self.lease_lengths(now).count()
    }

    /// The length of each lease that is valid at `now`.
    pub(crate) fn lease_lengths(&self, now: u64) -> impl Iterator<Item = u64> {
        // A lease lasts for at most its length from now, even if the clock was set back.
        let is_valid = move |lease: &&Lease| lease.end.min(now.saturating_add(lease.length)) > now;
        self.members.values().filter(is_valid).map(|lease| lease.length)
    }

    /// Renews a member's lease, frees the partitions that it has given up, and returns its new assignment.
    ///
    /// `now` and `lease` can be in any unit, as long as both use the same one. If the clock jumps backwards, leases
    /// are shortened so that none has more than its full duration left.
    pub fn heartbeat(&mut self, now: u64, member: u64, lease: u64, given_up: &[u32]) -> Assignment {
        // If the clock was set back, shorten the leases that are now too long. Drop the leases that have expired.
        self.members.retain(|_, Lease { end, length }| {
            *end = now.saturating_add(*length).min(*end);
            *end > now
        });

        let end = now.saturating_add(lease);
        self.members.insert(member, Lease { end, length: lease });

        self.free_partitions(member, given_up);
        let surplus = self.take_partitions(member, given_up);

        let partitions: Vec<u32> = (0..)
            .zip(&self.owners)
            .filter(|(_, owner)| **owner == Some(member))
            .map(|(partition, _)| partition)
            .collect();
        // The member is asked to give up its highest partitions.
        let revoked = partitions[partitions.len() - surplus..].to_vec();
        Assignment { partitions, revoked }
    }

    /// Frees the partitions that `member` has given up, and those of members whose leases have expired.
    fn free_partitions(&mut self, member: u64, given_up: &[u32]) {
        for (partition, owner) in (0..).zip(&mut self.owners) {
            let is_given_up = *owner == Some(member) && given_up.contains(&partition);
            let is_orphan = owner.is_some_and(|owner| !self.members.contains_key(&owner));
            if is_given_up || is_orphan {
                *owner = None;
            }
        }
    }

    /// Gives `member` its share of the free partitions. Returns how many of its partitions it has to give up.
    fn take_partitions(&mut self, member: u64, given_up: &[u32]) -> usize {
        // Each member should have from `min` to `max` partitions.
        let min = self.owners.len() / self.members.len();
        let max = self.owners.len().div_ceil(self.members.len());
        // While another member has less than its minimum, this one takes no more than the minimum.
        let is_other_short = self
            .members
            .keys()
            .any(|other| *other != member && self.count_partitions(*other) < min);

        let target = if is_other_short { min } else { max };
        let mut owned = self.count_partitions(member);
        for (partition, owner) in (0..).zip(&mut self.owners) {
            // A partition that the member has just given up is left for the others.
            if owner.is_none() && owned < target && !given_up.contains(&partition) {
                *owner = Some(member);
                owned += 1;
            }
        }

        if owned > max {
            return owned - max;
        }

        // If no partition is free, another member can reach its minimum only if this member gives up a partition.
        let has_free = self.owners.contains(&None);
        let must_give_one_up = owned > min && is_other_short && !has_free;
        usize::from(must_give_one_up)
    }

    /// Removes a member from the group, and frees its partitions.
    pub fn leave(&mut self, member: u64) {
        self.members.remove(&member);
        for owner in &mut self.owners {
            owner.take_if(|owner| *owner == member);
        }
    }

    /// Serializes the assignor as big-endian `u64`s: the number of members, then each member's id, lease expiry and
    /// lease length, then the owner of each partition (0 for none).
    #[cfg(any(test, fuzzing, feature = "postgres"))]
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut numbers = vec![self.members.len() as u64];
        for (id, lease) in &self.members {
            numbers.extend([*id, lease.end, lease.length]);
        }
        numbers.extend(self.owners.iter().map(|owner| owner.unwrap_or(0)));

        numbers.into_iter().flat_map(u64::to_be_bytes).collect()
    }

    /// Parses the output of [`encode`](Self::encode). Returns `None` if the bytes are not valid.
    #[cfg(any(test, fuzzing, feature = "postgres"))]
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        const NUMBERS_PER_MEMBER: usize = 3;

        let (chunks, []) = bytes.as_chunks() else {
            return None;
        };
        let numbers: Vec<u64> = chunks.iter().copied().map(u64::from_be_bytes).collect();

        let (member_count, members_and_owners) = numbers.split_first()?;
        let members_length = usize::try_from(*member_count)
            .ok()?
            .checked_mul(NUMBERS_PER_MEMBER)?;
        let (members, owners) = members_and_owners.split_at_checked(members_length)?;
        let (members, _) = members.as_chunks::<NUMBERS_PER_MEMBER>();

        Some(Self {
            members: members
                .iter()
                .map(|&[member, end, length]| (member, Lease { end, length }))
                .collect(),
            owners: owners
                .iter()
                .map(|&owner| (owner != 0).then_some(owner))
                .collect(),
        })
    }

    fn count_partitions(&self, member: u64) -> usize {
        self.owners.iter().filter(|owner| **owner == Some(member)).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends ten rounds of heartbeats, in which each member gives up at once what it was asked to. That is
    /// enough for the assignment to settle. Returns how many partitions each member has.
    fn settle(assignor: &mut Assignor, now: u64, members: &[u64]) -> Vec<usize> {
        let mut revoked = vec![Vec::new(); members.len()];
        let mut counts = vec![0; members.len()];
        for _ in 0..10 {
            for (index, member) in members.iter().enumerate() {
                let assignment = assignor.heartbeat(now, *member, 10, &revoked[index]);
                counts[index] = assignment.partitions.len() - assignment.revoked.len();
                revoked[index] = assignment.revoked;
            }
        }

        assert!(revoked.iter().all(Vec::is_empty), "{revoked:?}");
        counts
    }

    #[test]
    fn members_come_and_go_and_each_has_its_share() {
        for partitions in [1, 4, 16, 17] {
            let mut assignor = Assignor::new(partitions);
            // The group grows to six members, and then shrinks and grows again.
            for count in (1..=6).chain([3, 1, 5]) {
                let members: Vec<u64> = (0..count).collect();
                (count..6).for_each(|member| assignor.leave(member));
                let counts = settle(&mut assignor, 0, &members);
                assert_eq!(counts.iter().sum::<usize>(), partitions as usize, "{counts:?}");

                let min = partitions as usize / count as usize;
                assert!(
                    counts.iter().all(|own| (min..=min + 1).contains(own)),
                    "{counts:?}"
                );
            }
        }
    }

    #[test]
    fn a_clock_that_is_set_back_makes_no_lease_longer() {
        let mut assignor = Assignor::new(4);
        assignor.heartbeat(3_600_000, 1, 10, &[]);
        // The clock goes back. Member 1 keeps its partitions, but its lease now ends at 1,010.
        assert!(assignor.heartbeat(1_000, 2, 10, &[]).partitions.is_empty());
        assert_eq!(
            (assignor.count_members(1_009), assignor.count_members(1_010)),
            (2, 0)
        );
        assert_eq!(assignor.heartbeat(1_010, 2, 10, &[]).partitions, [0, 1, 2, 3]);
        assert!(!assignor.contains(1) && assignor.contains(2));

        #[cfg(feature = "postgres")]
        {
            let stored = assignor.encode();
            assert_eq!(Assignor::decode(&stored), Some(assignor));
            // A cut within a number is refused. A cut between numbers may read as fewer partitions.
            assert!((1..stored.len()).all(|end| end % 8 == 0 || Assignor::decode(&stored[..end]).is_none()));
        }
    }

    #[test]
    fn the_partitions_of_a_silent_member_are_freed_only_when_its_lease_ends() {
        let mut assignor = Assignor::new(4);
        assert_eq!(assignor.heartbeat(0, 1, 10, &[]).partitions, [0, 1, 2, 3]);
        assert!(assignor.heartbeat(9, 2, 10, &[]).partitions.is_empty());
        assert_eq!(assignor.heartbeat(10, 2, 10, &[]).partitions, [0, 1, 2, 3]);
        assert!(assignor.heartbeat(11, 1, 10, &[]).partitions.is_empty());
        assignor.leave(2);
        assert_eq!(assignor.heartbeat(12, 1, 10, &[]).partitions, [0, 1, 2, 3]);
    }
}
