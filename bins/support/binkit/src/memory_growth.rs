//! The memory that a run adds to Redis. The total of a server includes whatever else it holds.

use backends::Config;
use bench::{Label, Measurement};

use crate::{Report, Runtime, servers};

/// Remembers the memory of the servers before a run.
#[derive(Debug)]
pub struct MemoryGrowth {
    server: Config,
    before: f64,
}

impl MemoryGrowth {
    /// Asks all nodes for their memory; `None` if they do not tell it.
    #[must_use]
    pub fn start(server: &Config, runtime: &Runtime) -> Option<Self> {
        Some(Self {
            before: runtime.block_on(servers::used_memory(server))?,
            server: server.clone(),
        })
    }

    /// Asks again, adds the difference to `report` as a fact, and returns it.
    pub fn finish(self, runtime: &Runtime, report: &mut Report) -> Option<Measurement> {
        let label = Label::new("server_memory_added", "server memory added");

        // A server that was restarted, or whose other keys expired, may have less than before.
        let added = (runtime.block_on(servers::used_memory(&self.server))? - self.before).max(0.0);
        report.add_fact(label, format!("{:.1} MB", added / 1e6));
        Some(Measurement::bytes(label.id(), label.name(), added as u64))
    }
}
