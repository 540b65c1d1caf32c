//! Assigns partitions to the members of a group.

use std::collections::BTreeMap;

use crate::Hold;

/// The members of a group and their partitions, for backends whose servers do not assign them.
///
/// A member keeps its partitions while it renews its lease. Partitions are spread evenly, with a difference
/// of one at most. A member that has too many gives some up, once it holds no entries of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Share {
    members: BTreeMap<u64, Lease>,
    owners: Vec<Option<u64>>,
}

/// When the lease of a member ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Lease {
    until: u64,
    length: u64,
}

impl Share {
    /// No members yet, and this many partitions.
    #[must_use]
    pub fn new(partitions: u32) -> Self {
        Self {
            members: BTreeMap::new(),
            owners: vec![None; partitions as usize],
        }
    }

    /// Whether the member is known. One whose lease has ended stays known until another member beats; from
    /// then on, others may have had its partitions.
    #[must_use]
    pub fn has(&self, member: u64) -> bool {
        self.members.contains_key(&member)
    }

    /// How many members have a valid lease.
    #[must_use]
    pub fn count_members(&self, now: u64) -> usize {
        self.members
            .values()
            .filter(|lease| lease.until.min(now.saturating_add(lease.length)) > now)
            .count()
    }

    /// Renews the lease of a member, takes back the partitions it has given up, and returns those that it has
    /// from now on. `now` and `lease` may be in any unit, the same for both. If the clock was set back,
    /// leases start again.
    pub fn beat(&mut self, now: u64, member: u64, lease: u64, given_up: &[u32]) -> Hold {
        self.members.retain(|_, Lease { until, length }| {
            *until = now.saturating_add(*length).min(*until);
            *until > now
        });

        self.members.insert(
            member,
            Lease {
                until: now.saturating_add(lease),
                length: lease,
            },
        );

        let is_given_up = |number: usize| given_up.iter().any(|given| *given as usize == number);
        for (number, owner) in self.owners.iter_mut().enumerate() {
            let is_free = *owner == Some(member) && is_given_up(number);
            if is_free || owner.is_some_and(|owner| !self.members.contains_key(&owner)) {
                *owner = None;
            }
        }

        let all = self.owners.len();
        let members = self.members.len();
        let least = all / members;
        let most = all.div_ceil(members);
        let is_short = self
            .members
            .keys()
            .any(|other| *other != member && self.count(*other) < least);

        let mut own = self.count(member);
        for number in 0..all {
            let may_have = own < least || own < most && !is_short;
            if self.owners[number].is_none() && may_have && !is_given_up(number) {
                self.owners[number] = Some(member);
                own += 1;
            }
        }

        let is_free = self.owners.iter().any(Option::is_none);
        let surplus = if own > most {
            own - most
        } else {
            usize::from(own > least && is_short && !is_free)
        };

        let numbers = (0..).zip(&self.owners);
        let partitions: Vec<u32> = numbers
            .filter(|(_, owner)| **owner == Some(member))
            .map(|(number, _)| number)
            .collect();
        let leaving = partitions[own - surplus..].to_vec();
        Hold { partitions, leaving }
    }

    /// Removes a member, with all its partitions.
    pub fn leave(&mut self, member: u64) {
        self.members.remove(&member);
        self.owners
            .iter_mut()
            .filter(|owner| **owner == Some(member))
            .for_each(|owner| *owner = None);
    }

    /// The stored form: the number of members, each with the end and the length of its lease, and the owner
    /// of each partition. A member has another number than 0.
    #[cfg(any(test, fuzzing, feature = "postgres"))]
    pub(crate) fn encode(&self) -> Vec<u8> {
        let members = self
            .members
            .iter()
            .flat_map(|(id, lease)| [*id, lease.until, lease.length]);
        let owners = self.owners.iter().map(|owner| owner.unwrap_or(0));
        let numbers = [self.members.len() as u64]
            .into_iter()
            .chain(members)
            .chain(owners);

        numbers.flat_map(u64::to_be_bytes).collect()
    }

