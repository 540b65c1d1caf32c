//! Finds the master by asking its sentinels.

use redis::{Value, cmd};
use tokio::time::Instant;

use super::{
    endpoint::{Address, Greeting, Settings, ask, greet, login, unreachable},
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

    /// The address of the master, from the first sentinel that answers.
    pub(super) async fn master(&self, settings: &Settings, deadline: Instant) -> Result<Address, Failure> {
        let mut told: Option<Failure> = None;
        for (place, node) in self.nodes.iter().enumerate() {
            // The time is divided, so that a silent sentinel leaves enough for the others and for the master.
            let now = Instant::now();
            let parts = u32::try_from(self.nodes.len() - place + 1).unwrap_or(u32::MAX);

            match self
                .ask(
                    settings,
                    node,
                    now + deadline.saturating_duration_since(now) / parts,
                )
                .await
            {
                Ok(master) => return Ok(master),
                // The error of a sentinel that does not know the master, or refuses the login, is more useful
                // than that of one that is down.
                Err(failure) if told.as_ref().is_none_or(|told| told.retry() != Retry::Never) => {
                    told = Some(failure);
                }
                Err(_) => {}
            }
        }

        Err(told.unwrap_or_else(|| Failure::down("no sentinel is known")))
    }

    async fn ask(&self, settings: &Settings, node: &Address, deadline: Instant) -> Result<Address, Failure> {
        let connection = settings.connection(settings.dial_to(node, deadline).await?);
        let late = |failure: Failure| match failure.kind() {
            ErrorKind::Timeout => unreachable(node, "the sentinel does not answer"),
            _ => failure.unsent(),
        };

        let auth = self
            .login
            .iter()
            .map(|(user, password)| (Greeting::Login, login(user, password)));
        greet(&connection, auth.collect(), deadline).await.map_err(late)?;

        let mut command = cmd("SENTINEL");
        command.arg("GET-MASTER-ADDR-BY-NAME").arg(&self.master);

        let answer = ask(&connection, &command, deadline).await.map_err(late)?;
        match &answer {
            Value::Array(address) => {
                address_of(address).ok_or_else(|| unreachable(node, "no sentinel answers there"))
            }
            Value::Nil => {
                let text = format!("the sentinel at {node} knows no master {:?}", self.master);
                Err(Failure::new(ErrorKind::Config, Retry::Never, text))
            }
            Value::ServerError(error) => Err(Failure::answer(&error.clone().into())),
            _ => Err(unreachable(node, "no sentinel answers there")),
        }
    }
}

fn address_of(answer: &[Value]) -> Option<Address> {
    let [Value::BulkString(host), Value::BulkString(port)] = answer else {
        return None;
    };

    let port = str::from_utf8(port).ok()?.parse().ok().filter(|port| *port > 0)?;
    Some(Address {
        host: str::from_utf8(host).ok()?.into(),
        port,
    })
}
