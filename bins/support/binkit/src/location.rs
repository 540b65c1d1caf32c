//! The flag `--backend`, and its aliases `--url` and `--folder`.

use std::{
    ffi::OsStr,
    path::{Path, PathBuf},
    str::FromStr,
};

use backends::{__private::Address, Config};
use bench::{Usage, parse_backend};
use clap::{
    Arg, ArgMatches, Args, Command, FromArgMatches, ValueEnum,
    builder::{PossibleValue, TypedValueParser},
    error::ErrorKind,
    value_parser,
};

use crate::{Backend, servers};

// The ids of the flags. A subcommand gets the value of a global flag through its own flag with the same id.
const BACKEND: &str = "backend";
const URL: &str = "url";
const DIRECTORY: &str = "directory";

/// Where a command keeps its data: in memory, in a directory, or on a server.
///
/// Flatten it into the flags of a command, and describe it there with [`help`](Self::help). In a command with
/// subcommands, it has to come before their field: the flags then belong to the chosen subcommand, and this
/// location is memory.
#[derive(Clone, PartialEq, Eq)]
pub struct Location {
    kind: Backend,
    url: Option<String>,
    directory: Option<PathBuf>,
}

// The URL may have a password.
backends::impl_debug!(Location { kind, directory });

impl Location {
    /// A storage of this kind. Without a URL, a server is the one that `scripts/backends` starts, and a disk is
    /// a temporary directory.
    #[must_use]
    pub const fn new(kind: Backend, url: Option<String>) -> Self {
        Self {
            kind,
            url,
            directory: None,
        }
    }

    /// A directory that stays after the run.
    #[must_use]
    pub const fn in_directory(path: PathBuf) -> Self {
        Self {
            kind: Backend::Disk,
            url: None,
            directory: Some(path),
        }
    }

    /// The kind of storage.
    #[must_use]
    pub const fn kind(&self) -> Backend {
        self.kind
    }

    /// Whether it is the memory of this process.
    #[must_use]
    pub const fn is_memory(&self) -> bool {
        self.kind.is_memory()
    }

    /// The URL that the user has given. It may have a password.
    #[must_use]
    pub fn url(&self) -> Option<&str> {
        self.url.as_deref()
    }

    /// The directory that the user has given.
    #[must_use]
    pub fn directory(&self) -> Option<&Path> {
        self.directory.as_deref()
    }

    /// The flag `--backend` for a command that only passes it on to its subcommands.
    #[must_use]
    pub fn backend_flag() -> Arg {
        Arg::new(BACKEND)
            .long(BACKEND)
            .global(true)
            .value_name("STORAGE")
            .value_parser(parse_backend)
            .help("Where the data is stored; the help of each command lists the values")
    }

    /// Writes the help of `--backend`, as `#[command(mut_arg("backend", Location::help(..)))]`. `purpose` begins
    /// it, and `kinds` are the storages that the command supports.
    pub fn help(purpose: &'static str, kinds: &'static [Backend]) -> impl FnOnce(Arg) -> Arg {
        let directory = if kinds.contains(&Backend::Disk) {
            ", or a directory like ./data (disk is a temporary one)"
        } else {
            ""
        };
        let help = format!(
            "{purpose}: a name, a server's URL (also from @FILE or env:NAME){directory} [default: memory]"
        );
        move |flag| flag.help(help).value_parser(Names(kinds))
    }

    /// A flag that takes only a directory, whatever its path looks like, as `#[command(arg = ..)]`.
    #[must_use]
    pub fn directory_flag(name: &'static str, help: &'static str) -> Arg {
        Arg::new(DIRECTORY)
            .long(name)
            .value_name("DIRECTORY")
            .value_parser(value_parser!(PathBuf))
            .help(help)
            .help_heading(None)
    }

    /// Checks that this is a server or an existing directory, in which an operator's command can look for `what`.
    ///
    /// # Errors
    ///
    /// Returns one line for the user.
    pub fn require_stored(&self, what: &str) -> Result<(), Usage> {
        match self.directory() {
            // Opening would create it.
            Some(directory) if !directory.is_dir() => {
                Err(Usage(format!("there is no directory {}", directory.display())))
            }
            None if !self.kind.is_server() => Err(Usage(format!(
                "--backend: name the directory or the server that has the {what}"
            ))),
            _ => Ok(()),
        }
    }

