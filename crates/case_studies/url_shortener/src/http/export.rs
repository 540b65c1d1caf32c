//! Exports links as a CSV file, which an import reads back as the same links in the same order.

use std::{collections::VecDeque, sync::Arc};

use futures_util::future::try_join_all;
use service::{Problem, table::Writer};

use super::{Service, statistics::ClickCounts};
use crate::{
    Code, DetailedLink,
    system::{seconds, utc},
};

/// The number of links in a chunk of the file. Their clicks are read concurrently.
const CHUNK_SIZE: usize = 256;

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
        let counts = try_join_all(links.iter().map(|found| self.click_counts(&found.link.code))).await?;

        for (found, counts) in links.iter().zip(counts) {
            let owner = has_owner_column.then(|| found.link.owner.to_string());
            writer.row(self.cells(found, counts).into_iter().chain(owner));
        }
        Ok(())
    }

    /// The cells of a link, in the order of [`COLUMNS`].
    fn cells(&self, DetailedLink { link, details }: &DetailedLink, counts: ClickCounts) -> [String; 9] {
        [
            link.code.to_string(),
            self.short_url(&link.code),
            link.url.to_string(),
            details.title.to_string(),
            utc(seconds(link.created)),
            link.expires
                .map(|expires| utc(seconds(expires)))
                .unwrap_or_default(),
            details.passes_query.to_string(),
            counts.people.to_string(),
            counts.bots.to_string(),
        ]
    }
}
