//! Creates links on ScyllaDB or Cassandra. Each step writes one partition:
//!
//! 1. Take a number, and store the link under the code of that number, or under its alias. A process that
//!    dies after this leaves a code that was never returned to a caller.
//! 2. For a *shared* link, which the owner has once for a URL, *claim* the URL. The loser of a race deletes
//!    its link, and returns that of the winner.
//! 3. For a request with an idempotency key, store the response. Again, the first one wins.
//! 4. Add the link to the list of its owner. A request that finds an existing link repeats this step, since
//!    the process that created the link may have died before it.
//!
//! A transaction whose reply is lost is repeated, and then fails on its own row. So after a failed
//! transaction, each step reads the row to see whose it is.

use std::hash::BuildHasher;

use backends::{Error, Result};
use clock::{Clock, Time, WallClock};

use super::{
    client::{BACKEND, Client, to_timestamp, unset_if_none},
    read::{LIST_PARTS, part_of},
};
use crate::{
    Code, Created, IdempotencyKey,
    backend::{ImportedLink, NewLink},
    concurrent::run_all,
    store::full,
    system::seconds,
    words::is_barred,
};

/// The row of an idempotency key.
#[derive(Default)]
struct StoredResponse {
    /// `None` if there is no row, or if it has expired.
    response: Option<Created>,
    /// When the row was written, in seconds since 1970; a transaction that replaces the row compares this.
    written_at: Option<i64>,
}

impl Client {
    pub(super) async fn create(&self, new: &NewLink<'_>, now: Time) -> Result<Created> {
        if let Some(request) = &new.request
            && let Some(earlier) = self.read_response(new.owner, request, now).await?.response
        {
            return self.replay(new.owner, earlier).await;
        }

        // Steps 1 and 2. An outcome without a code, such as a taken alias, is final.
        let (mut created, number) = self.put_and_claim(new, now, None).await?;
        let Some(code) = created.code() else {
            return Ok(created);
        };

        // Step 3. The stored response may be that of a concurrent request with the same key.
        if let Some(request) = &new.request {
            let response = self
                .store_response(new.owner, request, now, created, &code)
                .await?;

            let made_separate_link = matches!(created, Created::New(_)) && !new.is_shared();
            if made_separate_link && response.code() != Some(code) {
                // Another process has completed the same request first, so the link of this call is not
                // needed. A shared link is not deleted here, since other requests may have received it.
                self.delete_unused(&code, number).await;
                return self.replay(new.owner, response).await;
            }
            created = response;
        }

        // Step 4.
        self.add_to_list(new.owner, &code, number).await?;
        Ok(created)
    }

