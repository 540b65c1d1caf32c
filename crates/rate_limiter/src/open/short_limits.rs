//! The store that stands in for a directory. It is in memory although nobody has asked for that, so it refuses the
//! limits whose usage a restart must not reset.

use std::sync::Arc;

use backends::{Error, ErrorKind, Result};

use crate::{
    Capability, DynStore, Limit, Request, Response, Store,
    store::{InProcess, Remaining},
};

#[derive(Debug)]
pub(super) struct ShortLimits(pub(super) Arc<dyn DynStore>);

impl Store for ShortLimits {
    fn capability(&self) -> Capability {
        DynStore::capability(&*self.0)
    }

    async fn decide(
        &self,
        key: &[u8],
        limit: &Limit,
        request: Request,
        parts: Option<&mut Vec<Remaining>>,
    ) -> Result<Response> {
        check_periods(limit, "acquire")?;
        DynStore::decide(&*self.0, key, limit, request, parts).await
    }

    fn in_process(&self, limit: &Limit) -> Option<&dyn InProcess> {
        DynStore::in_process(&*self.0, limit).filter(|_| !limit.has_long_quota())
    }

    async fn refund(&self, key: &[u8], limit: &Limit, cost: u32, taken_at: u64) -> Result<()> {
        DynStore::refund(&*self.0, key, limit, cost, taken_at).await
    }

    async fn reset_key(&self, key: &[u8], limit: &Limit) -> Result<()> {
        DynStore::reset_key(&*self.0, key, limit).await
    }

    async fn health(&self) -> Result<()> {
        DynStore::health(&*self.0).await
    }

    async fn close(&self) -> Result<()> {
        DynStore::close(&*self.0).await
    }
}

/// Fails if a quota of `limit` has a period of a day or more.
pub(super) fn check_periods(limit: &Limit, op: &'static str) -> Result<()> {
    if !limit.has_long_quota() {
        return Ok(());
    }

    let message = "a directory cannot hold limits, so each restart would reset this quota of a day or more; add a \
                   server to the list of storages, or `memory:` to accept this";
    Err(Error::new(ErrorKind::Config, "disk", op, message))
}
