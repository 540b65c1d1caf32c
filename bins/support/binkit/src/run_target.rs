//! [`Target`]: where a run takes place.

use std::{
    cell::{Cell, RefCell},
    pin::Pin,
    time::Duration,
};

use anyhow::Context;
use backends::{Config, Storage};
use bench::{Ceiling, Durability, Label, Measurement, Report, StateDirectory, Survives};

use crate::{Backend, Runtime, driver, servers};

mod builder;
#[cfg(feature = "streams")]
mod stream;

pub use builder::{Keyspace, TargetBuilder};

/// A long timeout for requests to Kafka, since brokers may share the machine with compilers and with each other.
pub const KAFKA_TIMEOUT: Duration = Duration::from_secs(20);

/// Where a run takes place: in memory, in a directory, or on a server.
///
/// A load test describes it with [`builder`](Self::builder), and gets the connected target from
/// [`drive`](crate::drive). It opens its pattern on the [`backend`](Self::backend) under the
/// [`name`](Self::name) of the run, and hands the removal of that data to [`defer`](Self::defer).
pub struct Target {
    command: &'static str,
    kind: Backend,
    name: String,
    backend: backends::Backend,
    server: Option<Config>,
    pub(crate) temporary_keyspace: Option<String>,
    /// In bytes.
    memory_before: Cell<Option<u64>>,
    clean_ups: RefCell<Vec<CleanUp>>,
    /// Comes after the connections, so that they are dropped first.
    runtime: Runtime,
    /// The last field, because a temporary one is removed when it is dropped.
    directory: Option<StateDirectory>,
}

type CleanUp = Pin<Box<dyn Future<Output = anyhow::Result<()>>>>;

backends::impl_debug!(Target { name, backend });

