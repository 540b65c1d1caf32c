//! Translates command lines in the style of Go's `flag` package, before clap reads them.
//!
//! Such a flag has one dash: `-requests=1000` or `-requests 1000`. Load tests that are written in Go also
//! have other names for some flags, such as `-numOfRequest` and `-semaphore`, and other units: `-durations`
//! is in seconds, and `-bits` is the size of a whole filter. docs/go-flags.md has the table.

use std::{ffi::OsString, ops::Range};

use clap::{Arg, Command};

use crate::{format::parse_count, short_flags};

/// `-semaphore` becomes the number of workers. A size above this means "no limit" in Go, and is ignored: so
/// many workers would only wait for each other.
const MAX_SEMAPHORE: u64 = 4_096;

/// The flags that exist only under their Go names. They are translated with two dashes as well, as Go accepts
/// both.
const GO_ONLY_FLAGS: [&str; 10] = [
    "numOfRequest",
    "semaphoreSize",
    "semaphore",
    "durations",
    "position",
    "cluster",
    "instances",
    "length",
    "numreplicas",
    "subscribers",
];

/// A command line after the translation.
#[derive(Debug, Default)]
pub(crate) struct Translated {
    pub(crate) arguments: Vec<OsString>,
    /// Tells the user about each flag that has no effect.
    pub(crate) notes: Vec<String>,
    /// Whether the line has `-bits`.
    has_bits_flag: bool,
}

/// Translates the flags of the load tests among `command` and its subcommands. The first argument is the
/// program.
pub(crate) fn translate(mut command: &Command, arguments: impl IntoIterator<Item = OsString>) -> Translated {
    let mut arguments = arguments.into_iter();
    let mut line = Translated::default();
    let mut wants_cluster = false;
    let mut separator = None;
    line.arguments.extend(arguments.next());

    while let Some(argument) = arguments.next() {
        // An argument that is not UTF-8 becomes "", which is no flag, so it is copied unchanged.
        let text = argument.to_str().unwrap_or_default();
        if text == "--" {
            separator = Some(argument);
            break;
        }

        // After the name of a subcommand, its flags apply.
        command = command.find_subcommand(text).unwrap_or(command);

        let Some((name, value)) = parse_go_flag(command, text) else {
            let takes_next_argument = text
                .strip_prefix("--")
                .is_some_and(|name| needs_value(command, name));
            line.arguments.push(argument);

            // Copy the value, too, so that it is not taken for a flag if it begins with a dash.
            if takes_next_argument {
                line.arguments.extend(arguments.next());
            }
            continue;
        };

        // `-cluster` is applied after the loop, when the server is known. With a value that is not a boolean,
        // it stays in the line, and clap refuses it.
        if name == "cluster"
            && let Some(is_on) = parse_go_bool(value.unwrap_or("true"))
        {
            wants_cluster = is_on;
            continue;
        }

        // A switch takes no value. Any other flag without `=` takes the next argument.
        let is_declared_switch = find_flag(command, name).is_some() && !needs_value(command, name);
        let is_switch = is_declared_switch || matches!(name, "help" | "version");
        let value = match value {
            Some(value) => Some(value.to_owned()),
            None if is_switch => None,
            None => arguments.next().map(|value| value.to_string_lossy().into_owned()),
        };

        match value {
            Some(value) => line.add_go_flag(command, name, &value),
            None => line.arguments.push(format!("--{name}").into()),
        }
    }

    if wants_cluster {
        line.apply_cluster(command);
    }
    // This comes after the loop, because it needs `--requests`, which may stand anywhere in the line.
    line.derive_items(command);

    // What follows `--` is copied unchanged, after the flags that were added above.
    line.arguments.extend(separator);
    line.arguments.extend(arguments);
    line
}

/// The name and the value of `text`, if it is a flag in the style of Go and `command` is a load test.
fn parse_go_flag<'a>(command: &Command, text: &'a str) -> Option<(&'a str, Option<&'a str>)> {
    // A load test is recognized by its flag `--requests`.
    let is_load_test = find_flag(command, "requests").is_some();
    if !is_load_test {
        return None;
    }

    let flag = text.strip_prefix('-')?;
    let has_two_dashes = flag.starts_with('-');
    let flag = flag.strip_prefix('-').unwrap_or(flag);
    let (name, value) = match flag.split_once('=') {
        Some((name, value)) => (name, Some(value)),
        None => (flag, None),
    };

    let is_declared = find_flag(command, name).is_some();
    if !is_declared && let Some(short_flag) = short_flags::parse(command, &text[1..]) {
        return Some(short_flag);
    }

    let is_go_flag = if has_two_dashes {
        !is_declared && GO_ONLY_FLAGS.contains(&name)
    } else {
        // A single letter is a short flag, like `-h`.
        let is_word = name.len() > 1 && name.starts_with(|first: char| first.is_ascii_alphabetic());
        is_declared || is_word
    };

    is_go_flag.then_some((name, value))
}

