//! Links in the memory of this process.
//!
//! Every link has a *number*, which is the index of its [`Slot`]. Its code is what [`Numbering`] makes of
//! that number, unless it has an *alias*, which a hash table maps to the number. A link is *shared* if its
//! owner gets it again for the same URL; another hash table finds these. The links of an owner form a linked
//! list.

use std::{
    hash::BuildHasher,
    hint::black_box,
    sync::{
        Arc,
        atomic::{
            AtomicBool,
            Ordering::{Acquire, Relaxed},
        },
    },
};

use backends::{Error, ErrorKind, Result};
use clock::Time;
use hashbrown::{DefaultHashBuilder, HashTable, hash_table::Entry};
use parking_lot::Mutex;
use tokio::task::yield_now;

use self::{
    aliases::{Aliases, ClaimError},
    changes::Changes,
    clicks::ClickTable,
    numbers::NumberAllocator,
    owners::Owners,
    responses::Responses,
    segments::Segments,
    slot::{ListEntry, Slot, to_stored},
};
use super::{
    ClickTotals, Clicks, Code, Created, DetailedLink, Details, Link, Numbering, Target,
    backend::{Batch, Capability, Change, ClickCounts, ClickStore, ImportedLink, NewLink, Store},
    details::Pattern,
    store::full,
    system::from_seconds,
    words::is_barred,
};

mod aliases;
mod changes;
mod clicks;
mod numbers;
mod owners;
mod responses;
mod segments;
mod slot;

const BACKEND: &str = "memory";

/// Stores links in the memory of this process: about 100 bytes for a link whose URL has 40.
///
/// A code is a number, and the number is the index of the link, so resolving a code needs no search, lock or
/// allocation. A hash table of numbers finds the code of an owner's URL.
///
/// The synchronous methods are the fast ones; [`Store`] gives the same results. The capacity is 2^32 links. A
/// link that was removed or has expired keeps its memory, and so does an earlier URL of a link.
#[derive(Debug)]
pub struct Memory {
    numbering: Numbering,
    numbers: NumberAllocator,
    /// By number, in up to 2^16 segments of 2^16 slots each.
    slots: Segments<Slot, 16>,
    /// By number: when the link was created, and the previous link of its owner.
    list_entries: Segments<ListEntry, 16>,
    owners: Owners,
    /// The numbers of shared links, by owner and URL.
    shared: Box<[Shard]>,
    hasher: DefaultHashBuilder,
    aliases: Aliases,
    /// Titles, other details, and changed URLs.
    changes: Changes,
    /// The responses to requests with an idempotency key.
    responses: Mutex<Responses>,
    clicks: Mutex<ClickTable>,
    is_closed: AtomicBool,
}

/// A part of the table of shared links. Aligned, so that no two locks share a cache line.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Shard(Mutex<HashTable<SharedEntry>>);

/// A shared link. Its owner and URL are only in its slot. `hash` is the high half of their hash, so a look-up
/// seldom has to read the slot of another link.
#[derive(Clone, Copy, Debug)]
struct SharedEntry {
    hash: u32,
    number: u32,
}

const SHARDS: usize = 1_024;
/// The number of codes whose memory [`Memory::resolve_each`] fetches in parallel.
const PREFETCH_BATCH: usize = 64;
/// The number of links that a search reads before it lets its thread serve other tasks.
const SEARCH_SLICE: usize = 4_096;

impl Memory {
    /// An empty store.
    #[must_use]
    pub fn new(numbering: Numbering) -> Self {
        Self {
            numbering,
            numbers: NumberAllocator::default(),
            slots: Segments::new(1 << 16),
            list_entries: Segments::new(1 << 16),
            owners: Owners::new(),
            shared: (0..SHARDS).map(|_| Shard::default()).collect(),
            hasher: DefaultHashBuilder::default(),
            aliases: Aliases::default(),
            changes: Changes::default(),
            responses: Mutex::default(),
            clicks: Mutex::default(),
            is_closed: AtomicBool::new(false),
        }
    }

