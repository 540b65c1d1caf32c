//! Reads links from ScyllaDB or Cassandra: one by its code, or those of an owner.
//!
//! Each link has a *number* that grows in the order of creation. The list of an owner has an entry for each
//! link, by number. It is spread over *parts*, one partition for each range of numbers.
//! The table `short1_parts` names the parts that exist.
//!
//! The *details* of a link are its title, and whether it passes a query on. They have a table of their own.
//! `statements.details` is `None` if the user may not create that table; no link has details then.

use std::{
    collections::{BTreeSet, HashMap},
    ops::ControlFlow,
    sync::Arc,
};

use ::scylla::{response::PagingState, value::CqlTimestamp};
use backends::{
    __private::cql::{self, cql_error},
    Error, Result,
};

use super::client::{BACKEND, Client, from_timestamp};
use crate::{Code, DetailedLink, Details, Link};

/// The kind, in `short1_parts`, of the partitions of a list.
pub(super) const LIST_PARTS: &str = "owner";
/// The range of link numbers of an owner that share a partition.
const NUMBERS_PER_PART: u64 = 1 << 22;
/// The maximum number of keys in one statement; ScyllaDB accepts no more.
const MAX_KEYS: usize = 100;
/// The maximum number of list entries that one statement reads.
pub(super) const PAGE_SIZE: usize = 1_000;

/// A link as it is stored.
pub(super) struct StoredLink {
    pub(super) link: Link,
    pub(super) number: u64,
}

/// Code, owner, URL, number, creation time, expiry, and whether the link was removed.
type LinkRow = (
    String,
    String,
    String,
    i64,
    CqlTimestamp,
    Option<CqlTimestamp>,
    Option<bool>,
);

impl StoredLink {
    fn parse(op: &'static str, row: LinkRow) -> Result<Self> {
        let (code, owner, url, number, created, expires, is_removed) = row;
        let link = Link {
            code: Code::new(&code).ok_or_else(|| Error::unexpected_reply(BACKEND, op))?,
            url: url.into(),
            owner: owner.into(),
            created: from_timestamp(created),
            expires: expires.map(from_timestamp),
            is_removed: is_removed == Some(true),
        };

        Ok(Self {
            link,
            number: number.cast_unsigned(),
        })
    }
}

/// The part of a list that has the entry of the link with this number.
pub(super) const fn part_of(number: u64) -> i64 {
    (number / NUMBERS_PER_PART).cast_signed()
}

impl Client {
    pub(super) async fn find(&self, code: &Code) -> Result<Option<StoredLink>> {
        let key = (&*self.name, code.as_str());
        let row = self
            .cql
            .row::<LinkRow>("find", &self.statements.select_link, key)
            .await?;
        row.map(|row| StoredLink::parse("find", row)).transpose()
    }

    /// The link of a code, if it belongs to `owner`; it may have been removed.
    pub(super) async fn find_owned(&self, code: &Code, owner: &str) -> Result<Option<StoredLink>> {
        Ok(self
            .find(code)
            .await?
            .filter(|stored| *stored.link.owner == *owner))
    }

    pub(super) async fn find_details(&self, code: &Code) -> Result<Details> {
        let Some(statements) = &self.statements.details else {
            return Ok(Details::default());
        };

        let key = (&*self.name, code.as_str());
        let row = self
            .cql
            .row::<(Option<String>, Option<bool>)>("find", &statements.select, key)
            .await?;
        let (title, passes_query) = row.unwrap_or_default();
        Ok(to_details(title, passes_query))
    }

    /// Adds their details to links.
    pub(super) async fn with_details(&self, links: Vec<StoredLink>) -> Result<Vec<DetailedLink>> {
        // The code, the title, and whether the link passes a query on.
        type DetailsRow = (String, Option<String>, Option<bool>);

        let mut by_code = HashMap::new();
        if let Some(statements) = &self.statements.details {
            for chunk in links.chunks(MAX_KEYS) {
                let codes: Vec<&str> = chunk.iter().map(|stored| stored.link.code.as_str()).collect();
                let rows =
                    self.cql
                        .rows::<DetailsRow>("search", &statements.select_many, (&*self.name, codes));

                for (code, title, passes_query) in rows.await? {
                    by_code.insert(code, to_details(title, passes_query));
                }
            }
        }

        let detailed = links.into_iter().map(|StoredLink { link, .. }| DetailedLink {
            details: by_code.remove(link.code.as_str()).unwrap_or_default(),
            link: Arc::new(link),
        });
        Ok(detailed.collect())
    }

