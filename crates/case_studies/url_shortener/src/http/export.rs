//! Exports links as a CSV file, which an import reads back as the same links in the same order.

use std::{
    collections::VecDeque,
    fmt::{Display, Write},
    sync::Arc,
};

use service::{Problem, PublicUrl};
use table::Writer;

use super::Service;
use crate::{
    Code, DetailedLink, Link,
    backend::ClickCounts,
    system::{seconds, timestamp},
};

/// The number of links in a chunk of the file. A chunk takes two calls of the store.
const CHUNK_SIZE: usize = 1_000;

/// The columns of an exported file. If links of all owners are exported, `owner` follows.
const COLUMNS: [&str; 9] = [
    "code",
    "short_url",
    "url",
    "title",
    "created_at",
    "expires_at",
    "passes_query",
    "clicks",
    "bots",
];

/// The position of an export that is written in chunks: owner by owner, and the newest link first.
///
/// [`Service::export_chunk`] advances it.
#[derive(Debug)]
pub struct Export {
    /// The owners whose links are not completely written; the first one is in progress.
    owners: VecDeque<Box<str>>,
    /// The last link that was written of that owner.
    after: Option<Code>,
    has_owner_column: bool,
    is_header_written: bool,
}

impl Export {
    /// Starts an export of the links of one owner.
    #[must_use]
    pub fn of_owner(owner: &str) -> Self {
        Self {
            has_owner_column: false,
            ..Self::of_owners(vec![owner.into()])
        }
    }

    /// Starts an export of the links of several owners, such as all [`owners`](crate::Shortener::owners). The
    /// file has a column `owner`, unless no link has one.
    #[must_use]
    pub fn of_owners(owners: Vec<Box<str>>) -> Self {
        Self {
            has_owner_column: owners.iter().any(|owner| !owner.is_empty()),
            owners: owners.into(),
            after: None,
            is_header_written: false,
        }
    }
}

/// Ends lines as RFC 4180 does. No cell of this service contains a line break.
pub(super) fn with_crlf(table: &[u8]) -> Vec<u8> {
    table
        .split(|byte| *byte == b'\n')
        .collect::<Vec<_>>()
        .join(&b"\r\n"[..])
}

impl Service {
    /// Returns the next part of an exported file, or `None` at its end. Cancel safe.
    ///
    /// # Errors
    ///
    /// 503 if the store fails.
    pub async fn export_chunk(&self, export: &mut Export) -> Result<Option<Vec<u8>>, Problem> {
        let mut writer = Writer::new();
        if export.is_header_written && export.owners.is_empty() {
            return Ok(None);
        }

        if !export.is_header_written {
            let owner_column = export.has_owner_column.then_some("owner");
            writer.row(COLUMNS.into_iter().chain(owner_column));
        }

        if let Some(owner) = export.owners.front() {
            // The empty text matches every link.
            let links = self
                .shortener
                .search(owner, "", export.after.as_ref(), CHUNK_SIZE)
                .await?;
            self.write_links(&mut writer, &links, export.has_owner_column)
                .await?;

            export.after = links.last().map(|last| last.link.code);
            if links.is_empty() {
                // This owner is done.
                export.owners.pop_front();
            }
        }

        export.is_header_written = true;
        Ok(Some(with_crlf(&writer.take())))
    }

    async fn write_links(
        &self,
        writer: &mut Writer,
        links: &[Arc<DetailedLink>],
        has_owner_column: bool,
    ) -> Result<(), Problem> {
        let codes: Vec<Code> = links.iter().map(|found| found.link.code).collect();
        let counts = self.shortener.store().click_counts(&codes).await?;

        let mut cells = Cells::default();
        for (found, counts) in links.iter().zip(counts) {
            let DetailedLink { link, details } = &**found;
            cells.fill(self.public_url(), link, counts);

            // In the order of `COLUMNS`.
            let row = [
                link.code.as_str(),
                &cells.short_url,
                &link.url,
                &details.title,
                &cells.created,
                &cells.expires,
                if details.passes_query { "true" } else { "false" },
                &cells.people,
                &cells.bots,
            ];
            writer.row(row.into_iter().chain(has_owner_column.then_some(&*link.owner)));
        }
        Ok(())
    }
}

/// The cells of a row that have to be formatted. All rows of a chunk reuse their memory.
#[derive(Default)]
struct Cells {
    short_url: String,
    created: String,
    expires: String,
    people: String,
    bots: String,
}

impl Cells {
    fn fill(&mut self, public_url: &PublicUrl, link: &Link, counts: ClickCounts) {
        replace(&mut self.short_url, format_args!("{public_url}/{}", link.code));
        replace(&mut self.created, timestamp(seconds(link.created)));
        match link.expires {
            Some(expires) => replace(&mut self.expires, timestamp(seconds(expires))),
            None => self.expires.clear(),
        }
        replace(&mut self.people, counts.people);
        replace(&mut self.bots, counts.bots);
    }
}

fn replace(cell: &mut String, value: impl Display) {
    cell.clear();
    // Writing to a string cannot fail.
    let _ = write!(cell, "{value}");
}
