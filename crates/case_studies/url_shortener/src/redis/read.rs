//! Reads links from Redis: one by its code, or those of an owner page by page.
//!
//! Each link is a hash, and has a *number* that grows in the order of creation. The list of an owner is a
//! sorted set of codes, scored by these numbers.

use std::{collections::BTreeMap, sync::Arc};

use ::redis::{Cmd, Value, cmd};
use backends::{Error, Result};
use clock::Time;

use super::{client::Client, keys::field};
use crate::{Code, DetailedLink, Details, Link, system::from_seconds};

/// A link as it is stored.
pub(super) struct StoredLink {
    pub(super) link: Arc<Link>,
    pub(super) details: Details,
    pub(super) number: u64,
    /// Whether the code was made of a [spare number](crate::rewind).
    pub(super) has_spare_code: bool,
}

impl From<StoredLink> for DetailedLink {
    fn from(StoredLink { link, details, .. }: StoredLink) -> Self {
        Self { link, details }
    }
}

/// A position in the list of an owner: the upper bound of the scores that are still to be read.
pub(super) struct Cursor(String);

impl Cursor {
    pub(super) fn newest() -> Self {
        Self("+inf".to_owned())
    }

    fn below(number: u64) -> Self {
        // In a range of Redis, `(` makes the bound exclusive.
        Self(format!("({number}"))
    }
}

impl Client {
    pub(super) async fn find(&self, op: &'static str, code: &Code) -> Result<Option<StoredLink>> {
        let fields = self.read(op, cmd("HGETALL").arg(self.keys.link(code))).await?;
        self.parse_link(*code, fields)
    }

    /// The link of a code, if it belongs to `owner`; it may have been removed.
    pub(super) async fn find_owned(
        &self,
        op: &'static str,
        code: &Code,
        owner: &str,
    ) -> Result<Option<StoredLink>> {
        let found = self.find(op, code).await?;
        Ok(found.filter(|stored| *stored.link.owner == *owner))
    }

    /// The position at which a list continues: at the next link that is older than `after`, or else at the
    /// newest one. `None` if there is no link `after`.
    pub(super) async fn cursor(&self, after: Option<&Code>) -> Result<Option<Cursor>> {
        let Some(after) = after else {
            return Ok(Some(Cursor::newest()));
        };

        let number: Option<u64> = self
            .read("list", cmd("HGET").arg(self.keys.link(after)).arg(field::NUMBER))
            .await?;
        Ok(number.map(Cursor::below))
    }

    /// The next links of an owner, without removed ones; `None` at the end of the list. A page has up to
    /// `limit` links, and may be empty before the end.
    pub(super) async fn next_page(
        &self,
        owner: &str,
        cursor: &mut Cursor,
        limit: usize,
    ) -> Result<Option<Vec<DetailedLink>>> {
        let Some(entries) = self.next_entries(owner, cursor, limit).await? else {
            return Ok(None);
        };

        // An entry may be stale, since a link and its entry are not written in one step.
        let current = entries
            .into_iter()
            .filter(|stored| !stored.link.is_removed && *stored.link.owner == *owner);
        Ok(Some(current.map(DetailedLink::from).collect()))
    }

    /// The links that the next `limit` entries in the list of an owner name; `None` at the end of the list.
    pub(super) async fn next_entries(
        &self,
        owner: &str,
        cursor: &mut Cursor,
        limit: usize,
    ) -> Result<Option<Vec<StoredLink>>> {
        let mut range = cmd("ZREVRANGEBYSCORE");
        range.arg(self.keys.owner_list(owner)).arg(&cursor.0).arg("-inf");
        range.arg("WITHSCORES").arg("LIMIT").arg(0).arg(limit);

        let entries: Vec<(String, u64)> = self.read("list", &mut range).await?;
        let Some((_, last_number)) = entries.last() else {
            return Ok(None);
        };
        *cursor = Cursor::below(*last_number);

        let codes: Vec<Code> = entries.iter().filter_map(|(code, _)| Code::new(code)).collect();
        let links = self.find_many(&codes).await?;
        Ok(Some(links.into_iter().flatten().collect()))
    }

    /// The link of each code, in one round trip.
    pub(super) async fn find_many(&self, codes: &[Code]) -> Result<Vec<Option<StoredLink>>> {
        let commands: Vec<Cmd> = codes
            .iter()
            .map(|code| cmd("HGETALL").arg(self.keys.link(code)).take())
            .collect();
        let replies = self
            .send_all("find", &commands)
            .await
            .map_err(Error::mark_idempotent)?;

        let replies = codes.iter().zip(replies);
        replies
            .map(|(code, fields)| self.parse_link(*code, fields))
            .collect()
    }

    /// The owners that have a list. No key names them all, so this scans the server.
    pub(super) async fn owners(&self) -> Result<Vec<Box<str>>> {
        self.check_open("owners")?;
        let prefix = self.keys.owner_list("");
        let mut scan = self.redis.scan(prefix.as_bytes()).await?;

        let mut owners = Vec::new();
        while let Some(keys) = scan.next().await? {
            let names = keys
                .iter()
                .filter_map(|key| str::from_utf8(key).ok()?.strip_prefix(&prefix));
            owners.extend(names.map(Box::from));
        }
        Ok(owners)
    }

    /// Parses the fields of a link, as `HGETALL` returns them; `None` if there are none.
    pub(super) fn parse_link(&self, code: Code, reply: Value) -> Result<Option<StoredLink>> {
        let mut fields: BTreeMap<String, String> = self.decode("find", reply)?;
        if fields.is_empty() {
            return Ok(None);
        }

        let link = Link {
            code,
            url: fields.remove(field::URL).unwrap_or_default().into(),
            owner: fields.remove(field::OWNER).unwrap_or_default().into(),
            // A missing time becomes "", which `parse_time` reports as a bad reply.
            created: self.parse_time(fields.get(field::CREATED).map_or("", String::as_str))?,
            expires: fields
                .get(field::EXPIRES)
                .map(|text| self.parse_time(text))
                .transpose()?,
            is_removed: fields.contains_key(field::REMOVED),
        };
        let details = Details {
            title: fields.remove(field::TITLE).unwrap_or_default().into(),
            passes_query: fields.get(field::PASSES_QUERY).is_some_and(|value| value == "1"),
        };
        let number = fields.get(field::NUMBER).and_then(|number| number.parse().ok());

        Ok(Some(StoredLink {
            link: Arc::new(link),
            details,
            number: number.ok_or_else(|| self.bad_reply("find"))?,
            has_spare_code: fields.contains_key(field::SPARE_CODE),
        }))
    }

    fn parse_time(&self, seconds: &str) -> Result<Time> {
        seconds
            .parse()
            .map(from_seconds)
            .map_err(|_| self.bad_reply("find"))
    }
}
