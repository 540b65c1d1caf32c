//! Imports and exports links as CSV files.

use std::collections::HashMap;

use axum::http::StatusCode;
use futures_util::future::try_join_all;

use super::{Problem, Service, csv};
use crate::{
    Clicks, Code, CreateError, Created, DetailedLink, Details, Referrer, Target,
    system::{seconds, utc},
};

/// What an import has done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Imported {
    /// The number of new short URLs.
    pub created: u64,
    /// The number of short URLs that the owner already had.
    pub existing: u64,
}

/// The most links that are created or read concurrently.
const AT_ONCE: usize = 256;

/// The columns of an exported file.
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

/// A link to create, and the line that it comes from.
struct NewLink<'a> {
    row: &'a csv::Row,
    name: Option<Code>,
    /// The clicks on all names of the row count for the first one.
    clicks: u64,
}

impl Service {
    /// Creates the links in a CSV file for `owner`: one that YOURLS, shlink, kutt, Bitly or this service has
    /// exported, or any other with a column of URLs. The links keep their names, titles, dates and numbers of
    /// clicks.
    ///
    /// The whole file is checked first. A repeated import creates only what is missing.
    ///
    /// Not cancel safe: a dropped call may have created some of the links.
    ///
    /// # Errors
    ///
    /// 422 with the first line that cannot be imported; no link is created then. 503 if the store fails; some
    /// links may exist then.
    pub async fn import(&self, owner: &str, file: &[u8]) -> Result<Imported, Problem> {
        let rows = csv::read(file).map_err(wrong)?;
        self.check(&rows)?;

        let mut links = Vec::with_capacity(rows.len());
        for row in &rows {
            let names = row
                .names
                .iter()
                .copied()
                .map(Some)
                .chain(row.names.is_empty().then_some(None));

            links.extend(names.enumerate().map(|(place, name)| {
                let clicks = if place == 0 { row.clicks } else { 0 };
                NewLink { row, name, clicks }
            }));
        }

        let count = links.len();
        let mut are_new = Vec::with_capacity(links.len());
        for links in links.chunks(AT_ONCE) {
            are_new.extend(try_join_all(links.iter().map(|link| self.is_new(owner, link))).await?);
        }

        let mut imported = Imported::default();
        let new: Vec<_> = links
            .into_iter()
            .zip(are_new)
            .filter_map(|(link, is_new)| is_new.then_some(link))
            .collect();

        imported.existing = (count - new.len()) as u64;
        let mut clicks = Vec::new();
        for links in new.chunks(AT_ONCE) {
            for (link, created) in links
                .iter()
                .zip(try_join_all(links.iter().map(|link| self.add(owner, link))).await?)
            {
                match created {
                    Created::New(code) => {
                        imported.created += 1;
                        clicks.extend((link.clicks > 0).then_some((code, link.clicks)));
                    }
                    _ => imported.existing += 1,
                }
            }
        }

        self.shortener.add_imported(&clicks).await?;
        Ok(imported)
    }

    /// Checks what can be checked without the store.
    fn check(&self, rows: &[csv::Row]) -> Result<(), Problem> {
        let mut known: HashMap<Code, &csv::Row> = HashMap::new();
        for row in rows {
            let line = |error: CreateError| wrong((row.line, error.to_string()));
            let target = self.shortener.target(&row.url).map_err(line)?;
            if self.is_own(&target) {
                return Err(line(CreateError::RefusedHost(target.host().to_owned())));
            }

            for name in &row.names {
                self.shortener
                    .check_alias(name)
                    .map_err(|error| wrong((row.line, format!("{name}: {error}"))))?;

                if let Some(other) = known.insert(*name, row)
                    && other.url != row.url
                {
                    let why = format!("line {} has the name {name}, too, with another URL", other.line);
                    return Err(wrong((row.line, why)));
                }
            }
        }

        Ok(())
    }

    /// Whether the link is still to be created.
    async fn is_new(&self, owner: &str, link: &NewLink<'_>) -> Result<bool, Problem> {
        let Some(name) = link.name else { return Ok(true) };
        let Some(found) = self.shortener.find(&name).await? else {
            return Ok(true);
        };

        let target = Target::new(&link.row.url).map_err(|error| wrong((link.row.line, error.to_string())))?;
        if !found.is_removed && *found.owner == *owner && *found.url == *target.as_str() {
            return Ok(false);
        }

        Err(wrong((
            link.row.line,
            format!("the name {name} is taken, or was taken before"),
        )))
    }

    async fn add(&self, owner: &str, link: &NewLink<'_>) -> Result<Created, Problem> {
        let NewLink { row, name, .. } = link;
        let details = Details {
            title: row.title.as_str().into(),
            passes_query: row.passes_query,
        };
        let created = self
            .shortener
            .restore(owner, &row.url, *name, (row.created, row.expires), &details)
            .await;

        created.map_err(|error| match error {
            CreateError::Store(error) => error.into(),
            error => wrong((row.line, error.to_string())),
        })
    }

    /// Writes links of `owner` as CSV, the newest first: with `after`, those behind that code, and otherwise
    /// the names of the columns, too. Returns the text, and the code to continue behind; `None` if that was
    /// all.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    ///
    /// 503 if the store fails.
    pub async fn export(
        &self,
        owner: &str,
        after: Option<&Code>,
    ) -> Result<(Vec<u8>, Option<Code>), Problem> {
        let links = self.shortener.search(owner, "", after, AT_ONCE).await?;
        let clicks = try_join_all(
            links
                .iter()
                .map(|one| self.shortener.clicks(&one.link.code, u32::MAX)),
        )
        .await?;

        let mut table = ::csv::WriterBuilder::new()
            .terminator(::csv::Terminator::CRLF)
            .from_writer(Vec::new());
        let failed = |_| Problem::new(StatusCode::INTERNAL_SERVER_ERROR, "the table cannot be written");

        if after.is_none() {
            table.write_record(COLUMNS).map_err(failed)?;
        }

        for (one, clicks) in links.iter().zip(&clicks) {
            table.write_record(self.cells(one, clicks)).map_err(failed)?;
        }

        let next = links.last().map(|one| one.link.code);
        let table = table
            .into_inner()
            .map_err(|_| Problem::new(StatusCode::INTERNAL_SERVER_ERROR, "the table cannot be written"))?;
        Ok((table, next))
    }

    fn cells(&self, DetailedLink { link, details }: &DetailedLink, clicks: &[Clicks]) -> [String; 9] {
        let bots = Referrer::bot();
        let sum = |is_bot: bool| {
            clicks
                .iter()
                .filter(|row| (row.referrer == bots) == is_bot)
                .map(|row| row.clicks)
                .sum::<u64>()
        };

        [
            csv::guarded(link.code.as_str()),
            self.short_url(&link.code),
            link.url.to_string(),
            csv::guarded(&details.title),
            utc(seconds(link.created)),
            link.expires
                .map(|expires| utc(seconds(expires)))
                .unwrap_or_default(),
            details.passes_query.to_string(),
            sum(false).to_string(),
            sum(true).to_string(),
        ]
    }
}

fn wrong((line, why): csv::Wrong) -> Problem {
    Problem::new(StatusCode::UNPROCESSABLE_ENTITY, format!("line {line}: {why}"))
}