    /// Up to `limit` links of an owner behind the link `after`, the newest first, without removed ones.
    pub(super) async fn list(
        &self,
        owner: &str,
        after: Option<&Code>,
        limit: usize,
    ) -> Result<Vec<StoredLink>> {
        // The numbers that are still to be read are below this one.
        let mut bound = i64::MAX;
        if let Some(after) = after {
            // An unknown code has no position in the list, so nothing follows it.
            let Some(stored) = self.find(after).await? else {
                return Ok(Vec::new());
            };
            bound = stored.number.cast_signed();
        }

        let key = (&*self.name, LIST_PARTS, owner, part_of(bound.cast_unsigned()));
        let parts = self
            .cql
            .rows::<(i64,)>("list", &self.statements.select_parts_up_to, key)
            .await?;

        // The parts come newest first. `resolve_entries` skips outdated entries, so one page may not fill the
        // list. A part is therefore read until the list is full or a page is empty.
        let mut links = Vec::new();
        for (part,) in parts {
            while links.len() < limit {
                let page_size = (limit - links.len()).min(PAGE_SIZE) as i32;
                let key = (&*self.name, owner, part, bound, page_size);
                let entries = self
                    .cql
                    .rows::<(i64, String)>("list", &self.statements.select_list, key)
                    .await?;

                let Some((last_number, _)) = entries.last() else {
                    break;
                };
                bound = *last_number;
                links.extend(self.resolve_entries(owner, &entries).await?);
            }
        }

        Ok(links)
    }

    /// The links of list entries, each a number and a code, in their order. Skips the entries of links that
    /// were removed or reassigned, and of aliases that have another link now.
    async fn resolve_entries(&self, owner: &str, entries: &[(i64, String)]) -> Result<Vec<StoredLink>> {
        let mut by_number = HashMap::new();
        for chunk in entries.chunks(MAX_KEYS) {
            let codes: Vec<&str> = chunk.iter().map(|(_, code)| &**code).collect();
            let rows = self
                .cql
                .rows::<LinkRow>("list", &self.statements.select_links, (&*self.name, codes));

            for row in rows.await? {
                let stored = StoredLink::parse("list", row)?;
                by_number.insert(stored.number.cast_signed(), stored);
            }
        }

        // Links were read by code, and are matched by number. An alias that has another link now has another
        // number, so its old entry finds nothing.
        let in_order = entries.iter().filter_map(|(number, _)| by_number.remove(number));
        Ok(in_order
            .filter(|stored| !stored.link.is_removed && *stored.link.owner == *owner)
            .collect())
    }

    /// The owners that have ever had a list. No partition names them all, so this scans the table of parts.
    pub(super) async fn owners(&self) -> Result<Vec<Box<str>>> {
        let session = self.cql.session()?;
        let key = (&*self.name, LIST_PARTS);

        // The table also has a row for each link that was clicked, which is too much for one request. A page
        // may be empty without being the last one.
        let mut owners = BTreeSet::new();
        let mut next_page = ControlFlow::Continue(PagingState::start());
        while let ControlFlow::Continue(position) = next_page {
            let reply =
                cql::execute_single_page(&session, &self.statements.select_part_keys, key, position).await;
            let (page, paging) = reply.map_err(|error| cql_error("owners", error).mark_idempotent())?;

            let rows = cql::rows::<(String,)>("owners", Ok(page))?;
            owners.extend(rows.into_iter().map(|(owner,)| Box::<str>::from(owner)));
            next_page = paging.into_paging_control_flow();
        }

        Ok(owners.into_iter().collect())
    }
}

fn to_details(title: Option<String>, passes_query: Option<bool>) -> Details {
    Details {
        title: title.unwrap_or_default().into(),
        passes_query: passes_query == Some(true),
    }
}
