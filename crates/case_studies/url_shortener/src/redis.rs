//! Links on Redis and Valkey, single and cluster. Feature `redis`.
//!
//! The keys of a store named `short`:
//!
//! | key | holds |
//! |---|---|
//! | `{short}:links1` | a hash: the key that scatters codes, and the next number |
//! | `short:links1:l:CODE` | a hash: a link with its owner, URL, creation time, expiry, number, title, and whether it passes on queries |
//! | `short:links1:u:3:annURL` | the code that the owner `ann` (3 bytes) has for a URL, and its number |
//! | `short:links1:o:ann` | a sorted set: the codes of the owner by number |
//! | `short:links1:q:3:annKEY` | a hash: the answer to the request of the owner with this key |
//! | `{short}:links1:d:CODE`, `:k:CODE:DAY` | a sorted set: the days since 1970 with clicks; a hash for each: its clicks |
//! | `{short}:links1:t`, `:w`, `:b:WRITER` | the totals of clicks, the writers, and the batches of each writer that were added |
//!
//! Links are spread over all nodes of a cluster; clicks are on one node.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use ::redis::{Cmd, FromRedisValue, Value, cmd};
use backends::{
    Error, ErrorKind, Redis, Result,
    redis_1::{Batch as Commands, Reply, Script},
    text::check_name,
};
use clock::Time;

use super::{
    Batch, Capability, Change, ClickStore, ClickTotals, Clicks, Code, Created, DetailedLink, Details, Key,
    Link, NewLink, Numbering, Referrer, Request, Store, Target,
    details::Pattern,
    store::full,
    system::{from_seconds, seconds},
    words::is_barred,
};

/// Stores links on Redis or Valkey, single or cluster, for any number of processes. Clones share the
/// connection.
///
/// Creating a link takes three to five round trips. A process that dies in between may leave a code that was
/// never returned to a caller. Acknowledged writes are as durable as the server makes them: with
/// `appendfsync always` they survive a power cut, and replicas receive them a little later.
#[derive(Clone)]
pub struct RedisStore(Arc<Inner>);

struct Inner {
    redis: Arc<Redis>,
    name: Box<str>,
    numbering: Numbering,
    put: Script,
    change: Script,
    free: Script,
    remove: Script,
    release: Script,
    request: Script,
    clicks: Script,
    is_closed: AtomicBool,
}

/// The most rows that are added in one command, since the server blocks other clients meanwhile.
const ROWS: usize = 1_000;

impl RedisStore {
    /// Opens the links with this name. Codes are scattered by a key that is created with the first link and
    /// stays on the server.
    ///
    /// Not cancel safe, but safe to repeat.
    ///
    /// # Errors
    ///
    /// `Invalid` if the name has characters other than letters, digits, dots, dashes, colons and underscores;
    /// otherwise the errors of the connection.
    pub async fn open(redis: impl Into<Arc<Redis>>, name: &str) -> Result<Self> {
        let redis = redis.into();
        check_name("links", name)
            .map_err(|text| Error::new(ErrorKind::Invalid, redis.backend(), "open", text))?;

        let mut inner = Inner {
            name: name.into(),
            numbering: Numbering::Sequential,
            put: Script::new("create", include_str!("redis/put.lua")),
            change: Script::new("change", include_str!("redis/change.lua")),
            free: Script::new("free", include_str!("redis/free.lua")),
            remove: Script::new("remove", include_str!("redis/remove.lua")),
            release: Script::new("remove", include_str!("redis/release.lua")),
            request: Script::new("create", include_str!("redis/request.lua")),
            clicks: Script::new("add clicks", include_str!("redis/clicks.lua")),
            is_closed: AtomicBool::new(false),
            redis,
        };

        let all = inner.all();
        let new = Key::random().to_bytes();
        let commands = [
            cmd("HSETNX").arg(&all).arg("key").arg(&new[..]).take(),
            cmd("HGET").arg(&all).arg("key").take(),
        ];
        let [_, key] = inner.ask("open", commands).await?;
        let key: Vec<u8> = inner.read("open", key)?;
        let key = key.try_into().map_err(|_| inner.unlike("open"))?;

        inner.numbering = Numbering::Scattered(Key::from_bytes(key));
        Ok(Self(Arc::new(inner)))
    }

    /// Identifies these links among all others, including those with the same name on another server.
    #[must_use]
    pub fn id(&self) -> u32 {
        self.0.numbering.id()
    }
}

