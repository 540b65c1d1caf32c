//! The SQL of the tables in PostgreSQL, for teams that apply all changes of their database by migrations of
//! their own.

use bench::{ExitStatus, Usage};
use clap::{Arg, ArgMatches, Command, builder::PossibleValuesParser};

pub(crate) const HELP: &str = "\
Examples:
  patterns migration > V7__patterns.sql             the tables of all patterns
  patterns migration --schema shop saga streams     of two of them, in another schema: URLs have ?schema=shop then

The SQL can be executed again, and adds what a later release needs. Both releases work with its tables, so apply it before you deploy.
It needs the right to create the schema, or to create tables in it if it exists.

";

/// Returns the SQL for a schema.
type Migration = fn(&str) -> String;

/// The tables that can be printed.
const TABLES: &[(&str, Migration)] = &[
    #[cfg(feature = "postgres")]
    ("cache", cache::PostgresSource::<i64, ()>::migration),
    #[cfg(feature = "postgres")]
    ("cqrs", cqrs::PostgresStore::migration),
    #[cfg(feature = "postgres")]
    ("notification", notification::ServerQueue::postgres_migration),
    #[cfg(feature = "postgres")]
    ("rate-limiter", rate_limiter::PostgresStore::migration),
    #[cfg(feature = "postgres")]
    ("saga", saga::PostgresLog::migration),
    #[cfg(feature = "postgres")]
    (
        "saga-barrier",
        saga::tokio_postgres_0_7::PostgresBarrier::migration,
    ),
    #[cfg(feature = "postgres")]
    ("streams", streams::PostgresStream::migration),
    #[cfg(feature = "postgres")]
    ("url-shortener", url_shortener::PostgresStore::migration),
];

pub(crate) fn command(name: &'static str) -> Command {
    let names = || TABLES.iter().map(|(name, _)| *name);
    let tables = Arg::new("tables")
        .value_name("PATTERN")
        .num_args(0..)
        .help("Patterns whose tables are printed; all by default");
    let schema = Arg::new("schema")
        .long("schema")
        .value_name("NAME")
        .default_value("patterns");

    Command::new(name)
        .about("Print the SQL that creates the tables of patterns in PostgreSQL")
        .arg(if TABLES.is_empty() {
            tables
        } else {
            tables.value_parser(PossibleValuesParser::new(names()))
        })
        .arg(schema.help("Schema of the tables: lower-case letters, digits and _"))
}

pub(crate) fn print(matches: &ArgMatches) -> anyhow::Result<ExitStatus> {
    let schema = matches
        .get_one::<String>("schema")
        .map_or("patterns", String::as_str);
    check(schema).map_err(Usage)?;

    let chosen: Vec<&String> = matches.get_many("tables").into_iter().flatten().collect();
    let chosen = TABLES
        .iter()
        .filter(|(name, _)| chosen.is_empty() || chosen.iter().any(|chosen| *chosen == name));
    let sql: Vec<String> = chosen
        .map(|(name, migration)| format!("-- {name}\n{}", migration(schema)))
        .collect();

    bench::print(&sql.join("\n"))?;
    Ok(ExitStatus::Ok)
}

/// Checks the name of a schema as a URL does.
#[cfg(feature = "postgres")]
fn check(schema: &str) -> Result<(), String> {
    let quoted = schema.replace('\\', "\\\\").replace('\'', "\\'");
    backends::Config::parse(&format!("schema='{quoted}'"))
        .map(drop)
        .map_err(|error| format!("--schema: {error}"))
}

#[cfg(not(feature = "postgres"))]
fn check(_: &str) -> Result<(), String> {
    let command = "cargo run --release --bin patterns --features postgres -- migration";
    Err(format!("postgres is not built in; run: {command}"))
}
