//! Creates links on Redis.
//!
//! The keys of a link may be on different nodes of a cluster, so it is created in steps:
//!
//! 1. Take a number, and store the link under its alias, the code of that number, or a [spare](crate::rewind) code.
//! 2. For a *shared* link, which the owner has once for a URL, *claim* the URL. The loser of a race deletes
//!    its link, and returns that of the winner.
//! 3. For a request with an idempotency key, store the response. Again, the first one wins.
//! 4. Add the link to the list of its owner.
//!
//! A process may die between any two steps. A request that finds an existing link therefore repeats step 4.

use std::sync::atomic::Ordering;

use ::redis::{Cmd, Value, cmd};
use backends::Result;
use clock::Time;

use super::{client::Client, keys::field, read::StoredLink};
use crate::{
    Code, Created, IdempotencyKey,
    backend::{ImportedLink, NewLink},
    concurrent::run_all,
    rewind::{is_ahead, lowest_number},
    system::seconds,
    words::is_barred,
};

/// Further fields in the hash of a new link, each as its name and its value.
type Fields<'a> = &'a [(&'a str, &'a str)];

impl Client {
    pub(super) async fn create(&self, new: &NewLink<'_>, now: Time) -> Result<Created> {
        if let Some(request) = &new.request
            && let Some(earlier) = self.read_response(new.owner, request, now).await?
        {
            return self.replay(new.owner, earlier).await;
        }

        let (mut created, number) = if new.is_shared() {
            self.put_shared(new, now).await?
        } else {
            self.put(new, &[], now, self.take_number().await?).await?
        };
        // An outcome without a code is a refusal, such as an alias that is taken.
        let Some(code) = created.code() else {
            return Ok(created);
        };

        if let Some(request) = &new.request
            && let Some(earlier) = self
                .get_or_store_response(new.owner, request, now, Some(created))
                .await?
        {
            let made_separate_link = matches!(created, Created::New(_)) && !new.is_shared();
            if made_separate_link && earlier.code() != Some(code) {
                // Another process has completed the same request first.
                self.delete_unused(&code).await;
                return self.replay(new.owner, earlier).await;
            }
            // The link is shared or existed before, so none has to be deleted. The earlier response applies.
            created = earlier;
        }

        self.add_to_list(new.owner, &code, number).await?;
        Ok(created)
    }

