//! A mail server, with connections that are kept. Unlike the transport of `lettre`, it reports which command
//! was refused.

use std::{error::Error as _, time::Duration};

use lettre::{
    Address,
    transport::smtp::{
        Error,
        authentication::{Credentials, DEFAULT_MECHANISMS},
        client::{AsyncSmtpConnection, Tls, TlsParameters},
        commands::{Data, Mail, Rcpt, Rset},
        extension::{ClientId, Extension, MailBodyParameter, MailParameter},
    },
};
use parking_lot::Mutex;
use tokio::time::Instant;
use url::Url;

use crate::idn;

pub(super) struct Server {
    host: String,
    port: u16,
    tls: Tls,
    name: ClientId,
    credentials: Option<Credentials>,
    /// Idle connections. The one that was used last is taken first.
    idle: Mutex<Vec<(AsyncSmtpConnection, Instant)>>,
}

/// The command at which sending a mail failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// There is no connection, or the login failed.
    Connection,
    Sender,
    Recipient,
    /// The server has nothing of the mail yet.
    Data,
    /// The server may have all of the mail.
    Mail,
}

#[derive(Debug)]
pub(super) struct Failure {
    pub(super) stage: Stage,
    /// The status of the server's answer, if there was one.
    pub(super) code: Option<u16>,
    pub(super) text: Box<str>,
    /// The whole failure in words.
    pub(super) why: Box<str>,
}

impl Stage {
    fn failed(self) -> impl Fn(Error) -> Failure {
        move |error| Failure {
            stage: self,
            code: error.status().map(u16::from),
            text: error.source().map(ToString::to_string).unwrap_or_default().into(),
            why: error.to_string().into(),
        }
    }
}

impl Server {
    /// The server at an address like `smtps://user:password@mail.example.com`. Each part has the meaning that
    /// `lettre` gives it.
    pub(super) fn parse(url: &str) -> Option<Self> {
        let url = Url::parse(&idn::url(url)?).ok()?;
        let host = url.host_str().filter(|host| !host.is_empty())?;
        let parameters = || TlsParameters::new(host.to_owned()).ok();
        let upgrade = url
            .query_pairs()
            .find(|(key, _)| key == "tls")
            .map(|(_, value)| value);

        let (port, tls) = match (url.scheme(), upgrade.as_deref()) {
            ("smtp", None) => (25, Tls::None),
            ("smtp", Some("required")) => (587, Tls::Required(parameters()?)),
            ("smtp", Some("opportunistic")) => (587, Tls::Opportunistic(parameters()?)),
            ("smtps", _) => (465, Tls::Wrapper(parameters()?)),
            _ => return None,
        };

        let name = url.path().trim_matches('/');
        let credentials = match url.password() {
            Some(password) => Some(Credentials::new(decoded(url.username())?, decoded(password)?)),
            None => None,
        };

        Some(Self {
            host: host.trim_start_matches('[').trim_end_matches(']').to_owned(),
            port: url.port().unwrap_or(port),
            tls,
            name: if name.is_empty() {
                ClientId::default()
            } else {
                ClientId::Domain(name.to_owned())
            },
            credentials,
            idle: Mutex::default(),
        })
    }

    pub(super) async fn send(&self, from: &Address, to: &Address, mail: &[u8]) -> Result<(), Failure> {
        loop {
            let idle = self.take_idle();
            let was_idle = idle.is_some();

            let mut connection = match idle {
                Some(connection) => connection,
                None => self.connect().await.map_err(Stage::Connection.failed())?,
            };

            let ended = deliver(&mut connection, from, to, mail).await;
            let Err(Failure { stage, code, .. }) = &ended else {
                self.keep(connection);
                return ended;
            };

            // The server has closed the idle connection, and may have said so.
            if was_idle && *stage == Stage::Sender && matches!(code, None | Some(421)) {
                continue;
            }

            if code.is_some_and(|code| code != 421) && connection.command(Rset).await.is_ok() {
                self.keep(connection);
            }
            return ended;
        }
    }

    fn take_idle(&self) -> Option<AsyncSmtpConnection> {
        /// Servers keep idle connections for longer.
        const FRESH: Duration = Duration::from_secs(60);
        let mut idle = self.idle.lock();
        idle.retain(|(_, since)| since.elapsed() < FRESH);
        idle.pop().map(|(connection, _)| connection)
    }

