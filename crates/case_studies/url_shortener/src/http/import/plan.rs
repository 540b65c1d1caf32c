//! The links that an imported file asks for, checked against each other but not yet against the store.
//!
//! A *name* is the path that a row wants for its short URL. A row may have several names, or none.

use std::{cell::OnceCell, collections::HashSet, hash::BuildHasher, sync::Arc};

use axum::http::StatusCode;
use clock::Time;
use hashbrown::{DefaultHashBuilder, HashTable};
use service::{Problem, PublicUrl};
use table::LineError;

use super::{
    ImportOptions, ImportReport, UsedColumn,
    columns::{OWNER, TARGET, has_cells_after_target, is_own_export, main_title, open_table, usual_width},
    row::{LinkRow, MAX_IMPORTED_CLICKS, RowReader},
};
use crate::{Code, Link, Shortener, target::renormalize};

/// The valid links of a file, each once and in the order of the file, and the report on the other lines.
#[derive(Debug, Default)]
pub(super) struct Plan {
    pub(super) links: Vec<PlannedLink>,
    pub(super) report: ImportReport,
    /// Whether this service has exported the file.
    pub(super) is_own_export: bool,
    /// The indices of `links`, by their [`Identity`].
    by_identity: HashTable<usize>,
    hasher: DefaultHashBuilder,
}

/// One short URL. A row with several names becomes several of these, which share their texts.
#[derive(Clone, Debug)]
pub(super) struct PlannedLink {
    pub(super) line: u64,
    /// `None` for a link that gets a generated code.
    pub(super) name: Option<Code>,
    /// The code under which the store has the link already.
    pub(super) existing: Option<Code>,
    pub(super) owner: Arc<str>,
    /// The URL in the form that links store.
    pub(super) url: Arc<str>,
    pub(super) title: Arc<str>,
    pub(super) created: Option<Time>,
    pub(super) expires: Option<Time>,
    /// Whether a redirect passes the query of the short URL on to the target.
    pub(super) passes_query: bool,
    /// The clicks that the file reports: by people here, and by bots in `bots`.
    pub(super) clicks: u64,
    pub(super) bots: u64,
}

/// What makes two rows the same link.
#[derive(Hash, PartialEq, Eq)]
enum Identity<'a> {
    Named(Code),
    Unnamed {
        owner: &'a str,
        url: &'a str,
        expires: Option<Time>,
    },
}

impl PlannedLink {
    fn identity(&self) -> Identity<'_> {
        match self.name {
            Some(name) => Identity::Named(name),
            None => Identity::Unnamed {
                owner: &self.owner,
                url: &self.url,
                expires: self.expires,
            },
        }
    }
}

