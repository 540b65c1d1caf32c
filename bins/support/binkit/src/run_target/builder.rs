//! Turns the flags of a load test into a connected [`Target`].

use std::{
    cell::{Cell, RefCell},
    path::Path,
    time::Duration,
};

use backends::{Scheme, Storage};
use bench::{Progress, Usage};

use crate::{Backend, Runtime, Target, driver, servers};

/// The flags and settings that choose a [`Target`].
#[derive(Debug)]
#[must_use]
pub struct TargetBuilder<'a> {
    command: &'static str,
    pub(crate) kind: Backend,
    pub(crate) url: Option<&'a str>,
    pub(crate) url_flag: &'static str,
    directory: Option<&'a Path>,
    name: String,
    #[allow(dead_code, reason = "only the optional driver for CQL reads it")]
    pub(crate) keyspace: Keyspace,
    timeouts: Vec<(Scheme, Duration)>,
    runtime: Option<Runtime>,
    progress: Progress,
}

/// The keyspace of a run on ScyllaDB or Cassandra.
#[derive(Clone, Copy, Debug)]
pub enum Keyspace {
    /// The one in the URL, which must exist.
    Existing,
    /// A new one, which is dropped after the run. The URL must not name one.
    Temporary,
    /// The one in the URL, or else a temporary one.
    ExistingOrTemporary,
    /// The one in the URL, or this one if no URL is given. It is created if it is missing, and stays.
    Permanent(&'static str),
}

impl Target {
    /// Describes the target of `command` by the values of `--backend` and `--url`. Without a URL, a server is
    /// the one that `scripts/backends` starts.
    pub fn builder<'a>(command: &'static str, kind: Backend, url: Option<&'a str>) -> TargetBuilder<'a> {
        TargetBuilder {
            command,
            kind,
            url,
            url_flag: "--url",
            directory: None,
            name: servers::run_name(command),
            keyspace: Keyspace::Existing,
            timeouts: Vec::new(),
            runtime: None,
            progress: Progress::Quiet,
        }
    }

    /// Describes the target of a command that has only `--url`, with anything that [`backends::Backend::open`]
    /// accepts. Every failure to open it is a [`Usage`]. The keyspace and the timeouts are those of the URL.
    pub fn at_url<'a>(command: &'static str, url: Option<&'a str>) -> TargetBuilder<'a> {
        Self::builder(command, Backend::Memory, url)
    }
}

impl<'a> TargetBuilder<'a> {
    /// Sets the flag that errors about the URL name, instead of `--url`.
    pub fn url_flag(self, url_flag: &'static str) -> Self {
        Self { url_flag, ..self }
    }

    /// Uses a directory instead of memory, if one is given. Needs the feature `disk`.
    pub fn directory(self, directory: Option<&'a Path>) -> Self {
        Self { directory, ..self }
    }

    /// Sets the name of the data. The default is the [`run_name`](servers::run_name) of the command.
    pub fn name(self, name: String) -> Self {
        Self { name, ..self }
    }

    /// Chooses the keyspace. The default is [`Keyspace::Existing`].
    pub fn keyspace(self, keyspace: Keyspace) -> Self {
        Self { keyspace, ..self }
    }

    /// Overrides the request timeout of a URL with this scheme.
    pub fn timeout(mut self, scheme: Scheme, timeout: Duration) -> Self {
        self.timeouts.push((scheme, timeout));
        self
    }

    /// Sets the runtime. The default is a new one with one thread.
    pub fn runtime(mut self, runtime: &Runtime) -> Self {
        self.runtime = Some(runtime.clone());
        self
    }

    /// Announces slow steps before and after the run in this style. The default is [`Progress::Quiet`].
    pub fn progress(self, progress: Progress) -> Self {
        Self { progress, ..self }
    }

    /// Connects, calls `body`, and cleans up.
    ///
    /// # Errors
    ///
    /// Returns the first error of these three steps. That of a malformed URL is a [`Usage`].
    pub fn run<T>(self, body: impl FnOnce(&Target) -> anyhow::Result<T>) -> anyhow::Result<T> {
        let mut target = Target {
            command: self.command,
            kind: self.kind,
            name: self.name.clone(),
            backend: Storage::Memory.into(),
            server: None,
            directory: self.directory.map(Path::to_owned),
            temporary_keyspace: None,
            memory_before: Cell::default(),
            clean_ups: RefCell::default(),
            runtime: self
                .runtime
                .clone()
                .map_or_else(|| Runtime::with_threads(1), Ok)?,
        };

        // Some constructors spawn tasks although they are not async.
        let handle = target.runtime.handle().clone();
        let _context = handle.enter();

        let terminal = self.progress.only_in_terminal();
        terminal.announce("connecting to the backend");
        let result = self.open(&mut target).and_then(|()| {
            terminal.announce("preparing the run");
            body(&target)
        });

        // In a log, an error stays the only line.
        let progress = if result.is_ok() { self.progress } else { terminal };
        progress.announce("cleaning up");
        let cleaned_up = target.clean_up();
        progress.end_step();
        result.and_then(|value| cleaned_up.map(|()| value))
    }

    fn open(&self, target: &mut Target) -> anyhow::Result<()> {
        match (self.kind, self.directory, self.url) {
            (Backend::Memory, None, None) => {}
            (Backend::Memory, None, Some(url)) => {
                let opened = target.block_on(backends::Backend::open(url));
                target.backend = opened.map_err(|error| Usage(format!("{}: {error}", self.url_flag)))?;
                target.server = servers::config(self.url_flag, url).ok();
                target.kind = target.server.as_ref().and_then(Backend::of).unwrap_or(self.kind);
            }
            #[cfg(feature = "disk")]
            (Backend::Memory, Some(directory), _) => {
                target.backend = target.block_on(backends::Disk::open(directory))?.into();
                let backend = target.backend.clone();
                target.defer(async move { backend.close().await });
            }
            _ => self.connect(target)?,
        }

        // Load tests and operators' commands work on any server.
        target.backend = target.backend.clone().unchecked();
        Ok(())
    }

    fn connect(&self, target: &mut Target) -> anyhow::Result<()> {
        let driver = driver::of(self.kind).ok_or_else(|| target.not_built_in())?;

        let url = driver.url(self, target)?;
        let mut server = servers::config(self.url_flag, &url)?;
        for &(scheme, timeout) in &self.timeouts {
            if scheme == server.scheme() {
                server = server.request_timeout(timeout);
            }
        }

        target.backend = driver.connect(&target.runtime, &server)?.into();
        target.server = Some(server);
        Ok(())
    }
}