    /// The URL that `code` leads to at the time `now`. Takes no lock except for an alias, and allocates
    /// nothing.
    #[inline]
    #[must_use]
    pub fn resolve(&self, code: &Code, now: Time) -> Option<&str> {
        let (number, slot) = self.slot_of(code)?;
        if slot.is_live(now) {
            self.current_url(number, slot)
        } else {
            None
        }
    }

    /// Resolves `codes` at the time `now`; calls `on_url` with the index of each code and its URL. For random
    /// links, this is several times as fast as single calls, since it fetches their memory in parallel.
    pub fn resolve_each<'a>(
        &'a self,
        codes: &[Code],
        now: Time,
        mut on_url: impl FnMut(usize, Option<&'a str>),
    ) {
        for (batch, codes) in codes.chunks(PREFETCH_BATCH).enumerate() {
            let urls = self.prefetch(codes, now);
            for (index, (url, code)) in urls.into_iter().zip(codes).enumerate() {
                // Aliases and changed URLs are not prefetched.
                let url = url.or_else(|| self.resolve(code, now));
                on_url(PREFETCH_BATCH * batch + index, url);
            }
        }
    }

    /// Creates a link without a future; see [`Store::create`].
    ///
    /// # Errors
    ///
    /// [`Overloaded`](ErrorKind::Overloaded) if there are 2^32 links or 2^28 owners.
    pub fn create_now(&self, new: &NewLink<'_>, now: Time) -> Result<Created> {
        let owner = self.owners.id_or_insert(new.owner).ok_or_else(|| full(BACKEND))?;
        match new.request {
            None => self.create_for_owner(owner, new, now),
            Some(request) => self
                .responses
                .lock()
                .get_or_create(owner, request, now, || self.create_for_owner(owner, new, now)),
        }
    }

    /// An upper bound for the numbers of links: all are below it, and a few numbers below it have no link.
    #[must_use]
    pub fn numbers(&self) -> u64 {
        self.numbers.end()
    }

    /// The URLs of live links with a generated code and their first URL; `None` for all other codes.
    ///
    /// It reads first all slots, and then all URLs, into a checksum that `black_box` keeps the compiler from
    /// removing. These reads do not depend on each other, so the CPU waits for their cache misses in
    /// parallel.
    #[inline]
    fn prefetch(&self, codes: &[Code], now: Time) -> [Option<&str>; PREFETCH_BATCH] {
        let mut numbers = [None; PREFETCH_BATCH];
        self.numbering.number_each(codes, &mut numbers[..codes.len()]);

        let mut slots = [None; PREFETCH_BATCH];
        for (slot, number) in slots.iter_mut().zip(numbers) {
            *slot = number.and_then(|number| self.slots.get(u32::try_from(number).ok()?));
        }
        black_box(
            slots
                .iter()
                .flatten()
                .fold(0, |checksum, slot| checksum ^ slot.owner()),
        );

        let mut urls = [None; PREFETCH_BATCH];
        for (url, slot) in urls.iter_mut().zip(slots) {
            if let Some(slot) = slot
                && slot.has_code()
                && !slot.has_changed_url()
                && slot.is_live(now)
            {
                *url = slot.first_url();
            }
        }
        black_box(
            urls.iter()
                .flatten()
                .fold(0, |checksum, url| checksum ^ touch_both_ends(url)),
        );

        urls
    }

    #[inline]
    fn create_for_owner(&self, owner: u32, new: &NewLink<'_>, now: Time) -> Result<Created> {
        if let Some(alias) = &new.alias {
            return self.create_with_alias(owner, alias, new, now);
        }
        if new.is_shared() {
            return self.create_shared(owner, new, now);
        }

        let (number, code) = self.take_number()?;
        self.fill_slot(number, owner, new, now);
        self.owners.push_link(owner, number, &self.list_entries);
        Ok(Created::New(code))
    }

