//! What the command `patterns` writes: reports, tables, and the directories of its load tests.
//!
//! Users' scripts read the reports and tables. So the same command line has to produce every member and every
//! column that it produced in an earlier release.

use std::{fmt::Write, fs, io, path::Path, process::Command};

use serde_json::Value;

/// The load tests, each of which writes `NAME.json`.
const LOAD_TESTS: [&str; 14] = [
    "rate-limiter --requests 20k --keys 100 --hgrm rate-limiter.hgrm",
    "cache --requests 5k --rows 1k",
    "cache-filter --requests 5k --items 1k",
    "pubsub --requests 5k --rate 100k",
    "saga --requests 2k --customers 100 --items 10",
    "cqrs --requests 2k --accounts 100",
    "jobs --requests 1k --tenants 2 --priorities 2",
    "hinted-handoff --requests 1k --outages 1 --outage 10ms",
    "leaky-bucket --publishers 100 --rate 10k",
    "circuit-breaker --requests 2k",
    "url-shortener bench --work create --requests 2k",
    "notification bench --people 1k --requests 2k",
    "realtime-dashboard --participants 1k --requests 2k",
    "stock-exchange --traders 10 --requests 2k",
];

/// The commands that write into [`SUBDIRECTORIES`].
const OTHER_COMMANDS: [&str; 8] = [
    "compare rate-limiter --only token-bucket --backend memory --requests 20k --rounds 1 --quiet \
     --json compare/rows.json",
    "compare rate-limiter --only token-bucket --backend memory --duration 20ms --warmup 1ms --rounds 1 \
     --slo p99<1s --quiet --json compare/slo.json",
    "compare rate-limiter --only token-bucket --backend memory --vary keys=10,100 --requests 2k --warmup 0s \
     --rounds 2 --quiet --json compare/sweep.json --csv compare/sweep.csv",
    "url-shortener bench --work resolve --backend disk --requests 100 --quiet --json cached/url-shortener.json",
    "rate-limiter --quota 10/min --algorithm gcra --trace traces/log.csv --json traces/rate-limiter.json",
    "cache --policy lru --trace traces/log.csv --json traces/cache.json",
    "cache-filter --filter bloom --trace traces/log.csv --json traces/cache-filter.json",
    "compare rate-limiter --trace traces/log.csv --quota 10/min --only gcra --quiet --csv traces/rate-limiter.csv",
];

/// Comparisons whose tables have optional columns: the name of the file, and the arguments.
const TABLES: [(&str, &str); 4] = [
    (
        "size",
        "cache-filter --only bloom --backend memory --vary memory=2kB -- --items 900",
    ),
    (
        "share",
        "cache --only lease --backend memory --vary writes=50%,1 -- --rows 10",
    ),
    (
        "rate",
        "cache --only lease --backend memory --vary evict=1k/s -- --rows 10",
    ),
    (
        "paced",
        "url-shortener --backend disk --json columns/paced.json -- --work resolve --links 5 --rate 1k",
    ),
];

const SUBDIRECTORIES: [&str; 4] = ["cached", "columns", "compare", "traces"];

/// The lists of the jobs in an archive's directory `disk`: the file with the output, and the arguments.
pub const JOB_LISTS: [(&str, &str); 3] = [
    ("job-lists/kinds", "jobs --backend ./disk list --json"),
    (
        "job-lists/unfinished",
        "jobs --backend ./disk list office.task --json",
    ),
    (
        "job-lists/done",
        "jobs --backend ./disk list office.task --state done --json",
    ),
];

/// Writes a report of each load test and comparison into `directory`, with the command at `patterns`.
///
/// # Errors
///
/// Returns the message of the first command that fails.
pub fn write(patterns: &Path, directory: &Path) -> io::Result<()> {
    for name in SUBDIRECTORIES {
        fs::create_dir_all(directory.join(name))?;
    }
    let log = directory.join("traces/log.csv");
    fs::write(&log, access_log())?;

    for command in LOAD_TESTS {
        let name = command.split(' ').next().unwrap_or_default();
        let command = format!("{command} --quiet --json {name}.json");
        run(patterns, directory, &command)?;
    }
    for command in OTHER_COMMANDS {
        run(patterns, directory, command)?;
    }
    for (name, arguments) in TABLES {
        let flags = "-n 20 -c 1 --warmup 0s --rounds 1 --quiet";
        let command = format!("compare {flags} --csv columns/{name}.csv {arguments}");
        run(patterns, directory, &command)?;
    }

    fs::remove_file(log)
}

/// Runs the command at `patterns` in `directory`, and returns its output. `arguments` are separated by spaces.
///
/// # Errors
///
/// Returns the message of the command if it fails.
pub fn run(patterns: &Path, directory: &Path, arguments: &str) -> io::Result<String> {
    let output = Command::new(patterns)
        .args(arguments.split(' '))
        .current_dir(directory)
        .output()?;

    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        let message = format!("patterns {arguments}: {}: {stderr}{stdout}", output.status);
        return Err(io::Error::other(message));
    }
    Ok(stdout)
}

