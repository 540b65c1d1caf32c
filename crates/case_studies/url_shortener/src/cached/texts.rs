//! The texts of links in memory, so that a search need not read all links of an owner from the store.
//!
//! The *text* of a link is its code, title and URL. The texts of an owner are read in the background, and
//! read again when they are old. In between, each search adds the newest links with `add_newest`.

use std::{collections::HashMap, time::Duration};

use clock::{Clock, Time, WallClock};
use memchr::memmem::Finder;
use parking_lot::Mutex;

use crate::{Code, DetailedLink, details::Pattern};

/// The texts by owner.
#[derive(Debug, Default)]
pub(super) struct Texts(Mutex<HashMap<Box<str>, OwnerTexts>>);

#[derive(Debug, Default)]
struct OwnerTexts {
    /// The oldest link first; `None` until all were read.
    links: Option<Vec<LinkText>>,
    loaded_at: Time,
    is_loading: bool,
    /// New texts that must be applied again once the load in progress has finished.
    changed_while_loading: Vec<LinkText>,
}

/// A link, with its code, title and URL in lower case.
#[derive(Clone, Debug)]
pub(super) struct LinkText {
    code: Code,
    text: Box<str>,
}

/// Texts are dropped at this age, because other processes may have changed links meanwhile.
const MAX_AGE: Duration = Duration::from_secs(600);
/// Texts of this age are read again in the background. Searches use the old ones until then.
const REFRESH_AFTER: Duration = Duration::from_secs(60);
/// The maximum number of links of an owner whose texts are kept. With texts of 100 bytes, that is 150 MB.
pub(super) const MAX_LINKS: usize = 1 << 20;

impl LinkText {
    pub(super) fn new(DetailedLink { link, details }: &DetailedLink) -> Self {
        let text = format!("{}\n{}\n{}", link.code, details.title, link.url);
        Self {
            code: link.code,
            text: text.to_lowercase().into(),
        }
    }

    fn contains_any(&self, finders: &[Finder<'_>]) -> bool {
        finders
            .iter()
            .any(|finder| finder.find(self.text.as_bytes()).is_some())
    }
}

impl Texts {
    /// Whether the links of an owner have to be read now. The caller then reads them, and calls
    /// [`finish_loading`](Self::finish_loading).
    pub(super) fn start_loading(&self, owner: &str) -> bool {
        let now = WallClock.now();
        let mut owners = self.0.lock();
        // Drop the expired texts of all owners, so that those who no longer search take no memory.
        owners.retain(|_, texts| texts.is_loading || now.since(texts.loaded_at) < MAX_AGE);

        let texts = owners.entry(owner.into()).or_default();
        // After a load that failed or found too many links, the next one waits longer.
        let reload_after = if texts.links.is_some() {
            REFRESH_AFTER
        } else {
            MAX_AGE
        };
        if texts.is_loading || now.since(texts.loaded_at) < reload_after {
            return false;
        }

        texts.is_loading = true;
        true
    }

    /// Stores the links that were read, the newest first; `None` if they could not be read, or are too many.
    pub(super) fn finish_loading(&self, owner: &str, links: Option<Vec<LinkText>>) {
        let mut owners = self.0.lock();
        let Some(texts) = owners.get_mut(owner) else {
            return;
        };

        texts.is_loading = false;
        texts.loaded_at = WallClock.now();
        texts.links = links.map(|mut links| {
            links.reverse();
            links
        });

        for changed in std::mem::take(&mut texts.changed_while_loading) {
            texts.change(changed);
        }
    }

    /// Drops the texts of an owner whose links were reassigned; the next search loads them again.
    pub(super) fn forget(&self, owner: &str) {
        self.0.lock().remove(owner);
    }

    /// Replaces the text of a link that this process has changed.
    pub(super) fn change(&self, link: &DetailedLink) {
        if let Some(texts) = self.0.lock().get_mut(&*link.link.owner) {
            texts.change(LinkText::new(link));
        }
    }

    /// Adds those links in `newest` that have no text yet. `newest` has the latest links of the owner from
    /// the store, the newest first. `limit` is how many were requested, so the store may have more if the
    /// list is full. Returns `false` if the texts cannot be used.
    pub(super) fn add_newest(
        &self,
        owner: &str,
        newest: &[std::sync::Arc<DetailedLink>],
        limit: usize,
    ) -> bool {
        let mut owners = self.0.lock();
        let Some(links) = owners.get_mut(owner).and_then(|texts| texts.links.as_mut()) else {
            return false;
        };

        // Look at twice `limit` texts, since the latest ones may belong to links that were removed since.
        let latest_texts = &links[links.len().saturating_sub(2 * limit)..];
        let has_text = |code: Code| latest_texts.iter().any(|text| text.code == code);

        // The links before the first one that has a text are new.
        let new_count = match newest.iter().position(|found| has_text(found.link.code)) {
            Some(index) => index,
            // More links may be new than were read, so the texts would have a gap.
            None if newest.len() == limit => return false,
            None => newest.len(),
        };

        let oldest_first = newest[..new_count].iter().rev();
        links.extend(oldest_first.map(|found| LinkText::new(found)));
        true
    }

    /// Up to `limit` links of an owner whose text may match, the newest first, behind `after`; `None` if the
    /// texts cannot be used.
    pub(super) fn find(
        &self,
        owner: &str,
        pattern: &Pattern,
        after: Option<&Code>,
        limit: usize,
    ) -> Option<Vec<Code>> {
        let owners = self.0.lock();
        let links = owners.get(owner)?.links.as_ref()?;

        let end = match after {
            None => links.len(),
            Some(after) => links.iter().rposition(|link| link.code == *after)?,
        };

        let finders: Vec<_> = pattern.texts().map(Finder::new).collect();
        let newest_first = links[..end].iter().rev();
        let matching = newest_first.filter(|link| link.contains_any(&finders));

        Some(matching.take(limit).map(|link| link.code).collect())
    }
}

impl OwnerTexts {
    /// Replaces the text of a link. A load in progress may have read the old text, so it is replaced again
    /// then.
    fn change(&mut self, changed: LinkText) {
        if let Some(links) = &mut self.links
            && let Some(link) = links.iter_mut().rfind(|link| link.code == changed.code)
        {
            link.text.clone_from(&changed.text);
        }

        if self.is_loading {
            self.changed_while_loading.push(changed);
        }
    }
}