    /// Checks that `command`, which supports `kinds`, can use this location.
    pub(crate) fn check(&self, command: &str, kinds: &[Backend]) -> Result<(), Usage> {
        let kind = self.kind;
        if !kinds.contains(&kind) {
            let names = list(kinds);
            return Err(Usage(format!(
                "--backend: {command} cannot use {kind}; use one of {names}"
            )));
        }
        if self.is_memory() && self.url.is_some() {
            return Err(Usage(
                "--url does not go with --backend memory: use --backend URL".to_owned(),
            ));
        }
        kind.require(command, &format!("--backend {kind}")).map_err(Usage)
    }

    /// Combines the values of `--backend`, `--url` and the flag for a directory.
    fn from_flags(backend: Option<&str>, url: Option<&str>, path: Option<&Path>) -> Result<Self, String> {
        let location = match (backend, url) {
            (None, None) => Self::new(Backend::Memory, None),
            (Some(text), None) => text.parse().map_err(|error| format!("--backend: {error}"))?,
            (None, Some(url)) => Self::from_address(url).map_err(|error| format!("--url: {error}"))?,
            (Some(text), Some(url)) => Self::from_flags(Some(text), None, None)?.at(url)?,
        };

        match path {
            None => Ok(location),
            Some(_) if location.kind.is_server() || location.url.is_some() => Err(format!(
                "a directory does not go with --backend {}; choose one of them",
                location.kind
            )),
            Some(_) if location.directory.is_some() => {
                Err("two directories are given; choose one".to_owned())
            }
            Some(path) => Ok(Self::in_directory(path.to_owned())),
        }
    }

    /// Gives a kind of storage its URL. Memory may have one too, for a command that keeps something else there.
    fn at(self, url: &str) -> Result<Self, String> {
        let kind = self.kind;
        if self.url.is_some() || kind == Backend::Disk {
            return Err("--url goes only with the name of a server, as in --backend redis".to_owned());
        }

        let server = servers::config("--url", url).map_err(|usage| usage.0)?;
        let named = Self::kind_of(&server)?;
        if kind.is_server() && named.feature() != kind.feature() {
            return Err(format!(
                "--url names {named}, which does not go with --backend {kind}"
            ));
        }
        Ok(Self::new(kind, Some(url.to_owned())))
    }

    /// Parses an address as `Backend::open` does.
    fn from_address(text: &str) -> Result<Self, String> {
        Ok(
            match text.parse::<Address>().map_err(|error| error.to_string())? {
                Address::Memory => Self::new(Backend::Memory, None),
                Address::Directory(path) => Self::in_directory(path),
                Address::Server(server) => Self::new(Self::kind_of(&server)?, Some(text.to_owned())),
            },
        )
    }

    fn kind_of(server: &Config) -> Result<Backend, String> {
        Backend::of(server).ok_or_else(|| format!("no command can use {}", server.scheme().as_str()))
    }
}

impl FromStr for Location {
    type Err = String;

    /// Parses the value of `--backend`. No error repeats it, because it may have a password.
    fn from_str(text: &str) -> Result<Self, String> {
        let ignore_case = true;
        match Backend::from_str(text, ignore_case) {
            Ok(kind) => Ok(Self::new(kind, None)),
            Err(_) => Self::from_address(text),
        }
    }
}

impl FromArgMatches for Location {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        if matches.subcommand().is_some() {
            return Ok(Self::new(Backend::Memory, None));
        }

