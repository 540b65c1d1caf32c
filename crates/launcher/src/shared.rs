//! Recognises the servers that `scripts/backends` and the Compose files start.
//!
//! They listen on the usual ports, where a developer may have a server with data of their own. So each has a
//! *mark*: a setting that a client can read, and that no other server has. Unlike a file that records what
//! was started, a mark is the same for a container, and cannot outlive its server.
//!
//! | server | setting, which is read without a password | value |
//! |---|---|---|
//! | Redis, Valkey | `syslog-ident` | `patterns-` and the kind, such as `patterns-redis-cluster` |
//! | ScyllaDB, Cassandra, PostgreSQL | `cluster_name` | the same |
//! | Kafka | the cluster id | `CLUSTER_ID` in the Compose file |

use std::{
    collections::BTreeMap,
    fmt, io,
    net::SocketAddr,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use probe::Protocol;

mod probe;

/// The result of [`SharedServer::check`] for each name.
static CHECKED: Mutex<BTreeMap<&str, Result<(), String>>> = Mutex::new(BTreeMap::new());

/// A server or cluster that tests and comparisons share, at its usual address.
///
/// ```no_run
/// use launcher::SharedServer;
///
/// let kafka = SharedServer::named("kafka").ok_or("unknown")?;
/// kafka.check(SharedServer::TIMEOUT)?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug)]
pub struct SharedServer {
    name: &'static str,
    protocol: Protocol,
    /// The addresses in the default URL.
    addresses: &'static [SocketAddr],
    mark: &'static str,
    /// The Compose file is `docker-compose.{compose}.yml`.
    compose: &'static str,
}

impl SharedServer {
    /// Time enough for the reply of a server on this machine, unless that is overloaded.
    pub const TIMEOUT: Duration = Duration::from_secs(3);

    /// All servers.
    pub const ALL: [Self; 8] = [
        Self {
            name: "redis",
            protocol: Protocol::Redis,
            addresses: &[loopback(1, 6379)],
            mark: "patterns-redis",
            compose: "redis",
        },
        Self {
            name: "valkey",
            protocol: Protocol::Redis,
            addresses: &[loopback(1, 6380)],
            mark: "patterns-valkey",
            compose: "redis",
        },
        Self {
            name: "redis-cluster",
            protocol: Protocol::Redis,
            addresses: &[loopback(1, 7000), loopback(1, 7001), loopback(1, 7002)],
            mark: "patterns-redis-cluster",
            compose: "redis",
        },
        // The id of a Kafka cluster is 16 bytes in Base64.
        Self {
            name: "kafka",
            protocol: Protocol::Kafka,
            addresses: &[loopback(1, 9092)],
            mark: "c2luZ2xlLWthZmthLW5vZA",
            compose: "kafka",
        },
        Self {
            name: "kafka-cluster",
            protocol: Protocol::Kafka,
            addresses: &[loopback(1, 9192), loopback(1, 9292)],
            mark: "a2Fma2EtY2x1c3Rlci0yKw",
            compose: "kafka",
        },
        Self {
            name: "scylla",
            protocol: Protocol::Cql,
            addresses: &[loopback(1, 9042)],
            mark: "patterns-scylla",
            compose: "scylladb",
        },
        Self {
            name: "scylla-cluster",
            protocol: Protocol::Cql,
            addresses: &[loopback(2, 9042), loopback(3, 9042)],
            mark: "patterns-scylla-cluster",
            compose: "scylladb",
        },
        Self {
            name: "postgres",
            protocol: Protocol::Postgres,
            addresses: &[loopback(1, 5432)],
            mark: "patterns-postgres",
            compose: "postgres",
        },
    ];

    /// The server that `scripts/backends` knows by this name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|server| server.name == name)
    }

    /// The addresses to which clients connect first.
    #[must_use]
    pub const fn addresses(self) -> &'static [SocketAddr] {
        self.addresses
    }

    /// The name of the Compose file that starts the server.
    #[must_use]
    pub fn compose_file(self) -> String {
        format!("docker-compose.{}.yml", self.compose)
    }

    /// Succeeds if the server at each address has the mark. It only reads, sends no password, and waits at
    /// most `timeout` for each step. Later calls of this process return the first result.
    ///
    /// # Errors
    ///
    /// Returns the reason and the remedy in one line.
    pub fn check(self, timeout: Duration) -> Result<(), String> {
        let mut checked = CHECKED.lock().unwrap_or_else(PoisonError::into_inner);
        let check_all = || {
            let mut addresses = self.addresses.iter();
            addresses.try_for_each(|&address| self.check_at(address, timeout))
        };
        checked.entry(self.name).or_insert_with(check_all).clone()
    }

    fn check_at(self, address: SocketAddr, timeout: Duration) -> Result<(), String> {
        let Ok(stream) = probe::connect(address, timeout) else {
            return Err(format!("not running: {}", self.start_commands()));
        };

        let cause = match self.protocol.read_mark(stream) {
            Ok(mark) if mark == self.mark.as_bytes() => return Ok(()),
            Ok(_) => "is not one of this project",
            Err(error) if is_timeout(&error) => "does not reply",
            Err(_) => "is still starting, or is not one of this project",
        };
        Err(format!(
            "the server on {address} {cause}, and is left alone; in its place: {}",
            self.start_commands()
        ))
    }

    fn start_commands(self) -> String {
        let file = self.compose_file();
        format!("`docker compose -f {file} up -d --wait` or `scripts/backends up {self}`")
    }
}