    /// Returns the link that the owner has for a URL, and creates it if necessary.
    #[inline]
    fn create_shared(&self, owner: u32, new: &NewLink<'_>, now: Time) -> Result<Created> {
        let url = new.target.as_str();
        let full_hash = self.hasher.hash_one((owner, url));
        let hash = (full_hash >> 32) as u32;

        // The lock is held until the new link is in the table, so that concurrent requests for one URL get
        // one link.
        // The low bits of the hash choose the shard, and the high half finds the entry in it.
        let mut shard = self.shared[full_hash as usize % SHARDS].0.lock();
        let is_same_link =
            |entry: &SharedEntry| entry.hash == hash && self.is_plain_link_to(entry.number, owner, url);
        let entry = shard.entry(spread(hash), is_same_link, |entry| spread(entry.hash));

        if let Entry::Occupied(entry) = &entry {
            let number = entry.get().number;
            // A shared link never expires, so it is live unless it was removed.
            if self.slots.get(number).is_some_and(|slot| slot.is_live(now)) {
                let code = self.numbering.code(number.into());
                return code.map(Created::Same).ok_or_else(|| full(BACKEND));
            }
        }

        let (number, code) = self.take_number()?;
        self.fill_slot(number, owner, new, now);
        // This also replaces the entry of a removed link.
        entry.insert(SharedEntry { hash, number });
        drop(shard);

        self.owners.push_link(owner, number, &self.list_entries);
        Ok(Created::New(code))
    }

    /// Whether the link with this number has this owner and URL, and neither an alias nor a changed URL.
    /// Entries stay in `shared` when their link is changed or reassigned, and no longer match then.
    #[inline]
    fn is_plain_link_to(&self, number: u32, owner: u32, url: &str) -> bool {
        self.slots
            .get(number)
            .is_some_and(|slot| slot.is_plain_link_to(owner, url))
    }

    fn create_with_alias(&self, owner: u32, alias: &Code, new: &NewLink<'_>, now: Time) -> Result<Created> {
        if let Some(holder) = self.aliases.number_of(alias) {
            return Ok(self.compare_with_holder(holder, owner, alias, new));
        }

        // The alias may be the code of a number that was assigned or skipped before.
        let alias_as_number = self.numbering.number(alias);
        let is_assigned_code = || alias_as_number.is_some_and(|number| number < self.numbers.end());
        if is_assigned_code() {
            return Ok(Created::AliasTaken);
        }

        // The slot is filled before the alias leads to it. If the claim fails, the slot stays unused.
        // The alias replaces the generated code, so only the number is needed.
        let (number, _) = self.take_number()?;
        self.fill_slot(number, owner, new, now);

        // `claim` repeats the check, since another thread may have taken that number by now.
        match self.aliases.claim(alias, number, is_assigned_code) {
            Ok(()) => {
                self.owners.push_link(owner, number, &self.list_entries);
                Ok(Created::New(*alias))
            }
            Err(ClaimError::HeldBy(holder)) => Ok(self.compare_with_holder(holder, owner, alias, new)),
            // The alias has become the code of a number meanwhile.
            Err(ClaimError::IsAssignedCode) => Ok(Created::AliasTaken),
        }
    }

    /// The response to a request for an alias that the link with the number `holder` has.
    fn compare_with_holder(&self, holder: u32, owner: u32, alias: &Code, new: &NewLink<'_>) -> Created {
        let Some(slot) = self.slots.get(holder) else {
            return Created::AliasTaken;
        };

        let is_same_link =
            slot.owner() == owner && self.current_url(holder, slot) == Some(new.target.as_str());
        let are_both_permanent = slot.is_permanent() && new.expires.is_none();

        if is_same_link && are_both_permanent {
            Created::Same(*alias)
        } else {
            Created::AliasTaken
        }
    }