/// Returns a line for each member or column that the reports in `old` have and those in `new` lack.
///
/// # Errors
///
/// Returns an error if a report of `old` is missing in `new`, or if one is not JSON.
pub fn find_losses(old: &Path, new: &Path) -> io::Result<Vec<String>> {
    let mut losses = Vec::new();
    for entry in fs::read_dir(old)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();

        if entry.file_type()?.is_dir() {
            let nested = find_losses(&entry.path(), &new.join(&name))?;
            losses.extend(nested.iter().map(|loss| format!("{name}/{loss}")));
            continue;
        }

        let old = fs::read_to_string(entry.path())?;
        let new = fs::read_to_string(new.join(&name))
            .map_err(|error| io::Error::new(error.kind(), format!("{name}: {error}")))?;
        if name.ends_with(".json") {
            let (old, new) = (serde_json::from_str(&old)?, serde_json::from_str(&new)?);
            compare_values(&name, &old, &new, &mut losses);
        } else if name.ends_with(".csv") {
            compare_headers(&name, &old, &new, &mut losses);
        }
    }
    Ok(losses)
}

fn compare_headers(name: &str, old: &str, new: &str, losses: &mut Vec<String>) {
    let [old, new] = [old, new].map(|table| table.lines().next().unwrap_or_default());
    for column in old.split(',') {
        if !new.split(',').any(|other| other == column) {
            losses.push(format!("{name} lacks the column {column}"));
        }
    }
}

fn compare_values(path: &str, old: &Value, new: &Value, losses: &mut Vec<String>) {
    match (old, new) {
        (Value::Object(old), Value::Object(new)) => {
            for (name, old) in old {
                match new.get(name) {
                    Some(new) => compare_values(&format!("{path}.{name}"), old, new, losses),
                    None => losses.push(format!("{path} lacks {name}")),
                }
            }
        }
        (Value::Array(old), Value::Array(new)) => compare_lists(path, old, new, losses),
        (Value::Null, _)
        | (_, Value::Null)
        | (Value::Bool(_), Value::Bool(_))
        | (Value::Number(_), Value::Number(_))
        | (Value::String(_), Value::String(_)) => {}
        _ => losses.push(format!("{path} has another type")),
    }
}

/// Pairs the entries by their id, or else by their name. An entry with neither is compared with the first.
fn compare_lists(path: &str, old: &[Value], new: &[Value], losses: &mut Vec<String>) {
    for entry in old {
        let key = if entry.get("id").is_some() { "id" } else { "name" };
        if let Some(other) = new.iter().find(|other| other.get(key) == entry.get(key)) {
            compare_values(&format!("{path}[]"), entry, other, losses);
            continue;
        }

        let is_required = match path.rsplit('.').next() {
            // A leaky bucket checks its fairness only if the machine has kept up with its rate.
            Some("invariants") if entry[key] == "fair" => false,
            // The name of an invariant is prose, which may be reworded.
            Some("invariants") => key == "id",
            // Not every run has each of these.
            Some("facts" | "ceilings") => false,
            // These are prose too, and a warning depends on the run.
            Some("highlights") => false,
            // This repeated a ceiling that 0.2 no longer measures.
            _ if entry[key] == "engine_per_s" => false,
            // A fast run ends before its replay begins.
            _ if entry[key] == "live, beside a replay" => false,
            Some("classes") => true,
            _ => !new.is_empty(),
        };
        if is_required {
            losses.push(format!("{path} lacks {}", entry[key]));
        }
    }
}

/// The requests that `--trace` replays.
fn access_log() -> String {
    let mut log = "time,ip,url,status\n".to_owned();
    for line in 1..=300 {
        let (second, client, page) = (line / 6, line % 3, line % 40);
        let status = if line % 8 == 0 { 404 } else { 200 };
        let _ = writeln!(
            log,
            "2026-03-14T10:00:{second:02}Z,10.0.0.{client},/{page},{status}"
        );
    }
    log
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn losses(old: &Value, new: &Value) -> Vec<String> {
        let mut losses = Vec::new();
        compare_values("report", old, new, &mut losses);
        losses
    }

    #[test]
    fn a_missing_member_or_entry_and_another_type_are_losses() {
        let old = json!({"a": 1, "b": {"c": 1}, "classes": [{"name": "ok"}], "invariants": [{"id": "held"}]});
        let new = json!({"a": "1", "b": {}, "classes": [], "invariants": []});
        assert_eq!(
            losses(&old, &new),
            [
                "report.a has another type",
                "report.b lacks c",
                "report.classes lacks \"ok\"",
                "report.invariants lacks \"held\"",
            ]
        );
    }

    #[test]
    fn other_values_new_members_and_reworded_texts_are_not_losses() {
        let old = json!({"a": 1, "b": null, "facts": [{"id": "x"}], "invariants": [{"name": "old words"}]});
        let new = json!({"a": 2, "b": 1, "c": 1, "facts": [], "invariants": [{"name": "new words"}]});
        assert_eq!(losses(&old, &new), [""; 0]);
    }

    #[test]
    fn a_highlight_may_be_reworded_or_left_out() {
        let old = json!({"highlights": [{"name": "old words"}, {"kind": "warning", "text": "a slow run"}]});
        let new = json!({"highlights": [{"name": "new words"}]});
        assert_eq!(losses(&old, &new), [""; 0]);
    }

    #[test]
    fn a_table_may_gain_columns_but_not_lose_one() {
        let mut losses = Vec::new();
        compare_headers("table", "a,b\n1,2", "c,a,bb\n1,2,3", &mut losses);
        assert_eq!(losses, ["table lacks the column b"]);
    }
}
