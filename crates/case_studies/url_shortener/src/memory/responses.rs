//! The responses to requests with an idempotency key, so that a repeated request creates no second link.

use std::collections::HashMap;

use backends::Result;
use clock::Time;

use crate::{Created, IdempotencyKey, system::seconds};

/// Responses by the id of the owner and the idempotency key.
#[derive(Debug, Default)]
pub(super) struct Responses {
    by_key: HashMap<(u32, Box<str>), Response>,
    /// Expired responses are dropped when there are this many.
    purge_at_len: usize,
}

#[derive(Debug)]
struct Response {
    /// The digest of the request's parameters.
    digest: u64,
    created: Created,
    /// In seconds since 1970.
    expires: u64,
}

impl Responses {
    /// Returns the earlier response to a request, or calls `create` and remembers its result.
    pub(super) fn get_or_create(
        &mut self,
        owner: u32,
        request: IdempotencyKey<'_>,
        now: Time,
        create: impl FnOnce() -> Result<Created>,
    ) -> Result<Created> {
        let now = seconds(now);
        let key = (owner, request.key.into());

        match self.by_key.get(&key).filter(|earlier| now < earlier.expires) {
            Some(earlier) if earlier.digest == request.digest => return Ok(earlier.created),
            Some(_) => return Ok(Created::RequestDiffers),
            None => {}
        }

        // Doubling the threshold makes the cost of purging constant for each request. The 1,024 more keep a
        // small table from being purged all the time.
        if self.by_key.len() >= self.purge_at_len {
            self.by_key.retain(|_, response| now < response.expires);
            self.purge_at_len = 2 * self.by_key.len() + 1_024;
        }

        let created = create()?;
        // A refused request has no code, and is not remembered.
        if created.code().is_some() {
            let expires = now.saturating_add(IdempotencyKey::RETENTION_SECS);
            self.by_key.insert(
                key,
                Response {
                    digest: request.digest,
                    created,
                    expires,
                },
            );
        }
        Ok(created)
    }
}
