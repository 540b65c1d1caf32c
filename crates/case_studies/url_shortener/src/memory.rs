//! Links in the memory of this process.

use std::{
    collections::HashMap,
    hash::BuildHasher,
    hint::black_box,
    sync::{
        Arc, OnceLock,
        atomic::{
            AtomicBool, AtomicU32,
            Ordering::{Acquire, Relaxed, Release},
        },
    },
};

use backends::{Error, ErrorKind, Result};
use clock::Time;
use hashbrown::{DefaultHashBuilder, HashTable, hash_table::Entry};
use parking_lot::Mutex;

use self::{
    aliases::Aliases, changes::Changes, numbers::NumberAllocator, owners::Owners, segments::Segments,
    tally::Tally,
};
use super::{
    Batch, Capability, Change, ClickStore, ClickTotals, Clicks, Code, Created, DetailedLink, Details, Link,
    NewLink, Numbering, Request, Store, Target,
    details::Pattern,
    store::full,
    system::{from_seconds, seconds},
    words::is_barred,
};

mod aliases;
mod changes;
mod numbers;
mod owners;
mod segments;
mod tally;

const BACKEND: &str = "memory";

/// Stores links in the memory of this process: about 100 bytes for a link whose URL has 40.
///
/// A code is a number, and the number is the index of the link, so resolving a code needs no search, lock or
/// allocation. A hash table of numbers finds the code of an owner's URL.
///
/// The synchronous methods are the fast ones; [`Store`] gives the same answers. There is room for 2^32 links.
/// A link that was removed or has expired keeps its memory, and so does an earlier URL of a link.
#[derive(Debug)]
pub struct Memory {
    numbering: Numbering,
    numbers: NumberAllocator,
    links: Segments<LinkTarget, 16>,
    notes: Segments<LinkDetails, 16>,
    owners: Owners,
    /// The numbers of shared links, by owner and URL.
    shared: Box<[Shard]>,
    hasher: DefaultHashBuilder,
    names: Aliases,
    changes: Changes,
    requests: Mutex<CreateRequests>,
    tally: Mutex<Tally>,
    is_closed: AtomicBool,
}

/// The parts of a link that a redirect needs: half a cache line.
#[derive(Debug, Default)]
#[repr(align(32))]
struct LinkTarget {
    /// Set last, so that a reader that sees the URL sees the other fields.
    url: OnceLock<Box<str>>,
    /// In seconds since 1970; 0 means never. A removed link has the value `REMOVED`, which is in the past.
    expires: AtomicU32,
    owner: AtomicU32,
}

/// The other parts of a link.
#[derive(Debug, Default)]
struct LinkDetails {
    created: AtomicU32,
    /// One above the number of the owner's previous link; 0 for the first link.
    before: AtomicU32,
}

const REMOVED: u32 = 1;

/// A flag in `LinkTarget::owner`: the link is reachable by its alias only.
const NAMED: u32 = 1 << 31;
/// A flag in `LinkTarget::owner`: the link has another URL now, which `Changes` finds.
const MOVED: u32 = 1 << 30;
/// The bits of `LinkTarget::owner` that hold the number of the owner.
const OWNER: u32 = MOVED - 1;

#[derive(Debug, Default)]
#[repr(align(128))]
struct Shard(Mutex<HashTable<UrlEntry>>);

#[derive(Clone, Copy, Debug)]
struct UrlEntry {
    hash: u32,
    number: u32,
}

impl UrlEntry {
    /// Spreads the hash over 64 bits, since the table uses its highest and its lowest bits.
    const fn spread(hash: u32) -> u64 {
        (hash as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15)
    }
}

/// Requests by owner and key, with the digest, the answer and the time of each.
#[derive(Debug, Default)]
struct CreateRequests {
    known: HashMap<(u32, Box<str>), (u64, Created, u64)>,
    /// Expired requests are dropped when there are this many.
    room: usize,
}

impl Memory {
    const SHARDS: usize = 1_024;

