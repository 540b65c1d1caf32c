//! Changes, reassigns and removes links on ScyllaDB or Cassandra.
//!
//! A link has rows in several tables: the link itself, its details, its entry in the list of its owner and,
//! if the owner gets it for every request for its URL, a *claim* to that URL. They are changed one by one, in
//! an order that is safe if the process dies in between. The claim always goes first: otherwise a request for
//! the URL could get a code that leads elsewhere.

use std::sync::Arc;

use backends::{Error, ErrorKind, Result};

use super::{
    client::{BACKEND, Client, unset_if_none},
    read::{PAGE_SIZE, StoredLink, part_of},
};
use crate::{Code, Link, Target, backend::Change};

impl Client {
    /// Changes the URL or the details of a link. Returns `false` if the owner has no such link, or it was
    /// removed.
    pub(super) async fn change(&self, code: &Code, owner: &str, change: &Change<'_>) -> Result<bool> {
        let found = self.find_owned(code, owner).await?.map(|stored| stored.link);
        let Some(link) = found.filter(|link| !link.is_removed) else {
            return Ok(false);
        };

        if let Some(url) = change.target.map(Target::as_str).filter(|url| **url != *link.url) {
            self.release_claim("change", &link).await?;

            let values = (url, &*self.name, code.as_str(), owner);
            let is_applied = self
                .transact("change", &self.statements.update_url, values)
                .await?;
            if !is_applied {
                return Ok(false);
            }
        }

        if change.title.is_some() || change.passes_query.is_some() {
            // The statements for details exist only if their table does.
            let Some(details) = &self.statements.details else {
                let text = "the table short1_details is missing, and this user may not create it";
                return Err(Error::new(ErrorKind::Unsupported, BACKEND, "change", text));
            };

            let row = (
                &*self.name,
                code.as_str(),
                unset_if_none(change.title),
                unset_if_none(change.passes_query),
            );
            self.cql.write("change", &details.insert, row).await?;
        }

        Ok(true)
    }

    /// Marks a link as removed, and deletes its list entry, details and clicks. Returns whether this call has
    /// marked it.
    pub(super) async fn remove(self: &Arc<Self>, code: &Code, owner: &str) -> Result<bool> {
        let name = &*self.name;
        let Some(StoredLink { link, number }) = self.find_owned(code, owner).await? else {
            return Ok(false);
        };

        let mut is_removed = false;
        if !link.is_removed {
            self.release_claim("remove", &link).await?;
            let values = (name, code.as_str(), owner);
            is_removed = self
                .cql
                .transact("remove", &self.statements.mark_removed, values)
                .await?;
        }

        // The rest applies to a removed link too: the process that removed it may have died before these
        // steps.
        // The list of an owner is divided into parts by the numbers of its links.
        let entry = (name, owner, part_of(number), number.cast_signed());
        self.cql
            .write("remove", &self.statements.delete_list_entry, entry)
            .await?;

        if let Some(details) = &self.statements.details {
            self.cql
                .write("remove", &details.delete, (name, code.as_str()))
                .await?;
        }

        // An alias may get another link later, whose clicks the tombstone of a partition would hide.
        if self.is_generated(code, number) {
            self.delete_click_partitions(code).await?;
        } else {
            self.delete_click_rows(code).await?;
        }

        Ok(is_removed)
    }

    /// Deletes the row of a removed link, so that its alias can be given to another. Returns whether it did.
    pub(super) async fn free(self: &Arc<Self>, alias: &Code, owner: &str) -> Result<bool> {
        let Some(StoredLink { link, number }) = self.find_owned(alias, owner).await? else {
            return Ok(false);
        };
        if !link.is_removed || self.is_generated(alias, number) {
            return Ok(false);
        }

        // Finish the removal, in case its process died.
        self.remove(alias, owner).await?;
        let values = (&*self.name, alias.as_str(), number.cast_signed());
        self.transact("free", &self.statements.delete_link, values).await
    }

    /// Moves the links of `from` to `to`. Their entries stay in the list of `from`, where readers skip them:
    /// a deleted entry could not be written again if the link came back.
    pub(super) async fn reassign(&self, from: &str, to: &str) -> Result<u64> {
        let mut after = None;
        let mut count = 0;

        loop {
            let page = self.list(from, after.as_ref(), PAGE_SIZE).await?;
            let Some(last) = page.last() else { return Ok(count) };
            after = Some(last.link.code);

            for StoredLink { link, number } in &page {
                self.add_to_list(to, &link.code, *number).await?;
                self.release_claim("reassign", link).await?;

                let values = (to, &*self.name, link.code.as_str(), from);
                let is_applied = self
                    .transact("reassign", &self.statements.update_owner, values)
                    .await?;

                // If the transaction was not applied, an earlier attempt whose reply was lost may have moved
                // the link.
                if is_applied || self.find_owned(&link.code, to).await?.is_some() {
                    count += 1;
                }
            }
        }
    }

    /// Releases the claim of a link to its URL. The transaction is not applied if the link has none, which is
    /// no error.
    async fn release_claim(&self, op: &'static str, link: &Link) -> Result<()> {
        let claim = (&*self.name, &*link.owner, &*link.url, link.code.as_str());
        self.transact(op, &self.statements.delete_claim, claim)
            .await
            .map(drop)
    }

    /// Whether the link with this number has the code of its number, and not an alias.
    fn is_generated(&self, code: &Code, number: u64) -> bool {
        self.numbering.code(number) == Some(*code)
    }
}