    /// Reads what [`encode`](Self::encode) returned; `None` for anything else.
    #[cfg(any(test, fuzzing, feature = "postgres"))]
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let numbers = bytes
            .chunks(8)
            .map(|number| Some(u64::from_be_bytes(number.try_into().ok()?)));
        let numbers = numbers.collect::<Option<Vec<_>>>()?;
        let (count, rest) = numbers.split_first()?;
        let (members, owners) = rest.split_at_checked(usize::try_from(*count).ok()?.checked_mul(3)?)?;

        let lease = |member: &[u64]| {
            (
                member[0],
                Lease {
                    until: member[1],
                    length: member[2],
                },
            )
        };

        Some(Self {
            members: members.chunks_exact(3).map(lease).collect(),
            owners: owners
                .iter()
                .map(|owner| Some(*owner).filter(|owner| *owner != 0))
                .collect(),
        })
    }

    fn count(&self, member: u64) -> usize {
        self.owners.iter().filter(|owner| **owner == Some(member)).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lets the members beat in turn, without entries in progress, until nothing changes. Returns how many
    /// partitions each has.
    fn settle(share: &mut Share, now: u64, members: &[u64]) -> Vec<usize> {
        let mut leaving = vec![Vec::new(); members.len()];
        let mut counts = vec![0; members.len()];
        for _ in 0..10 {
            for (place, member) in members.iter().enumerate() {
                let hold = share.beat(now, *member, 10, &leaving[place]);
                counts[place] = hold.partitions.len() - hold.leaving.len();
                leaving[place] = hold.leaving;
            }
        }

        assert!(leaving.iter().all(Vec::is_empty), "{leaving:?}");
        counts
    }

    #[test]
    fn members_come_and_go_and_each_has_its_share() {
        for partitions in [1, 4, 16, 17] {
            let mut share = Share::new(partitions);
            for count in (1..=6).chain([3, 1, 5]) {
                let members: Vec<u64> = (0..count).collect();
                (count..6).for_each(|member| share.leave(member));
                let counts = settle(&mut share, 0, &members);
                assert_eq!(counts.iter().sum::<usize>(), partitions as usize, "{counts:?}");

                let least = partitions as usize / count as usize;
                assert!(
                    counts.iter().all(|own| (least..=least + 1).contains(own)),
                    "{counts:?}"
                );
            }
        }
    }

    #[test]
    fn a_clock_that_is_set_back_makes_no_lease_longer() {
        let mut share = Share::new(4);
        share.beat(3_600_000, 1, 10, &[]);
        assert!(share.beat(1_000, 2, 10, &[]).partitions.is_empty());
        assert_eq!((share.count_members(1_009), share.count_members(1_010)), (2, 0));
        assert_eq!(share.beat(1_010, 2, 10, &[]).partitions, [0, 1, 2, 3]);
        assert!(!share.has(1) && share.has(2));

        #[cfg(feature = "postgres")]
        {
            let stored = share.encode();
            assert_eq!(Share::decode(&stored), Some(share));
            assert!((1..stored.len()).all(|end| end % 8 == 0 || Share::decode(&stored[..end]).is_none()));
        }
    }

    #[test]
    fn what_a_silent_member_had_is_free_after_its_lease_and_not_before() {
        let mut share = Share::new(4);
        assert_eq!(share.beat(0, 1, 10, &[]).partitions, [0, 1, 2, 3]);
        assert!(share.beat(9, 2, 10, &[]).partitions.is_empty());
        assert_eq!(share.beat(10, 2, 10, &[]).partitions, [0, 1, 2, 3]);
        assert!(share.beat(11, 1, 10, &[]).partitions.is_empty());
        share.leave(2);
        assert_eq!(share.beat(12, 1, 10, &[]).partitions, [0, 1, 2, 3]);
    }
}
