//! Keeps asking one sentinel for the master.

use std::{convert::Infallible, sync::Arc, time::Duration};

use redis::{Value, cmd};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    select,
    sync::{Notify, watch},
    time::{Instant, sleep, timeout},
};

use super::{
    Sentinels,
    reports::{Report, Reports},
};
use crate::{
    __private::warning::warn,
    ErrorKind, Retry,
    redis::{
        endpoint::{Address, GreetingStep, Settings, auth_command, greet, not_reachable},
        error::Failure,
        multiplexed::MultiplexedConnection,
        node::BACKOFF,
        packed::write_command,
        replies::field,
        resp::Reply,
    },
};

/// The pause between two queries. Events may be lost, or forbidden to the user.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The same during a promotion, for whose end requests are waiting.
const PROMOTION_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The events that cause a query at once. The sentinel that leads a failover sends the first three at the
/// beginning and the end of the promotion. Its `+switch-master` comes only when all replicas have followed.
const EVENTS: [&str; 4] = [
    "+try-failover",
    "+failover-state-select-slave",
    "+promoted-slave",
    "+switch-master",
];

/// The work of the task for one sentinel.
pub(super) struct Poller {
    pub(super) settings: Arc<Settings>,
    pub(super) sentinels: Arc<Sentinels>,
    /// The position of the sentinel in the URL.
    pub(super) index: usize,
    pub(super) reports: watch::Sender<Reports>,
}

impl Poller {
    /// Records reports and failures until the task is aborted.
    pub(super) async fn run(self) {
        let mut backoff = BACKOFF;
        loop {
            let started_at = Instant::now();
            let has_event = Notify::new();
            let Err(failure) = select! {
                result = self.poll(&has_event) => result,
                never = self.forward_events(&has_event) => match never {},
            };
            self.record_failure(self.as_unsent(failure));

            if started_at.elapsed() > POLL_INTERVAL {
                backoff = BACKOFF;
            }
            sleep(backoff.pause()).await;
        }
    }

    /// Connects, and queries the sentinel until that fails.
    async fn poll(&self, has_event: &Notify) -> Result<Infallible, Failure> {
        let deadline = self.deadline();
        let connection = self.settings.dial_to(self.address(), deadline).await?.multiplex();
        self.log_in(&connection, deadline).await?;

        loop {
            let report = self.query(&connection).await?;
            let interval = if report.is_promoting {
                PROMOTION_POLL_INTERVAL
            } else {
                POLL_INTERVAL
            };

            self.record(Ok(report));
            let _ = timeout(interval, has_event.notified()).await;
        }
    }

    async fn log_in(&self, connection: &MultiplexedConnection, deadline: Instant) -> Result<(), Failure> {
        let mut result = Ok(());
        for (user, password) in self.sentinels.logins(&self.settings) {
            let auth = (GreetingStep::Login, auth_command(&user, &password));
            result = greet(connection, vec![auth], deadline).await;
            if result.is_ok() {
                break;
            }
        }
        result
    }

    async fn query(&self, connection: &MultiplexedConnection) -> Result<Report, Failure> {
        // `MASTER` has an address too, but during a failover it pairs the old one with the new epoch. It is
        // sent first, so that the address is never older than the epoch.
        let name = self.sentinels.master.as_bytes();
        let pending = connection.send(3, |out| {
            write_command(out, &[b"SENTINEL", b"MASTER", name]);
            write_command(out, &[b"SENTINEL", b"GET-MASTER-ADDR-BY-NAME", name]);
            write_command(out, &[b"SENTINEL", b"REPLICAS", name]);
        })?;

        let replies = connection.wait(pending, self.deadline()).await?;
        let mut replies = replies.into_iter().map(Reply::into_value);
        let details = replies.next().unwrap_or(Value::Nil);
        let master = self.parse_master(replies.next().unwrap_or(Value::Nil))?;
        let replicas = replies.next().unwrap_or(Value::Nil);

        // A user may lack the right to `MASTER`. All epochs are then equal, and the majority decides.
        let epoch = field(&details, "config-epoch").and_then(|epoch| epoch.parse().ok());
        Ok(Report {
            epoch: epoch.unwrap_or(0),
            is_promoting: is_promoting(&details),
            is_down: is_down(&details, &master),
            servers: servers(&details, &replicas),
            master,
        })
    }

    fn parse_master(&self, reply: Value) -> Result<Address, Failure> {
        let address = self.address();
        let master = match reply {
            Value::Array(fields) => parse_address(&fields),
            Value::Nil => {
                let text = format!(
                    "the sentinel at {address} has no master named {:?}",
                    self.sentinels.master
                );
                return Err(Failure::new(ErrorKind::Config, Retry::Never, text));
            }
            Value::ServerError(error) => return Err(Failure::from_server(&error.into())),
            _ => None,
        };
        master.ok_or_else(|| not_reachable(address, "the server is not a sentinel"))
    }