    /// Takes an unused number whose code is neither an alias nor offensive; returns both.
    #[inline]
    fn take_number(&self) -> Result<(u32, Code)> {
        loop {
            let number = self.numbers.take();
            let code = self.numbering.code(number).ok_or_else(|| full(BACKEND))?;
            let number = u32::try_from(number).map_err(|_| full(BACKEND))?;

            if !is_barred(&code) && !self.aliases.contains(&code) {
                return Ok((number, code));
            }
        }
    }

    /// Stores a link under a new number, whose code has not been returned to any caller yet.
    #[inline]
    fn fill_slot(&self, number: u32, owner: u32, new: &NewLink<'_>, now: Time) {
        let entry = self.list_entries.get_or_init(number);
        entry.created.store(to_stored(now), Relaxed);

        let has_code = new.alias.is_none();
        self.slots
            .get_or_init(number)
            .fill(new.target.as_str(), owner, new.expires, has_code);
    }

    /// Stores the changed URL of a link in a slot of its own, to which no code leads; returns its number.
    fn store_changed_url(&self, url: &str) -> Result<u32> {
        let number = u32::try_from(self.numbers.take()).map_err(|_| full(BACKEND))?;
        self.slots.get_or_init(number).fill_with_url_only(url);
        Ok(number)
    }

    /// The number and the slot of the link that a code or an alias leads to.
    #[inline]
    fn slot_of(&self, code: &Code) -> Option<(u32, &Slot)> {
        self.slot_of_generated(code).or_else(|| {
            let number = self.aliases.number_of(code)?;
            Some((number, self.slots.get(number)?))
        })
    }

    #[inline]
    fn slot_of_generated(&self, code: &Code) -> Option<(u32, &Slot)> {
        let number = u32::try_from(self.numbering.number(code)?).ok()?;
        let slot = self.slots.get(number)?;
        slot.has_code().then_some((number, slot))
    }

    /// The number and the slot of a link, if it belongs to `owner`.
    fn owned_slot(&self, code: &Code, owner: &str) -> Option<(u32, &Slot)> {
        self.slot_of(code)
            .filter(|(_, slot)| self.owners.name(slot.owner()) == owner)
    }

    #[inline]
    fn current_url<'a>(&'a self, number: u32, slot: &'a Slot) -> Option<&'a str> {
        if slot.has_changed_url() {
            self.changed_url(number)
        } else {
            slot.first_url()
        }
    }

    #[cold]
    fn changed_url(&self, number: u32) -> Option<&str> {
        self.slots.get(self.changes.url_slot(number)?)?.first_url()
    }

    /// The generated code of a link, or its alias.
    fn code_of(&self, number: u32, slot: &Slot) -> Option<Code> {
        if slot.has_code() {
            self.numbering.code(number.into())
        } else {
            self.aliases.alias_of(number)
        }
    }

    fn to_link(&self, number: u32, slot: &Slot, code: Code) -> Option<Arc<Link>> {
        let url = self.current_url(number, slot)?;
        let expires = slot.expires();
        let is_removed = slot.is_removed();
        let created = self
            .list_entries
            .get(number)
            .map_or(0, |entry| entry.created.load(Relaxed));

        Some(Arc::new(Link {
            code,
            url: if is_removed { "" } else { url }.into(),
            owner: self.owners.name(slot.owner()).into(),
            created: from_seconds(created.into()),
            expires,
            is_removed,
        }))
    }

    fn to_detailed(&self, number: u32, slot: &Slot, code: Code) -> Option<Arc<DetailedLink>> {
        let link = self.to_link(number, slot, code)?;
        let details = if link.is_removed {
            Details::default()
        } else {
            self.changes.details(number)
        };
        Some(Arc::new(DetailedLink { link, details }))
    }

    /// The links of an owner behind `after` with their numbers, the newest first, without removed ones.
    fn links_of(&self, owner: &str, after: Option<&Code>) -> impl Iterator<Item = (u32, &Slot)> {
        let id = self.owners.id(owner);
        let first = match after {
            None => id.and_then(|id| self.owners.newest_link(id)),
            Some(code) => self
                .owned_slot(code, owner)
                .and_then(|(number, _)| self.previous(number)),
        };

        // A list that is reassigned meanwhile continues with the links of another owner.
        self.list_from(first)
            .filter(move |(_, slot)| !slot.is_removed() && Some(slot.owner()) == id)
    }

