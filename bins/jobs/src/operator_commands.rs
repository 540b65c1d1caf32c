//! The commands of an operator, who lists, shows and changes the jobs of a service.

use std::collections::BTreeSet;

use anyhow::{Context, bail, ensure};
use backends::{__private::quote, Backend, Name};
use bench::ExitStatus;
use binkit::{
    Location, Target,
    listing::{LIST_NOTE, Listing, json_line, payload_cell, table, time_cell, time_json},
};
use clap::{Args, Subcommand};
use serde_json::{Value, json};
use streams::{
    __private::{Command as Change, Queue},
    jobs::{JobId, State, Status},
};

const BACKEND_HELP: &str =
    "Where the jobs are: a directory, a server's URL (also from @FILE or env:NAME), or a name";

const KINDS_NOTE: &str = "\
WAITING counts the jobs that are due, including those that are RUNNING or wait for a retry. Times are
in UTC. A list has at most 10,000 jobs of a state, and those of release 0.2 once a worker has
imported them. A directory cannot be opened while its service runs. On Kafka, use `patterns streams`.";

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum Command {
    /// List the kinds of job with their counts, or the jobs of one kind
    #[command(after_help = format!("{KINDS_NOTE}\n\n{LIST_NOTE}"), mut_arg("kind", |kind| kind.required(false)))]
    List {
        #[command(flatten)]
        site: Site,
        /// scheduled, waiting, running, dead, done or cancelled [default: the first four]
        #[arg(long, requires = "kind", value_parser = |name: &str| serde_json::from_value::<State>(name.into()))]
        state: Option<State>,
        #[command(flatten)]
        listing: Listing,
    },
    /// Show a job with its error, its output and its times
    Show {
        #[command(flatten)]
        site: Site,
        /// Id of the job
        #[arg(value_parser = parse_id)]
        id: JobId,
        /// Print one JSON object
        #[arg(long)]
        json: bool,
    },
    /// Cancel jobs; a running one stops within about three seconds
    Cancel {
        #[command(flatten)]
        site: Site,
        /// Ids of the jobs
        #[arg(value_name = "ID", required = true, value_parser = parse_id)]
        ids: Vec<JobId>,
    },
    /// Queue dead or cancelled jobs again, or skip the wait for a retry
    Retry(Selection),
    /// Delete jobs that are dead, done or cancelled
    Discard(Selection),
    /// Stop all workers from starting jobs of a kind
    Pause(Site),
    /// End a pause
    Resume(Site),
}

