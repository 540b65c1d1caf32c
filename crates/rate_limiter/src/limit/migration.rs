//! The limits with which [`migrate_usage`](crate::Under::migrate_usage) adds the usage of a former plan
//! (`unnamed_plan.rs`) to a counted one, exactly once.
//!
//! Each quota of the former plan gets a *receipt* in the state of the counted plan: a fixed window with as many
//! tokens as the customer has used. One atomic decision takes from the receipt and from the counted quota, so
//! all calls together cannot add more than that. To every other limit, a receipt looks like a marker of the
//! period 0. It therefore keeps the slot until that expires, and never inherits from it.

use super::{AnyRule, Limit, Name, Part, PartId, Parts, Role, stored::are_alike};
use crate::{Algorithm, fixed_window::FixedWindow};

/// How long a receipt outlasts the usage that it stands for, in microseconds. A concurrent call may have read
/// that usage just before it expired.
const RECEIPT_MARGIN: u128 = 3_600_000_000;
/// The latest time that is exact in Lua.
const MAX_RECEIPT_END: u128 = (1 << 53) - 1;

/// The usage of one quota of a former plan, and where it goes.
#[derive(Clone)]
pub(crate) struct Transfer {
    /// The quotas of the counted plan that get the usage.
    quotas: Vec<Part>,
    receipt: Part,
    /// The time from which the usage that was read must not be added, because its receipt has expired.
    pub(crate) expires_at: u64,
}

impl Limit {
    /// Whether the usage of `former` has a place in this plan. A rate that both have beside their long quotas is not
    /// enough, because customers would start those at zero.
    pub(crate) fn has_source_in(&self, former: &Self) -> bool {
        let has_longest_period_of = |limit: &Self, other: &Self| {
            let longest = other.parts().map(|part| part.quota.period()).max();
            limit.parts().any(|part| Some(part.quota.period()) == longest)
        };
        has_longest_period_of(self, former) || has_longest_period_of(former, self)
    }

    /// The transfers to this plan, if the quotas of `former` had the tokens `left` at the time `read_at`.
    pub(crate) fn transfers_from(&self, former: &Self, left: &[u64], read_at: u64) -> Vec<Transfer> {
        let mut transfers = Vec::new();

        for (index, (source, left)) in former.parts().zip(left).enumerate() {
            let used = source.quota.burst().saturating_sub(*left);
            let targets = self
                .parts()
                .filter(|quota| former.source_of(quota) == Some(index));
            let quotas: Vec<Part> = targets.copied().collect();
            if used == 0 || quotas.is_empty() {
                continue;
            }

            let window = receipt_window(source, used, read_at);
            transfers.push(Transfer {
                quotas,
                receipt: Part {
                    quota: source.quota,
                    rule: AnyRule::FixedWindow(window),
                    role: Role::Receipt(receipt_id(former, source)),
                },
                expires_at: window.end(read_at),
            });
        }

        transfers
    }

    /// The limit of a plan that shares the state of this one, and has only the quotas and receipts of `transfers`.
    pub(crate) fn for_transfers(&self, transfers: &[Transfer]) -> Self {
        let quotas = transfers.iter().flat_map(|transfer| transfer.quotas.clone());
        let limit = Self::unnamed(Parts::All(quotas.collect()));

        let counted = limit.with_markers(limit.counted_parts());
        let receipts = transfers.iter().map(|transfer| transfer.receipt);
        let parts = counted.parts().copied().chain(receipts).collect();

        limit.stored_as(Self::unnamed(Parts::All(parts)).or_named_as(Some(self)))
    }

    /// The index of the part whose usage `quota` gets: one that differs only in its tokens, or else the first with
    /// the same period.
    fn source_of(&self, quota: &Part) -> Option<usize> {
        let has_same_period = |part: &Part| part.quota.period() == quota.quota.period();
        self.parts()
            .position(|part| are_alike(part, quota))
            .or_else(|| self.parts().position(has_same_period))
    }
}

/// A window of `used` tokens that lasts as long as `source` may report them.
fn receipt_window(source: &Part, used: u64, read_at: u64) -> FixedWindow {
    if let AnyRule::FixedWindow(window) = source.rule {
        return window.with_tokens(used);
    }

    // A sliding window counter remembers tokens for two periods, and a bucket until they have refilled.
    let period = source.quota.period().as_micros();
    let refill = period * u128::from(used) / u128::from(source.quota.tokens());
    let end = u128::from(read_at) + refill.max(2 * period) + RECEIPT_MARGIN;
    FixedWindow::until(end.min(MAX_RECEIPT_END) as u64, used)
}

/// Identifies a quota of a former plan. It ignores the tokens, because an edited quota reports the same usage.
fn receipt_id(former: &Limit, source: &Part) -> u32 {
    let id = PartId::of(source);
    let kind = match source.algorithm() {
        window if window.is_windowed() => window,
        _ => Algorithm::TokenBucket,
    };

    let name = Name::of(&[
        &former.name_on_server().to_be_bytes(),
        kind.as_str().as_bytes(),
        &id.period.to_be_bytes(),
        &id.variant.to_be_bytes(),
    ]);
    name.hash as u32
}
