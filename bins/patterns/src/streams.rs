//! `patterns streams`: shows the consumer groups of a stream, and manages its dead letters and blocked keys.
//!
//! A *dead letter* is a record that a consumer group has given up on. It is kept in a second stream, by
//! default `STREAM.dead`, with its origin and the reason. To *redrive* it is to send it back to that group. A
//! key is *blocked* while its oldest record waits for a retry.

use std::{collections::BTreeSet, fmt::Write as _, sync::Arc};

use anyhow::{Context, ensure};
use backends::Backend;
use bench::ExitStatus;
use clap::{ArgGroup, ArgMatches, Args, Command, FromArgMatches, Subcommand};
use serde_json::json;
use streams::{BlockedKey, DeadLetter, DeadLetters, EntryId, Group, Memory, SharedStream, Stream};

/// A column is not padded beyond this width, so that one long key does not push all other rows apart.
const MAX_COLUMN_WIDTH: usize = 60;

const HAS_MORE: &str = "There are more: raise --limit.\n";

const EXAMPLES: &str = "\
Examples:
  patterns streams --backend redis://127.0.0.1 groups orders                    groups, their lag and their consumers
  patterns streams --backend redis://127.0.0.1 dead orders                      dead letters, with origin and reason
  patterns streams --backend redis://127.0.0.1 redrive orders --id 3/1700-0     sends one back to the group that failed
  patterns streams --backend ./data redrive orders --group mails                redelivers one group's letters
  patterns streams --backend ./data drop orders --all                           deletes all
  patterns streams --backend ./data blocked orders --group mails                keys that wait for a retry
  patterns streams --backend ./data hurry orders --group mails --key ann        retries one now
  patterns streams --backend ./data drop-key orders --group mails --key ann     discards its waiting records

A stream in a directory cannot be opened while its service runs.

";

#[derive(Debug, Args)]
struct Arguments {
    /// Where the stream is: a directory, or the URL of a Redis, Kafka or PostgreSQL server
    #[arg(long, value_name = "STORAGE")]
    backend: String,

    /// Has no effect: the number of partitions is read from the server
    #[arg(long = "partitions", value_name = "N", hide = true)]
    _partitions: Option<u32>,

    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List a stream's consumer groups with their lag and consumers
    Groups {
        /// Name of the stream
        stream: String,

        /// Print one JSON object a line
        #[arg(long)]
        json: bool,
    },

    /// List dead letters without removing them
    Dead {
        #[command(flatten)]
        selection: Selection,

        /// Maximum number of letters to list
        #[arg(long, value_name = "N", default_value_t = 100)]
        limit: usize,

        /// Print one JSON object a line, with headers and payload
        #[arg(long)]
        json: bool,
    },

    /// Redeliver each dead letter to the group that failed to process it
    Redrive(Change),

    /// Delete dead letters
    Drop(Change),

    /// List a group's keys that are blocked by a record waiting for a retry
    Blocked {
        /// Name of the stream
        stream: String,

        /// Name of the group
        #[arg(long, value_name = "NAME")]
        group: String,

        /// Maximum number of keys to list
        #[arg(long, value_name = "N", default_value_t = 100)]
        limit: usize,

        /// Print one JSON object a line
        #[arg(long)]
        json: bool,
    },

    /// Retry a blocked key now, skipping the rest of its backoff
    Hurry(KeyInGroup),

    /// Discard a key's unprocessed records for a group, without creating dead letters
    DropKey(KeyInGroup),
}

#[derive(Debug, Args)]
struct KeyInGroup {
    /// Name of the stream
    stream: String,

    /// Name of the group
    #[arg(long, value_name = "NAME")]
    group: String,

    /// The key of the records
    #[arg(long, value_name = "KEY")]
    key: String,
}

/// Which dead letters are meant.
#[derive(Debug, Args)]
struct Selection {
    /// Name of the stream in which the records failed
    stream: String,

    /// Name of the stream with the dead letters; STREAM.dead by default
    #[arg(long, value_name = "NAME")]
    dead_letters: Option<String>,

    /// Only the letter with this id; may be repeated
    #[arg(long, value_name = "ID")]
    id: Vec<EntryId>,

    /// Only the letters of this group
    #[arg(long, value_name = "NAME")]
    group: Option<String>,

    /// Only the letters whose reason contains this text
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

/// The letters to send back or delete. Either a filter or `--all` is required, so that a forgotten flag does
/// not affect all letters.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("which").args(["all", "id", "group", "reason"]).required(true).multiple(true)))]
struct Change {
    #[command(flatten)]
    selection: Selection,