#[derive(Args, Clone, Debug)]
#[command(mut_arg("backend", |flag| flag.help(BACKEND_HELP)))]
pub(crate) struct Site {
    #[command(flatten)]
    location: Location,
    /// The kind of job, as NAME.KIND
    #[arg(required = true)]
    kind: Option<String>,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct Selection {
    #[command(flatten)]
    site: Site,
    /// Ids of the jobs
    #[arg(value_name = "ID", required_unless_present = "all", value_parser = parse_id)]
    ids: Vec<JobId>,
    /// All dead jobs of the kind, in batches of 10,000, each in the order in which its jobs died
    #[arg(long, conflicts_with = "ids")]
    all: bool,
}

pub(crate) fn run(command: &Command) -> anyhow::Result<ExitStatus> {
    let Site { location, kind } = match command {
        Command::List { site, .. } | Command::Show { site, .. } | Command::Cancel { site, .. } => site,
        Command::Pause(site) | Command::Resume(site) => site,
        Command::Retry(jobs) | Command::Discard(jobs) => &jobs.site,
    };
    location.require_stored("jobs")?;

    let target = Target::builder("jobs", location);
    let text = target.run(|target| target.block_on(execute(command, target.backend(), kind.as_deref())))?;
    bench::print(&text)?;
    Ok(ExitStatus::Ok)
}

/// Executes the command, and returns the text to print.
async fn execute(command: &Command, backend: &Backend, kind: Option<&str>) -> anyhow::Result<String> {
    let names = Queue::names(backend).await?;
    let kind = match (kind, command) {
        (None, Command::List { listing, .. }) => return list_kinds(backend, &names, *listing).await,
        _ => kind.unwrap_or_default(),
    };

    // A name that a storage cannot hold is listed as its substitute, so accept both.
    let Some(name) = names.get(&*Name::new(kind)?.portable()).or(names.get(kind)) else {
        let mut known: Vec<_> = names.iter().take(20).map(|name| quote(name)).collect();
        known.extend((names.len() > known.len()).then(|| "...".to_owned()));
        bail!(
            "there is no kind of job {} among [{}]",
            quote(kind),
            known.join(", ")
        );
    };
    let queue = Queue::open(backend, name).await?;

    Ok(match command {
        Command::List { state, listing, .. } => list_jobs(&queue, *state, *listing).await?,
        Command::Show { id, json, .. } => {
            let job = queue.status(*id).await?;
            let fields = fields(&job.with_context(|| format!("there is no job {id}"))?);
            if *json {
                return object_line(&fields);
            }
            let rows = fields.map(|(name, value)| [name.to_owned(), cell(&value)]);
            table(["FIELD", "VALUE"], rows.into_iter())
        }
        Command::Cancel { ids, .. } => change(&queue, ids, Change::Cancel, "cancelled").await?,
        Command::Retry(jobs) => change(&queue, &jobs.ids, Change::Retry, "retried").await?,
        Command::Discard(jobs) => change(&queue, &jobs.ids, Change::Discard, "discarded").await?,
        Command::Pause(_) => queue
            .change(Change::Pause)
            .await
            .map(|_| format!("paused: {name}\n"))?,
        Command::Resume(_) => queue
            .change(Change::Resume)
            .await
            .map(|_| format!("resumed: {name}\n"))?,
    })
}

async fn list_kinds(backend: &Backend, names: &BTreeSet<String>, listing: Listing) -> anyhow::Result<String> {
    let mut kinds = Vec::new();
    for name in names.iter().take(listing.limit) {
        let queue = Queue::open(backend, name).await?;
        let counts = queue.counts().await?;
        kinds.push([
            ("kind", json!(name)),
            ("scheduled", json!(counts.scheduled)),
            ("waiting", json!(counts.waiting)),
            ("running", json!(counts.running)),
            ("dead", json!(counts.dead)),
            ("paused", json!(queue.is_paused().await?)),
        ]);
    }

    let has_more = names.len() > listing.limit;
    let header = ["KIND", "SCHEDULED", "WAITING", "RUNNING", "DEAD", "PAUSED"];
    let row = |kind: &[(&str, Value); 6]| kind.each_ref().map(|(_, value)| cell(value));
    listing.format(&kinds, has_more, header, row, |kind| object_line(kind))
}

async fn list_jobs(queue: &Queue, state: Option<State>, listing: Listing) -> anyhow::Result<String> {
    let unfinished = vec![State::Running, State::Dead, State::Waiting, State::Scheduled];
    let mut jobs = Vec::new();
    for state in state.map_or(unfinished, |state| vec![state]) {
        // One more than the limit shows whether the list is complete.
        jobs.extend(queue.list(state, listing.limit.saturating_add(1)).await?);
    }

    let has_more = jobs.len() > listing.limit;
    let header = ["ID", "STATE", "DUE", "ATTEMPTS", "KEY", "PAYLOAD", "ERROR"];
    let row = |job: &Status| {
        let due = time_cell(Some(job.due_at));
        let row = json!([
            job.id,
            job.state,
            due,
            job.attempts,
            job.key,
            job.payload,
            job.error
        ]);
        std::array::from_fn(|column| payload_cell(cell(&row[column]).as_bytes()))
    };
    listing.format(&jobs, has_more, header, row, |job| object_line(&fields(job)))
}

/// Changes these jobs, or without ids all dead ones. Reports their number, and fails if one could not be changed.
async fn change(
    queue: &Queue,
    ids: &[JobId],
    make: fn(JobId) -> Change,
    verb: &str,
) -> anyhow::Result<String> {
    // Each job is taken once, and only as many as are dead now, so jobs that keep dying cannot prolong `--all`.
    let dead = if ids.is_empty() {
        queue.counts().await?.dead
    } else {
        0
    };
    let (mut batch, mut seen, mut refused) = (ids.to_vec(), BTreeSet::new(), Vec::new());
    loop {
        if (seen.len() as u64) < dead {
            // The oldest first, so that the jobs of a key keep their order.
            let jobs = queue.list(State::Dead, usize::MAX).await?;
            batch.extend(jobs.iter().rev().map(|job| job.id));
        }
        batch.retain(|id| seen.insert(*id));
        if batch.is_empty() {
            break;
        }

        for id in batch.drain(..) {
            if !queue.change(make(id)).await? {
                refused.push(match queue.status(id).await? {
                    Some(job) => format!("job {id} is {}", job.state),
                    None => format!("there is no job {id}"),
                });
            }
        }
    }

    let (done, total) = (seen.len() - refused.len(), dead.max(seen.len() as u64));
    refused.extend((total > seen.len() as u64).then(|| "the others are not listed yet".to_owned()));
    ensure!(
        refused.is_empty(),
        "{verb}: {done} of {total}; {}",
        refused.join(", ")
    );
    Ok(format!("{verb}: {done}\n"))
}

fn fields(job: &Status) -> [(&'static str, Value); 13] {
    [
        ("id", json!(job.id)),
        ("state", json!(job.state)),
        ("attempts", json!(job.attempts)),
        ("priority", json!(job.priority)),
        ("key", json!(job.key)),
        ("tenant", json!(job.tenant)),
        ("pushed_at", json!(time_json(Some(job.pushed_at)))),
        ("due_at", json!(time_json(Some(job.due_at)))),
        ("started_at", json!(time_json(job.started_at))),
        ("ended_at", json!(time_json(job.ended_at))),
        ("payload", json!(job.payload)),
        ("output", json!(job.output)),
        ("error", json!(job.error)),
    ]
}

fn object_line(fields: &[(&str, Value)]) -> anyhow::Result<String> {
    json_line(&fields.iter().cloned().collect::<Value>())
}

fn cell(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::Bool(is_set) => if *is_set { "yes" } else { "no" }.to_owned(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

fn parse_id(text: &str) -> Result<JobId, &'static str> {
    text.parse().map_err(|_| "the id of a job is a number")
}
