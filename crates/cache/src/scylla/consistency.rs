//! The consistency levels of CQL, and the combinations under which a read sees every earlier write.

use ::scylla::{client::session::Session, cluster::metadata::Strategy, statement};

use crate::Reads;

/// The number of replicas that must respond to a read or a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Consistency {
    /// One replica.
    One,
    /// A majority of all replicas, counted across all datacentres.
    #[default]
    Quorum,
    /// A majority of the replicas in the datacentre of the coordinator. If the keyspace has a single
    /// datacentre, this equals [`Quorum`](Self::Quorum). With several datacentres, two such majorities may
    /// have no replica in common.
    LocalQuorum,
    /// A majority of the replicas in every datacentre. This is for writes only, and makes them visible to
    /// [`LocalQuorum`](Self::LocalQuorum) reads in any datacentre.
    EachQuorum,
    /// All replicas. The call fails if one of them is down.
    All,
}

impl Consistency {
    pub(super) const fn to_driver(self) -> statement::Consistency {
        match self {
            Self::One => statement::Consistency::One,
            Self::Quorum => statement::Consistency::Quorum,
            Self::LocalQuorum => statement::Consistency::LocalQuorum,
            Self::EachQuorum => statement::Consistency::EachQuorum,
            Self::All => statement::Consistency::All,
        }
    }

    /// Returns whether loads with the level `reads` see all writes with the level `writes`, for any number of
    /// replicas. They do if every possible set of replicas for a read overlaps every one for a write.
    pub(super) const fn visibility(reads: Self, writes: Self, one_datacentre: bool) -> Reads {
        match (
            reads.normalized(one_datacentre),
            writes.normalized(one_datacentre),
        ) {
            (Self::All, _)
            | (_, Self::All)
            | (Self::Quorum, Self::Quorum | Self::EachQuorum)
            | (Self::EachQuorum, Self::Quorum | Self::EachQuorum | Self::LocalQuorum)
            | (Self::LocalQuorum, Self::EachQuorum) => Reads::Latest,
            _ => Reads::MayLag,
        }
    }

    /// In a single datacentre, all kinds of quorum are the same.
    const fn normalized(self, one_datacentre: bool) -> Self {
        match self {
            Self::LocalQuorum | Self::EachQuorum if one_datacentre => Self::Quorum,
            other => other,
        }
    }
}

/// Returns whether all replicas of `keyspace` are in one datacentre, as far as the driver knows.
pub(super) fn in_one_datacentre(session: &Session, keyspace: &str) -> bool {
    match session
        .get_cluster_state()
        .get_keyspace(keyspace)
        .map(|keyspace| &keyspace.strategy)
    {
        // With these strategies, every quorum is a majority of all replicas.
        Some(Strategy::SimpleStrategy { .. } | Strategy::LocalStrategy) => true,
        Some(Strategy::NetworkTopologyStrategy {
            datacenter_repfactors,
        }) => {
            let with_replicas = datacenter_repfactors.values().filter(|replicas| **replicas > 0);
            with_replicas.count() <= 1
        }
        // The keyspace or its strategy is unknown. Assuming several datacentres promises less.
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::Consistency::{self, All, EachQuorum, LocalQuorum, One, Quorum};
    use crate::Reads;

    const LEVELS: [Consistency; 5] = [One, Quorum, LocalQuorum, EachQuorum, All];

    /// Each replica is a bit, so a set of replicas and a datacentre are bit masks.
    ///
    /// Returns whether `replicas` satisfy `level` for a coordinator in the datacentre `local`.
    fn satisfies(level: Consistency, replicas: u32, datacentres: &[u32], local: u32) -> bool {
        let majority = |of: u32| (replicas & of).count_ones() > of.count_ones() / 2;
        let all_replicas = datacentres.iter().sum();

        match level {
            One => replicas != 0,
            Quorum => majority(all_replicas),
            LocalQuorum => majority(local),
            EachQuorum => datacentres.iter().all(|datacentre| majority(*datacentre)),
            All => replicas == all_replicas,
        }
    }

    /// Returns whether all sets of replicas that satisfy `reads` overlap all those that satisfy `writes`.
    fn always_overlap(reads: Consistency, writes: Consistency, datacentres: &[u32]) -> bool {
        let all_replicas: u32 = datacentres.iter().sum();
        let sets =
            |level, local| (0..=all_replicas).filter(move |set| satisfies(level, *set, datacentres, local));

        datacentres.iter().all(|reader| {
            datacentres.iter().all(|writer| {
                sets(reads, *reader).all(|read| sets(writes, *writer).all(|written| read & written != 0))
            })
        })
    }

    #[test]
    fn visibility_is_latest_exactly_if_read_and_write_sets_always_overlap() {
        // A layout has a mask of replicas for each datacentre. These have one datacentre, and the next ones
        // several.
        let one: &[&[u32]] = &[&[0b1], &[0b11], &[0b111], &[0b1111], &[0b1_1111]];
        let several: &[&[u32]] = &[
            &[0b1, 0b10],
            &[0b11, 0b1100],
            &[0b111, 0b11_1000],
            &[0b1, 0b110],
            &[0b11, 0b1100, 0b11_0000],
        ];

        for (one_datacentre, layouts) in [(true, one), (false, several)] {
            for reads in LEVELS {
                for writes in LEVELS {
                    let always = layouts.iter().all(|layout| always_overlap(reads, writes, layout));
                    let claimed = Consistency::visibility(reads, writes, one_datacentre) == Reads::Latest;
                    assert_eq!(
                        claimed, always,
                        "{reads:?}, {writes:?}, one datacentre: {one_datacentre}"
                    );
                }
            }
        }
    }
}
