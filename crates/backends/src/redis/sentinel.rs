//! Finds the current master through Redis Sentinel: processes that monitor a master, and know its successor
//! after a failover.

use redis::{Value, cmd};
use tokio::time::Instant;

use super::{
    endpoint::{Address, Greeting, Settings, greet, login, round_trip, unreachable},
    error::Failure,
    nodes_of,
};
use crate::{Config, ErrorKind, Retry};

/// The sentinels, and the name by which they know the master.
pub(super) struct Sentinels {
    nodes: Vec<Address>,
    master: String,
    login: Option<(String, String)>,
}

impl Sentinels {
    pub(super) fn new(config: &Config) -> Option<Self> {
        let sentinel = config.sentinel()?;
        let login = sentinel
            .login()
            .map(|(user, password)| (user.to_owned(), password.to_owned()));

        Some(Self {
            nodes: nodes_of(config),
            master: sentinel.master.clone(),
            login,
        })
    }

    /// The address of the master, from the first sentinel that replies.
    pub(super) async fn master(&self, settings: &Settings, deadline: Instant) -> Result<Address, Failure> {
        let mut best_failure: Option<Failure> = None;
        for (index, node) in self.nodes.iter().enumerate() {
            // The time is divided, so that a silent sentinel leaves enough for the others and for the master.
            let now = Instant::now();
            let parts = u32::try_from(self.nodes.len() - index + 1).unwrap_or(u32::MAX);

            let share = deadline.saturating_duration_since(now) / parts;

            match self.query(settings, node, now + share).await {
                Ok(master) => return Ok(master),
                // The error of a sentinel that does not know the master, or refuses the login, is more useful
                // than that of one that is down.
                Err(failure)
                    if best_failure
                        .as_ref()
                        .is_none_or(|best| best.retry() != Retry::Never) =>
                {
                    best_failure = Some(failure);
                }
                Err(_) => {}
            }
        }

        Err(best_failure.unwrap_or_else(|| Failure::down("no sentinel is known")))
    }

    async fn query(
        &self,
        settings: &Settings,
        node: &Address,
        deadline: Instant,
    ) -> Result<Address, Failure> {
        let connection = settings.connection(settings.dial_to(node, deadline).await?);
        let not_reached = |failure: Failure| match failure.kind() {
            ErrorKind::Timeout => unreachable(node, "the sentinel does not answer"),
            _ => failure.unsent(),
        };

        let auth = self
            .login
            .iter()
            .map(|(user, password)| (Greeting::Login, login(user, password)));
        greet(&connection, auth.collect(), deadline)
            .await
            .map_err(not_reached)?;

        let mut command = cmd("SENTINEL");
        command.arg("GET-MASTER-ADDR-BY-NAME").arg(&self.master);

        let reply = round_trip(&connection, &command, deadline)
            .await
            .map_err(not_reached)?;
        match &reply {
            Value::Array(address) => {
                parse_address(address).ok_or_else(|| unreachable(node, "no sentinel answers there"))
            }
            Value::Nil => {
                let text = format!("the sentinel at {node} knows no master {:?}", self.master);
                Err(Failure::new(ErrorKind::Config, Retry::Never, text))
            }
            Value::ServerError(error) => Err(Failure::from_server(&error.clone().into())),
            _ => Err(unreachable(node, "no sentinel answers there")),
        }
    }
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