/// The value of a switch, in the spellings that Go accepts.
fn parse_go_bool(value: &str) -> Option<bool> {
    match value {
        "1" | "t" | "T" | "true" | "True" | "TRUE" => Some(true),
        "0" | "f" | "F" | "false" | "False" | "FALSE" => Some(false),
        _ => None,
    }
}

fn find_flag<'a>(command: &'a Command, name: &str) -> Option<&'a Arg> {
    command.get_arguments().find(|arg| arg.get_long() == Some(name))
}

/// Whether the flag must be followed by a value.
fn needs_value(command: &Command, name: &str) -> bool {
    find_flag(command, name).is_some_and(|arg| {
        let is_optional = arg.get_num_args().is_some_and(|values| values.min_values() == 0);
        arg.get_action().takes_values() && !is_optional
    })
}

impl Translated {
    fn add(&mut self, name: &str, value: &str) {
        self.arguments.push(format!("--{name}={value}").into());
    }

    /// Appends the equivalent of `-name=value`, or a note if the flag has no effect here. Some translations
    /// depend on which flags `command` has.
    fn add_go_flag(&mut self, command: &Command, name: &str, value: &str) {
        let has_flag = |name| find_flag(command, name).is_some();

        match name {
            "numOfRequest" => self.add("requests", value),
            "semaphore" | "semaphoreSize" => self.add_semaphore(name, value),
            "durations" if value.parse::<f64>().is_ok() => self.add("duration", &format!("{value}s")),
            "durations" => self.add("duration", value),
            "participants" if has_flag("traders") => self.add("traders", value),
            "subscribers" if has_flag("consumers") => self.add("consumers", value),
            "numreplicas" if has_flag("ack") => self.add("ack", &format!("replicas:{value}")),
            "algorithm" if has_flag("filter") => self.add("filter", filter_name(value)),
            "hash" if value == "xxhash" => self.add("hash", "xxh3"),
            "bits" if has_flag("total-bits") => {
                self.has_bits_flag = true;
                self.add("total-bits", value);
            }
            "position" => self.add("positions", value),
            "instances" => self.ignore(name, "the nodes of a cluster are discovered"),
            "length" if has_flag("filter") => {
                self.ignore(name, "keys are numbers, and --total-bits sets the size");
            }
            "timeout" if has_flag("ack") => self.ignore(name, "a write waits up to 2 s for replicas"),
            _ => self.add(name, value),
        }
    }

    /// Translates the size of a semaphore to `--concurrency`. A value that is no count is left for clap to
    /// refuse.
    fn add_semaphore(&mut self, name: &str, value: &str) {
        match parse_count(value) {
            Ok(size) if size > MAX_SEMAPHORE => {
                self.ignore(
                    name,
                    "fewer workers load the backend; --concurrency sets their number",
                );
            }
            _ => self.add("concurrency", value),
        }
    }

    fn ignore(&mut self, name: &str, reason: &str) {
        self.notes.push(format!("note: -{name} has no effect: {reason}"));
    }

    /// The value of `--NAME=VALUE` or `--NAME VALUE`, and the range of arguments that has the flag.
    fn value_of(&self, name: &str) -> Option<(String, Range<usize>)> {
        let flag = format!("--{name}");
        let flag_with_equals = format!("--{name}=");

        for (index, argument) in self.arguments.iter().enumerate() {
            let text = argument.to_str().unwrap_or_default();
            if let Some(value) = text.strip_prefix(&flag_with_equals) {
                return Some((value.to_owned(), index..index + 1));
            }

            let next_argument = self.arguments.get(index + 1).and_then(|next| next.to_str());
            if text == flag
                && let Some(value) = next_argument
            {
                return Some((value.to_owned(), index..index + 2));
            }
        }

        None
    }