    /// Lists are sorted by number. So once each link has its number, the server may store them in any order.
    pub(super) async fn import(&self, links: &[ImportedLink<'_>]) -> Result<Vec<Created>> {
        if links.is_empty() {
            return Ok(Vec::new());
        }

        let count = links.len() as u64;
        let last = self.take_numbers("import", count).await?;
        let numbered = links.iter().zip(last.saturating_sub(count - 1)..=last);
        run_all(
            numbered
                .map(|(link, number)| self.import_link(link, number))
                .collect(),
        )
        .await
    }

    async fn import_link(&self, link: &ImportedLink<'_>, number: u64) -> Result<Created> {
        let new = &link.as_new();
        let title = (!link.title.is_empty()).then_some((field::TITLE, link.title));
        let passes_query = link.passes_query.then_some((field::PASSES_QUERY, "1"));
        let details: Vec<_> = title.into_iter().chain(passes_query).collect();

        let (created, number) = if new.is_shared() {
            let claim_key = self.keys.claim(new.owner, new.target.as_str());
            match self.parse_claim(self.read("import", cmd("GET").arg(&claim_key)).await?)? {
                Some(existing) => existing,
                None => {
                    self.put_and_claim(new, &details, link.created, number, &claim_key)
                        .await?
                }
            }
        } else {
            self.put(new, &details, link.created, number).await?
        };

        if let Some(code) = created.code() {
            self.add_to_list(link.owner, &code, number).await?;
        } else if let Some(alias) = link.alias {
            // A link that expires never counts as the same one, but an interrupted import may have created it.
            self.ensure_listed(link.owner, &alias).await?;
        }
        Ok(created)
    }

    /// Stores a link under its alias or a new code. Returns the outcome, and the number of the link.
    async fn put(
        &self,
        new: &NewLink<'_>,
        fields: Fields<'_>,
        now: Time,
        number: u64,
    ) -> Result<(Created, u64)> {
        let Some(alias) = new.alias else {
            let code = self.put_under_new_code(new, fields, now, number).await?;
            return Ok((Created::New(code), number));
        };

        Ok(
            match self.insert_if_absent(alias, number, new, fields, now).await? {
                None => (Created::New(alias), number),
                // The request is a repetition.
                Some(existing) if new.is_satisfied_by(&existing.link, now) => {
                    (Created::Same(alias), existing.number)
                }
                Some(existing) => (Created::AliasTaken, existing.number),
            },
        )
    }

    /// Stores a link under the code of `number`, or under a spare one if that is ahead of the clock, offensive or taken.
    async fn put_under_new_code(
        &self,
        new: &NewLink<'_>,
        fields: Fields<'_>,
        now: Time,
        number: u64,
    ) -> Result<Code> {
        if !is_ahead(number)
            && let Some(code) = self.numbering.code(number).filter(|code| !is_barred(code))
            && self
                .insert_if_absent(code, number, new, fields, now)
                .await?
                .is_none()
        {
            return Ok(code);
        }

        let fields = [fields, &[(field::SPARE_CODE, "1")]].concat();
        loop {
            let (_, code) = self.spare_numbers.take(self.numbering);
            if self
                .insert_if_absent(code, number, new, &fields, now)
                .await?
                .is_none()
            {
                return Ok(code);
            }
            self.spare_numbers.move_elsewhere();
        }
    }

    /// Stores a link under `code`. If that code has a link already, stores nothing and returns that link.
    async fn insert_if_absent(
        &self,
        code: Code,
        number: u64,
        new: &NewLink<'_>,
        fields: Fields<'_>,
        now: Time,
    ) -> Result<Option<StoredLink>> {
        // The script stores the link in a hash, or replies with the fields of the existing one. An empty
        // expiry means none.
        let expires = match new.expires {
            Some(time) => seconds(time).to_string(),
            None => String::new(),
        };
        let mut arguments = vec![
            new.owner.to_owned(),
            new.target.as_str().to_owned(),
            seconds(now).to_string(),
            expires,
            number.to_string(),
        ];
        for (name, value) in fields {
            arguments.extend([*name, *value].map(str::to_owned));
        }

        let reply = self
            .run_script("create", &self.scripts.put, self.keys.link(&code), &arguments)
            .await?;
        self.parse_link(code, reply)
    }

    /// Returns the shared link of an owner and URL with its number, and creates it if necessary.
    async fn put_shared(&self, new: &NewLink<'_>, now: Time) -> Result<(Created, u64)> {
        let claim_key = self.keys.claim(new.owner, new.target.as_str());

        // Taking the number at once saves a round trip, and unused numbers are fine.
        let previous = self.last_number.load(Ordering::Relaxed);
        let commands = [
            self.take_numbers_command(1, previous),
            cmd("GET").arg(&claim_key).take(),
        ];
        let [number, claim] = self.send("create", commands).await?;
        let number = self.accept_numbers("create", 1, previous, number).await?;

        match self.parse_claim(claim)? {
            Some(existing) => Ok(existing),
            None => self.put_and_claim(new, &[], now, number, &claim_key).await,
        }
    }

    /// Stores a shared link like [`put`](Self::put), and claims its URL. Returns the link that has the claim.
    async fn put_and_claim(
        &self,
        new: &NewLink<'_>,
        fields: Fields<'_>,
        now: Time,
        number: u64,
        claim_key: &str,
    ) -> Result<(Created, u64)> {
        let (created, number) = self.put(new, fields, now, number).await?;
        let Created::New(code) = created else {
            return Ok((created, number));
        };

        let commands = [
            // Claims the URL. The `GET` reads the winner in the same round trip.
            cmd("SETNX").arg(claim_key).arg(format!("{code} {number}")).take(),
            cmd("GET").arg(claim_key).take(),
        ];
        let [is_first, claim] = self.send("create", commands).await?;
        if self.decode("create", is_first)? {
            return Ok((created, number));
        }

        // Another request claimed the URL first.
        self.delete_unused(&code).await;
        self.parse_claim(claim)?.ok_or_else(|| self.bad_reply("create"))
    }

    async fn take_number(&self) -> Result<u64> {
        self.take_numbers("create", 1).await
    }

    /// Takes `count` consecutive numbers, and returns the last one.
    async fn take_numbers(&self, op: &'static str, count: u64) -> Result<u64> {
        let previous = self.last_number.load(Ordering::Relaxed);
        let [reply] = self
            .send(op, [self.take_numbers_command(count, previous)])
            .await?;
        self.accept_numbers(op, count, previous, reply).await
    }

    /// The command that takes `count` numbers, and replies with the last one. `previous` is the highest number
    /// that this process has taken so far.
    fn take_numbers_command(&self, count: u64, previous: u64) -> Cmd {
        let lowest = lowest_number();

        // Under load the counter is ahead of the clock, and the server is spared the script.
        if previous > lowest {
            return cmd("HINCRBY")
                .arg(self.keys.settings())
                .arg("next")
                .arg(count)
                .take();
        }
        self.take_numbers_above_command(count, lowest)
    }

    fn take_numbers_above_command(&self, count: u64, bound: u64) -> Cmd {
        // The text is sent, since a server may not know the hash, and the command shares its round trip.
        let mut script = cmd("EVAL");
        script
            .arg(include_str!("numbers.lua"))
            .arg(1)
            .arg(self.keys.settings());
        script.arg(count).arg(bound).take()
    }

    /// Returns the number in the `reply` to [`take_numbers_command`](Self::take_numbers_command). If that shows
    /// that a failover has rewound the counter, this takes other numbers instead.
    async fn accept_numbers(&self, op: &'static str, count: u64, previous: u64, reply: Value) -> Result<u64> {
        let mut last: u64 = self.decode(op, reply)?;

        if last.saturating_sub(count) < previous {
            let bound = self.last_number.load(Ordering::Relaxed).max(lowest_number());
            let [reply] = self
                .send(op, [self.take_numbers_above_command(count, bound)])
                .await?;
            last = self.decode(op, reply)?;
        }

        self.last_number.fetch_max(last, Ordering::Relaxed);
        Ok(last)
    }

    /// Parses a claim, `CODE NUMBER`; `None` if the URL is not claimed.
    fn parse_claim(&self, reply: Value) -> Result<Option<(Created, u64)>> {
        let Some(text) = self.decode::<Option<String>>("create", reply)? else {
            return Ok(None);
        };

        // Without a space, both parts are empty and are refused below.
        let (code, number) = text.split_once(' ').unwrap_or_default();
        match (Code::new(code), number.parse()) {
            (Some(code), Ok(number)) => Ok(Some((Created::Same(code), number))),
            _ => Err(self.bad_reply("create")),
        }
    }

    /// The response to an earlier request with the same idempotency key.
    async fn read_response(
        &self,
        owner: &str,
        request: &IdempotencyKey<'_>,
        now: Time,
    ) -> Result<Option<Created>> {
        self.get_or_store_response(owner, request, now, None).await
    }

    /// Returns the earlier response to a request. If there is none, stores `response`, if one is given.
    ///
    /// The *digest* identifies the contents of a request. It shows whether a key was reused for another one.
    async fn get_or_store_response(
        &self,
        owner: &str,
        request: &IdempotencyKey<'_>,
        now: Time,
        response: Option<Created>,
    ) -> Result<Option<Created>> {
        // The script takes the time and the retention, and then the response to store, if there is one.
        let mut arguments = vec![
            seconds(now).to_string(),
            IdempotencyKey::RETENTION_SECS.to_string(),
        ];
        if let Some(response) = response
            && let Some(code) = response.code()
        {
            let is_new = u8::from(matches!(response, Created::New(_)));
            arguments.extend([request.digest.to_string(), code.to_string(), is_new.to_string()]);
        }

        let key = self.keys.response(owner, request.key);
        let earlier: Vec<String> = self
            .run_script("create", &self.scripts.request, key, &arguments)
            .await?;
        // The reply is empty if there is no earlier response.
        let [digest, code, is_new] = &earlier[..] else {
            return Ok(None);
        };

        let code = Code::new(code).ok_or_else(|| self.bad_reply("create"))?;
        let has_same_digest = *digest == request.digest.to_string();
        let was_new = is_new == "1";
        Ok(Some(Created::replayed(code, has_same_digest, was_new)))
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
        match self.find_owned("create", code, owner).await? {
            Some(stored) if !stored.link.is_removed => self.add_to_list(owner, code, stored.number).await,
            _ => Ok(()),
        }
    }

    async fn add_to_list(&self, owner: &str, code: &Code, number: u64) -> Result<()> {
        // The list is sorted by the numbers of the links. `NX` leaves an existing entry unchanged.
        let mut add = cmd("ZADD");
        add.arg(self.keys.owner_list(owner))
            .arg("NX")
            .arg(number)
            .arg(code.as_str());
        self.send("create", [add]).await.map(drop)
    }

    /// Deletes a link whose code was not returned to any caller. If that fails, the link works, but its code
    /// remains unknown.
    async fn delete_unused(&self, code: &Code) {
        let _ = self
            .send("create", [cmd("DEL").arg(self.keys.link(code)).take()])
            .await;
    }
}
