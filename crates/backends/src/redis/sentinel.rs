//! Finds the current master through Redis Sentinel: processes that monitor a master, and know its successor
//! after a failover.

use redis::{Value, cmd};
use tokio::time::Instant;

use super::{
    endpoint::{Address, GreetingStep, Settings, auth_command, greet, not_reachable, round_trip},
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
            let sentinels_left = self.nodes.len() - index;
            let servers_left = u32::try_from(sentinels_left + 1).unwrap_or(u32::MAX);
            let now = Instant::now();
            let timeout = deadline.saturating_duration_since(now) / servers_left;

            match self.query(settings, node, now + timeout).await {
                Ok(master) => return Ok(master),
                Err(failure) => best_failure = Some(failure.or_more_useful(best_failure)),
            }
        }

        Err(best_failure.unwrap_or_else(|| Failure::down("no sentinel is known")))
    }

    /// Asks the sentinel at `node` for the address of the master.
    async fn query(
        &self,
        settings: &Settings,
        node: &Address,
        deadline: Instant,
    ) -> Result<Address, Failure> {
        let stream = settings.dial_to(node, deadline).await?;
        let connection = settings.multiplex(stream);
        // Whatever fails here, the caller's own command has not been sent to any server.
        let as_unsent = |failure: Failure| match failure.kind() {
            ErrorKind::Timeout => not_reachable(node, "the sentinel does not reply"),
            _ => failure.unsent(),
        };

        let auth = self
            .login
            .iter()
            .map(|(user, password)| (GreetingStep::Login, auth_command(user, password)));
        greet(&connection, auth.collect(), deadline)
            .await
            .map_err(as_unsent)?;

        let mut command = cmd("SENTINEL");
        command.arg("GET-MASTER-ADDR-BY-NAME").arg(&self.master);

        let reply = round_trip(&connection, &command, deadline)
            .await
            .map_err(as_unsent)?;
        match &reply {
            Value::Array(address) => {
                parse_address(address).ok_or_else(|| not_reachable(node, "the server is not a sentinel"))
            }
            Value::Nil => {
                let text = format!("the sentinel at {node} knows no master {:?}", self.master);
                Err(Failure::new(ErrorKind::Config, Retry::Never, text))
            }
            Value::ServerError(error) => Err(Failure::from_server(&error.clone().into())),
            _ => Err(not_reachable(node, "the server is not a sentinel")),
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