    /// All letters of the stream
    #[arg(long, conflicts_with_all = ["id", "group", "reason"])]
    all: bool,
}

pub(crate) fn command(name: &'static str) -> Command {
    Arguments::augment_args(Command::new(name))
        .about("List consumer groups, and manage dead letters and blocked keys")
        .after_help(format!("{EXAMPLES}{}", ExitStatus::HELP))
}

pub(crate) fn run(matches: &ArgMatches) -> anyhow::Result<ExitStatus> {
    let arguments = Arguments::from_arg_matches(matches)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;

    bench::print(&runtime.block_on(execute(&arguments))?)?;
    Ok(ExitStatus::Ok)
}

/// Executes the action, and returns the text to print.
async fn execute(arguments: &Arguments) -> anyhow::Result<String> {
    let backend = Backend::open_with_env(&arguments.backend, |name| std::env::var(name).ok())
        .await
        .context("--backend")?;

    match &arguments.action {
        Action::Groups { stream, json } => {
            let stream = open_or_empty(&backend, stream).await?;
            let groups = stream.groups().await?;

            if *json {
                Ok(groups.iter().map(group_json).collect())
            } else {
                Ok(group_table(&groups))
            }
        }
        Action::Dead {
            selection,
            limit,
            json,
        } => {
            let (dead_stream, source_stream) = selection.open(&backend).await?;
            let letters = DeadLetters::new(&dead_stream, &source_stream);

            if *json {
                let listed = letters.list(*limit, |letter| selection.matches(letter)).await?;
                Ok(listed.iter().map(letter_json).collect())
            } else {
                // One more than the limit shows whether the list is complete.
                let max = limit.saturating_add(1);
                let listed = letters.list(max, |letter| selection.matches(letter)).await?;
                Ok(letter_table(&listed, *limit))
            }
        }
        Action::Redrive(Change { selection, .. }) => {
            let (dead_stream, source_stream) = selection.open(&backend).await?;
            let letters = DeadLetters::new(&dead_stream, &source_stream);

            // Letters must not be sent back to the stand-in for a missing stream.
            if !letters.list(1, |_| true).await?.is_empty() {
                open(&backend, &selection.stream).await?;
            }

            let redriven = letters.redrive(|letter| selection.matches(letter)).await?;
            selection.summary("sent back", redriven.back)
        }
        Action::Drop(Change { selection, .. }) => {
            let (dead_stream, source_stream) = selection.open(&backend).await?;
            let letters = DeadLetters::new(&dead_stream, &source_stream);

            let deleted = letters.discard(|letter| selection.matches(letter)).await?;
            selection.summary("deleted", deleted)
        }
        Action::Blocked {
            stream,
            group,
            limit,
            json,
        } => {
            let stream = open(&backend, stream).await?;
            let has_group = stream.groups().await?.iter().any(|known| known.name == *group);
            ensure!(has_group, "the stream {} has no group {group}", stream.name());

            if *json {
                let blocked = stream.blocked_keys(group, *limit).await?;
                Ok(blocked.iter().map(blocked_json).collect())
            } else {
                let blocked = stream.blocked_keys(group, limit.saturating_add(1)).await?;
                Ok(blocked_table(&blocked, *limit))
            }
        }
        Action::Hurry(KeyInGroup { stream, group, key }) => {
            streams::hurry_key(&open(&backend, stream).await?, group, key.clone()).await?;
            Ok(format!("requested: a consumer of {group} retries the key now\n"))
        }
        Action::DropKey(KeyInGroup { stream, group, key }) => {
            streams::drop_key(&open(&backend, stream).await?, group, key.clone()).await?;
            Ok(format!(
                "requested: a consumer of {group} discards the records of the key\n"
            ))
        }
    }
}

/// Opens the stream `name`, which has to exist.
async fn open(backend: &Backend, name: &str) -> anyhow::Result<SharedStream> {
    streams::open_existing(backend, name)
        .await?
        .with_context(|| format!("there is no stream {name}"))
}

/// Opens the stream `name`. A missing one gets a warning, and counts as empty: a script may look for dead
/// letters before its service has ever run.
async fn open_or_empty(backend: &Backend, name: &str) -> anyhow::Result<SharedStream> {
    let found = streams::open_existing(backend, name).await?;

    Ok(found.unwrap_or_else(|| {
        bench::print_error(&format!("warning: there is no stream {name}"));
        Arc::new(Memory::new(name))
    }))
}

impl Selection {
    /// Opens the stream of the dead letters, and the stream that they came from.
    async fn open(&self, backend: &Backend) -> anyhow::Result<(SharedStream, SharedStream)> {
        let source_stream = open_or_empty(backend, &self.stream).await?;
        let name = self.dead_stream_name();

        let dead_stream = if self.dead_letters.is_some() {
            open_or_empty(backend, &name).await?
        } else {
            // A service that keeps no dead letters has none to show.
            let found = streams::open_existing(backend, &name).await?;
            found.unwrap_or_else(|| Arc::new(Memory::new(&name)))
        };
        Ok((dead_stream, source_stream))
    }

    fn dead_stream_name(&self) -> String {
        match &self.dead_letters {
            Some(name) => name.clone(),
            None => format!("{}.dead", self.stream),
        }
    }

