//! Starts a streaming replica of a private PostgreSQL server, for tests of failovers.

use std::{
    fs, io,
    net::SocketAddr,
    ops::{Deref, DerefMut},
    time::Duration,
};

use launcher::poll;

use super::{PostgresServer, run_for_output, tool_command};

/// How long a standby may take to reach a state.
const TIMEOUT: Duration = Duration::from_mins(2);

/// A streaming replica of a [`PostgresServer`]. It is such a server itself, and read-only until it is
/// promoted.
///
/// Replication is asynchronous. To make it synchronous, set `synchronous_standby_names = '*'` on the primary
/// by `ALTER SYSTEM`.
///
/// ```no_run
/// # fn f(program: &str) -> std::io::Result<()> {
/// let mut primary = testkit::PostgresServer::start(program, &[], "host all all 127.0.0.1/32 trust")?;
/// let standby = primary.standby()?;
/// let url = standby.failover_url();
///
/// standby.catch_up(&primary)?;
/// standby.disconnect()?;
/// // What is written now is lost.
/// primary.kill()?;
/// standby.promote()?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct PostgresStandby {
    server: PostgresServer,
    primary: SocketAddr,
}

impl PostgresServer {
    /// Starts a standby from a copy of this server, with the same settings and logins.
    ///
    /// # Errors
    ///
    /// The errors of `pg_basebackup` and of [`start`](Self::start).
    pub fn standby(&self) -> io::Result<PostgresStandby> {
        let server = Self::launch(&self.program, self.settings.clone(), |directory| {
            run_for_output(
                tool_command(&self.program, "pg_basebackup")
                    .args(["--checkpoint=fast", "--no-sync", "--no-manifest"])
                    .arg(format!("--dbname={}", self.url()))
                    .arg(format!("--pgdata={}", directory.display())),
            )?;
            // This file makes PostgreSQL start as a standby.
            fs::write(directory.join("standby.signal"), "")
        })?;

        let standby = PostgresStandby {
            server,
            primary: self.addr(),
        };
        // By default, a standby waits 5 s between attempts to connect to its primary.
        standby.sql("ALTER SYSTEM SET wal_retrieve_retry_interval = '50ms'")?;
        standby.reconnect()?;
        Ok(standby)
    }
}

impl PostgresStandby {
    /// The URL with both hosts, the primary first.
    #[must_use]
    pub fn failover_url(&self) -> String {
        format!(
            "postgres://postgres:s3cret@{},{}/postgres",
            self.primary,
            self.addr()
        )
    }

    /// Waits until the standby has applied everything that `primary` has committed.
    ///
    /// # Errors
    ///
    /// Returns an error if a server is down, or if the standby is still behind after 120 s.
    pub fn catch_up(&self, primary: &PostgresServer) -> io::Result<()> {
        let position = primary.sql("SELECT pg_current_wal_flush_lsn()")?;
        self.wait_until(&format!("pg_last_wal_replay_lsn() >= '{position}'"))
    }

    /// Ends the replication: the standby lags until [`reconnect`](Self::reconnect).
    ///
    /// # Errors
    ///
    /// Returns an error if the standby is down.
    pub fn disconnect(&self) -> io::Result<()> {
        self.set_primary("")?;
        self.wait_until("NOT EXISTS (SELECT FROM pg_stat_wal_receiver)")
    }

    /// Resumes the replication.
    ///
    /// # Errors
    ///
    /// Returns an error if a server is down.
    pub fn reconnect(&self) -> io::Result<()> {
        self.set_primary(&format!(
            "host={} port={} user=postgres",
            self.primary.ip(),
            self.primary.port()
        ))?;
        self.wait_until("EXISTS (SELECT FROM pg_stat_wal_receiver WHERE status = 'streaming')")
    }

    /// Makes the standby a primary, and returns when it takes writes.
    ///
    /// # Errors
    ///
    /// Returns an error if the standby is down, or was promoted before.
    pub fn promote(&self) -> io::Result<()> {
        self.sql("SELECT pg_promote(wait => false)")?;
        self.wait_until("NOT pg_is_in_recovery()")
    }

    /// Sets the primary from which the standby streams; an empty `conninfo` means none.
    fn set_primary(&self, conninfo: &str) -> io::Result<()> {
        self.sql(&format!("ALTER SYSTEM SET primary_conninfo = '{conninfo}'"))?;
        self.sql("SELECT pg_reload_conf()").map(drop)
    }

    fn wait_until(&self, condition: &str) -> io::Result<()> {
        // `poll` repeats after an outer `Err`. A failed statement is an inner one, which ends the wait at
        // once.
        poll(TIMEOUT, || match self.sql(&format!("SELECT {condition}")) {
            // `t` is how PostgreSQL prints true.
            Ok(result) if result == "t" => Ok(Ok(())),
            Ok(_) => Err(io::Error::other(format!(
                "still false after {TIMEOUT:?}: {condition}"
            ))),
            Err(error) => Ok(Err(error)),
        })?
    }
}

impl Deref for PostgresStandby {
    type Target = PostgresServer;

    fn deref(&self) -> &PostgresServer {
        &self.server
    }
}

impl DerefMut for PostgresStandby {
    fn deref_mut(&mut self) -> &mut PostgresServer {
        &mut self.server
    }
}
