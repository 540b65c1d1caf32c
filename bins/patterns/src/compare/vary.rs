//! `--vary`: one flag of a pattern's command, and the values that it takes in turn.
//!
//! The plan has a case for each value, variant and backend. Each value goes to the command as the user wrote
//! it. We also read it as a number, but only to plot it, to export it and to find duplicates.

use bench::__private::format::{parse_count, parse_duration, parse_share};
use clap::{Arg, Command};
use serde::Serialize;

use super::{
    backend::Kind,
    pattern::{Length, Pattern, Unit},
};

/// Each value multiplies the number of runs.
const MAX_VALUES: usize = 20;

/// The flags that the comparison passes to its runs, or that would turn a run into something else.
const RESERVED_FLAGS: &str = "requests duration warmup seed json report hgrm quiet trace example-trace";
const BACKEND_FLAGS: [&str; 4] = ["backend", "url", "db", "db-url"];
const DIRECTORY_FLAGS: [&str; 3] = ["folder", "state", "data"];

/// The parsed value of `--vary`.
#[derive(Clone, Serialize)]
pub(super) struct Variation {
    /// The long name, without dashes.
    pub(super) flag: String,
    pub(super) values: Vec<Value>,
    /// `None` unless all values are numbers in the same unit.
    #[serde(skip)]
    pub(super) unit: Option<Unit>,
}

/// One value of the flag.
#[derive(Clone, Serialize)]
pub(super) struct Value {
    pub(super) text: String,
    /// A plain number, a share from 0 to 1, or seconds. Either all values have one, or none has.
    pub(super) number: Option<f64>,
    /// If there is no `number`: the size, share or rate that the command reads from the text.
    #[serde(skip)]
    pub(super) quantity: Option<(f64, Unit)>,
    /// The flag with this value, like `keys=1k`.
    #[serde(skip)]
    pub(super) setting: String,
}

impl Variation {
    /// Parses `keys=1k,100k` for the command of `pattern`. It does not check that the command accepts the values.
    pub(super) fn parse(text: &str, pattern: &Pattern) -> Result<Self, String> {
        // The values appear in every output, and a comma could split a password so that we cannot hide it.
        if text.contains("://") || text.to_lowercase().contains("password") {
            return Err("a value cannot be a server's address; list servers in --backend".to_owned());
        }
        let parts = text.trim().split_once(['=', ' ']);
        let Some((name, list)) = parts.filter(|_| !text.trim().contains(char::is_control)) else {
            return Err("write a flag and its values on one line, like concurrency=1,16,256".to_owned());
        };

        let mut flag = name.trim_start_matches('-').to_lowercase().replace('_', "-");
        if let Some((long, None)) = bench::parse_short_flag(&flag) {
            long.clone_into(&mut flag);
        }
        let arg = find_flag(&flag, pattern)?;
        let texts = split_values(list.trim_start_matches(['=', ' ']))?;
        let unit = common_unit(&texts);

        let mut values: Vec<Value> = Vec::new();
        for text in texts {
            let value = Value {
                text: text.to_owned(),
                number: unit.and_then(|unit| number_in(unit, text)),
                quantity: parse_quantity(&arg, text).filter(|_| unit.is_none()),
                setting: format!("{flag}={text}"),
            };
            if let Some(earlier) = values.iter().find(|earlier| earlier.is_same(&value)) {
                return Err(format!("{} is listed twice", earlier.text));
            }
            values.push(value);
        }

        Ok(Self { flag, values, unit })
    }
}

impl Value {
    fn is_same(&self, other: &Self) -> bool {
        self.text.eq_ignore_ascii_case(&other.text) || (self.number.is_some() && self.number == other.number)
    }
}

/// Fails unless the command of `pattern` has this flag, and the comparison leaves it to the user.
fn find_flag(name: &str, pattern: &Pattern) -> Result<Arg, String> {
    let dashed = format!("--{name}");
    let is_directory = pattern.backends.contains(&Kind::Disk) && DIRECTORY_FLAGS.contains(&name);
    if is_directory || BACKEND_FLAGS.contains(&name) {
        return Err(format!(
            "compare sets {dashed} itself; list backends in --backend"
        ));
    }

    let is_length = matches!(pattern.length, Length::Count { flag, .. } if flag == dashed);
    if is_length || RESERVED_FLAGS.split(' ').any(|reserved| reserved == name) {
        return Err(format!("compare controls {dashed} itself, so it cannot vary"));
    }

    let root = crate::command();
    let path: Vec<_> = [pattern.name].into_iter().chain(pattern.subcommand).collect();
    let command = path
        .iter()
        .try_fold(&root, |parent, name| parent.find_subcommand(name));
    match command.and_then(|command| command.get_arguments().find(|arg| arg.get_long() == Some(name))) {
        Some(arg) if arg.get_action().takes_values() => Ok(arg.clone()),
        Some(_) => Err(format!("{dashed} takes no value")),
        None => Err(format!(
            "no flag {dashed}; see `patterns {} --help`",
            path.join(" ")
        )),
    }
}

/// Reads `text` with the flag's own parser, if its help says that it takes a size, a share or a rate.
fn parse_quantity(flag: &Arg, text: &str) -> Option<(f64, Unit)> {
    let value = Arg::new("value").value_parser(flag.get_value_parser().clone());
    let command = Command::new("vary").no_binary_name(true).arg(value);
    let parsed = command.try_get_matches_from([text]).ok()?;

    match flag.get_value_names()?.first()?.as_str() {
        "SIZE" => Some((*parsed.try_get_one::<u64>("value").ok()?? as f64, Unit::Bytes)),
        "SHARE" => Some((*parsed.try_get_one::<f64>("value").ok()??, Unit::Share)),
        "N/s" => Some((*parsed.try_get_one::<f64>("value").ok()??, Unit::PerSecond)),
        _ => None,
    }
}

fn split_values(list: &str) -> Result<Vec<&str>, String> {
    let texts: Vec<_> = list.split(',').map(str::trim).collect();
    if texts.len() > MAX_VALUES {
        return Err(format!("too many values; the maximum is {MAX_VALUES}"));
    }

    for text in &texts {
        match text.as_bytes() {
            [] => return Err("a value is empty".to_owned()),
            // `4,096` would otherwise run as 4 and 96.
            [b'0', b'0'..=b'9', b'0'..=b'9', ..] => {
                return Err("commas separate the values, so write 4,096 as 4096".to_owned());
            }
            _ => {}
        }
    }
    Ok(texts)
}

fn common_unit(texts: &[&str]) -> Option<Unit> {
    let mut units = [Unit::Count, Unit::Share, Unit::Seconds].into_iter();
    units.find(|unit| texts.iter().all(|text| number_in(*unit, text).is_some()))
}

fn number_in(unit: Unit, text: &str) -> Option<f64> {
    match unit {
        Unit::Seconds => parse_duration(text).ok().map(|time| time.as_secs_f64()),
        // In `capacity=1,50%`, the 1 is one entry rather than all of them.
        Unit::Share => parse_share(text).ok().filter(|_| text != "1"),
        _ => parse_count(text)
            .map(|count| count as f64)
            .or_else(|_| text.parse())
            .ok(),
    }
}