impl Inner {
    fn all(&self) -> String {
        format!("{{{}}}:links1", self.name)
    }

    fn link(&self, code: &Code) -> String {
        format!("{}:links1:l:{code}", self.name)
    }

    /// The key for a text of an owner. The length of the owner's name separates the two.
    fn of(&self, kind: char, owner: &str, text: &str) -> String {
        format!("{}:links1:{kind}:{}:{owner}{text}", self.name, owner.len())
    }

    fn owned(&self, owner: &str) -> String {
        format!("{}:links1:o:{owner}", self.name)
    }

    fn days(&self, code: &Code) -> String {
        format!("{{{}}}:links1:d:{code}", self.name)
    }

    fn day(&self, code: &Code, day: u32) -> String {
        format!("{{{}}}:links1:k:{code}:{day}", self.name)
    }

    fn check(&self, op: &'static str) -> Result<()> {
        if self.is_closed.load(Ordering::Relaxed) {
            return Err(Error::new(
                ErrorKind::Closed,
                self.redis.backend(),
                op,
                "the store was closed",
            ));
        }

        Ok(())
    }

    /// Sends commands in one round trip.
    async fn ask<const N: usize>(&self, op: &'static str, commands: [Cmd; N]) -> Result<[Value; N]> {
        let replies = self.ask_all(op, &commands).await?;
        replies.try_into().map_err(|_| self.unlike(op))
    }

    /// Sends one command.
    async fn one<T: FromRedisValue>(&self, op: &'static str, command: &mut Cmd) -> Result<T> {
        let [reply] = self.ask(op, [command.take()]).await?;
        self.read(op, reply)
    }

    /// Sends one read-only command.
    async fn look<T: FromRedisValue>(&self, op: &'static str, command: &mut Cmd) -> Result<T> {
        self.one(op, command).await.map_err(Error::of_read)
    }

    async fn ask_all(&self, op: &'static str, commands: &[Cmd]) -> Result<Vec<Value>> {
        self.check(op)?;
        let mut batch = Commands::with_capacity(commands.len());
        commands.iter().for_each(|command| _ = batch.push(command));

        let replies = self.redis.connection()?.send(op, &batch).await;
        replies
            .into_iter()
            .map(|reply| reply.map(Reply::into_value))
            .collect()
    }

    async fn run(&self, script: &Script, key: String, arguments: &[String]) -> Result<Value> {
        self.check("write")?;
        script.run(&self.redis, &[key], &arguments).await
    }

    fn read<T: FromRedisValue>(&self, op: &'static str, value: Value) -> Result<T> {
        T::from_redis_value(value).map_err(|_| self.unlike(op))
    }

    #[cold]
    fn unlike(&self, op: &'static str) -> Error {
        Error::unlike(self.redis.backend(), op)
    }

    /// The command that takes a number.
    fn increment(&self) -> Cmd {
        cmd("HINCRBY").arg(self.all()).arg("next").arg(1).take()
    }

    async fn next(&self) -> Result<u64> {
        self.one("create", &mut self.increment()).await
    }

    /// A link and its number.
    async fn find(&self, op: &'static str, code: &Code) -> Result<Option<(DetailedLink, u64)>> {
        let [link] = self
            .ask(op, [cmd("HGETALL").arg(self.link(code)).take()])
            .await
            .map_err(Error::of_read)?;
        self.parse(*code, link)
    }

    /// Returns the earlier answer to a request; if there is none, stores this one.
    async fn request(
        &self,
        owner: &str,
        request: &Request<'_>,
        now: Time,
        answer: Option<Created>,
    ) -> Result<Option<Created>> {
        let mut arguments = vec![seconds(now).to_string(), Request::KEPT.to_string()];
        if let Some(answer) = answer
            && let Some(code) = answer.code()
        {
            let is_new = u8::from(matches!(answer, Created::New(_)));
            arguments.extend([request.digest.to_string(), code.to_string(), is_new.to_string()]);
        }

        let found = self
            .run(&self.request, self.of('q', owner, request.key), &arguments)
            .await?;

        let found: Vec<String> = self.read("create", found)?;
        let [digest, code, is_new] = &found[..] else {
            return Ok(None);
        };

        let code = Code::new(code).ok_or_else(|| self.unlike("create"))?;
        Ok(Some(match (*digest == request.digest.to_string(), &is_new[..]) {
            (false, _) => Created::RequestDiffers,
            (true, "1") => Created::New(code),
            (true, _) => Created::Same(code),
        }))
    }

