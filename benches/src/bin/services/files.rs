//! Imports and exports of links.

use bench::BoxError;

use crate::{
    Args,
    command::{Patterns, rate_of},
    compare,
};

/// Writes a table of links with the aliases `s0`, `s1` and so on, and returns its name.
fn write_links(patterns: &Patterns, count: u64) -> Result<String, BoxError> {
    let row = |number| {
        let article = number * 7_919 % 1_000_003;
        format!(
            "s{number},https://example.com/articles/{article}/a-long-path?x={number},Title number {number}\n"
        )
    };
    patterns.write("code,url,title\n".to_owned() + &(0..count).map(row).collect::<String>())
}

fn import_rate(patterns: &Patterns, count: u64, file: &str, storage: &[&str]) -> Result<f64, BoxError> {
    let mut command = patterns.command(&["url-shortener", "import", file]);
    command.args(storage);
    rate_of(count, command)
}

/// Fills a new directory with links, and returns its name.
pub(crate) fn load_directory(patterns: &Patterns, count: u64) -> Result<String, BoxError> {
    let directory = patterns.new_name();
    import_rate(
        patterns,
        count,
        &write_links(patterns, count)?,
        &["--data", &directory],
    )?;
    Ok(directory)
}

/// The baseline fills a table with the same indexes, in one transaction.
pub(crate) fn import(args: &Args, patterns: &Patterns) -> Result<bool, BoxError> {
    let file = write_links(patterns, args.links)?;

    let ours = || import_rate(patterns, args.links, &file, &["--data", &patterns.new_name()]);
    let baseline = || {
        let arguments = [
            &*patterns.new_name(),
            "PRAGMA journal_mode = wal",
            "PRAGMA synchronous = full",
            &format!(".import --csv {file} file"),
            "CREATE TABLE links (number INTEGER PRIMARY KEY, alias TEXT UNIQUE, owner, url, title)",
            "CREATE INDEX by_owner ON links (owner, number)",
            "INSERT INTO links SELECT NULL, code, '', url, title FROM file",
        ];
        rate_of(args.links, patterns.other_command("sqlite3", &arguments))
    };
    compare(args, "import of links, to sqlite3", 0.17, ours, baseline)
}

pub(crate) fn export(args: &Args, patterns: &Patterns, directory: &str) -> Result<bool, BoxError> {
    const QUERY: &str = "SELECT alias, 'http://127.0.0.1/' || alias, url, title, datetime(created, 'unixepoch'), \
                         (SELECT sum(clicks) FROM short_clicks WHERE code = alias) FROM short_links ORDER BY number DESC";
    let database = format!("{directory}/patterns.db");

    let ours = || {
        rate_of(
            args.links,
            patterns.command(&["url-shortener", "export", "--data", directory]),
        )
    };
    let baseline = || {
        rate_of(
            args.links,
            patterns.other_command("sqlite3", &["-readonly", "-csv", &database, QUERY]),
        )
    };
    compare(args, "export of links, to sqlite3", 0.5, ours, baseline)
}

pub(crate) fn own_export_to_redis(args: &Args, patterns: &Patterns, url: &str) -> Result<bool, BoxError> {
    let count = args.links / 10;
    let directory = load_directory(patterns, count)?;
    let exported = patterns
        .command(&["url-shortener", "export", "--data", &directory])
        .output()?;
    let own_file = patterns.write(exported.stdout)?;
    let other_file = write_links(patterns, count)?;

    let rate = |file| {
        import_rate(
            patterns,
            count,
            file,
            &["--backend", url, "--name", &patterns.new_name()],
        )
    };
    compare(
        args,
        "own export into Redis, to other file",
        0.67,
        || rate(&own_file),
        || rate(&other_file),
    )
}

/// New tables have no statistics, so the server may choose a plan whose cost grows with the table.
pub(crate) fn import_to_new_tables(args: &Args, patterns: &Patterns, url: &str) -> Result<bool, BoxError> {
    let rate = |count| {
        let url = format!("{url}?schema={}", patterns.new_name());
        import_rate(
            patterns,
            count,
            &write_links(patterns, count)?,
            &["--backend", &url],
        )
    };

    let count = args.links / 10;
    compare(
        args,
        "import into PostgreSQL, to a tenth",
        0.77,
        || rate(count),
        || rate(count / 10),
    )
}