    fn keep(&self, connection: AsyncSmtpConnection) {
        const MOST: usize = 64;
        let mut idle = self.idle.lock();
        if idle.len() < MOST {
            idle.push((connection, Instant::now()));
        }
    }

    async fn connect(&self) -> Result<AsyncSmtpConnection, Error> {
        const PATIENCE: Duration = Duration::from_secs(20);

        let wrapped = if let Tls::Wrapper(parameters) = &self.tls {
            Some(parameters.clone())
        } else {
            None
        };

        let server = (self.host.as_str(), self.port);
        let connecting =
            AsyncSmtpConnection::connect_tokio1(server, Some(PATIENCE), &self.name, wrapped, None);

        let mut connection = connecting.await?;
        match &self.tls {
            Tls::Opportunistic(parameters) if connection.can_starttls() => {
                connection.starttls(parameters.clone(), &self.name).await?;
            }
            Tls::Required(parameters) => connection.starttls(parameters.clone(), &self.name).await?,
            _ => {}
        }

        if let Some(credentials) = &self.credentials {
            connection.auth(DEFAULT_MECHANISMS, credentials).await?;
        }
        Ok(connection)
    }
}

async fn deliver(
    connection: &mut AsyncSmtpConnection,
    from: &Address,
    to: &Address,
    mail: &[u8],
) -> Result<(), Failure> {
    let knows = |extension| connection.server_info().supports_feature(extension);
    let mut parameters = Vec::new();
    if !from.user().is_ascii() || !to.user().is_ascii() {
        if !knows(Extension::SmtpUtfEight) {
            let why: Box<str> = "the mail server does not accept addresses that are not ASCII".into();
            // The answer that a server would give itself (RFC 6531).
            return Err(Failure {
                stage: Stage::Recipient,
                code: Some(553),
                text: why.clone(),
                why,
            });
        }

        parameters.push(MailParameter::SmtpUtfEight);
    }

    if !mail.is_ascii() && knows(Extension::EightBitMime) {
        parameters.push(MailParameter::Body(MailBodyParameter::EightBitMime));
    }

    connection
        .command(Mail::new(Some(from.clone()), parameters))
        .await
        .map_err(Stage::Sender.failed())?;
    connection
        .command(Rcpt::new(to.clone(), Vec::new()))
        .await
        .map_err(Stage::Recipient.failed())?;
    connection.command(Data).await.map_err(Stage::Data.failed())?;
    connection.message(mail).await.map_err(Stage::Mail.failed())?;
    Ok(())
}

/// Removes the percent-encoding.
fn decoded(text: &str) -> Option<String> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((byte, after)) = rest.split_first() {
        let code = after.get(..2).and_then(|code| str::from_utf8(code).ok());
        match code
            .and_then(|code| u8::from_str_radix(code, 16).ok())
            .filter(|_| *byte == b'%')
        {
            Some(code) => {
                bytes.push(code);
                rest = &after[2..];
            }
            None => {
                bytes.push(*byte);
                rest = after;
            }
        }
    }

    String::from_utf8(bytes).ok()
}

backends::impl_debug!(Server { host, port });

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_says_how_to_log_in_and_how_to_encrypt() {
        let server = Server::parse("smtps://me%40shop:a%2Bb%25@bücher.example/shop.example").unwrap();
        assert_eq!((&*server.host, server.port), ("xn--bcher-kva.example", 465));
        assert_eq!(
            server.credentials,
            Some(Credentials::new("me@shop".into(), "a+b%".into()))
        );
        assert_eq!(server.name, ClientId::Domain("shop.example".into()));

        let ports = [
            "smtp://[::1]",
            "smtp://a?tls=required",
            "smtp://a:2525?tls=opportunistic",
        ];

        assert_eq!(ports.map(|url| Server::parse(url).unwrap().port), [25, 587, 2525]);
        for wrong in ["", "mail.example.com", "http://a", "smtp://", "smtp://a?tls=none"] {
            assert!(Server::parse(wrong).is_none(), "{wrong}");
        }
    }
}