    /// Creates a link under the first number, starting with `number`, whose code is neither taken nor
    /// offensive.
    async fn put(&self, new: &NewLink<'_>, now: Time, mut number: u64) -> Result<(Created, u64)> {
        loop {
            let code = match new.alias {
                Some(alias) => alias,
                None => self
                    .numbering
                    .code(number)
                    .ok_or_else(|| full(self.redis.backend()))?,
            };

            if new.alias.is_some() || !is_barred(&code) {
                let arguments = [
                    new.owner.to_owned(),
                    new.target.as_str().to_owned(),
                    seconds(now).to_string(),
                    new.expires
                        .map(|expires| seconds(expires).to_string())
                        .unwrap_or_default(),
                    number.to_string(),
                ];

                let found = self.run(&self.put, self.link(&code), &arguments).await?;
                let Some((found, other)) = self.parse(code, found)? else {
                    return Ok((Created::New(code), number));
                };

                if new.alias.is_some() {
                    let is_same = new.is_made(&found.link, now);
                    return Ok((
                        if is_same {
                            Created::Same(code)
                        } else {
                            Created::AliasTaken
                        },
                        other,
                    ));
                }
            }

            number = self.next().await?;
        }
    }

    async fn create(&self, new: &NewLink<'_>, now: Time) -> Result<(Created, u64)> {
        if !new.is_shared() {
            return self.put(new, now, self.next().await?).await;
        }

        let claim = self.of('u', new.owner, new.target.as_str());
        // Unused numbers are fine.
        let [number, claimed] = self
            .ask("create", [self.increment(), cmd("GET").arg(&claim).take()])
            .await?;

        if let Some(same) = self.claimed(claimed)? {
            return Ok(same);
        }

        let (created, number) = self.put(new, now, self.read("create", number)?).await?;
        let Created::New(code) = created else {
            return Ok((created, number));
        };

        let commands = [
            cmd("SETNX").arg(&claim).arg(format!("{code} {number}")).take(),
            cmd("GET").arg(&claim).take(),
        ];

        let [is_first, claimed] = self.ask("create", commands).await?;
        if self.read("create", is_first)? {
            return Ok((created, number));
        }

        // Another request claimed the URL first.
        self.undo(&code).await;
        self.claimed(claimed)?.ok_or_else(|| self.unlike("create"))
    }

    /// Deletes a link whose code was not returned to any caller. If that fails, the link works, but its code
    /// remains unknown.
    async fn undo(&self, code: &Code) {
        let _ = self.ask("create", [cmd("DEL").arg(self.link(code)).take()]).await;
    }

    /// Lists a link among those of its owner.
    async fn show(&self, owner: &str, code: &Code, number: u64) -> Result<()> {
        let add = cmd("ZADD")
            .arg(self.owned(owner))
            .arg("NX")
            .arg(number)
            .arg(code.as_str())
            .take();
        self.ask("create", [add]).await.map(drop)
    }

    /// Lists the link from the answer to a request: the process that created it may have died before it did
    /// so.
    async fn show_again(&self, owner: &str, answer: Created) -> Result<Created> {
        let Some(code) = answer.code() else {
            return Ok(answer);
        };

        if let Some((found, number)) = self.find("create", &code).await?
            && !found.link.is_removed
            && *found.link.owner == *owner
        {
            self.show(owner, &code, number).await?;
        }

        Ok(answer)
    }

    /// Parses the code that an owner has for a URL, and its number.
    fn claimed(&self, value: Value) -> Result<Option<(Created, u64)>> {
        let Some(text) = self.read::<Option<String>>("create", value)? else {
            return Ok(None);
        };

        let same = text
            .split_once(' ')
            .and_then(|(code, number)| Some((Created::Same(Code::new(code)?), number.parse().ok()?)));
        same.map(Some).ok_or_else(|| self.unlike("create"))
    }

