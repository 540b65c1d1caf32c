//! The tokens that were reserved for some work, and those that it has used. Their difference is *settled* with the
//! store when the work ends.

use std::mem;

use backends::Result;

use crate::{Limit, Request, Response, Store};

#[derive(Debug)]
pub(crate) struct Tally {
    /// Zero if the request went ahead only because of shadow mode, and once the tally is settled.
    reserved: u32,
    used: u32,
    /// When the tokens were taken, in microseconds.
    taken_at: u64,
}

/// What the store has to do, so that a key has paid what it used.
pub(crate) enum Settlement {
    Refund {
        tokens: u32,
        taken_at: u64,
    },
    /// Takes up to this many further tokens from each quota.
    Charge(u32),
}

impl Tally {
    pub(crate) const fn new(grant: &Response) -> Self {
        Self {
            reserved: grant.taken,
            used: 0,
            taken_at: grant.at,
        }
    }

    pub(crate) const fn reserved(&self) -> u32 {
        self.reserved
    }

    pub(crate) const fn spend(&mut self, tokens: u32) {
        self.used = self.used.saturating_add(tokens);
    }

    /// Raises the used tokens to `total`.
    pub(crate) fn spend_up_to(&mut self, total: u32) {
        self.used = self.used.max(total);
    }

    /// Returns the settlement, if one is needed. Later calls return `None`.
    pub(crate) const fn settle(&mut self) -> Option<Settlement> {
        let reserved = mem::replace(&mut self.reserved, 0);

        // Shadow mode counts as if the limit were enforced, and then a denied request would have used nothing.
        if reserved == 0 || reserved == self.used {
            None
        } else if reserved > self.used {
            Some(Settlement::Refund {
                tokens: reserved - self.used,
                taken_at: self.taken_at,
            })
        } else {
            Some(Settlement::Charge(self.used - reserved))
        }
    }
}

impl Settlement {
    /// Settles with `store`, which keeps the state of `key` under `limit`.
    #[expect(
        clippy::manual_async_fn,
        reason = "the signature has to state that the future is `Send`"
    )]
    pub(crate) fn apply(
        self,
        store: &impl Store,
        key: &[u8],
        limit: &Limit,
    ) -> impl Future<Output = Result<()>> + Send {
        async move {
            match self {
                Self::Refund { tokens, taken_at } => store.refund(key, limit, tokens, taken_at).await,
                Self::Charge(tokens) => {
                    let charge = store.decide(key, limit, Request::Charge(tokens), None);
                    charge.await.map(drop)
                }
            }
        }
    }
}