    /// Notifies `has_event` of each event. If the subscription ends, it is renewed after a pause.
    async fn forward_events(&self, has_event: &Notify) -> Infallible {
        loop {
            self.subscribe(has_event).await;
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Subscribes on a connection of its own, and returns when that ends. Events are not parsed: they lack
    /// the epoch, so each is only a reason to ask.
    async fn subscribe(&self, has_event: &Notify) -> Option<()> {
        let mut request = Vec::new();
        // The last login that the sentinel accepts is the one that counts.
        for (user, password) in self.sentinels.logins(&self.settings).iter().rev() {
            auth_command(user, password).write_packed_command(&mut request);
        }
        // One command for each event, since a user may have the right to only some.
        for event in EVENTS {
            cmd("SUBSCRIBE").arg(event).write_packed_command(&mut request);
        }

        let stream = self.settings.dial_to(self.address(), self.deadline()).await;
        let mut socket = stream.ok()?.into_socket();
        socket.write_all(&request).await.ok()?;
        socket.flush().await.ok()?;

        let mut buffer = [0; 512];
        while socket.read(&mut buffer).await.ok()? > 0 {
            has_event.notify_one();
        }
        None
    }

    /// Whatever has failed here, the caller's own command has not been sent to any server.
    fn as_unsent(&self, failure: Failure) -> Failure {
        match failure.kind() {
            ErrorKind::Timeout => not_reachable(self.address(), "the sentinel does not reply"),
            _ => failure.unsent(),
        }
    }

    /// Records a failure, and warns when the sentinel begins to reject the client.
    fn record_failure(&self, failure: Failure) {
        if failure.retry() == Retry::Never && !self.reports.borrow().is_rejected_by(self.index) {
            let text = format!(
                "the sentinel at {} rejects this client: {failure}",
                self.address()
            );
            warn(&self.sentinels.config, &text);
        }
        self.record(Err(failure));
    }

    fn record(&self, result: Result<Report, Failure>) {
        self.reports
            .send_modify(|reports| reports.record(self.index, result, Instant::now()));
    }

    fn address(&self) -> &Address {
        &self.sentinels.nodes[self.index]
    }

    fn deadline(&self) -> Instant {
        Instant::now() + self.settings.connect_timeout
    }
}

/// Whether the reply to `SENTINEL MASTER` says that a replica is about to be promoted.
fn is_promoting(details: &Value) -> bool {
    match field(details, "failover-state") {
        // The election may fail, but a planned failover needs none.
        Some("wait_start") => field(details, "flags").is_some_and(|flags| flags.contains("force_failover")),
        Some("select_slave" | "send_slaveof_noone" | "wait_promotion") => true,
        _ => false,
    }
}

/// Whether the reply to `SENTINEL MASTER` says that `master` is down. During a failover, the reply is still
/// about the old master.
fn is_down(details: &Value, master: &Address) -> bool {
    address_of(details).as_ref() == Some(master)
        && field(details, "flags").is_some_and(|flags| flags.contains("s_down"))
}

/// The servers in the replies to `SENTINEL MASTER` and `SENTINEL REPLICAS`, unless the second was refused.
fn servers(details: &Value, replicas: &Value) -> Option<Vec<Address>> {
    let Value::Array(replicas) = replicas else {
        return None;
    };
    Some(replicas.iter().chain([details]).filter_map(address_of).collect())
}

/// The address in a sentinel's description of a server.
fn address_of(server: &Value) -> Option<Address> {
    Some(Address {
        host: field(server, "ip")?.into(),
        port: field(server, "port")?.parse().ok()?,
    })
}

fn parse_address(reply: &[Value]) -> Option<Address> {
    let [Value::BulkString(host), Value::BulkString(port)] = reply else {
        return None;
    };

    let port = str::from_utf8(port).ok()?.parse().ok().filter(|port| *port > 0)?;
    Some(Address {
        host: str::from_utf8(host).ok()?.into(),
        port,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_flags_of_the_old_master_do_not_count_against_its_successor() {
        let fields = [
            "ip",
            "old",
            "port",
            "1",
            "flags",
            "s_down,o_down,master,failover_in_progress",
        ];
        let details = Value::Array(fields.map(|text| Value::BulkString(text.into())).to_vec());
        let at = |host: &str| Address {
            host: host.into(),
            port: 1,
        };

        assert!(is_down(&details, &at("old")));
        assert!(!is_down(&details, &at("new")));
    }
}