    /// Applies `-cluster`: appends `-cluster` to the kind of server that the line names, or else to the
    /// default one.
    fn apply_cluster(&mut self, command: &Command) {
        // In the load test of filters, the cluster is that of the database behind the filter, which `--db`
        // names.
        let (flag, default_server) = match find_flag(command, "filter") {
            Some(_) => ("db", "scylla"),
            None => ("backend", "redis"),
        };

        match self.value_of(flag) {
            None => self.add(flag, &format!("{default_server}-cluster")),
            Some((server, _)) if server.contains("-cluster") => {}
            Some((server, _)) if server.contains("://") => {
                self.ignore("cluster", "the URL names the servers");
            }
            Some((server, range)) => {
                self.arguments.drain(range);
                self.add(flag, &format!("{server}-cluster"));
            }
        }
    }

    /// After `-bits`, sets `--items`, the number of keys in the filter, to half the number of requests,
    /// unless the line has `--items` already.
    fn derive_items(&mut self, command: &Command) {
        let lacks_items = find_flag(command, "items").is_some() && self.value_of("items").is_none();
        if !self.has_bits_flag || !lacks_items {
            return;
        }

        if let Some((requests, _)) = self.value_of("requests")
            && let Ok(requests) = parse_count(&requests)
        {
            self.add("items", &requests.div_ceil(2).to_string());
        }
    }
}

/// The value of `--filter` for a value of Go's `-algorithm`.
fn filter_name(algorithm: &str) -> &str {
    match algorithm {
        "bloom_filter" => "bloom",
        "r_filter" => "rfilter",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use clap::ArgAction;

    use super::*;

    /// Translates `line`, which begins with a subcommand. Returns the arguments after the subcommand, and the
    /// number of notes.
    fn translated(line: &str) -> (String, usize) {
        let load_test = |name: &'static str, flags: &[&'static str]| {
            let flags = flags
                .iter()
                .chain(&["requests", "backend"])
                .map(|flag| Arg::new(*flag).long(*flag));
            Command::new(name)
                .args(flags)
                .arg(Arg::new("quiet").long("quiet").action(ArgAction::SetTrue))
        };
        let command = Command::new("patterns").subcommands([
            load_test("limiter", &["algorithm", "quota"]),
            load_test("filter", &["filter", "bits", "total-bits", "items", "db"]),
            load_test("board", &["participants", "k"]),
            load_test("exchange", &["traders"]),
            Command::new("serve"),
        ]);

        let line = translate(
            &command,
            format!("patterns {line}").split(' ').map(OsString::from),
        );
        let words: Vec<_> = line.arguments[2..]
            .iter()
            .map(|word| word.to_string_lossy())
            .collect();
        (words.join(" "), line.notes.len())
    }

    #[test]
    fn flags_in_the_style_of_go_become_the_usual_ones() {
        for (line, expected, notes) in [
            (
                "limiter -algorithm=token_bucket -numOfRequest=10000000 -semaphoreSize=10000000",
                "--algorithm=token_bucket --requests=10000000",
                1,
            ),
            (
                "limiter -quiet -numOfRequest 5 --semaphoreSize=8",
                "--quiet --requests=5 --concurrency=8",
                0,
            ),
            ("limiter -cluster -instances=20", "--backend=redis-cluster", 1),
            ("limiter --backend kafka -cluster", "--backend=kafka-cluster", 0),
            ("limiter -cluster --", "--backend=redis-cluster --", 0),
            ("limiter -cluster=false", "", 0),
            ("limiter -cluster=False", "", 0),
            ("limiter -cluster=no", "--cluster=no", 0),
            (
                "filter -algorithm=bloom_filter -requests=1000 -hash=xxhash -bits=10000 -position=7",
                "--filter=bloom --requests=1000 --hash=xxh3 --total-bits=10000 --positions=7 --items=500",
                0,
            ),
            (
                "filter -cluster -algorithm=r_filter -length=7",
                "--filter=rfilter --db=scylla-cluster",
                1,
            ),
            (
                "board -semaphore=1000 -participants=2000 -k=20 -durations=20",
                "--concurrency=1000 --participants=2000 --k=20 --duration=20s",
                0,
            ),
            (
                "exchange -participants=2000 -durations=1m",
                "--traders=2000 --duration=1m",
                0,
            ),
        ] {
            assert_eq!(translated(line), (expected.to_owned(), notes), "{line}");
        }
    }

    #[test]
    fn usual_command_lines_are_unchanged() {
        for line in [
            "limiter --quota -often --requests -1 -h",
            "filter --bits 10 --total-bits=8 --requests 4",
            "limiter -- -requests=1",
            "serve -requests=1",
        ] {
            let (_, flags) = line.split_once(' ').unwrap();
            assert_eq!(translated(line), (flags.to_owned(), 0));
        }
    }
}
