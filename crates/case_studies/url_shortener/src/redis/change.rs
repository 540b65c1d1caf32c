//! Changes, reassigns and removes links on Redis.
//!
//! A link has up to three keys: its hash, its entry in the list of its owner and, if the owner gets it for
//! every request for its URL, a *claim* to that URL. They may be on different nodes, so they are changed one
//! by one, in an order that is safe if the process dies in between. The claim always goes first: otherwise a
//! request for the URL could get a code that leads elsewhere.
//!
//! A removed link keeps its hash, with a mark, so that its code is not given out again. A *generated* code is
//! computed from the number of its link; an *alias* is a code that the owner chose.

use ::redis::{Cmd, cmd};
use backends::Result;

use super::{
    client::Client,
    keys::field,
    read::{Cursor, StoredLink},
};
use crate::{Code, Target, backend::Change};

/// The number of links that are reassigned in one round trip.
const REASSIGN_BATCH: usize = 500;

impl Client {
    /// Changes a link. Returns `false` if `owner` has no link with this code, or has removed it.
    pub(super) async fn change(&self, code: &Code, owner: &str, change: &Change<'_>) -> Result<bool> {
        let found = self.find_owned("change", code, owner).await?;
        let Some(stored) = found.filter(|stored| !stored.link.is_removed) else {
            return Ok(false);
        };

        let new_url = change
            .target
            .map(Target::as_str)
            .filter(|url| **url != *stored.link.url);
        // The claim is to the old URL, to which the link will no longer lead.
        if new_url.is_some() {
            self.release_claim(&stored).await?;
        }

        let passes_query = change.passes_query.map(|passes| if passes { "1" } else { "0" });
        // The script takes the owner that the link must have, then pairs of a field and its new value.
        let mut arguments = vec![owner.to_owned()];
        for (name, value) in [
            (field::URL, new_url),
            (field::TITLE, change.title),
            (field::PASSES_QUERY, passes_query),
        ] {
            if let Some(value) = value {
                arguments.extend([name.to_owned(), value.to_owned()]);
            }
        }

        self.run_script("change", &self.scripts.change, self.keys.link(code), &arguments)
            .await
    }

    /// Marks a link as removed, and deletes its clicks and its entry in the list. Returns whether this call
    /// marked it.
    pub(super) async fn remove(&self, code: &Code, owner: &str) -> Result<bool> {
        let Some(stored) = self.find_owned("remove", code, owner).await? else {
            return Ok(false);
        };

        let mut is_removed = false;
        if !stored.link.is_removed {
            self.release_claim(&stored).await?;
            is_removed = self
                .run_script(
                    "remove",
                    &self.scripts.remove,
                    self.keys.link(code),
                    &[owner.to_owned()],
                )
                .await?;
        }

        // This applies to a removed link too: the process that removed it may have died before this step.
        self.delete_clicks(code).await?;
        self.send("remove", [self.remove_from_list_command(owner, code)])
            .await?;
        Ok(is_removed)
    }

    /// Makes the alias of a removed link available again. Returns `false` for any other code.
    pub(super) async fn free(&self, alias: &Code, owner: &str) -> Result<bool> {
        let found = self.find_owned("free", alias, owner).await?;
        let Some(stored) = found.filter(|stored| stored.link.is_removed) else {
            return Ok(false);
        };

        // Generated codes stay assigned for ever.
        let is_generated = stored.has_spare_code || self.numbering.code(stored.number) == Some(*alias);
        if is_generated {
            return Ok(false);
        }

        // Finish the removal, in case its process died.
        self.remove(alias, owner).await?;
        self.run_script(
            "free",
            &self.scripts.free,
            self.keys.link(alias),
            &[owner.to_owned()],
        )
        .await
    }

    /// Moves the links of `from` to `to`. A link is in both lists while its owner changes, and readers of a
    /// list skip the links of other owners.
    pub(super) async fn reassign(&self, from: &str, to: &str) -> Result<u64> {
        let mut cursor = Cursor::newest();
        let mut count = 0;

        while let Some(entries) = self.next_entries(from, &mut cursor, REASSIGN_BATCH).await? {
            let moving: Vec<&StoredLink> = entries
                .iter()
                .filter(|stored| *stored.link.owner == *from && !stored.link.is_removed)
                .collect();

            // Three steps: add the links to the new list, change their owner, and remove them from the old
            // list.
            let additions: Vec<Cmd> = moving
                .iter()
                .map(|stored| self.add_to_list_command(to, stored))
                .collect();
            self.send_all("reassign", &additions).await?;

            // The script sets the field `OWNER` to `to` if the link still belongs to `from`.
            let arguments = [from, field::OWNER, to].map(str::to_owned);
            for stored in moving {
                self.release_claim(stored).await?;
                let key = self.keys.link(&stored.link.code);
                let is_moved: bool = self
                    .run_script("reassign", &self.scripts.change, key, &arguments)
                    .await?;
                count += u64::from(is_moved);
            }

            // This includes the entries that an interrupted call has left.
            let removals: Vec<Cmd> = entries
                .iter()
                .map(|stored| self.remove_from_list_command(from, &stored.link.code))
                .collect();
            self.send_all("reassign", &removals).await?;
        }

        Ok(count)
    }

    /// Releases the claim of a link to its URL, if it has one.
    async fn release_claim(&self, StoredLink { link, number, .. }: &StoredLink) -> Result<()> {
        let key = self.keys.claim(&link.owner, &link.url);
        // The value of the claim names its link, so the claim of another link to the same URL is left alone.
        let claim = format!("{} {number}", link.code);
        self.run_script("remove", &self.scripts.release, key, &[claim])
            .await
    }

    fn add_to_list_command(&self, owner: &str, stored: &StoredLink) -> Cmd {
        cmd("ZADD")
            .arg(self.keys.owner_list(owner))
            .arg(stored.number)
            .arg(stored.link.code.as_str())
            .take()
    }

    fn remove_from_list_command(&self, owner: &str, code: &Code) -> Cmd {
        cmd("ZREM")
            .arg(self.keys.owner_list(owner))
            .arg(code.as_str())
            .take()
    }
}