impl Plan {
    /// Reads a file. Fails only if it has more links than the options allow. All other errors go into the
    /// report.
    pub(super) fn read(
        shortener: &Shortener,
        public_url: &PublicUrl,
        file: &[u8],
        options: &ImportOptions,
    ) -> Result<Self, Problem> {
        let mut plan = Self::default();
        let mut table = match open_table(file, &options.choice, options.keep_owners) {
            Ok(table) => table,
            Err(error) => {
                plan.report.add_error(error.line(), error.message().to_owned());
                plan.report.refused = true;
                return Ok(plan);
            }
        };

        if let Some(order) = options.date_order {
            table.set_date_order(order);
        }

        plan.is_own_export = is_own_export(&table);
        plan.report.title_lines = table.title_lines() as u64;
        plan.report.set_columns(
            table
                .used()
                .into_iter()
                .map(|(column, holds)| UsedColumn { column, holds }),
            table.ignored(),
        );

        let has_owners = table.position(OWNER).is_some();
        let reader = RowReader {
            table: &table,
            null_names: OnceCell::new(),
            shortener,
            public_url,
            now: shortener.now(),
            is_own_export: plan.is_own_export,
            owner: (!has_owners).then(|| options.owner.as_str().into()),
            usual_width: usual_width(&table),
            has_cells_after_target: has_cells_after_target(&table) && !options.choice.has(TARGET),
            title_position: main_title(&table),
            target_position: table.position(TARGET).unwrap_or_default(),
        };

        for row in table.rows() {
            let added = row.and_then(|row| plan.add_row(reader.read(&row)?));
            if let Err(error) = added {
                plan.report.add_error(error.line(), error.message().to_owned());
            }

            if let Some(max_links) = options.max_links
                && plan.links.len() > max_links
            {
                let detail = format!(
                    "an uploaded file must have at most {max_links} links; split it, or use the \
                     command `import`"
                );
                return Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, detail));
            }
        }

        Ok(plan)
    }

    /// Adds a link for each name of a row, unless an earlier row has one of the names for another link.
    fn add_row(&mut self, row: LinkRow) -> Result<(), LineError> {
        let link = row.link;

        // Check all names first, so that a refused row adds none of its links.
        for name in &row.names {
            let Some(index) = self.find(&Identity::Named(*name)) else {
                continue;
            };
            let earlier = &self.links[index];

            let is_same_link =
                earlier.url == link.url && earlier.owner == link.owner && earlier.expires == link.expires;
            if !is_same_link {
                let message = format!(
                    "line {} has the name {name}, too, but for a different link; names must be unique",
                    earlier.line
                );
                return Err(LineError::new(link.line, message));
            }
        }

        // A row without names makes one link, too.
        for position in 0..row.names.len().max(1) {
            // The clicks on all names of a row count for the first one.
            let is_first = position == 0;
            self.add_link(PlannedLink {
                name: row.names.get(position).copied(),
                clicks: if is_first { link.clicks } else { 0 },
                bots: if is_first { link.bots } else { 0 },
                ..link.clone()
            });
        }

        for warning in row.warnings {
            self.report.add_warning(link.line, warning);
        }
        Ok(())
    }

    /// Adds a link, or merges it into an earlier row for the same link.
    fn add_link(&mut self, link: PlannedLink) {
        let Some(index) = self.find(&link.identity()) else {
            self.links.push(link);
            self.add_to_index(self.links.len() - 1);
            return;
        };

        let earlier = &mut self.links[index];
        earlier.clicks = (earlier.clicks + link.clicks).min(MAX_IMPORTED_CLICKS);
        earlier.bots = (earlier.bots + link.bots).min(MAX_IMPORTED_CLICKS);

        let message = format!(
            "line {} has the same link, so this line only adds its clicks to that link",
            earlier.line
        );
        self.report.add_warning(link.line, message);
        self.report.existing += 1;
    }

    /// Takes the links of these lines out of the plan.
    pub(super) fn remove_lines(&mut self, lines: &HashSet<u64>) {
        if lines.is_empty() {
            return;
        }

        self.links.retain(|link| !lines.contains(&link.line));
        // The indices have moved, so the table is rebuilt.
        self.by_identity.clear();
        for index in 0..self.links.len() {
            self.add_to_index(index);
        }
    }

    /// If a row without a name has the owner, URL and expiry of `stored`, marks it as existing under that
    /// code.
    pub(super) fn mark_unnamed_as_existing(&mut self, stored: &Link) {
        let identity = Identity::Unnamed {
            owner: &stored.owner,
            url: &renormalize(&stored.url),
            expires: stored.expires,
        };

        // A name may look like a generated code. Its link is then not the one for a row without a name.
        let belongs_to_named_row = self.find(&Identity::Named(stored.code)).is_some();
        if !belongs_to_named_row && let Some(index) = self.find(&identity) {
            self.links[index].existing.get_or_insert(stored.code);
        }
    }

    /// Whether the file begins with its newest link, as the exports of this service do.
    pub(super) fn is_newest_first(&self) -> bool {
        if self.is_own_export {
            return true;
        }

        let dates = self.links.iter().filter_map(|link| link.created);
        let first_date = dates.clone().next();
        let last_date = dates.clone().next_back();

        // The dates must descend. If all are equal, they say nothing about the order.
        dates.rev().is_sorted() && first_date > last_date
    }

    /// The index in `links` of the link with this identity.
    fn find(&self, identity: &Identity<'_>) -> Option<usize> {
        let hash = self.hasher.hash_one(identity);
        self.by_identity
            .find(hash, |index| self.links[*index].identity() == *identity)
            .copied()
    }

    fn add_to_index(&mut self, index: usize) {
        let hash = |index: &usize| self.hasher.hash_one(self.links[*index].identity());
        self.by_identity.insert_unique(hash(&index), index, hash);
    }
}