    /// An empty store.
    #[must_use]
    pub fn new(numbering: Numbering) -> Self {
        Self {
            numbering,
            numbers: NumberAllocator::default(),
            links: Segments::new(1 << 16),
            notes: Segments::new(1 << 16),
            owners: Owners::new(),
            shared: (0..Self::SHARDS).map(|_| Shard::default()).collect(),
            hasher: DefaultHashBuilder::default(),
            names: Aliases::default(),
            changes: Changes::default(),
            requests: Mutex::default(),
            tally: Mutex::default(),
            is_closed: AtomicBool::new(false),
        }
    }

    /// The URL that `code` leads to at the time `now`. Takes no lock except for an alias, and allocates
    /// nothing.
    #[inline]
    #[must_use]
    pub fn resolve(&self, code: &Code, now: Time) -> Option<&str> {
        let (number, place) = self.place(code)?;
        if is_live(place, now) {
            self.url(number, place)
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
        const AT_ONCE: usize = 64;

        for (part, codes) in codes.chunks(AT_ONCE).enumerate() {
            let mut numbers = [None; AT_ONCE];
            self.numbering.number_each(codes, &mut numbers[..codes.len()]);

            let mut places = [None; AT_ONCE];
            for (place, number) in places.iter_mut().zip(numbers) {
                *place = number.and_then(|number| self.links.get(u32::try_from(number).ok()?));
            }

            // Touch the memory of all links without waiting for any: first the links, then the first and the
            // last byte of each URL.
            black_box(
                places
                    .iter()
                    .flatten()
                    .fold(0, |all, place| all ^ place.owner.load(Relaxed)),
            );

            let mut urls = [None; AT_ONCE];
            for (url, place) in urls.iter_mut().zip(places) {
                let plain =
                    place.filter(|place| is_numbered(place) && place.owner.load(Relaxed) & MOVED == 0);
                *url = plain.and_then(|place| live(place, now));
            }

            let ends = |url: &str| {
                url.as_bytes()
                    .first()
                    .zip(url.as_bytes().last())
                    .map_or(0, |(a, z)| a ^ z)
            };

            black_box(urls.iter().flatten().fold(0, |all, url| all ^ ends(url)));
            for (place, (url, code)) in urls.into_iter().zip(codes).enumerate() {
                on_url(AT_ONCE * part + place, url.or_else(|| self.resolve(code, now)));
            }
        }
    }

    /// See [`Store::create`].
    ///
    /// # Errors
    ///
    /// `Overloaded` if there are 2^32 links or 2^31 owners.
    pub fn create_now(&self, new: &NewLink<'_>, now: Time) -> Result<Created> {
        let owner = self.owners.number(new.owner).ok_or_else(|| full(BACKEND))?;
        let Some(request) = new.request else {
            return self.create_for(owner, new, now);
        };

        self.requests
            .lock()
            .answer(owner, request, now, || self.create_for(owner, new, now))
    }

    /// An upper bound for the numbers of links: all are below it, and a few numbers below it have no link.
    #[must_use]
    pub fn numbers(&self) -> u64 {
        self.numbers.end()
    }

    #[inline]
    fn create_for(&self, owner: u32, new: &NewLink<'_>, now: Time) -> Result<Created> {
        if let Some(alias) = &new.alias {
            return self.create_named(owner, alias, new, now);
        }

        if !new.is_shared() {
            let (number, code) = self.issue()?;
            self.put(number, owner, 0, new, now);
            self.owners.add(owner, number, &self.notes);
            return Ok(Created::New(code));
        }

        let url = new.target.as_str();
        let hash = self.hasher.hash_one((owner, url));
        let shared = UrlEntry {
            hash: (hash >> 32) as u32,
            number: 0,
        };

        let mut shard = self.shared[hash as usize % Self::SHARDS].0.lock();
        let entry = shard.entry(
            UrlEntry::spread(shared.hash),
            |other| {
                let place = self.links.get(other.number);
                other.hash == shared.hash && place.is_some_and(|place| is_of(place, owner, url))
            },
            |other| UrlEntry::spread(other.hash),
        );

        if let Entry::Occupied(entry) = &entry {
            let number = entry.get().number;
            // A shared link never expires, so it is live unless it was removed.
            if self.links.get(number).is_some_and(|place| is_live(place, now)) {
                let code = self.numbering.code(number.into());
                return code.map(Created::Same).ok_or_else(|| full(BACKEND));
            }
        }

        let (number, code) = self.issue()?;
        self.put(number, owner, 0, new, now);
        let shared = UrlEntry { number, ..shared };

        match entry {
            Entry::Occupied(mut entry) => *entry.get_mut() = shared,
            Entry::Vacant(entry) => {
                entry.insert(shared);
            }
        }

        drop(shard);
        self.owners.add(owner, number, &self.notes);
        Ok(Created::New(code))
    }

    fn create_named(&self, owner: u32, alias: &Code, new: &NewLink<'_>, now: Time) -> Result<Created> {
        let taken = |number| {
            let place = self.links.get(number);
            let is_same = place.is_some_and(|place| {
                place.owner.load(Relaxed) & OWNER == owner
                    && self.url(number, place) == Some(new.target.as_str())
                    && place.expires.load(Relaxed) == 0
                    && new.expires.is_none()
            });

            if is_same {
                Created::Same(*alias)
            } else {
                Created::AliasTaken
            }
        };

        if let Some(number) = self.names.find(alias) {
            return Ok(taken(number));
        }

        // The alias may be the code of a number that was assigned or skipped before.
        let number = self.numbering.number(alias);
        let is_used = || number.is_some_and(|number| number < self.numbers.end());
        if is_used() {
            return Ok(Created::AliasTaken);
        }

        let (number, _) = self.issue()?;
        self.put(number, owner, NAMED, new, now);

        match self.names.claim(alias, number, is_used) {
            Ok(()) => {
                self.owners.add(owner, number, &self.notes);
                Ok(Created::New(*alias))
            }
            Err(winner) => Ok(winner.map_or(Created::AliasTaken, taken)),
        }
    }

    /// Takes an unused number whose code is neither an alias nor offensive; returns both.
    #[inline]
    fn issue(&self) -> Result<(u32, Code)> {
        loop {
            let number = self.numbers.take();
            let code = self.numbering.code(number).ok_or_else(|| full(BACKEND))?;
            let number = u32::try_from(number).map_err(|_| full(BACKEND))?;
            if !is_barred(&code) && !self.names.has(&code) {
                return Ok((number, code));
            }
        }
    }

    /// Stores a link under a new number, whose code has not been returned to any caller yet.
    #[inline]
    fn put(&self, number: u32, owner: u32, kind: u32, new: &NewLink<'_>, now: Time) {
        let place = self.links.make(number);
        let note = self.notes.make(number);
        note.created.store(to_u32(seconds(now)), Relaxed);
        place.owner.store(owner | kind, Relaxed);

        let expires = new
            .expires
            .map_or(0, |expires| to_u32(seconds(expires)).max(REMOVED));
        place.expires.store(expires, Relaxed);

        // Set the URL last: a reader that sees it sees the other fields too.
        let _ = place.url.set(new.target.as_str().into());
    }

    /// The number and the slot of the link that `code` leads to.
    #[inline]
    fn place(&self, code: &Code) -> Option<(u32, &LinkTarget)> {
        self.numbering
            .number(code)
            .and_then(|number| self.numbered(number))
            .or_else(|| {
                let number = self.names.find(code)?;
                Some((number, self.links.get(number)?))
            })
    }

    /// The number and the slot of a link that is reachable by the code of its number.
    #[inline]
    fn numbered(&self, number: u64) -> Option<(u32, &LinkTarget)> {
        let number = u32::try_from(number).ok()?;
        let place = self.links.get(number)?;
        is_numbered(place).then_some((number, place))
    }

    /// The current URL of a link.
    #[inline]
    fn url<'a>(&'a self, number: u32, place: &'a LinkTarget) -> Option<&'a str> {
        if place.owner.load(Acquire) & MOVED == 0 {
            place.url.get().map(|url| &**url)
        } else {
            self.moved(number)
        }
    }

    #[cold]
    fn moved(&self, number: u32) -> Option<&str> {
        self.links
            .get(self.changes.target(number)?)?
            .url
            .get()
            .map(|url| &**url)
    }

    fn link(&self, number: u32, place: &LinkTarget, code: Code) -> Option<Arc<Link>> {
        let url = self.url(number, place)?;
        let expires = place.expires.load(Acquire);
        let is_removed = expires == REMOVED;
        let created = self
            .notes
            .get(number)
            .map_or(0, |note| note.created.load(Relaxed));
        let owner = self.owner(place);

        Some(Arc::new(Link {
            code,
            url: if is_removed { "" } else { url }.into(),
            owner: owner.into(),
            created: from_seconds(created.into()),
            expires: (expires > REMOVED).then(|| from_seconds(expires.into())),
            is_removed,
        }))
    }

    fn detailed(&self, number: u32, place: &LinkTarget, code: Code) -> Option<Arc<DetailedLink>> {
        let link = self.link(number, place, code)?;
        let details = if link.is_removed {
            Details::default()
        } else {
            self.changes.details(number)
        };

        Some(Arc::new(DetailedLink { link, details }))
    }

    fn owner(&self, place: &LinkTarget) -> &str {
        self.owners.name(place.owner.load(Relaxed) & OWNER)
    }

    /// The links of an owner, the newest first, with their numbers.
    fn owned(&self, owner: &str, after: Option<&Code>) -> impl Iterator<Item = (u32, &LinkTarget)> {
        let owner = self.owners.find(owner);
        let before = |number| self.notes.get(number).map_or(0, |note| note.before.load(Acquire));

        let mut next = match (owner, after) {
            (None, _) => 0,
            (Some(owner), None) => self.owners.newest(owner),
            (Some(owner), Some(code)) => match self.place(code) {
                Some((number, place)) if place.owner.load(Relaxed) & OWNER == owner => before(number),
                _ => 0,
            },
        };

        std::iter::from_fn(move || {
            let number = next.checked_sub(1)?;
            next = before(number);
            Some((number, self.links.get(number)))
        })
        .filter_map(|(number, place)| Some((number, place?)))
        .filter(|(_, place)| place.expires.load(Acquire) != REMOVED)
    }

    /// Stores a URL under a number of its own, which no code leads to.
    fn keep(&self, url: &str) -> Result<u32> {
        let number = u32::try_from(self.numbers.take()).map_err(|_| full(BACKEND))?;
        let place = self.links.make(number);
        place.owner.store(NAMED, Relaxed);
        let _ = place.url.set(url.into());
        Ok(number)
    }

    fn code(&self, number: u32, place: &LinkTarget) -> Option<Code> {
        if place.owner.load(Relaxed) & NAMED == 0 {
            self.numbering.code(number.into())
        } else {
            self.names.of(number)
        }
    }

    fn check_open(&self, op: &'static str) -> Result<()> {
        if self.is_closed.load(Relaxed) {
            return Err(Error::new(ErrorKind::Closed, BACKEND, op, "the store was closed"));
        }
        Ok(())
    }
}

/// Whether the slot has a link that is reachable by the code of its number.
#[inline]
fn is_numbered(place: &LinkTarget) -> bool {
    place.url.get().is_some() && place.owner.load(Relaxed) & NAMED == 0
}

#[inline]
fn live(place: &LinkTarget, now: Time) -> Option<&str> {
    let url = place.url.get()?;
    is_live(place, now).then_some(url)
}

#[inline]
fn is_live(place: &LinkTarget, now: Time) -> bool {
    let expires = place.expires.load(Acquire);
    expires == 0 || seconds(now) < u64::from(expires)
}

#[inline]
fn is_of(place: &LinkTarget, owner: u32, url: &str) -> bool {
    place.url.get().is_some_and(|other| **other == *url) && place.owner.load(Relaxed) == owner
}

/// Converts seconds to their stored form, which reaches to the year 2106.
fn to_u32(seconds: u64) -> u32 {
    u32::try_from(seconds).unwrap_or(u32::MAX)
}

impl CreateRequests {
    fn answer(
        &mut self,
        owner: u32,
        request: Request<'_>,
        now: Time,
        create: impl FnOnce() -> Result<Created>,
    ) -> Result<Created> {
        let now = seconds(now);
        let key = (owner, request.key.into());

        let is_known = |at: u64| now < at.saturating_add(Request::KEPT);
        if let Some(&(digest, created, _)) = self.known.get(&key).filter(|(_, _, at)| is_known(*at)) {
            return Ok(if digest == request.digest {
                created
            } else {
                Created::RequestDiffers
            });
        }

        if self.known.len() >= self.room {
            self.known.retain(|_, (_, _, at)| is_known(*at));
            self.room = 2 * self.known.len() + 1_024;
        }

        let created = create()?;
        if created.code().is_some() {
            self.known.insert(key, (request.digest, created, now));
        }
        Ok(created)
    }
}

impl Store for Memory {
    fn capability(&self) -> Capability {
        Capability::new(BACKEND)
    }