    /// Parses a link and its number.
    fn parse(&self, code: Code, value: Value) -> Result<Option<(DetailedLink, u64)>> {
        let mut fields: BTreeMap<String, String> = self.read("find", value)?;
        if fields.is_empty() {
            return Ok(None);
        }

        let mut text = |name: &str| fields.remove(name);
        let time = |text: String| text.parse().map(from_seconds).map_err(|_| self.unlike("find"));
        let number = text("n")
            .and_then(|number| number.parse().ok())
            .ok_or_else(|| self.unlike("find"))?;
        let details = Details {
            title: text("t").unwrap_or_default().into(),
            passes_query: text("q").is_some_and(|value| value == "1"),
        };

        let link = Link {
            code,
            url: text("u").unwrap_or_default().into(),
            owner: text("o").unwrap_or_default().into(),
            created: time(text("c").unwrap_or_default())?,
            expires: text("e").map(time).transpose()?,
            is_removed: text("r").is_some(),
        };

        Ok(Some((
            DetailedLink {
                link: Arc::new(link),
                details,
            },
            number,
        )))
    }

    async fn links(&self, codes: Vec<Code>) -> Result<Vec<Option<DetailedLink>>> {
        let commands: Vec<Cmd> = codes
            .iter()
            .map(|code| cmd("HGETALL").arg(self.link(code)).take())
            .collect();
        let replies = self.ask_all("find", &commands).await.map_err(Error::of_read)?;
        let links = codes.into_iter().zip(replies);
        links
            .map(|(code, reply)| Ok(self.parse(code, reply)?.map(|(link, _)| link)))
            .collect()
    }

    /// The owner, the URL and the number of a link, and whether it was removed.
    async fn state(&self, op: &'static str, code: &Code) -> Result<Option<(String, String, u64, bool)>> {
        let fields: [Option<String>; 4] = self
            .look(op, cmd("HMGET").arg(self.link(code)).arg(&["o", "u", "n", "r"]))
            .await?;

        let [Some(owner), Some(url), Some(number), removed] = fields else {
            return Ok(None);
        };

        let number = number.parse().map_err(|_| self.unlike(op))?;
        Ok(Some((owner, url, number, removed.is_some())))
    }

    /// Releases the claim of a link to its URL, so that no request for the URL gets the code.
    async fn release(&self, code: &Code, owner: &str, url: &str, number: u64) -> Result<()> {
        self.run(
            &self.release,
            self.of('u', owner, url),
            &[format!("{code} {number}")],
        )
        .await
        .map(drop)
    }

    /// Deletes the clicks on a link.
    async fn forget(&self, code: &Code) -> Result<()> {
        let days = self.clicked(code, 0).await?;
        let clicks = days
            .into_iter()
            .map(|day| cmd("DEL").arg(self.day(code, day)).take());
        let commands: Vec<_> = clicks.chain([cmd("DEL").arg(self.days(code)).take()]).collect();
        self.ask_all("remove", &commands).await.map(drop)
    }

    /// The links of an owner in a page of up to `most`, without removed ones, and the code that the next page
    /// begins behind.
    async fn page(&self, owner: &str, last: &mut String, most: usize) -> Result<Option<Vec<DetailedLink>>> {
        let mut range = cmd("ZREVRANGEBYSCORE");
        range
            .arg(self.owned(owner))
            .arg(&*last)
            .arg("-inf")
            .arg("WITHSCORES")
            .arg("LIMIT")
            .arg(0)
            .arg(most);

        let page: Vec<(String, u64)> = self.look("list", &mut range).await?;
        let Some((_, number)) = page.last() else {
            return Ok(None);
        };

        *last = format!("({number}");
        let codes = page.iter().filter_map(|(code, _)| Code::new(code)).collect();
        let links = self.links(codes).await?.into_iter().flatten();

        Ok(Some(
            links
                .filter(|found| !found.link.is_removed && *found.link.owner == *owner)
                .collect(),
        ))
    }

    /// The score behind which the list of an owner continues; `None` if there is no such link.
    async fn start(&self, after: Option<&Code>) -> Result<Option<String>> {
        let Some(after) = after else {
            return Ok(Some("+inf".to_owned()));
        };

        let number: Option<u64> = self
            .look("list", cmd("HGET").arg(self.link(after)).arg("n"))
            .await?;
        Ok(number.map(|number| format!("({number}")))
    }

    /// The days since 1970, from `first` on, on which a link was clicked.
    async fn clicked(&self, code: &Code, first: u32) -> Result<Vec<u32>> {
        self.look(
            "clicks",
            cmd("ZRANGEBYSCORE").arg(self.days(code)).arg(first).arg("+inf"),
        )
        .await
    }
}

impl Store for RedisStore {
    fn capability(&self) -> Capability {
        Capability::new(self.0.redis.backend()).durable()
    }

