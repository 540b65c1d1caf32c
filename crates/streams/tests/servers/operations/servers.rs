//! The storages on which histories run, and their faults.

use std::{
    io,
    sync::{Mutex, MutexGuard, PoisonError},
};

use testkit::{
    Direction, FaultProxy, KafkaServer, PostgresServer, PostgresStandby, RedisServer, Scratch,
    operations::Fault,
};

/// Requests to a server with faults fail after this time.
const TIMEOUT: &str = "timeout=3s";

pub(super) trait Server {
    /// The text for `Backend::open`.
    fn url(&self) -> String;

    fn inject(&mut self, fault: Fault) -> io::Result<()> {
        Err(io::Error::other(format!("{fault:?} needs a private server")))
    }

    fn heal(&mut self, _fault: Fault) -> io::Result<()> {
        Ok(())
    }
}

/// Memory, or a server that other tests use, too.
pub(super) struct Shared(String);

impl Shared {
    pub(super) fn at(url: &str) -> Self {
        Self(url.to_owned())
    }
}

impl Server for Shared {
    fn url(&self) -> String {
        self.0.clone()
    }
}

impl Server for Scratch {
    fn url(&self) -> String {
        self.path().to_string_lossy().into_owned()
    }
}

/// A private server behind a proxy that can lose its replies.
pub(super) struct Proxied {
    server: ServerProcess,
    proxy: FaultProxy,
}

enum ServerProcess {
    Redis(RedisServer),
    Postgres(PostgresServer),
}

impl Proxied {
    pub(super) fn redis(program: &str) -> io::Result<Self> {
        // Otherwise the server may reply before it has written its append-only file.
        let server = RedisServer::builder(program)
            .arg("--appendfsync")
            .arg("always")
            .start()?;
        Ok(Self {
            proxy: FaultProxy::start(server.addr())?,
            server: ServerProcess::Redis(server),
        })
    }

    pub(super) fn postgres(program: &str) -> io::Result<Self> {
        let server = start_postgres(program)?;
        Ok(Self {
            proxy: FaultProxy::start(server.addr())?,
            server: ServerProcess::Postgres(server),
        })
    }
}

impl Server for Proxied {
    fn url(&self) -> String {
        match self.server {
            ServerProcess::Redis(_) => format!("redis://{}?{TIMEOUT}", self.proxy.addr()),
            ServerProcess::Postgres(_) => format!("postgres://postgres@{}?{TIMEOUT}", self.proxy.addr()),
        }
    }

    fn inject(&mut self, fault: Fault) -> io::Result<()> {
        match (fault, &mut self.server) {
            (Fault::LostReplies, _) => self.proxy.drop_bytes(Direction::ToClient),
            (_, ServerProcess::Redis(server)) => server.kill()?,
            (_, ServerProcess::Postgres(server)) => server.kill()?,
        }
        Ok(())
    }

    fn heal(&mut self, fault: Fault) -> io::Result<()> {
        match (fault, &mut self.server) {
            (Fault::LostReplies, _) => self.proxy.heal(),
            (_, ServerProcess::Redis(server)) => server.restart()?,
            (_, ServerProcess::Postgres(server)) => server.restart()?,
        }
        Ok(())
    }
}

/// A PostgreSQL primary and its standby, for one failover. The standby has every append, and may lack the
/// latest progress of consumers.
pub(super) struct Replicated {
    primary: PostgresServer,
    standby: PostgresStandby,
}

impl Replicated {
    pub(super) fn start(program: &str) -> io::Result<Self> {
        let primary = start_postgres(program)?;
        let standby = primary.standby()?;
        Ok(Self { primary, standby })
    }
}

impl Server for Replicated {
    fn url(&self) -> String {
        format!("{}?{TIMEOUT}", self.standby.failover_url())
    }

    fn inject(&mut self, _: Fault) -> io::Result<()> {
        self.standby.catch_up(&self.primary)?;
        self.primary.kill()
    }

    fn heal(&mut self, _: Fault) -> io::Result<()> {
        self.standby.promote()
    }
}

/// The operating system keeps what a killed server has written, so it need not wait for the disk.
fn start_postgres(program: &str) -> io::Result<PostgresServer> {
    PostgresServer::start(program, &["fsync=off"], "host all all 127.0.0.1/32 trust")
}

/// A broker for one history after another.
pub(super) struct PrivateKafka(Mutex<KafkaServer>);

impl PrivateKafka {
    pub(super) fn start(jars: &str) -> io::Result<Self> {
        // Without the first two, a killed broker has to wait for 9 s before it can return.
        let settings = "broker.session.timeout.ms=1000\nbroker.heartbeat.interval.ms=200\noffsets.topic.num.partitions=1\n";
        Ok(Self(Mutex::new(KafkaServer::start(jars, settings, &[])?)))
    }

    fn broker(&self) -> MutexGuard<'_, KafkaServer> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Clients bypass a proxy once a broker has told them its address. A frozen broker executes requests after
/// their clients have given up.
impl Server for &PrivateKafka {
    fn url(&self) -> String {
        format!("kafka://{}?timeout=10s", self.broker().addr())
    }

    fn inject(&mut self, fault: Fault) -> io::Result<()> {
        match fault {
            Fault::LostReplies => self.broker().server().freeze(),
            Fault::Restart | Fault::Failover => self.broker().server().kill(),
        }
    }

    fn heal(&mut self, fault: Fault) -> io::Result<()> {
        match fault {
            Fault::LostReplies => self.broker().server().thaw(),
            Fault::Restart | Fault::Failover => self.broker().server().restart(),
        }
    }
}
