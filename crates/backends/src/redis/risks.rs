//! Refuses a Redis whose settings lose acknowledged writes: in a crash, or by eviction.

use redis::cmd;

use super::{Redis, memory::info_field};
use crate::Result;

const EVICTS: &str = "when it is full (set maxmemory-policy to noeviction)";
const FORGETS: &str = "in a crash (run CONFIG SET appendonly yes before you add it to the configuration)";

/// Whether the keys of a pattern have a time to live, which exposes them to the `volatile-*` policies.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Keys {
    Permanent,
    Expiring,
}

impl Redis {
    /// Fails if the server would lose `what`. Settings that cannot be read count as safe.
    pub(crate) async fn check_durable(&self, what: &str, keys: Keys) -> Result<()> {
        if self.config.accepts_losses() {
            return Ok(());
        }

        let risks = risks(&self.read_settings().await.unwrap_or_default(), keys);
        if risks.is_empty() {
            return Ok(());
        }

        let loss = format!("{} loses {what} {}", self.url(), risks.join(" and "));
        self.config.refuse_loss("open", &loss)
    }

    /// Returns a clone that passes every check.
    pub(crate) fn unchecked(&self) -> Self {
        let mut redis = self.clone();
        redis.config.accept_losses();
        redis
    }

    /// Reads `INFO` in a script, which leaves no denial in the server's log if the user lacks that command.
    async fn read_settings(&self) -> Result<String> {
        // The script ignores the word `patterns`, but a proxy needs it to choose a shard, and twemproxy closes the
        // connection unless it is declared as a key. A named user may have no permission for that key, and cannot be
        // behind twemproxy, so it sends the word as a plain argument.
        let is_named_user = !matches!(self.config.login(), None | Some(("" | "default", _)));
        let key_count = u8::from(!is_named_user);

        let mut script = cmd("EVAL");
        script
            .arg(include_str!("risks.lua"))
            .arg(key_count)
            .arg("patterns");
        self.query_text(&script).await
    }
}

/// Returns when a server with this reply to `INFO` loses keys. A missing field counts as safe.
fn risks(info: &str, keys: Keys) -> Vec<&'static str> {
    let field = |name| info_field(info, name).unwrap_or_default().trim();
    let mut risks = Vec::new();

    let policy = field("maxmemory_policy");
    let may_evict =
        policy.starts_with("allkeys") || (keys == Keys::Expiring && policy.starts_with("volatile"));
    if may_evict && field("maxmemory") != "0" {
        risks.push(EVICTS);
    }

    // Many hosted services have replicas instead of an append-only file. Just after a failover, the new master has no
    // replica yet, but it still has the backlog for one.
    if field("aof_enabled") == "0" && field("role") == "master" && field("repl_backlog_active") == "0" {
        risks.push(FORGETS);
    }
    risks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn eviction_needs_a_limit_and_a_policy_that_covers_the_keys() {
        for (limit, policy, keys, evicts) in [
            (1, "allkeys-lru", Keys::Permanent, true),
            (1, "allkeys-lfu", Keys::Expiring, true),
            (1, "volatile-ttl", Keys::Expiring, true),
            (1, "volatile-ttl", Keys::Permanent, false),
            (1, "noeviction", Keys::Expiring, false),
            (0, "allkeys-lru", Keys::Expiring, false),
        ] {
            let info = format!("maxmemory:{limit}\r\nmaxmemory_policy:{policy}\r\n");
            assert_eq!(risks(&info, keys) == [EVICTS], evicts, "{info}");
        }
    }

    #[test]
    fn a_master_needs_a_file_or_a_backlog_for_replicas() {
        for (file, role, backlog, forgets) in [
            (0, "master", 0, true),
            (1, "master", 0, false),
            (0, "master", 1, false),
            (0, "slave", 0, false),
        ] {
            let info = format!("aof_enabled:{file}\r\nrole:{role}\r\nrepl_backlog_active:{backlog}\r\n");
            assert_eq!(risks(&info, Keys::Permanent) == [FORGETS], forgets, "{info}");
        }
        assert!(risks("", Keys::Expiring).is_empty());
    }
}