    async fn create(&self, new: &NewLink<'_>, now: Time) -> Result<Created> {
        let inner = &*self.0;
        if let Some(request) = &new.request
            && let Some(before) = inner.request(new.owner, request, now, None).await?
        {
            return inner.show_again(new.owner, before).await;
        }

        let (mut created, number) = inner.create(new, now).await?;
        let Some(code) = created.code() else {
            return Ok(created);
        };

        if let Some(request) = &new.request
            && let Some(before) = inner.request(new.owner, request, now, Some(created)).await?
        {
            if before.code() != Some(code) && matches!(created, Created::New(_)) && !new.is_shared() {
                // The same request was answered elsewhere first.
                inner.undo(&code).await;
                return inner.show_again(new.owner, before).await;
            }
            created = before;
        }

        // This applies to an existing link too: the process that created it may have died before it listed
        // it.
        inner.show(new.owner, &code, number).await?;
        Ok(created)
    }

    async fn find(&self, code: &Code) -> Result<Option<Arc<Link>>> {
        Ok(self.0.find("find", code).await?.map(|(found, _)| found.link))
    }

    async fn find_detailed(&self, code: &Code) -> Result<Option<Arc<DetailedLink>>> {
        Ok(self.0.find("find", code).await?.map(|(found, _)| Arc::new(found)))
    }

    async fn change(&self, code: &Code, owner: &str, change: &Change<'_>) -> Result<bool> {
        let inner = &*self.0;
        let Some((found, url, number, false)) = inner.state("change", code).await? else {
            return Ok(false);
        };

        if found != owner {
            return Ok(false);
        }

        let target = change.target.map(Target::as_str).filter(|target| *target != url);
        if target.is_some() {
            inner.release(code, owner, &url, number).await?;
        }

        let passes_query = change.passes_query.map(|passes| if passes { "1" } else { "0" });
        let fields = [("u", target), ("t", change.title), ("q", passes_query)];
        let fields = fields
            .into_iter()
            .filter_map(|(name, value)| Some([name.to_owned(), value?.to_owned()]));
        let arguments: Vec<String> = std::iter::once(owner.to_owned())
            .chain(fields.flatten())
            .collect();

        inner.read(
            "change",
            inner.run(&inner.change, inner.link(code), &arguments).await?,
        )
    }

    async fn remove(&self, code: &Code, owner: &str) -> Result<bool> {
        let inner = &*self.0;
        let Some((found, url, number, was_removed)) = inner.state("remove", code).await? else {
            return Ok(false);
        };

        if found != owner {
            return Ok(false);
        }

        let mut is_removed = false;
        if !was_removed {
            // Release the claim first. Otherwise, a request for the URL could get a code that leads nowhere.
            inner.release(code, owner, &url, number).await?;
            let removed = inner
                .run(&inner.remove, inner.link(code), &[owner.to_owned()])
                .await?;
            is_removed = inner.read("remove", removed)?;
        }

        // This applies to a removed link too: the process that removed it may have died before this step.
        inner.forget(code).await?;
        let hide = cmd("ZREM").arg(inner.owned(owner)).arg(code.as_str()).take();
        inner.ask("remove", [hide]).await?;
        Ok(is_removed)
    }

    async fn free(&self, alias: &Code, owner: &str) -> Result<bool> {
        let inner = &*self.0;
        let Some((found, _, number, true)) = inner.state("free", alias).await? else {
            return Ok(false);
        };

        if found != owner || inner.numbering.code(number) == Some(*alias) {
            return Ok(false);
        }

        // The process that removed the link may have died before it did so.
        self.remove(alias, owner).await?;

        inner.read(
            "free",
            inner
                .run(&inner.free, inner.link(alias), &[owner.to_owned()])
                .await?,
        )
    }

    async fn list(&self, owner: &str, after: Option<&Code>, most: usize) -> Result<Vec<Arc<Link>>> {
        let Some(mut last) = self.0.start(after).await? else {
            return Ok(Vec::new());
        };

        loop {
            match self.0.page(owner, &mut last, most).await? {
                None => return Ok(Vec::new()),
                // A page whose links were all removed just now is not the end of the list.
                Some(links) if links.is_empty() => {}
                Some(links) => return Ok(links.into_iter().map(|found| found.link).collect()),
            }
        }
    }

