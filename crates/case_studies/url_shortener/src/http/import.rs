//! Imports links from a CSV file.
//!
//! An import has three steps, and only the last one writes:
//!
//! 1. [`Plan::read`] turns the file into a list of links, and reports the lines that are wrong.
//! 2. The plan is compared with the store, which shows the links that exist and the names that are taken.
//! 3. The links are stored in batches: first the links with their titles, then their clicks.
//!
//! The last step also adds the title and the clicks that an existing link lacks. An interrupted import is
//! therefore completed by the next one, and a repeated import changes nothing.
//!
//! A link is *named* if its row gives the path of its short URL, which becomes its alias. An *unnamed* link
//! gets a generated code. An *own export* is a file that this service has written.

use std::{
    collections::{BTreeSet, HashSet},
    panic::resume_unwind,
    sync::Arc,
};

use backends::__private::compile_once;
use service::{Permit, Problem};
use table::{ColumnChoice, DateOrder};
use tokio::{
    sync::OwnedMutexGuard,
    task::{spawn_blocking, yield_now},
};

use self::plan::{Plan, PlannedLink};
use super::Service;
use crate::{Code, Link, Numbering, target::renormalize};

mod batch;
mod columns;
mod plan;
mod report;
mod row;

pub use report::{ImportReport, LineMessage, UsedColumn};

/// The number of links in one call of the store.
const BATCH_SIZE: usize = 1_000;

/// Held by the one import that may run.
type Turn = OwnedMutexGuard<()>;

/// The options of [`Service::import`].
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct ImportOptions {
    owner: String,
    keep_owners: bool,
    dry_run: bool,
    skip_invalid: bool,
    date_order: Option<DateOrder>,
    max_links: Option<usize>,
    choice: ColumnChoice,
}

impl ImportOptions {
    /// Imports links for `owner`, which is empty for a service without tokens.
    pub fn new(owner: &str) -> Self {
        Self {
            owner: owner.to_owned(),
            ..Self::default()
        }
    }

    /// Gives each link to the owner that its row names, if the file is an export of all owners.
    pub const fn keep_owners(mut self, keep_owners: bool) -> Self {
        self.keep_owners = keep_owners;
        self
    }

    /// Reports what the import would do, and stores nothing.
    pub const fn dry_run(mut self, dry_run: bool) -> Self {
        self.dry_run = dry_run;
        self
    }

    /// Imports the valid lines of a file that has wrong ones. By default, such a file is refused.
    pub const fn skip_invalid(mut self, skip_invalid: bool) -> Self {
        self.skip_invalid = skip_invalid;
        self
    }

    /// Says how to read dates like `03/04/2024`. By default, the other dates of the column decide.
    pub const fn date_order(mut self, date_order: Option<DateOrder>) -> Self {
        self.date_order = date_order;
        self
    }

    /// Says which columns hold `target`, `code`, `short_url`, `title`, `created_at`, `expires_at` and `clicks`,
    /// like `code:Name,title:Note`. See [`ColumnChoice`].
    ///
    /// # Errors
    ///
    /// 400 if `choice` is not written like that.
    pub fn columns(mut self, choice: &str) -> Result<Self, Problem> {
        self.choice = ColumnChoice::parse(choice, &columns::CHOOSABLE)
            .map_err(|reason| Problem::bad_request(format!("columns: {reason}")))?;
        Ok(self)
    }

    /// Refuses a file with more links. An import needs about 250 bytes of memory for each.
    pub const fn max_links(mut self, max_links: usize) -> Self {
        self.max_links = Some(max_links);
        self
    }
}