    async fn create(&self, new: &NewLink<'_>, now: Time) -> Result<Created> {
        self.check_open("create")?;
        self.create_now(new, now)
    }

    async fn find(&self, code: &Code) -> Result<Option<Arc<Link>>> {
        self.check_open("find")?;
        Ok(self
            .place(code)
            .and_then(|(number, place)| self.link(number, place, *code)))
    }

    async fn remove(&self, code: &Code, owner: &str) -> Result<bool> {
        self.check_open("remove")?;
        let Some((_, place)) = self.place(code) else {
            return Ok(false);
        };

        let removed = self.owner(place) == owner && place.expires.swap(REMOVED, Release) != REMOVED;
        if removed {
            self.tally.lock().forget(code);
        }
        Ok(removed)
    }

    async fn list(&self, owner: &str, after: Option<&Code>, most: usize) -> Result<Vec<Arc<Link>>> {
        self.check_open("list")?;
        let links = self.owned(owner, after);
        Ok(links
            .filter_map(|(number, place)| self.link(number, place, self.code(number, place)?))
            .take(most)
            .collect())
    }

    async fn find_detailed(&self, code: &Code) -> Result<Option<Arc<DetailedLink>>> {
        self.check_open("find")?;
        Ok(self
            .place(code)
            .and_then(|(number, place)| self.detailed(number, place, *code)))
    }