impl fmt::Display for SharedServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name)
    }
}

const fn loopback(last_octet: u8, port: u16) -> SocketAddr {
    let ip = std::net::Ipv4Addr::new(127, 0, 0, last_octet);
    SocketAddr::new(std::net::IpAddr::V4(ip), port)
}

/// Which of the two kinds an expired read has depends on the system.
fn is_timeout(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut)
}

#[cfg(test)]
mod tests {
    use std::{
        io::{Read, Write},
        net::{Shutdown, TcpListener},
        thread,
    };

    use super::*;

    const PATIENCE: Duration = Duration::from_mins(1);

    /// Checks a server that sends `reply` to any request, as the one of this name.
    fn check(name: &str, reply: &[u8]) -> Result<(), String> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();

        thread::scope(|scope| {
            scope.spawn(|| {
                let (mut stream, _) = listener.accept().unwrap();
                let _ = stream.write_all(reply);
                let _ = stream.shutdown(Shutdown::Write);
                let _ = stream.read_to_end(&mut Vec::new());
            });
            SharedServer::named(name).unwrap().check_at(address, PATIENCE)
        })
    }

    fn sized(before: &[u8], length: usize, body: &[u8]) -> Vec<u8> {
        [before, &u32::try_from(length).unwrap().to_be_bytes(), body].concat()
    }

    /// What a server of this protocol sends if it has `mark`.
    fn reply(protocol: Protocol, mark: &str) -> Vec<u8> {
        let length = mark.len();
        let mark_bytes = mark.as_bytes();

        match protocol {
            Protocol::Redis => format!("*2\r\n$12\r\nsyslog-ident\r\n${length}\r\n{mark}\r\n").into_bytes(),
            Protocol::Kafka => {
                let one_broker = b"\0\0\0\x01\0\0\0\0\0\0\0\x01\0\0\0\x07\0\x01h\0\0\x23\x84\xff\xff";
                let controller_and_topics = b"\0\0\0\x07\0\0\0\0";
                let id_length = u16::try_from(length).unwrap().to_be_bytes();
                let body = [&one_broker[..], &id_length, mark_bytes, controller_and_topics].concat();
                sized(b"", body.len(), &body)
            }
            Protocol::Cql => {
                let rows = sized(b"\0\0\0\x02\0\0\0\x04\0\0\0\x01\0\0\0\x01", length, mark_bytes);
                let ready = sized(b"\x84\0\0\0\x02", 0, b"");
                [ready, sized(b"\x84\0\0\0\x08", rows.len(), &rows)].concat()
            }
            Protocol::Postgres => {
                let row = sized(b"\0\x01", length, mark_bytes);
                let login = b"R\0\0\0\x08\0\0\0\0Z\0\0\0\x05I".to_vec();
                [login, sized(b"D", row.len() + 4, &row)].concat()
            }
        }
    }

    #[test]
    fn a_server_is_recognised_by_its_own_mark_alone() {
        for server in SharedServer::ALL {
            for other in SharedServer::ALL {
                let checked = check(server.name, &reply(server.protocol, other.mark));
                assert_eq!(checked.is_ok(), server.name == other.name, "{server}, {other}");
            }
        }

        let error = check("postgres", &reply(Protocol::Postgres, "15/main")).unwrap_err();
        assert!(error.contains("is not one of this project, and is left alone"));
    }

    #[test]
    fn a_cut_reply_and_one_of_another_protocol_are_refused() {
        for name in ["redis", "kafka", "scylla", "postgres"] {
            let server = SharedServer::named(name).unwrap();
            let whole = reply(server.protocol, server.mark);
            for length in 0..whole.len() {
                assert!(check(name, &whole[..length]).is_err(), "{name}: {length} bytes");
            }

            for foreign in [
                &b"HTTP/1.1 400 Bad Request\r\n\r\n"[..],
                b"-NOAUTH Authentication required.\r\n",
                b"$9223372036854775807\r\n",
                &[0xff; 64],
            ] {
                assert!(check(name, foreign).is_err(), "{name}: {foreign:?}");
            }
        }
    }

    #[test]
    fn a_silent_server_is_given_up() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();

        for server in SharedServer::ALL {
            let error = server.check_at(address, Duration::from_millis(5)).unwrap_err();
            assert!(error.contains("does not reply"), "{error}");
        }
    }
}