        let text = |id| matches.get_one::<String>(id).map(String::as_str);
        // Not every command has a flag for a directory.
        let directory = matches.try_get_one::<PathBuf>(DIRECTORY).ok().flatten();
        Self::from_flags(text(BACKEND), text(URL), directory.map(PathBuf::as_path))
            .map_err(|reason| clap::Error::raw(ErrorKind::ValueValidation, reason))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Args for Location {
    fn augment_args(command: Command) -> Command {
        let url = Arg::new(URL)
            .long(URL)
            .value_name("URL")
            .value_parser(parse_backend)
            .help("URL of the server [default: the one that scripts/backends starts]");
        command.args([Self::backend_flag(), url])
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

fn list(kinds: &[Backend]) -> String {
    let names: Vec<_> = kinds.iter().map(Backend::to_string).collect();
    names.join(", ")
}

/// Reads the value of `--backend`, and offers these names to the help and to shell completions. The value stays
/// text, because it may be meant for a subcommand.
#[derive(Clone)]
struct Names(&'static [Backend]);

impl TypedValueParser for Names {
    type Value = String;

    fn parse_ref(&self, command: &Command, flag: Option<&Arg>, value: &OsStr) -> Result<String, clap::Error> {
        let text = parse_backend.parse_ref(command, flag, value)?;

        // A single word is more likely a mistyped name than a directory.
        let is_directory = text
            .parse::<Location>()
            .is_ok_and(|location| location.directory.is_some());
        if is_directory && !text.starts_with('.') && !text.contains('/') {
            let reason = format!("--backend: unknown name; use a URL, or one of {}", list(self.0));
            return Err(clap::Error::raw(ErrorKind::InvalidValue, reason));
        }
        Ok(text)
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        Some(Box::new(self.0.iter().filter_map(Backend::to_possible_value)))
    }
}

#[cfg(test)]
mod tests {
    use std::{env, fs, process};

    use super::*;

    fn parse(flags: &[&str]) -> Result<Location, String> {
        let command = Location::augment_args(Command::new("test").no_binary_name(true));
        let matches = command
            .arg(Location::directory_flag("folder", ""))
            .get_matches_from(flags);
        Location::from_arg_matches(&matches).map_err(|error| error.to_string())
    }

    fn server(kind: Backend, url: &str) -> Location {
        Location::new(kind, Some(url.to_owned()))
    }

    #[test]
    fn each_spelling_names_its_storage() {
        let memory = Location::new(Backend::Memory, None);
        let directory = |path: &str| Location::in_directory(path.into());
        let keywords = "host=db user=ann password=a/b";

        for (flags, expected) in [
            (&[][..], memory.clone()),
            (&["--backend", "memory:"], memory),
            (&["--backend", "Redis"], Location::new(Backend::Redis, None)),
            (&["--backend", "disk"], Location::new(Backend::Disk, None)),
            (&["--backend", "valkey://h"], server(Backend::Redis, "valkey://h")),
            (&["--backend", keywords], server(Backend::Postgres, keywords)),
            (&["--url", "redis://h"], server(Backend::Redis, "redis://h")),
            (
                &["--backend", "kafka-cluster", "--url", "kafka://a,b"],
                server(Backend::KafkaCluster, "kafka://a,b"),
            ),
            (&["--backend", "out/my shop"], directory("out/my shop")),
            (&["--backend", "./db:5432"], directory("./db:5432")),
            (&["--backend", "file:///srv/my%20shop"], directory("/srv/my shop")),
            (&["--folder", "redis"], directory("redis")),
            (&["--backend", "disk", "--folder", "shop"], directory("shop")),
        ] {
            assert_eq!(parse(flags), Ok(expected), "{flags:?}");
        }
    }

    #[test]
    fn an_address_is_read_from_a_file_or_a_variable() {
        let path = env::temp_dir().join(format!("location-{}", process::id()));
        let file = format!("@{}", path.display());

        for (address, kind) in [
            ("redis://:pw@h", Backend::Redis),
            ("host=h user=ann password=a/b", Backend::Postgres),
        ] {
            fs::write(&path, format!("{address}\n")).unwrap();
            for flag in ["--backend", "--url"] {
                assert_eq!(parse(&[flag, &file]), Ok(server(kind, address)), "{flag}");
            }
        }
        fs::remove_file(&path).unwrap();

        let directory = Location::in_directory(env!("CARGO_MANIFEST_DIR").into());
        assert_eq!(parse(&["--backend", "env:CARGO_MANIFEST_DIR"]), Ok(directory));
    }

    #[test]
    fn a_mistyped_address_is_refused_and_not_quoted() {
        for address in [
            "app:secret@host/shop",
            "postgres:/app:secret@host/shop",
            "redis//:secret@host",
            "redsi://app:secret@host",
        ] {
            for flags in [
                &["--backend", address][..],
                &["--backend", "redis", "--url", address],
            ] {
                let error = parse(flags).unwrap_err();
                assert!(!error.contains("secret"), "{flags:?}: {error}");
            }
        }
    }

    #[test]
    fn flags_that_name_two_storages_are_refused() {
        for flags in [
            ["--backend", "redis", "--folder", "shop"],
            ["--backend", "./a", "--folder", "b"],
            ["--url", "redis://h", "--folder", "shop"],
            ["--backend", "disk", "--url", "redis://h"],
            ["--backend", "redis://a", "--url", "redis://b"],
            ["--backend", "redis", "--url", "postgres://h"],
        ] {
            assert!(parse(&flags).is_err(), "{flags:?}");
        }
    }
}