    async fn search(
        &self,
        owner: &str,
        text: &str,
        after: Option<&Code>,
        most: usize,
    ) -> Result<Vec<Arc<DetailedLink>>> {
        let pattern = Pattern::new(text);
        let mut found = Vec::new();
        let Some(mut last) = self.0.start(after).await? else {
            return Ok(found);
        };

        // Few links of a page may match.
        let size = if text.trim().is_empty() {
            most
        } else {
            ROWS.max(most)
        };

        while found.len() < most
            && let Some(page) = self.0.page(owner, &mut last, size).await?
        {
            let left = most - found.len();
            found.extend(
                page.into_iter()
                    .filter(|one| pattern.matches(one))
                    .take(left)
                    .map(Arc::new),
            );
        }

        Ok(found)
    }

    fn identity(&self) -> Option<u32> {
        Some(self.id())
    }

    async fn health(&self) -> Result<()> {
        self.0.check("health")?;
        self.0.redis.health().await
    }

    /// Leaves the connection open for its other users.
    async fn close(&self) -> Result<()> {
        self.0.is_closed.store(true, Ordering::Relaxed);
        Ok(())
    }
}

impl ClickStore for RedisStore {
    async fn add(&self, batch: &Batch) -> Result<()> {
        let inner = &*self.0;
        let all = inner.all();

        let parts = batch.clicks.len().div_ceil(ROWS).max(1);
        for part in 0..parts {
            inner.check("add clicks")?;
            let rows = batch.clicks.iter().skip(part * ROWS).take(ROWS);

            let mut keys = vec![
                format!("{all}:b:{}", batch.writer),
                format!("{all}:t"),
                format!("{all}:w"),
            ];

            let mut arguments = vec![
                batch.writer.to_string(),
                batch.number.to_string(),
                part.to_string(),
                u8::from(part + 1 == parts).to_string(),
                u8::from(batch.is_last).to_string(),
                Batch::REMEMBERED.to_string(),
                Referrer::MOST.to_string(),
                batch.offered.to_string(),
                batch.counted().to_string(),
                batch.dropped.to_string(),
            ];

            for (click, count) in rows {
                let day = click.hour / 24;
                keys.extend([inner.days(&click.code), inner.day(&click.code, day)]);
                let referrer = click.referrer.as_str().to_owned();

                arguments.extend([
                    day.to_string(),
                    click.hour.to_string(),
                    referrer,
                    count.to_string(),
                ]);
            }

            inner.clicks.run(&inner.redis, &keys, &arguments).await?;
        }

        Ok(())
    }

    async fn clicks(&self, code: &Code, hour: u32) -> Result<Vec<Clicks>> {
        let inner = &*self.0;
        let days = inner.clicked(code, hour / 24).await?;
        let commands: Vec<Cmd> = days
            .into_iter()
            .map(|day| cmd("HGETALL").arg(inner.day(code, day)).take())
            .collect();

        let mut clicks = Vec::new();
        for day in inner.ask_all("clicks", &commands).await.map_err(Error::of_read)? {
            let fields: BTreeMap<String, u64> = inner.read("clicks", day)?;
            clicks.extend(fields.into_iter().filter_map(|(field, clicks)| {
                let (hour, referrer) = field.split_once(' ')?;
                let referrer = Referrer::from_stored(referrer.to_owned());

                Some(Clicks {
                    hour: hour.parse().ok()?,
                    referrer,
                    clicks,
                })
            }));
        }

        clicks.retain(|clicks| clicks.hour >= hour);
        clicks.sort_unstable();
        Ok(clicks)
    }

    async fn totals(&self) -> Result<ClickTotals> {
        let all = self.0.all();
        let names = ["offered", "counted", "dropped"];
        let commands = [
            cmd("HMGET").arg(format!("{all}:t")).arg(&names).take(),
            cmd("SCARD").arg(format!("{all}:w")).take(),
        ];
        let [totals, writers] = self.0.ask("totals", commands).await.map_err(Error::of_read)?;
        let [offered, counted, dropped] = self
            .0
            .read::<[Option<u64>; 3]>("totals", totals)?
            .map(Option::unwrap_or_default);

        let open_writers = self.0.read("totals", writers)?;
        Ok(ClickTotals {
            offered,
            counted,
            dropped,
            waiting: 0,
            open_writers,
        })
    }
}

backends::impl_debug!(RedisStore {
    redis: 0.redis,
    name: 0.name
});
