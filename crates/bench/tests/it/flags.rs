//! The flags that `bench::matches` adds leave those of a program alone.

use std::{ffi::OsString, time::Duration};

use bench::{DiskArgs, RunArgs};
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches};

fn load_test() -> Command {
    RunArgs::augment_args(Command::new("load"))
}

fn parse(command: Command, line: &str) -> ArgMatches {
    bench::matches(command, line.split(' ').map(OsString::from)).unwrap()
}

fn text<'a>(matches: &'a ArgMatches, id: &str) -> &'a str {
    matches.get_one::<String>(id).unwrap()
}

#[test]
fn short_flags_take_their_value_in_each_form() {
    for line in [
        "load -n 5k -c 3",
        "load -n5k -c3",
        "load -n=5k -c=3",
        "load -numOfRequest=5k -concurrency 3",
    ] {
        let run = RunArgs::from_arg_matches(&parse(load_test(), line)).unwrap();
        assert_eq!((run.requests, run.concurrency), (5_000, Some(3)), "{line}");
    }

    let matches = parse(load_test(), "load -z 2s");
    assert_eq!(matches.get_one("duration"), Some(&Duration::from_secs(2)));
}

#[test]
fn a_program_keeps_its_own_letter_and_gets_the_others() {
    let own = Arg::new("own");
    for flag in [
        own.clone().short('n'),
        own.clone().long("own").short_alias('n'),
        own.long("n"),
    ] {
        let matches = parse(load_test().arg(flag), "load -n 7 -c 3");
        let run = RunArgs::from_arg_matches(&matches).unwrap();
        assert_eq!(text(&matches, "own"), "7");
        assert_eq!((run.requests, run.concurrency), (10_000_000, Some(3)));
    }
}

#[test]
fn a_global_flag_keeps_its_letter_in_a_subcommand() {
    let config = Arg::new("config").short('c').global(true);
    let command = Command::new("tool").arg(config).subcommand(load_test());
    assert_eq!(text(&parse(command, "tool load -c file"), "config"), "file");
}

#[test]
fn a_value_that_looks_like_a_short_flag_stays_a_value() {
    let own = Arg::new("own").allow_hyphen_values(true);
    for (flag, line) in [
        (own.clone(), "load -n"),
        (own.clone().short('o'), "load -o -n"),
        (own.long("own"), "load --own -n"),
    ] {
        assert_eq!(text(&parse(load_test().arg(flag), line), "own"), "-n", "{line}");
    }
}

#[test]
fn disk_is_a_temporary_directory_only_for_a_program_that_opts_in() {
    let command = load_test().args(["backend", "url", "folder"].map(|name| Arg::new(name).long(name)));
    assert_eq!(
        text(&parse(command.clone(), "load --backend disk"), "backend"),
        "disk"
    );

    let command = DiskArgs::augment_args(command);
    for (line, is_on_disk) in [
        ("load", false),
        ("load --backend disk", true),
        ("load -backend=Disk", true),
    ] {
        let disk = DiskArgs::from_arg_matches(&parse(command.clone(), line)).unwrap();
        let mut path = None;
        let _directory = disk.create_directory(&mut path).unwrap();
        assert_eq!(path.is_some_and(|path| path.is_dir()), is_on_disk, "{line}");
    }
}
