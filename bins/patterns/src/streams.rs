//! The groups and the dead letters of a stream, for operators.

use std::{fmt::Write as _, sync::Arc};

use anyhow::{Context, ensure};
use backends::{Backend, Storage};
use bench::ExitStatus;
use clap::{ArgGroup, ArgMatches, Args, Command, FromArgMatches, Subcommand};
use serde_json::json;
use streams::{DeadLetter, DeadLetters, Group, Place, Stream};

const HELP: &str = "\
Examples:
  patterns streams --backend redis://127.0.0.1 groups orders                    groups, their lag and their consumers
  patterns streams --backend redis://127.0.0.1 dead orders                      dead letters, with origin and reason
  patterns streams --backend redis://127.0.0.1 redrive orders --id 3/1700-0     sends one back to the group that failed
  patterns streams --backend ./data redrive orders --group mails                sends back those of a group
  patterns streams --backend ./data drop orders --all                           deletes all

A stream that does not exist is created. A stream in a folder cannot be opened while its service runs.

";

#[derive(Debug, Args)]
struct Arguments {
    /// Where the stream is: a folder, or the URL of a Redis, Kafka or PostgreSQL server
    #[arg(long, value_name = "STORAGE")]
    backend: String,

    /// Number of partitions on Redis or PostgreSQL, for streams that do not have 16
    #[arg(long, value_name = "N")]
    partitions: Option<u32>,

    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the groups of a stream, with their lag and their consumers
    Groups {
        /// Name of the stream
        stream: String,

        /// Print one JSON object a line
        #[arg(long)]
        json: bool,
    },

    /// List dead letters, and leave them where they are
    Dead {
        #[command(flatten)]
        selection: Selection,

        /// The most letters to list
        #[arg(long, value_name = "N", default_value_t = 100)]
        limit: usize,

        /// Print one JSON object a line, with headers and payload
        #[arg(long)]
        json: bool,
    },

    /// Send dead letters back, each to the group that gave it up
    Redrive(Change),

    /// Delete dead letters
    Drop(Change),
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
    id: Vec<Place>,

    /// Only the letters of this group
    #[arg(long, value_name = "NAME")]
    group: Option<String>,

    /// Only the letters whose reason contains this text
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

/// A change applies to all letters only if the command says so.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("which").args(["all", "id", "group", "reason"]).required(true).multiple(true)))]
struct Change {
    #[command(flatten)]
    selection: Selection,