impl Service {
    /// Creates the links in a CSV file: one that YOURLS, shlink, kutt, Bitly or this service has exported, or
    /// any other with a column of URLs. The links keep their names, titles, dates and numbers of clicks.
    ///
    /// The whole file is checked first. If lines are wrong, the report lists them and is
    /// [`refused`](ImportReport::refused), unless they are [skipped](ImportOptions::skip_invalid).
    ///
    /// Not cancel safe, but safe to repeat: the next import of the file adds what is missing.
    ///
    /// # Files and columns
    ///
    /// The file is in UTF-8, or in UTF-16 with a byte order mark. It may have any common separator, and titles above
    /// its header. Without a header, the import recognizes `url,keyword,title`, `keyword,url,title` and the YOURLS
    /// table. Otherwise it finds columns by their labels, and ignores unknown labels.
    ///
    /// A file is ambiguous, and is refused until you choose its [`columns`](ImportOptions::columns), if:
    ///
    /// - two columns could have the same role, such as `keyword` and `alias`.
    /// - a column only might hold the codes, as in `Team,Website`.
    /// - there is no column of codes, but an unused one has paths like `/spring`, short URLs, distinct values
    ///   like `aB3xZ`, `spring` or `4711`, or any words below a label like `short`, `id`, `Token` or `Promo code`.
    ///   Choose `code:` to make new codes.
    ///
    /// # Lines
    ///
    /// A line is invalid if:
    ///
    /// - its name is taken, malformed, or reserved (`api`, `health`, `healthz`, `login`, `logout`, `metrics`,
    ///   `readyz`, `remove`).
    /// - its link is banned, disabled, password-protected, limited in clicks or not active yet, because anyone
    ///   could follow it here.
    /// - its URL may have been split at a comma. That is so if the line has extra cells that could be the rest of
    ///   the URL, or an unlabelled cell after it that is neither a code nor a title. Quote such URLs, or label
    ///   all columns.
    ///
    /// Times without a zone are UTC. An expiry date without a time includes that day. An unreadable creation time
    /// causes a warning, and the link is dated today. `NULL` is an empty cell, unless just one link has it as its only name.
    ///
    /// # Limitations
    ///
    /// - If two processes import the same file at once, its clicks may be added twice.
    /// - An import cannot tell an alias of seven letters and digits from a generated code. A line without a name
    ///   but with the same owner, URL and expiry time therefore gets no new code, and its title and clicks go to
    ///   the alias.
    ///
    /// # Errors
    ///
    /// 413 for more than [`max_links`](ImportOptions::max_links). 409 if a name is taken while the import
    /// runs, and 503 if the store fails; some links may exist then.
    pub async fn import(
        &self,
        file: impl Into<Vec<u8>>,
        options: &ImportOptions,
    ) -> Result<ImportReport, Problem> {
        let file = file.into();
        let turn = self.import_turn().await;
        compile_once(self.run_import(turn, file, options, None)).await
    }

    /// Waits until no other import runs.
    pub(super) async fn import_turn(&self) -> Turn {
        Arc::clone(&self.import_lock).lock_owned().await
    }

    /// Runs an import. New links count towards the quota of `quota_payer`.
    pub(super) async fn run_import(
        &self,
        turn: Turn,
        file: Vec<u8>,
        options: &ImportOptions,
        quota_payer: Option<&Permit>,
    ) -> Result<ImportReport, Problem> {
        let (mut plan, _turn) = self.read_plan(turn, file, options).await?;
        self.mark_existing_named_links(&mut plan).await?;
        self.mark_existing_unnamed_links(&mut plan).await?;

        let mut report = std::mem::take(&mut plan.report);
        report.dry_run = options.dry_run;
        report.refused |= report.error_count > 0 && !options.skip_invalid;
        if report.refused {
            // A refused file imports nothing, so its report counts no links.
            report.existing = 0;
            return Ok(report);
        }

        count_links(&plan.links, &mut report);
        if let Some(permit) = quota_payer
            && report.created > 0
        {
            self.charge_import(permit, report.created, options.dry_run)
                .await?;
        }
        if options.dry_run {
            return Ok(report);
        }

        // Lists show the link that was created last at the top, so the oldest link is created first.
        if plan.is_newest_first() {
            plan.links.reverse();
        }

        for links in plan.links.chunks(BATCH_SIZE) {
            batch::store(&self.shortener, links, plan.is_own_export).await?;
            // A store in memory never waits, and would keep the thread from serving redirects.
            yield_now().await;
        }

        Ok(report)
    }