    /// Follows the list of an owner, from the link with this number to the oldest one.
    fn list_from(&self, first: Option<u32>) -> impl Iterator<Item = (u32, &Slot)> {
        std::iter::successors(first, |number| self.previous(*number))
            .filter_map(|number| Some((number, self.slots.get(number)?)))
    }

    /// The number of the link that the same owner created before this one.
    fn previous(&self, number: u32) -> Option<u32> {
        let previous_plus_one = self.list_entries.get(number)?.previous.load(Acquire);
        // 0 marks the end of the list.
        previous_plus_one.checked_sub(1)
    }

    fn check_open(&self, op: &'static str) -> Result<()> {
        if self.is_closed.load(Relaxed) {
            return Err(Error::new(ErrorKind::Closed, BACKEND, op, "the store was closed"));
        }
        Ok(())
    }
}

/// Spreads a hash over 64 bits, since the table uses its highest and its lowest bits.
const fn spread(hash: u32) -> u64 {
    (hash as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

/// Reads the first and the last byte of a URL, which may be in different cache lines.
#[inline]
fn touch_both_ends(url: &str) -> u8 {
    let bytes = url.as_bytes();
    bytes
        .first()
        .zip(bytes.last())
        .map_or(0, |(first, last)| first ^ last)
}

impl Store for Memory {
    fn capability(&self) -> Capability {
        Capability::new(BACKEND)
    }

    async fn create(&self, new: &NewLink<'_>, now: Time) -> Result<Created> {
        self.check_open("create")?;
        self.create_now(new, now)
    }

    async fn import(&self, links: &[ImportedLink<'_>]) -> Result<Vec<Created>> {
        let mut outcomes = Vec::with_capacity(links.len());
        for link in links {
            let created = self.create(&link.as_new(), link.created).await?;
            if let Created::New(code) = created
                && let Some(details) = link.details()
            {
                self.change(&code, link.owner, &details).await?;
            }
            outcomes.push(created);
        }
        Ok(outcomes)
    }

    async fn find(&self, code: &Code) -> Result<Option<Arc<Link>>> {
        self.check_open("find")?;
        Ok(self
            .slot_of(code)
            .and_then(|(number, slot)| self.to_link(number, slot, *code)))
    }

    async fn remove(&self, code: &Code, owner: &str) -> Result<bool> {
        self.check_open("remove")?;

        let Some((_, slot)) = self.owned_slot(code, owner) else {
            return Ok(false);
        };

        let is_removed = slot.remove();
        if is_removed {
            self.clicks.lock().delete(code);
        }
        Ok(is_removed)
    }

    async fn list(&self, owner: &str, after: Option<&Code>, limit: usize) -> Result<Vec<Arc<Link>>> {
        self.check_open("list")?;

        let links = self
            .links_of(owner, after)
            .filter_map(|(number, slot)| self.to_link(number, slot, self.code_of(number, slot)?));
        Ok(links.take(limit).collect())
    }

    async fn find_detailed(&self, code: &Code) -> Result<Option<Arc<DetailedLink>>> {
        self.check_open("find")?;
        Ok(self
            .slot_of(code)
            .and_then(|(number, slot)| self.to_detailed(number, slot, *code)))
    }

    async fn find_many(&self, codes: &[Code]) -> Result<Vec<Option<Arc<DetailedLink>>>> {
        let mut found = Vec::with_capacity(codes.len());
        for code in codes {
            found.push(self.find_detailed(code).await?);
        }
        Ok(found)
    }

    async fn change(&self, code: &Code, owner: &str, change: &Change<'_>) -> Result<bool> {
        self.check_open("change")?;
        let Some((number, slot)) = self.owned_slot(code, owner) else {
            return Ok(false);
        };

        // A slot's URL is never overwritten, since `resolve` borrows it without a lock. A new URL gets its
        // own slot.
        let mut url_slot = None;
        if let Some(url) = change.target.map(Target::as_str)
            && self.current_url(number, slot) != Some(url)
        {
            url_slot = Some(self.store_changed_url(url)?);
        }

        let is_changed = self
            .changes
            .apply(number, change, url_slot, || !slot.is_removed());

        // The flag sends readers to `changes`, so it is set only after the new URL is there.
        if is_changed && url_slot.is_some() {
            slot.mark_url_changed();
        }
        Ok(is_changed)
    }

    async fn free(&self, alias: &Code, owner: &str) -> Result<bool> {
        self.check_open("free")?;
        let found = self.owned_slot(alias, owner);
        // Only the alias of a removed link can be freed. A generated code is never used again.
        let Some((number, _)) = found.filter(|(_, slot)| slot.is_removed() && !slot.has_code()) else {
            return Ok(false);
        };

        // Clicks may have arrived after the link was removed.
        self.clicks.lock().delete(alias);
        Ok(self.aliases.release(alias, number))
    }

    async fn search(
        &self,
        owner: &str,
        text: &str,
        after: Option<&Code>,
        limit: usize,
    ) -> Result<Vec<Arc<DetailedLink>>> {
        self.check_open("search")?;
        let pattern = Pattern::new(text);

        let matching = |number: u32, slot: &Slot| {
            let url = self.current_url(number, slot)?;
            let code = || self.code_of(number, slot);
            if !self
                .changes
                .with_title(number, |title| pattern.is_in(url, title, code))
            {
                return None;
            }
            self.to_detailed(number, slot, code()?)
        };

        let mut found = Vec::new();
        for (scanned, (number, slot)) in (1..).zip(self.links_of(owner, after)) {
            if found.len() == limit {
                break;
            }

            found.extend(matching(number, slot));
            if scanned % SEARCH_SLICE == 0 {
                yield_now().await;
            }
        }
        Ok(found)
    }

    async fn owners(&self) -> Result<Vec<Box<str>>> {
        self.check_open("owners")?;
        Ok(self.owners.names().map(Box::from).collect())
    }

    async fn reassign(&self, from: &str, to: &str) -> Result<u64> {
        self.check_open("reassign")?;
        let to = self.owners.id_or_insert(to).ok_or_else(|| full(BACKEND))?;
        let newest = self.owners.id(from).and_then(|from| self.owners.take_list(from));

        // Removed links stay with their owner, and need no list.
        let moved: Vec<_> = self
            .list_from(newest)
            .filter(|(_, slot)| !slot.is_removed())
            .collect();
        // The oldest first, so that the links keep their order in the new list.
        for (number, slot) in moved.iter().rev() {
            slot.set_owner(to);
            self.owners.push_link(to, *number, &self.list_entries);
        }

        Ok(moved.len() as u64)
    }

    fn identity(&self) -> Option<u32> {
        None
    }

    async fn health(&self) -> Result<()> {
        self.check_open("health")
    }

    async fn close(&self) -> Result<()> {
        self.is_closed.store(true, Relaxed);
        Ok(())
    }
}

impl ClickStore for Memory {
    async fn add(&self, batch: &Batch) -> Result<()> {
        self.check_open("add")?;
        self.clicks.lock().add(batch);
        Ok(())
    }

    async fn clicks(&self, code: &Code, hour: u32) -> Result<Vec<Clicks>> {
        self.check_open("clicks")?;
        Ok(self.clicks.lock().of_link(code, hour))
    }

    async fn click_counts(&self, codes: &[Code]) -> Result<Vec<ClickCounts>> {
        self.check_open("clicks")?;
        let counts = |code| ClickCounts::of(&self.clicks.lock().of_link(code, 0));
        Ok(codes.iter().map(counts).collect())
    }

    async fn totals(&self) -> Result<ClickTotals> {
        self.check_open("totals")?;
        Ok(self.clicks.lock().totals())
    }
}
