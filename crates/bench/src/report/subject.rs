//! Says what ran: the flags of a report, and those among them that its title names.

use std::fmt::Display;

use serde::{Deserialize, Serialize};

use crate::Report;

/// What the title of a report says about the run, besides the name of its binary. The methods of [`Report`] that
/// add a flag fill it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Subject {
    /// The algorithms under test: `lease`, `lru`.
    pub algorithms: Vec<String>,
    /// Where the pattern keeps its state: `memory`, `redis`. By default, this is the flag `backend`.
    pub backend: Option<String>,
    /// The other parts that are on a server: `database on PostgreSQL`.
    pub servers: Vec<String>,
    /// The flags that choose another kind of run or inject a fault: `kill-store`.
    pub conditions: Vec<String>,
}

impl Report {
    /// Adds a flag that affects the measurement to the [`config`](Self::config).
    pub fn add_flag(&mut self, name: &str, value: impl Display) {
        self.config.insert(name.to_owned(), value.to_string());
    }

    /// Adds a flag if it has a value.
    pub fn add_optional_flag(&mut self, name: &str, value: Option<impl Display>) {
        if let Some(value) = value {
            self.add_flag(name, value);
        }
    }

    /// Adds a flag that takes no value as `yes`, if it is set.
    pub fn add_switch(&mut self, name: &str, is_set: bool) {
        self.add_optional_flag(name, is_set.then_some("yes"));
    }

    /// Adds a flag that chooses an algorithm. The title has its value, or `no NAME` for the value `none`.
    pub fn add_algorithm(&mut self, name: &str, value: impl Display) {
        self.add_flag(name, &value);
        self.subject.algorithms.push(match value.to_string() {
            value if value == "none" => format!("no {name}"),
            value => value,
        });
    }

    /// Adds the flag that says where the pattern keeps its state, if its name is not `backend`.
    pub fn add_backend(&mut self, name: &str, backend: impl Display) {
        self.add_flag(name, &backend);
        self.subject.backend = Some(backend.to_string());
    }

    /// Adds a flag that says where another `part` is, such as the `database`. The title has it, unless the
    /// backend is `memory`.
    pub fn add_server(&mut self, name: &str, part: &str, backend: impl Display) {
        let backend = backend.to_string();
        if backend != "memory" {
            self.subject
                .servers
                .push(format!("{part} on {}", product(&backend)));
        }
        self.add_flag(name, backend);
    }

    /// Adds a flag that chooses another kind of run or injects a fault, if it has a value. The title has its
    /// name, unless the value is `0%`.
    pub fn add_condition(&mut self, name: &str, value: Option<impl Display>) {
        self.add_optional_flag(name, value);
        if self.config.get(name).is_some_and(|value| value != "0%") {
            self.subject.conditions.push(name.to_owned());
        }
    }

    /// Adds a [condition](Self::add_condition) that takes no value as `yes`, if it is set.
    pub fn add_condition_switch(&mut self, name: &str, is_set: bool) {
        self.add_condition(name, is_set.then_some("yes"));
    }
}

impl Subject {
    /// What follows the backend: `, database on PostgreSQL, with --kill-store`. Empty for a plain run.
    pub(crate) fn circumstances(&self) -> String {
        let mut text: String = self.servers.iter().map(|part| format!(", {part}")).collect();
        if !self.conditions.is_empty() {
            text += &format!(", with --{}", self.conditions.join(" --"));
        }
        text
    }
}

/// The name of the server that a value of `--backend` stands for.
pub(super) fn product(backend: &str) -> &str {
    match backend {
        "redis" => "Redis",
        "redis-cluster" => "Redis Cluster",
        "tiered" => "Redis, tiered",
        "kafka" => "Kafka",
        "postgres" => "PostgreSQL",
        "scylla" => "ScyllaDB/Cassandra",
        other => other,
    }
}
