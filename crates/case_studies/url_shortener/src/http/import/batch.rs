//! Stores a batch of planned links, and their clicks.
//!
//! A link that exists may come from an interrupted import. It gets the title and the clicks that it lacks.

use axum::http::StatusCode;
use clock::Time;
use futures_util::future::try_join_all;
use service::Problem;

use super::plan::PlannedLink;
use crate::{
    Code, CreateError, Created, Details, Edit, Referrer, Shortener, Target,
    backend::{ClickCounts, ImportedLink},
};

/// The most links whose details are changed concurrently.
const MAX_CHANGES: usize = 256;

/// A planned link that the store has now.
struct StoredLink<'a> {
    planned: &'a PlannedLink,
    code: Code,
    is_new: bool,
}

pub(super) async fn store(
    shortener: &Shortener,
    links: &[PlannedLink],
    is_own_export: bool,
) -> Result<(), Problem> {
    let links = create(shortener, links).await?;
    add_missing_details(shortener, &links).await?;
    add_missing_clicks(shortener, &links, is_own_export).await
}

/// Creates the links that do not exist, in this order.
async fn create<'a>(shortener: &Shortener, links: &'a [PlannedLink]) -> Result<Vec<StoredLink<'a>>, Problem> {
    // An unnamed link exists if it was found in its owner's list. A named one may still lack its entry there,
    // which the store adds.
    let is_sent = |link: &PlannedLink| link.existing.is_none() || link.name.is_some();

    let now = shortener.now();
    let mut sent = Vec::with_capacity(links.len());
    for link in links.iter().filter(|link| is_sent(link)) {
        sent.push(to_imported(link, now)?);
    }
    let mut outcomes = shortener.store().import(&sent).await?.into_iter();

    let mut stored = Vec::with_capacity(links.len());
    for planned in links {
        let outcome = if is_sent(planned) { outcomes.next() } else { None };
        let Some(code) = outcome.and_then(|outcome| outcome.code()).or(planned.existing) else {
            let detail = format!("line {}: its name was taken during the import", planned.line);
            return Err(Problem::new(StatusCode::CONFLICT, detail));
        };

        let is_new = matches!(outcome, Some(Created::New(_)));
        stored.push(StoredLink {
            planned,
            code,
            is_new,
        });
    }
    Ok(stored)
}

fn to_imported(link: &PlannedLink, now: Time) -> Result<ImportedLink<'_>, CreateError> {
    Ok(ImportedLink {
        owner: &link.owner,
        target: Target::new(&link.url).map_err(CreateError::InvalidUrl)?,
        alias: link.name,
        created: link.created.unwrap_or(now),
        expires: link.expires,
        title: &link.title,
        passes_query: link.passes_query,
    })
}

/// Sets the details of existing links, unless they have some: the owner may have changed them since an import.
async fn add_missing_details(shortener: &Shortener, links: &[StoredLink<'_>]) -> Result<(), Problem> {
    let has_details = |link: &PlannedLink| !link.title.is_empty() || link.passes_query;
    let existing: Vec<_> = links
        .iter()
        .filter(|link| !link.is_new && has_details(link.planned))
        .collect();
    if existing.is_empty() {
        return Ok(());
    }

    let codes: Vec<Code> = existing.iter().map(|link| link.code).collect();
    let found = shortener.store().find_many(&codes).await?;

    let mut lacking = Vec::new();
    for (link, found) in existing.into_iter().zip(found) {
        if found.is_some_and(|found| found.details == Details::default()) {
            lacking.push(link);
        }
    }

    for links in lacking.chunks(MAX_CHANGES) {
        let changes: Vec<_> = links.iter().map(|link| set_details(shortener, link)).collect();
        try_join_all(changes).await?;
    }
    Ok(())
}

async fn set_details(shortener: &Shortener, link: &StoredLink<'_>) -> Result<bool, CreateError> {
    let edit = Edit {
        url: None,
        title: Some(&link.planned.title),
        passes_query: Some(link.planned.passes_query),
    };
    shortener.change(&link.code, &link.planned.owner, edit).await
}

/// Adds those clicks of the file that the store lacks.
async fn add_missing_clicks(
    shortener: &Shortener,
    links: &[StoredLink<'_>],
    is_own_export: bool,
) -> Result<(), Problem> {
    let clicked = links
        .iter()
        .filter(|link| link.planned.clicks > 0 || link.planned.bots > 0);
    let (new, existing): (Vec<_>, Vec<_>) = clicked.partition(|link| link.is_new);

    let codes: Vec<Code> = existing.iter().map(|link| link.code).collect();
    let counts = if codes.is_empty() {
        Vec::new()
    } else {
        shortener.store().click_counts(&codes).await?
    };

    let mut compared: Vec<_> = existing.into_iter().zip(counts).collect();
    compared.extend(new.into_iter().map(|link| (link, ClickCounts::default())));

    let mut missing = Vec::new();
    for (StoredLink { planned, code, .. }, stored) in compared {
        // An export of this service may come from this very store, so it is compared with all clicks of people.
        // Other files are compared with earlier imports.
        let counted = if is_own_export {
            stored.people
        } else {
            stored.imported
        };
        missing.push((
            *code,
            Referrer::imported(),
            planned.clicks.saturating_sub(counted),
        ));
        missing.push((*code, Referrer::bot(), planned.bots.saturating_sub(stored.bots)));
    }

    missing.retain(|(_, _, count)| *count > 0);
    Ok(shortener.add_clicks(missing).await?)
}