impl Target {
    pub(crate) const fn command(&self) -> &'static str {
        self.command
    }

    /// The backend to pass to the `open` function of a pattern.
    pub const fn backend(&self) -> &backends::Backend {
        &self.backend
    }

    /// The connection, for settings that only the concrete type of a store has.
    pub fn storage(&self) -> &Storage {
        &self.backend.storages()[0]
    }

    /// The name of the run's data.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The [`name`](Self::name) without colons, which Kafka does not allow.
    pub fn topic_name(&self) -> String {
        self.name.replace(':', "-")
    }

    /// The keyspace that was created for this run, and is dropped after it.
    pub fn temporary_keyspace(&self) -> Option<&str> {
        self.temporary_keyspace.as_deref()
    }

    /// The address and the settings of the server, for further connections.
    ///
    /// # Errors
    ///
    /// Returns an error if the run is in memory or in a directory.
    pub fn server(&self) -> anyhow::Result<&Config> {
        self.server.as_ref().context("the run has no server")
    }

    /// The runtime for connections and tasks. It outlives that of the load runner.
    pub const fn runtime(&self) -> &Runtime {
        &self.runtime
    }

    /// Waits for a future on the [`runtime`](Self::runtime).
    pub fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        self.runtime.block_on(future)
    }

    /// The error for a [`storage`](Self::storage) that the binary has no code for. That can happen although the
    /// driver is there, because another package of the same build may have enabled it.
    pub fn not_built_in(&self) -> anyhow::Error {
        let flags = format!("--backend {}", self.kind);
        self.kind.not_built_in(self.command, &flags).into()
    }

    /// What an acknowledged write survives.
    pub fn durability(&self) -> Durability {
        match (&self.server, &self.directory) {
            (Some(server), _) => servers::durability(&self.runtime, server),
            (None, Some(directory)) => crate::folder::durability(directory.path()),
            (None, None) => Durability::new(Survives::Nothing, "in memory"),
        }
    }

    /// Measures the simplest requests to the server with the concurrency of `run`. An operation is `batch`
    /// pipelined `GET`s on Redis, and `batch` records on Kafka. On PostgreSQL and CQL it is one `SELECT`, since
    /// one statement can carry a batch.
    ///
    /// Returns `None` without a server. It does so too, with a note, for a Redis that needs TLS, and if Redis or
    /// Kafka refuses the requests.
    ///
    /// # Errors
    ///
    /// Returns an error if the server does not respond, or if the loop cannot be started.
    pub fn ceiling(&self, run: &bench::Config, batch: usize) -> anyhow::Result<Option<Ceiling>> {
        driver::of(self.kind).map_or(Ok(None), |driver| driver.ceiling(self, run, batch))
    }

    /// Notes the memory of a Redis, so that [`add_memory`](Self::add_memory) can tell how much the run has added.
    pub fn track_memory(&self) {
        self.memory_before.set(self.memory().used_bytes);
    }

    /// Adds the memory of each Redis node to the report. Other servers do not tell theirs.
    pub fn add_memory(&self, report: &mut Report) {
        let memory = self.memory();
        report.facts.extend(memory.facts);
        let Some(used) = memory.used_bytes else { return };
        report
            .measures
            .push(Measurement::bytes("server_memory", "memory of the servers", used));

        if let Some(before) = self.memory_before.get() {
            // A server that was restarted, or whose other keys expired, may have less than before.
            let added = used.saturating_sub(before);
            let (id, name) = ("server_memory_added", "server memory added");
            report.add_fact(Label::new(id, name), format!("{:.1} MB", added as f64 / 1e6));
            report.measures.push(Measurement::bytes(id, name, added));
        }
    }

    /// Awaits `clean_up` after the run, even a failed one. The latest clean-up comes first, and an error skips
    /// the others, which would each wait for the same server.
    pub fn defer<T, E: Into<anyhow::Error>>(&self, clean_up: impl Future<Output = Result<T, E>> + 'static) {
        let clean_up = async { clean_up.await.map(drop).map_err(Into::into) };
        self.clean_ups.borrow_mut().push(Box::pin(clean_up));
    }

    /// Cancels the clean-ups so far, also that of a temporary keyspace.
    pub fn keep_data(&self) {
        self.clean_ups.take();
    }

    /// Awaits the clean-ups so far, for data that must be gone before the run.
    ///
    /// # Errors
    ///
    /// Returns the first error of a clean-up.
    pub fn clean_up(&self) -> anyhow::Result<()> {
        let mut latest_first = self.clean_ups.take().into_iter().rev();
        latest_first.try_for_each(|clean_up| self.block_on(clean_up))
    }

    fn memory(&self) -> servers::Memory {
        match (self.storage(), &self.server) {
            #[cfg(feature = "redis")]
            (Storage::Redis(_), Some(server)) => self.block_on(servers::memory(server)),
            _ => servers::Memory::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use anyhow::anyhow;

    use super::*;
    use crate::Location;

    /// Runs `body` after deferring the clean-ups 1 and 2, of which 1 fails. Returns the error of the run, and
    /// the clean-ups that were awaited.
    fn run(body: impl FnOnce(&Target) -> anyhow::Result<()>) -> (Option<String>, Vec<u8>) {
        let awaited = Rc::new(RefCell::new(Vec::new()));
        let result = Target::builder("test", &Location::new(Backend::Memory, None)).run(|target| {
            for (number, result) in [(1, Err(anyhow!("clean-up"))), (2, Ok(()))] {
                let awaited = Rc::clone(&awaited);
                target.defer(async move {
                    awaited.borrow_mut().push(number);
                    result
                });
            }
            body(target)
        });
        (result.err().map(|error| error.to_string()), awaited.take())
    }

    #[test]
    fn clean_ups_follow_every_run_and_do_not_hide_its_error() {
        assert_eq!(run(|_| Ok(())), (Some("clean-up".to_owned()), vec![2, 1]));
        assert_eq!(run(|_| Err(anyhow!("run"))), (Some("run".to_owned()), vec![2, 1]));
    }

    #[test]
    fn kept_data_is_not_cleaned_up() {
        let ended = run(|target| {
            target.keep_data();
            Ok(())
        });
        assert_eq!(ended, (None, Vec::new()));
    }
}
