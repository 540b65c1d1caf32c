//! The names of the keys on Redis. For a store named `short`:
//!
//! | key | holds |
//! |---|---|
//! | `{short}:links1` | a hash: `key` scatters the codes, and `next` is the last number that was taken |
//! | `short:links1:l:CODE` | a hash: a link, with the fields of [`field`] |
//! | `short:links1:u:3:annURL` | the *claim* of the owner `ann` (3 bytes) to a URL: `CODE NUMBER` of its shared link |
//! | `short:links1:o:ann` | a sorted set: the codes of the owner, scored by their numbers |
//! | `short:links1:q:3:annKEY` | a hash: the response to the request of the owner with this idempotency key |
//! | `{short}:links1:d:CODE` | a sorted set: the days since 1970 on which the link was clicked |
//! | `{short}:links1:k:CODE:DAY` | a hash: the clicks of that day, by `HOUR REFERRER` |
//! | `{short}:links1:t`, `:w`, `:b:WRITER` | the totals of clicks, the open writers, and the batches of a writer that were added |
//!
//! Links are spread over all nodes of a cluster. Clicks have a hash tag, so that one script can add a batch.

use crate::Code;

/// The fields in the hash of a link. The Lua scripts use the same letters.
pub(super) mod field {
    pub(in crate::redis) const OWNER: &str = "o";
    pub(in crate::redis) const URL: &str = "u";
    /// In seconds since 1970.
    pub(in crate::redis) const CREATED: &str = "c";
    /// In seconds since 1970; missing if the link never expires.
    pub(in crate::redis) const EXPIRES: &str = "e";
    /// The position of the link in the order of creation.
    pub(in crate::redis) const NUMBER: &str = "n";
    /// Present if the code was generated, but not from that number.
    pub(in crate::redis) const SPARE_CODE: &str = "s";
    pub(in crate::redis) const TITLE: &str = "t";
    /// `1` or `0`.
    pub(in crate::redis) const PASSES_QUERY: &str = "q";
    /// Present once the link was removed.
    pub(in crate::redis) const REMOVED: &str = "r";
}

/// Builds the keys of the store with this name.
pub(super) struct Keys {
    pub(super) name: Box<str>,
}

impl Keys {
    pub(super) fn settings(&self) -> String {
        format!("{{{}}}:links1", self.name)
    }

    pub(super) fn link(&self, code: &Code) -> String {
        format!("{}:links1:l:{code}", self.name)
    }

    /// The length of the owner's name separates it from the URL.
    pub(super) fn claim(&self, owner: &str, url: &str) -> String {
        format!("{}:links1:u:{}:{owner}{url}", self.name, owner.len())
    }

    pub(super) fn owner_list(&self, owner: &str) -> String {
        format!("{}:links1:o:{owner}", self.name)
    }

    pub(super) fn response(&self, owner: &str, idempotency_key: &str) -> String {
        format!("{}:links1:q:{}:{owner}{idempotency_key}", self.name, owner.len())
    }

    pub(super) fn clicked_days(&self, code: &Code) -> String {
        format!("{{{}}}:links1:d:{code}", self.name)
    }

    pub(super) fn clicks_of_day(&self, code: &Code, day: u32) -> String {
        format!("{{{}}}:links1:k:{code}:{day}", self.name)
    }

    pub(super) fn click_totals(&self) -> String {
        format!("{{{}}}:links1:t", self.name)
    }

    pub(super) fn open_writers(&self) -> String {
        format!("{{{}}}:links1:w", self.name)
    }

    pub(super) fn added_batches(&self, writer: u64) -> String {
        format!("{{{}}}:links1:b:{writer}", self.name)
    }
}
