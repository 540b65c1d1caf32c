//! Says what ran, for the first line of a report. It reads the flags, so it also works for a saved report.

use crate::Report;

/// The flags whose values name an algorithm.
const ALGORITHM_FLAGS: &[&str] = &["algorithm", "filter", "protocol", "policy", "mode"];

/// The flags that choose another kind of run.
const MODE_FLAGS: &[&str] = &[
    "no-cache",
    "lease",
    "all-hints",
    "queue-group",
    "backlog",
    "reminders",
];

/// The flags that inject a fault.
const FAULT_FLAGS: &[&str] = &[
    "crash-every",
    "cut-off",
    "db-latency",
    "evict",
    "fail-over",
    "faults",
    "freeze-store",
    "kill",
    "kill-consumer",
    "kill-store",
    "lose-invalidations",
    "lose-keys",
    "lose-message",
    "replica-lag",
    "restart",
    "skip-event",
    "stall-subscriber",
    "stuck",
];

impl Report {
    /// Where the pattern keeps its state, such as `memory` or `redis`, if the flags say so.
    pub(crate) fn backend(&self) -> Option<&str> {
        ["backend", "log", "store"]
            .iter()
            .find_map(|name| self.flag(name))
    }

    /// The choices that define the run: `token-bucket on redis`. Empty if the flags name none.
    pub(crate) fn variant(&self) -> String {
        let backend = match self.backend() {
            Some("memory") => "in memory".to_owned(),
            Some(server) => format!("on {server}"),
            None => String::new(),
        };

        let choices = format!("{} {backend}", self.algorithms());
        choices.trim().to_owned() + &self.conditions()
    }

    /// The name of the benchmark with its algorithms: `cache (lease, lru)`.
    pub(super) fn full_name(&self) -> String {
        match self.algorithms().as_str() {
            "" => self.benchmark.clone(),
            algorithms => format!("{} ({algorithms})", self.benchmark),
        }
    }

    /// What follows the backend: `, database on PostgreSQL, with --kill-store`. Empty for a plain run.
    pub(super) fn conditions(&self) -> String {
        let mut text = String::new();
        if self.flag("filter") == Some("hosted") && self.backend() == Some("memory") {
            text += ", filter on Redis";
        }
        for (flag, role) in [("db", "database"), ("feed", "feed")] {
            if let Some(server) = self.flag(flag).filter(|server| *server != "memory") {
                text += &format!(", {role} on {}", product(server));
            }
        }

        let mut flags = [MODE_FLAGS, FAULT_FLAGS].concat();
        flags.retain(|name| self.flag(name).is_some_and(|value| value != "0%"));
        if !flags.is_empty() {
            text += &format!(", with --{}", flags.join(" --"));
        }
        text
    }

    fn algorithms(&self) -> String {
        let names = ALGORITHM_FLAGS.iter().filter_map(|flag| match self.flag(flag)? {
            "none" => Some(format!("no {flag}")),
            name => Some(name.to_owned()),
        });
        names.collect::<Vec<_>>().join(", ")
    }

    fn flag(&self, name: &str) -> Option<&str> {
        self.config.get(name).map(String::as_str)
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