    async fn change(&self, code: &Code, owner: &str, change: &Change<'_>) -> Result<bool> {
        self.check_open("change")?;
        let Some((number, place)) = self.place(code).filter(|(_, place)| self.owner(place) == owner) else {
            return Ok(false);
        };

        let url = change
            .target
            .map(Target::as_str)
            .filter(|url| self.url(number, place) != Some(url));
        let target = url.map(|url| self.keep(url)).transpose()?;
        let is_changed = self
            .changes
            .change(number, change, target, || place.expires.load(Acquire) != REMOVED);

        if is_changed && target.is_some() {
            place.owner.fetch_or(MOVED, Release);
        }
        Ok(is_changed)
    }

    async fn free(&self, alias: &Code, owner: &str) -> Result<bool> {
        self.check_open("free")?;
        let Some(number) = self.names.find(alias) else {
            return Ok(false);
        };

        let is_removed = self
            .links
            .get(number)
            .is_some_and(|place| self.owner(place) == owner && place.expires.load(Acquire) == REMOVED);

        if is_removed {
            // Clicks may have arrived after the link was removed.
            self.tally.lock().forget(alias);
        }
        Ok(is_removed && self.names.release(alias, number))
    }

    async fn search(
        &self,
        owner: &str,
        text: &str,
        after: Option<&Code>,
        most: usize,
    ) -> Result<Vec<Arc<DetailedLink>>> {
        self.check_open("search")?;
        let pattern = Pattern::new(text);
        let fits_code = pattern.fits_code();

        let found = self.owned(owner, after).filter_map(|(number, place)| {
            let url = self.url(number, place)?;
            let is_found = self.changes.with_title(number, |title| pattern.is_in(url, title));
            if !is_found && !fits_code {
                return None;
            }

            let code = self
                .code(number, place)
                .filter(|code| is_found || pattern.is_in_code(code))?;
            self.detailed(number, place, code)
        });

        Ok(found.take(most).collect())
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
        self.tally.lock().add(batch);
        Ok(())
    }

    async fn clicks(&self, code: &Code, hour: u32) -> Result<Vec<Clicks>> {
        self.check_open("clicks")?;
        Ok(self.tally.lock().clicks(code, hour))
    }

    async fn totals(&self) -> Result<ClickTotals> {
        self.check_open("totals")?;
        Ok(self.tally.lock().totals())
    }
}
