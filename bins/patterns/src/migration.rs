//! `patterns migration`: prints the SQL that creates the tables of the patterns in PostgreSQL, for teams that
//! apply every change of their database by their own migrations.

use bench::{ExitStatus, Usage};
use clap::{Arg, ArgMatches, Command, builder::PossibleValuesParser};

const EXAMPLES: &str = "\
Examples:
  patterns migration > V7__patterns.sql             the tables of all patterns
  patterns migration --schema shop saga streams     of two of them, in another schema: URLs have ?schema=shop then

The SQL can be executed again, and adds what a later release needs. Both releases work with its tables, so apply it before you deploy.
It needs the right to create the schema, or to create tables in it if it exists.

";

/// Returns the SQL for a schema.
type Migration = fn(&str) -> String;

/// The migration of each pattern, by its name on the command line.
#[cfg(feature = "postgres")]
const MIGRATIONS: &[(&str, Migration)] = &[
    ("cache", cache::PostgresSource::<i64, ()>::migration),
    ("cqrs", cqrs::PostgresStore::migration),
    ("inbox", streams::inbox::PostgresInbox::migration),
    ("jobs", streams::jobs::Jobs::postgres_migration),
    ("logins", service::Access::postgres_migration),
    ("notification", notification::ServerQueue::postgres_migration),
    ("rate-limiter", rate_limiter::PostgresStore::migration),
    ("saga", saga::PostgresLog::migration),
    ("saga-barrier", saga::PostgresBarrier::migration),
    ("semaphore", rate_limiter::Semaphore::postgres_migration),
    ("streams", streams::PostgresStream::migration),
    ("url-shortener", url_shortener::PostgresStore::migration),
];

#[cfg(not(feature = "postgres"))]
const MIGRATIONS: &[(&str, Migration)] = &[];

pub(crate) fn command(name: &'static str) -> Command {
    let mut patterns = Arg::new("patterns")
        .value_name("PATTERN")
        .num_args(0..)
        .help("Patterns whose tables are printed; all by default");

    // Without the feature, any name is accepted, so that `run` can say what is missing.
    if !MIGRATIONS.is_empty() {
        let names = MIGRATIONS.iter().map(|(name, _)| *name);
        patterns = patterns.value_parser(PossibleValuesParser::new(names));
    }

    let schema = Arg::new("schema")
        .long("schema")
        .value_name("NAME")
        .default_value("patterns")
        .help("Schema of the tables: lower-case letters, digits and _");

    Command::new(name)
        .about("Print the SQL migration that creates the PostgreSQL tables")
        .after_help(format!("{EXAMPLES}{}", ExitStatus::HELP))
        .arg(patterns)
        .arg(schema)
}

pub(crate) fn run(matches: &ArgMatches) -> anyhow::Result<ExitStatus> {
    if MIGRATIONS.is_empty() {
        return Err(binkit::Backend::Postgres
            .not_built_in("patterns", "migration")
            .into());
    }

    let schema = matches
        .get_one::<String>("schema")
        .map_or("patterns", String::as_str);
    check_schema(schema).map_err(Usage)?;

    let chosen: Vec<&String> = matches.get_many("patterns").into_iter().flatten().collect();
    let mut sections = Vec::new();
    for (name, migration) in MIGRATIONS {
        if chosen.is_empty() || chosen.iter().any(|chosen| *chosen == name) {
            sections.push(format!("-- {name}\n{}", migration(schema)));
        }
    }

    bench::print(&sections.join("\n"))?;
    Ok(ExitStatus::Ok)
}

/// Checks the name of a schema with the parser of connection strings, so that both accept the same names.
fn check_schema(schema: &str) -> Result<(), String> {
    let quoted = schema.replace('\\', "\\\\").replace('\'', "\\'");
    backends::Config::parse(&format!("schema='{quoted}'"))
        .map(drop)
        .map_err(|error| format!("--schema: {error}"))
}