    /// All letters of the stream
    #[arg(long, conflicts_with_all = ["id", "group", "reason"])]
    all: bool,
}

type AnyStream = Arc<dyn streams::DynStream>;

pub(crate) fn command(name: &'static str) -> Command {
    Arguments::augment_args(Command::new(name))
        .about("Show the groups of a stream; list, send back or delete its dead letters")
        .after_help(format!("{HELP}{}", ExitStatus::HELP))
}

pub(crate) fn run(matches: &ArgMatches) -> anyhow::Result<ExitStatus> {
    let arguments = Arguments::from_arg_matches(matches)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;

    bench::print(&runtime.block_on(execute(&arguments))?)?;
    Ok(ExitStatus::Ok)
}

/// Returns the text to print.
async fn execute(arguments: &Arguments) -> anyhow::Result<String> {
    let backend = Backend::open_with_env(&arguments.backend, |name| std::env::var(name).ok())
        .await
        .context("--backend")?;

    let selection = match &arguments.action {
        Action::Groups { stream, json } => {
            let groups = open(&backend, stream, arguments.partitions)
                .await?
                .groups()
                .await?;

            return Ok(if *json {
                groups.iter().map(group_json).collect()
            } else {
                group_table(&groups)
            });
        }
        Action::Dead { selection, .. } => selection,
        Action::Redrive(change) | Action::Drop(change) => &change.selection,
    };

    let dead_name = selection
        .dead_letters
        .clone()
        .unwrap_or_else(|| format!("{}.dead", selection.stream));
    let stream = open(&backend, &selection.stream, arguments.partitions).await?;
    let dead = open(&backend, &dead_name, arguments.partitions).await?;
    let letters = DeadLetters::new(&dead, &stream);
    let filter = |letter: &DeadLetter| selection.matches(letter);

    let (count, verb) = match &arguments.action {
        Action::Dead {
            limit, json: true, ..
        } => {
            return Ok(letters
                .list(*limit, filter)
                .await?
                .iter()
                .map(letter_json)
                .collect());
        }
        Action::Dead { limit, .. } => {
            return Ok(letter_table(
                &letters.list(limit.saturating_add(1), filter).await?,
                *limit,
            ));
        }
        Action::Drop(_) => (letters.discard(filter).await?, "deleted"),
        _ => (letters.redrive(filter).await?.back, "sent back"),
    };

    let ids = selection
        .id
        .iter()
        .collect::<std::collections::BTreeSet<_>>()
        .len() as u64;

    ensure!(
        count >= ids,
        "{verb}: {count} of {ids}; no dead letter in {dead_name} matches the other ids"
    );
    Ok(format!("{verb}: {count}\n"))
}

async fn open(backend: &Backend, name: &str, partitions: Option<u32>) -> anyhow::Result<AnyStream> {
    Ok(match (backend.storages(), partitions) {
        ([Storage::Redis(redis)], Some(partitions)) => {
            Arc::new(streams::RedisStream::sized(redis.clone(), name, partitions).await?)
        }
        #[cfg(feature = "postgres")]
        ([Storage::Postgres(postgres)], Some(partitions)) => {
            Arc::new(streams::PostgresStream::sized(postgres.clone(), name, partitions).await?)
        }
        _ => streams::open(backend, name).await?,
    })
}

impl Selection {
    fn matches(&self, letter: &DeadLetter) -> bool {
        (self.id.is_empty() || self.id.contains(&letter.id))
            && self
                .group
                .as_ref()
                .is_none_or(|group| *group == letter.origin.group)
            && self
                .reason
                .as_ref()
                .is_none_or(|text| letter.origin.reason.contains(text))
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

fn letter_table(letters: &[DeadLetter], limit: usize) -> String {
    let rows = letters.iter().take(limit).map(
        |DeadLetter {
             id, origin, record, ..
         }| {
            [
                id.to_string(),
                origin.group.clone(),
                origin.place.to_string(),
                origin.attempts.to_string(),
                record
                    .key()
                    .map_or_else(|| "-".to_owned(), |key| String::from_utf8_lossy(key).into_owned()),
                origin.reason.clone(),
            ]
        },
    );

    let mut text = table(["ID", "GROUP", "PLACE", "ATTEMPTS", "KEY", "REASON"], rows);
    if letters.len() > limit {
        text.push_str("There are more: raise --limit.\n");
    }
    text
}

fn letter_json(
    DeadLetter {
        id, origin, record, ..
    }: &DeadLetter,
) -> String {
    let headers: serde_json::Map<_, _> = record
        .headers()
        .map(|(name, value)| (name.to_owned(), bytes_json(value)))
        .collect();

    let letter = json!({
        "id": id.to_string(),
        "stream": origin.stream,
        "group": origin.group,
        "place": origin.place.to_string(),
        "attempts": origin.attempts,
        "reason": origin.reason,
        "key": record.key().map(|key| bytes_json(key)),
        "headers": headers,
        "payload": bytes_json(record.payload()),
    });

    format!("{letter}\n")
}

/// A string if the bytes are UTF-8, otherwise an array of numbers.
fn bytes_json(bytes: &[u8]) -> serde_json::Value {
    str::from_utf8(bytes).map_or_else(|_| json!(bytes), |text| json!(text))
}

/// Aligns rows below a header. Control characters become spaces, since keys and reasons may quote anybody's
/// input.
fn table<const N: usize>(header: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    let rows = rows.map(|row| row.map(|cell| cell.replace(char::is_control, " ")));
    let rows: Vec<_> = [header.map(str::to_owned)].into_iter().chain(rows).collect();

    let widths: [usize; N] = std::array::from_fn(|column| {
        rows.iter()
            .map(|row| row[column].chars().count())
            .max()
            .unwrap_or(0)
    });

    let mut text = String::new();
    for row in &rows {
        let mut line = String::new();
        for (cell, width) in row.iter().zip(widths) {
            // One long key must not push all other rows apart.
            let _ = write!(line, "{cell:width$}  ", width = width.min(60));
        }

        text.push_str(line.trim_end());
        text.push('\n');
    }

    text
}
