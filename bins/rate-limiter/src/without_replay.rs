//! The flags of a replay in a build without the feature `replay`, so that they can name that feature.

use bench::Usage;
use binkit::GivenFlags;
use clap::{Arg, builder::ValueParser};

/// The flags that `--help` shows, with their descriptions.
const SHOWN: [(&str, &str); 2] = [
    (
        "trace",
        "Replay the requests in this file instead of generated ones",
    ),
    ("example-trace", "Write a small access log to try --trace with"),
];

/// The flags that go with `--trace`.
const HIDDEN: [&str; 8] = [
    "top",
    "trace-cost",
    "trace-day",
    "trace-format",
    "trace-key",
    "trace-status",
    "trace-time",
    "trace-time-format",
];

/// Declares the flags, which accept any value.
pub(crate) fn flags() -> impl Iterator<Item = Arg> {
    let flag = |name| Arg::new(name).long(name).value_parser(ValueParser::os_string());

    let shown = SHOWN.map(|(name, help)| {
        flag(name)
            .value_name("FILE")
            .help(format!("{help} [not built in; add cargo's --features replay]"))
            .help_heading("Your own traffic")
    });
    shown.into_iter().chain(HIDDEN.map(|name| flag(name).hide(true)))
}

/// Refuses a command line that has one of the [`flags`].
pub(crate) fn refuse(given: &GivenFlags) -> Result<(), Usage> {
    let example = if given.contains("example-trace") {
        "--example-trace FILE"
    } else if flags().any(|flag| given.contains(flag.get_id().as_str())) {
        "--trace FILE"
    } else {
        return Ok(());
    };
    Err(binkit::not_built_in("replay", "rate-limiter", example))
}

#[cfg(test)]
mod tests {
    use clap::{Command, FromArgMatches};

    use super::*;

    #[test]
    fn each_flag_names_the_feature_and_other_flags_do_not() {
        let advice = |name: &str| {
            let command = Command::new("test")
                .args(flags())
                .arg(Arg::new("keys").long("keys"));
            let matches = command.get_matches_from(["test", &format!("--{name}"), "1"]);
            refuse(&GivenFlags::from_arg_matches(&matches).unwrap()).err()
        };

        for flag in flags() {
            let advice = advice(flag.get_long().unwrap()).unwrap().0;
            assert!(advice.contains("--features replay"), "{flag}: {advice}");
        }
        assert!(advice("keys").is_none());
    }

    #[cfg(feature = "replay")]
    #[test]
    fn the_flags_are_those_of_a_replay() {
        use std::collections::BTreeSet;

        use clap::Args;

        let command = tracekit::TraceArgs::augment_args(Command::new("test"));
        let command = tracekit::ExampleArgs::augment_args(command);
        let real = command.get_arguments().filter_map(Arg::get_long).chain(["top"]);

        let ours = SHOWN.iter().map(|(name, _)| *name).chain(HIDDEN);
        assert_eq!(ours.collect::<BTreeSet<_>>(), real.collect());
    }
}