    /// Whether the letter passes all filters that were given.
    fn matches(&self, letter: &DeadLetter) -> bool {
        let origin = &letter.origin;
        let id_matches = self.id.is_empty() || self.id.contains(&letter.id);
        let group_matches = self.group.as_ref().is_none_or(|group| *group == origin.group);
        let reason_matches = self
            .reason
            .as_ref()
            .is_none_or(|text| origin.reason.contains(text));

        id_matches && group_matches && reason_matches
    }

    /// Reports that `count` letters were changed, like `deleted: 3`. Fails if some of the ids of `--id` were
    /// not among them.
    fn summary(&self, verb: &str, count: u64) -> anyhow::Result<String> {
        let distinct_ids = self.id.iter().collect::<BTreeSet<_>>().len() as u64;
        ensure!(
            count >= distinct_ids,
            "{verb}: {count} of {distinct_ids}; no dead letter in {} matches the other ids",
            self.dead_stream_name()
        );

        Ok(format!("{verb}: {count}\n"))
    }
}

fn group_table(groups: &[Group]) -> String {
    let rows = groups.iter().map(|group| {
        [
            group.name.clone(),
            group.waiting.to_string(),
            group.consumers.to_string(),
        ]
    });
    table(["GROUP", "LAG", "CONSUMERS"], rows)
}

fn group_json(group: &Group) -> String {
    format!(
        "{}\n",
        json!({ "group": group.name, "lag": group.waiting, "consumers": group.consumers })
    )
}

/// A table of the first `limit` keys, with a note if there are more.
fn blocked_table(blocked: &[BlockedKey], limit: usize) -> String {
    let rows = blocked.iter().take(limit).map(|blocked| {
        [
            blocked.id.to_string(),
            blocked.attempts.to_string(),
            format!("{} s", blocked.retry_in.as_secs()),
            String::from_utf8_lossy(&blocked.key).into_owned(),
        ]
    });

    let mut text = table(["PLACE", "ATTEMPTS", "RETRY IN", "KEY"], rows);
    if blocked.len() > limit {
        text.push_str(HAS_MORE);
    }
    text
}

fn blocked_json(blocked: &BlockedKey) -> String {
    let object = json!({
        "place": blocked.id.to_string(),
        "attempts": blocked.attempts,
        "retry_in_seconds": blocked.retry_in.as_secs_f64(),
        "key": bytes_json(&blocked.key),
    });

    format!("{object}\n")
}

/// A table of the first `limit` letters, with a note if there are more.
fn letter_table(letters: &[DeadLetter], limit: usize) -> String {
    let rows = letters.iter().take(limit).map(letter_row);

    let mut text = table(["ID", "GROUP", "PLACE", "ATTEMPTS", "KEY", "REASON"], rows);
    if letters.len() > limit {
        text.push_str(HAS_MORE);
    }
    text
}

fn letter_row(letter: &DeadLetter) -> [String; 6] {
    let origin = &letter.origin;
    let key = match letter.record.key() {
        Some(key) => String::from_utf8_lossy(key).into_owned(),
        None => "-".to_owned(),
    };

    [
        letter.id.to_string(),
        origin.group.clone(),
        origin.place.to_string(),
        origin.attempts.to_string(),
        key,
        origin.reason.clone(),
    ]
}

fn letter_json(letter: &DeadLetter) -> String {
    let origin = &letter.origin;
    let record = &letter.record;
    let headers: serde_json::Map<_, _> = record
        .headers()
        .map(|(name, value)| (name.to_owned(), bytes_json(value)))
        .collect();

    let object = json!({
        "id": letter.id.to_string(),
        "stream": origin.stream,
        "group": origin.group,
        "place": origin.place.to_string(),
        "attempts": origin.attempts,
        "reason": origin.reason,
        "key": record.key().map(|key| bytes_json(key)),
        "headers": headers,
        "payload": bytes_json(record.payload()),
    });

    format!("{object}\n")
}

/// A string if the bytes are UTF-8, otherwise an array of numbers.
fn bytes_json(bytes: &[u8]) -> serde_json::Value {
    match str::from_utf8(bytes) {
        Ok(text) => json!(text),
        Err(_) => json!(bytes),
    }
}

/// Aligns rows below a header. Control characters become spaces, since keys and reasons may quote anybody's
/// input.
fn table<const N: usize>(header: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    let rows = rows.map(|row| row.map(|cell| cell.replace(char::is_control, " ")));
    let rows: Vec<_> = [header.map(str::to_owned)].into_iter().chain(rows).collect();

    let mut widths = [0; N];
    for row in &rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = cell.chars().count().max(*width);
        }
    }

    let mut text = String::new();
    for row in &rows {
        let mut line = String::new();
        for (cell, width) in row.iter().zip(widths) {
            // Writing to a string cannot fail.
            let _ = write!(line, "{cell:width$}  ", width = width.min(MAX_COLUMN_WIDTH));
        }

        text.push_str(line.trim_end());
        text.push('\n');
    }

    text
}