    /// Lists are sorted by number. So once each link has its number, they may be stored in any order.
    pub(super) async fn import(&self, links: &[ImportedLink<'_>]) -> Result<Vec<Created>> {
        let mut imports = Vec::with_capacity(links.len());
        for link in links {
            imports.push(self.import_link(link, self.take_usable_number().await?));
        }
        run_all(imports).await
    }

    async fn import_link(&self, link: &ImportedLink<'_>, number: u64) -> Result<Created> {
        let (created, number) = self
            .put_and_claim(&link.as_new(), link.created, Some(number))
            .await?;

        if let Some(code) = created.code() {
            self.add_to_list(link.owner, &code, number).await?;
        } else if let Some(alias) = link.alias {
            // A link that expires never counts as the same one, but an interrupted import may have created it.
            self.ensure_listed(link.owner, &alias).await?;
        }

        if let Created::New(code) = created
            && let Some(details) = link.details()
        {
            self.change(&code, link.owner, &details).await?;
        }
        Ok(created)
    }

    /// Takes a number whose code is not offensive.
    async fn take_usable_number(&self) -> Result<u64> {
        loop {
            let number = self.take_number(WallClock.now()).await?;
            if self.numbering.code(number).is_none_or(|code| !is_barred(&code)) {
                return Ok(number);
            }
        }
    }

    /// Steps 1 and 2. `reserved` is a number that was taken for the link.
    async fn put_and_claim(
        &self,
        new: &NewLink<'_>,
        now: Time,
        reserved: Option<u64>,
    ) -> Result<(Created, u64)> {
        if new.is_shared() {
            self.put_shared(new, now, reserved).await
        } else {
            self.put(new, now, reserved).await
        }
    }

    /// Stores a link under its alias, or under the first number whose code is neither taken nor offensive.
    /// Returns the outcome, and the number of the link.
    async fn put(&self, new: &NewLink<'_>, now: Time, mut reserved: Option<u64>) -> Result<(Created, u64)> {
        let url = new.target.as_str();
        let created_at = to_timestamp(now);
        let expires = unset_if_none(new.expires.map(to_timestamp));

        loop {
            let number = match reserved.take() {
                Some(number) => number,
                None => self.take_number(now).await?,
            };
            let code = match new.alias {
                Some(alias) => alias,
                None => self.numbering.code(number).ok_or_else(|| full(BACKEND))?,
            };
            if new.alias.is_none() && is_barred(&code) {
                continue;
            }

            let row = (
                &*self.name,
                code.as_str(),
                new.owner,
                url,
                number.cast_signed(),
                created_at,
                &expires,
            );
            if self.transact("create", &self.statements.insert_link, row).await? {
                return Ok((Created::New(code), number));
            }

            match self.find(&code).await? {
                // This call's own row: an attempt whose reply was lost has inserted it.
                Some(stored) if stored.number == number => return Ok((Created::New(code), number)),
                // The alias exists. That is a success if its link is the one that this request describes.
                Some(other) if new.alias.is_some() => {
                    let is_same = new.is_satisfied_by(&other.link, now);
                    let outcome = if is_same {
                        Created::Same(code)
                    } else {
                        Created::AliasTaken
                    };
                    return Ok((outcome, other.number));
                }
                // Someone has chosen the generated code as an alias, or the other link is gone again.
                _ => {}
            }
        }
    }

    /// Returns the shared link of an owner and URL with its number, and creates it if necessary.
    async fn put_shared(
        &self,
        new: &NewLink<'_>,
        now: Time,
        reserved: Option<u64>,
    ) -> Result<(Created, u64)> {
        if let Some(existing) = self.read_claim(new).await? {
            return Ok(existing);
        }

        // Requests of this process for the same link take turns, so that they do not compete in the database.
        let hash = self.hasher.hash_one((new.owner, new.target.as_str()));
        let lock = &self.url_locks[hash as usize % self.url_locks.len()];
        let _guard = match lock.try_lock() {
            Ok(guard) => guard,
            Err(_) => {
                // The request that holds the lock may be creating this very link.
                let guard = lock.lock().await;
                if let Some(existing) = self.read_claim(new).await? {
                    return Ok(existing);
                }
                guard
            }
        };

        // Step 1, and then step 2. The lock is held until both are done.
        let (created, number) = self.put(new, now, reserved).await?;
        let Some(code) = created.code() else {
            return Ok((created, number));
        };

        match self.claim_url(new, code).await? {
            None => Ok((created, number)),
            Some(winner) => {
                self.delete_unused(&code, number).await;
                Ok(winner)
            }
        }
    }

    /// Claims the URL of `new` for the link `code`. If another link has claimed it first, returns that link.
    async fn claim_url(&self, new: &NewLink<'_>, code: Code) -> Result<Option<(Created, u64)>> {
        let claim = (&*self.name, new.owner, new.target.as_str(), code.as_str());

        loop {
            let is_applied = self
                .transact("create", &self.statements.insert_claim, claim)
                .await?;
            if is_applied {
                return Ok(None);
            }

            match self.read_claim(new).await? {
                // This call's own claim: an attempt whose reply was lost has inserted it.
                Some((holder, _)) if holder.code() == Some(code) => return Ok(None),
                Some(winner) => return Ok(Some(winner)),
                // Another link claimed the URL first, and was removed since.
                None => {}
            }
        }
    }

    /// The link that an owner has for a URL, and its number.
    async fn read_claim(&self, new: &NewLink<'_>) -> Result<Option<(Created, u64)>> {
        let key = (&*self.name, new.owner, new.target.as_str());
        let row = self
            .cql
            .row::<(String,)>("create", &self.statements.select_claim, key)
            .await?;
        let Some((code,)) = row else { return Ok(None) };

        let bad_reply = || Error::unexpected_reply(BACKEND, "create");
        let code = Code::new(&code).ok_or_else(bad_reply)?;
        let number = self.numbering.number(&code).ok_or_else(bad_reply)?;
        Ok(Some((Created::Same(code), number)))
    }

    /// Reads the stored response for an idempotency key. If the key was used with other parameters, the
    /// response is `RequestDiffers`.
    async fn read_response(
        &self,
        owner: &str,
        request: &IdempotencyKey<'_>,
        now: Time,
    ) -> Result<StoredResponse> {
        let key = (&*self.name, owner, request.key);
        let row = self
            .cql
            .row::<(i64, String, bool, i64)>("create", &self.statements.select_response, key)
            .await?;
        // `digest` is a hash of the parameters of the first request, and `was_new` whether that created the
        // link.
        let Some((digest, code, was_new, written_at)) = row else {
            return Ok(StoredResponse::default());
        };

        let mut response = None;
        let age = seconds(now).saturating_sub(written_at.cast_unsigned());
        if age < IdempotencyKey::RETENTION_SECS {
            let code = Code::new(&code).ok_or_else(|| Error::unexpected_reply(BACKEND, "create"))?;
            response = Some(Created::replayed(
                code,
                digest == request.digest.cast_signed(),
                was_new,
            ));
        }

        Ok(StoredResponse {
            response,
            written_at: Some(written_at),
        })
    }

    /// Stores `created`, whose link is `code`, as the response to a request. Returns the response that holds,
    /// which is an earlier one if there is one.
    async fn store_response(
        &self,
        owner: &str,
        request: &IdempotencyKey<'_>,
        now: Time,
        created: Created,
        code: &Code,
    ) -> Result<Created> {
        let digest = request.digest.cast_signed();
        let is_new = matches!(created, Created::New(_));
        let now_secs = seconds(now).cast_signed();

        loop {
            // A compare-and-set on the time of the row, which is missing or has expired. If another request
            // writes it first, the next pass reads that response.
            let stored = self.read_response(owner, request, now).await?;
            if let Some(earlier) = stored.response {
                return Ok(earlier);
            }

            let values = (
                digest,
                code.as_str(),
                is_new,
                now_secs,
                &*self.name,
                owner,
                request.key,
                stored.written_at,
            );
            let is_applied = self
                .transact("create", &self.statements.store_response, values)
                .await?;
            if is_applied {
                return Ok(created);
            }
        }
    }

    /// Returns an earlier response, after making sure that its link is listed.
    async fn replay(&self, owner: &str, response: Created) -> Result<Created> {
        if let Some(code) = response.code() {
            self.ensure_listed(owner, &code).await?;
        }
        Ok(response)
    }

    /// Adds a link to the list of `owner`, if it belongs there.
    async fn ensure_listed(&self, owner: &str, code: &Code) -> Result<()> {
        match self.find_owned(code, owner).await? {
            Some(stored) if !stored.link.is_removed => self.add_to_list(owner, code, stored.number).await,
            _ => Ok(()),
        }
    }

    /// Writes the entry of a link in the list of an owner. A list is split into partitions, its *parts*, by
    /// ranges of numbers. The part is registered too, so that a reader of the list finds it.
    pub(super) async fn add_to_list(&self, owner: &str, code: &Code, number: u64) -> Result<()> {
        let part = part_of(number);
        let entry = (&*self.name, owner, part, number.cast_signed(), code.as_str());
        let partition = (&*self.name, LIST_PARTS, owner, part);

        tokio::try_join!(
            self.cql
                .write("create", &self.statements.insert_list_entry, entry),
            self.cql.write("create", &self.statements.insert_part, partition),
        )?;
        Ok(())
    }

    /// Deletes a link whose code was not returned to any caller. An error is ignored: the link then stays,
    /// but nobody knows its code.
    async fn delete_unused(&self, code: &Code, number: u64) {
        let values = (&*self.name, code.as_str(), number.cast_signed());
        let _ = self
            .transact("create", &self.statements.delete_link, values)
            .await;
    }
}