    /// Reads a file on a blocking thread, since a large one takes seconds. That thread goes on if the caller is
    /// dropped, so it holds the turn meanwhile.
    async fn read_plan(
        &self,
        turn: Turn,
        file: Vec<u8>,
        options: &ImportOptions,
    ) -> Result<(Plan, Turn), Problem> {
        let shortener = self.shortener.clone();
        let public_url = self.public_url().clone();
        let options = options.clone();

        let reading =
            spawn_blocking(move || Ok((Plan::read(&shortener, &public_url, &file, &options)?, turn)));
        reading
            .await
            .unwrap_or_else(|error| match error.try_into_panic() {
                Ok(panic) => resume_unwind(panic),
                Err(_) => Err(Problem::unavailable("the service is shutting down")),
            })
    }

    /// Marks the named links that exist, and takes the lines whose name is taken out of the plan.
    async fn mark_existing_named_links(&self, plan: &mut Plan) -> Result<(), Problem> {
        let mut wrong_lines = HashSet::new();

        for batch in plan.links.chunks_mut(BATCH_SIZE) {
            let names: Vec<Code> = batch.iter().filter_map(|link| link.name).collect();
            if names.is_empty() {
                continue;
            }
            let found = self.shortener.store().find_many(&names).await?;
            yield_now().await;

            let named = batch.iter_mut().filter(|link| link.name.is_some());
            for (link, stored) in named.zip(found) {
                let Some(found) = stored else { continue };
                let stored = &found.link;
                let name = stored.code;

                let is_same_link = *stored.owner == *link.owner && *renormalize(&stored.url) == *link.url;
                // The name belongs to another link, or to a removed one.
                if stored.is_removed || !is_same_link {
                    // A line with several names gets one error.
                    let is_first_error = wrong_lines.insert(link.line);
                    if is_first_error {
                        plan.report.add_error(link.line, name_is_taken(stored, &link.url));
                    }
                    continue;
                }

                link.existing = Some(name);
                if stored.expires != link.expires {
                    let message = format!(
                        "the link {name} already exists with a different expiry time, which is not changed"
                    );
                    plan.report.add_warning(link.line, message);
                }
            }
        }

        plan.remove_lines(&wrong_lines);
        Ok(())
    }

    /// Marks the links without a name for which the owner has a generated code already.
    async fn mark_existing_unnamed_links(&self, plan: &mut Plan) -> Result<(), Problem> {
        let unnamed = plan.links.iter().filter(|link| link.name.is_none());
        let owners: BTreeSet<_> = unnamed.map(|link| link.owner.clone()).collect();

        for owner in owners {
            let mut after = None;
            loop {
                let page = self.shortener.list(&owner, after.as_ref(), BATCH_SIZE).await?;
                yield_now().await;
                let Some(last) = page.last() else { break };
                after = Some(last.code);

                for stored in &page {
                    // Any numbering would do: this only checks that the code has the form of a generated one.
                    // A store does not tell such a code from an alias of that form.
                    let looks_generated = Numbering::Sequential.number(&stored.code).is_some();
                    if looks_generated {
                        plan.mark_unnamed_as_existing(stored);
                    }
                }
            }
        }

        Ok(())
    }
}

/// Adds the numbers of new and existing links to a report.
fn count_links(links: &[PlannedLink], report: &mut ImportReport) {
    for link in links {
        if link.existing.is_some() {
            report.existing += 1;
        } else {
            report.created += 1;
            if link.name.is_none() {
                report.new_codes += 1;
            }
        }

        if link.owner.is_empty() {
            report.without_owner += 1;
        }
    }
}

/// Why a row that leads to `url` cannot have the name of a stored link.
fn name_is_taken(stored: &Link, url: &str) -> String {
    let name = stored.code;
    if stored.owner.is_empty() && renormalize(&stored.url) == url {
        format!("the link {name} exists without an owner; an operator can reassign it")
    } else {
        format!("the name {name} is taken, or belonged to a link that was removed")
    }
}
