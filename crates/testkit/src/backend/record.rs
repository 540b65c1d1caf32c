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
const CONNECT_DEADLINE: Duration = Duration::from_secs(2);

/// Checks that `scripts/backends` started this backend, that the same process still runs, and that it
/// listens.
pub(super) fn check(home: &Path, backend: Backend) -> Result<(), String> {
    let up = format!("scripts/backends up {backend}");
    let record = home.join("run").join(format!("{backend}.json"));
    let Ok(text) = fs::read_to_string(&record) else {
        return Err(format!("not running: {up}"));
    };

    let record: Value =
        serde_json::from_str(&text).map_err(|error| format!("{} is damaged: {error}", record.display()))?;
    if record["ready"] != true {
        return Err(format!("not ready yet: {up}"));
    }

    if let Some(dead) = dead_server(&record) {
        return Err(format!("{dead} died: {up}"));
    }

    let listens = |address| TcpStream::connect_timeout(&address, CONNECT_DEADLINE).is_ok();
    if backend.addresses().any(listens) {
        Ok(())
    } else {
        Err(format!("not listening: {up}"))
    }
}

/// The name of a recorded server that has died. Containers have no recorded process.
fn dead_server(record: &Value) -> Option<&str> {
    let servers = record["servers"].as_object()?;
    let dead = |server: &Value| match (server["pid"].as_u64(), server["identity"].as_str()) {
        (Some(pid), Some(recorded)) => identity(pid).is_some_and(|now| now != recorded),
        _ => true,
    };

    servers
        .iter()
        .find(|(_, server)| dead(server))
        .map(|(name, _)| name.as_str())
}

/// Distinguishes a process from a later one with the same pid, by boot and start time. The result is empty if
/// the process is dead, and `None` on systems without `/proc`.
fn identity(pid: u64) -> Option<String> {
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let start = fs::read_to_string(format!("/proc/{pid}/stat"))
        .ok()
        .and_then(|stat| {
            // The second field, the name, may hold spaces and parentheses. After it come the state (field 3)
            // and, 19 fields later, the start time (field 22). The states `Z` and `X` mean that the process
            // is dead.
            let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
            let state = fields.next()?;
            fields
                .nth(18)
                .filter(|_| !["Z", "X"].contains(&state))
                .map(str::to_owned)
        });

    Some(start.map_or_else(String::new, |start| format!("{}/{start}", boot.trim())))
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
        let Some(own) = identity(std::process::id().into()) else {
            return;
        };
        assert!(own.contains('/'), "{own}");
        assert_eq!(identity(u64::from(u32::MAX)).unwrap(), "");
    }
}
