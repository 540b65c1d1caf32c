//! Reads the records that `scripts/backends` keeps about the servers it started.
//!
//! The record of a backend is the file `run/NAME.json` in the directory of that script. These members are
//! read:
//!
//! ```text
//! {"ready": true, "servers": {"SERVER": {"pid": 4711, "identity": "BOOT_ID/START_TIME"}}}
//! ```

use std::{fs, net::TcpStream, path::Path, time::Duration};

use serde_json::Value;

use super::Backend;

/// Loopback connects in microseconds; the rest is a reserve for a loaded machine.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Checks that `scripts/backends` started this backend, that the same process still runs, and that it
/// listens.
pub(super) fn check(home: &Path, backend: Backend) -> Result<(), String> {
    let remedy = format!("scripts/backends up {backend}");
    let path = home.join("run").join(format!("{backend}.json"));
    let Ok(text) = fs::read_to_string(&path) else {
        return Err(format!("not running: {remedy}"));
    };

    let record: Value =
        serde_json::from_str(&text).map_err(|error| format!("{} is damaged: {error}", path.display()))?;
    if record["ready"] != true {
        return Err(format!("not ready yet: {remedy}"));
    }

    if let Some(dead) = dead_server(&record) {
        return Err(format!("{dead} died: {remedy}"));
    }

    let listens = |address| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).is_ok();
    if backend.addresses().any(listens) {
        Ok(())
    } else {
        Err(format!("not listening: {remedy}"))
    }
}

/// The name of a recorded server that has died. Containers have no recorded process.
fn dead_server(record: &Value) -> Option<&str> {
    let servers = record["servers"].as_object()?;
    let (name, _) = servers.iter().find(|(_, server)| has_died(server))?;
    Some(name)
}

/// Whether the recorded process of a server is gone. An incomplete entry counts as dead. On systems without
/// `/proc`, a complete one counts as alive.
fn has_died(server: &Value) -> bool {
    let (Some(pid), Some(recorded)) = (server["pid"].as_u64(), server["identity"].as_str()) else {
        return true;
    };
    identity(pid).is_some_and(|current| current != recorded)
}

/// Distinguishes a process from a later one with the same pid, by boot and start time. The result is empty if
/// the process is dead, and `None` on systems without `/proc`.
fn identity(pid: u64) -> Option<String> {
    let boot_id = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    Some(match start_time(pid) {
        Some(start_time) => format!("{}/{start_time}", boot_id.trim()),
        None => String::new(),
    })
}

/// When the process started; `None` if it is dead.
fn start_time(pid: u64) -> Option<String> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // Field 2, the name, may hold spaces and parentheses.
    let (_, after_name) = stat.rsplit_once(')')?;
    let mut fields = after_name.split_whitespace();

    // Field 3 is the state: `Z` for a zombie, `X` for a dead process.
    if matches!(fields.next()?, "Z" | "X") {
        return None;
    }

    // Field 22 is the start time, and the iterator is at field 4.
    fields.nth(22 - 4).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;
    use launcher::Scratch;

    fn check_record(content: &str) -> Result<(), String> {
        let home = Scratch::new().unwrap();
        fs::create_dir(home.path().join("run")).unwrap();
        fs::write(home.path().join("run/redis.json"), content).unwrap();
        check(home.path(), Backend::Redis)
    }

    #[test]
    fn a_server_is_ours_only_while_the_recorded_process_lives() {
        let error = check(Path::new("/nonexistent"), Backend::Redis).unwrap_err();
        assert_eq!(error, "not running: scripts/backends up redis");

        let error = check_record(r#"{"docker": false, "ready": false, "servers": {}}"#).unwrap_err();
        assert!(error.starts_with("not ready yet"), "{error}");
        assert!(check_record("{").unwrap_err().contains("is damaged"));

        if cfg!(target_os = "linux") {
            // This process, but from another boot.
            let pid = std::process::id();
            let servers = format!(r#"{{"redis": {{"pid": {pid}, "identity": "another-boot/1"}}}}"#);
            let error = check_record(&format!(r#"{{"ready": true, "servers": {servers}}}"#)).unwrap_err();
            assert_eq!(error, "redis died: scripts/backends up redis");
        }
    }

    #[test]
    fn a_process_is_told_from_a_dead_one() {
        // Systems without `/proc` skip this test.
        let Some(this_process) = identity(std::process::id().into()) else {
            return;
        };
        assert!(this_process.contains('/'), "{this_process}");
        assert_eq!(identity(u64::from(u32::MAX)).unwrap(), "");
    }
}
