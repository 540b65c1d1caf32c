//! The connections to a mail server: how they are encrypted, the login, and a pool of idle ones.
//!
//! Unlike the transport of `lettre`, this reports which command was refused. That decides whether a mail may
//! have arrived, and whether its address is at fault.

use std::{error::Error as _, io, net::IpAddr, time::Duration};

use lettre::{
    Address,
    transport::smtp::{
        Error,
        authentication::{Credentials, DEFAULT_MECHANISMS},
        client::{AsyncSmtpConnection, Tls, TlsParameters},
        commands::{Data, Mail, Rcpt, Rset, Starttls},
        extension::{ClientId, Extension, MailBodyParameter, MailParameter},
    },
};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout, timeout_at};
use url::Url;

use super::{
    connection_limit::ConnectionLimit,
    reply::blames_recipient,
    unverified::{UnverifiedTls, open_socket},
};
use crate::{idn, notification::Priority, provider::Wait};

const NOT_A_URL: &str = "this is not a URL like smtp://127.0.0.1:25";
const NO_TLS: &str = "TLS cannot be set up for the mail server";

/// The reply with which a server closes the connection.
const CLOSING_CONNECTION: u16 = 421;
/// The reply by which Microsoft 365 refuses a mail over one connection too many.
const TOO_MANY_CONNECTIONS: u16 = 432;
/// The reply of a server that does not accept an address outside ASCII (RFC 6531).
const MAILBOX_NAME_NOT_ALLOWED: u16 = 553;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
const QUIT_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Server {
    host: String,
    port: u16,
    encryption: Encryption,
    /// The name with which this machine greets the server.
    client_id: ClientId,
    credentials: Option<Credentials>,
    /// Idle connections, each with the time of its last use. The one that was used last is taken first.
    idle: Mutex<Vec<(AsyncSmtpConnection, Instant)>>,
    limit: ConnectionLimit,
}

#[derive(Debug)]
enum Encryption {
    /// If there is TLS, the certificate has to be valid.
    Verified(Tls),
    /// STARTTLS if the server offers it, with any certificate.
    Unverified(UnverifiedTls),
}

/// The command at which sending a mail failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// The wait for a free connection. The server was not asked.
    Waiting,
    /// There is no connection, or the login failed.
    Connection,
    /// `MAIL FROM`.
    Sender,
    /// `RCPT TO`.
    Recipient,
    /// `DATA`. The server has nothing of the mail yet.
    Data,
    /// The text of the mail, after `DATA`. The server may have all of it.
    Mail,
}

#[derive(Debug)]
pub(super) struct Failure {
    pub(super) stage: Stage,
    /// The status of the server's reply, if there was one.
    pub(super) code: Option<u16>,
    pub(super) reply_text: Box<str>,
    /// The failure as it is shown to operators.
    pub(super) description: Box<str>,
}

impl Failure {
    /// Returns a function that converts an error of the command at `stage`.
    fn at(stage: Stage) -> impl Fn(Error) -> Self {
        move |error| Self {
            stage,
            code: error.status().map(u16::from),
            reply_text: error.source().map(ToString::to_string).unwrap_or_default().into(),
            description: error.to_string().into(),
        }
    }

    fn of_socket(error: &io::Error) -> Self {
        Self::local(Stage::Connection, None, &format!("Connection error: {error}"))
    }

    /// Whether the cause may be that the server allows no further connection. It has nothing of the mail then.
    fn may_be_connection_limit(&self) -> bool {
        match self.stage {
            // Servers also close such a connection without a reply, or greet it with 554.
            Stage::Connection => !matches!(self.code, Some(530..=538)),
            Stage::Sender if self.code == Some(CLOSING_CONNECTION) => true,
            _ => self.code == Some(TOO_MANY_CONNECTIONS),
        }
    }

    /// Whether the server has refused only this recipient, so that the connection is good for other mails.
    fn concerns_recipient(&self) -> bool {
        let is_permanent = self.code.is_some_and(|code| code >= 500);
        self.stage == Stage::Recipient
            && !self.is_closed()
            && (is_permanent || blames_recipient(&self.reply_text))
    }

    fn is_closed(&self) -> bool {
        matches!(self.code, None | Some(CLOSING_CONNECTION))
    }

    /// A failure that this client has found by itself. `code` is the reply that a server would have given, if
    /// there is one.
    fn local(stage: Stage, code: Option<u16>, reason: &str) -> Self {
        Self {
            stage,
            code,
            reply_text: reason.into(),
            description: reason.into(),
        }
    }
}

impl Server {
    /// Reads a URL as [`Email::new`](crate::Email::new) describes it. Its path is the name for the greeting,
    /// or else `sender_domain`. An error does not repeat the URL, which may have a password.
    pub(super) fn parse(url: &str, sender_domain: &str) -> Result<Self, &'static str> {
        // A password with an unescaped `/`, `?` or `#` is refused: the rest of it would be read as the path,
        // the query or the fragment.
        let user_info = url.split_once("://").and_then(|(_, rest)| rest.rsplit_once('@'));
        if user_info.is_some_and(|(user_info, _)| user_info.contains(['/', '?', '#'])) {
            return Err("write / ? # in the password of the mail server as %2F %3F %23");
        }

        let url = idn::url(url)
            .and_then(|url| Url::parse(&url).ok())
            .filter(|url| url.fragment().is_none())
            .ok_or(NOT_A_URL)?;
        let host = url.host_str().filter(|host| !host.is_empty()).ok_or(NOT_A_URL)?;
        let host = backends::__private::without_brackets(host);

        let credentials = parse_credentials(&url)?;

        let client_id = match url.path().trim_matches('/') {
            "" if is_full_host_name(sender_domain) => ClientId::Domain(sender_domain.to_owned()),
            // Servers that check the greeting prefer an address to a name like `localhost`.
            "" => ClientId::default(),
            name => ClientId::Domain(name.to_owned()),
        };

        let (default_port, encryption) = choose_encryption(&url, host)?;
        Ok(Self {
            host: host.to_owned(),
            port: url.port().unwrap_or(default_port),
            encryption,
            client_id,
            credentials,
            idle: Mutex::default(),
            limit: ConnectionLimit::new(),
        })
    }

    /// Sends one mail. Waits for one of the open connections if the server allows no further one.
    pub(super) async fn send(
        &self,
        from: &Address,
        to: &Address,
        mail: &[u8],
        priority: Priority,
        wait: Option<&dyn Wait>,
    ) -> Result<(), Failure> {
        /// Half of the default timeout of a center, after which the outcome would count as unknown.
        const MAX_WAIT: Duration = Duration::from_secs(15);

        let deadline = Instant::now() + MAX_WAIT;
        loop {
            if let Some(wait) = wait {
                wait.begin();
            }
            let acquired = timeout_at(deadline, self.limit.acquire(priority)).await;
            let is_wanted = wait.is_none_or(Wait::end);
            let (Ok(Some(permit)), true) = (acquired, is_wanted) else {
                return Err(Failure::local(Stage::Waiting, None, "all connections are busy"));
            };

            let Err(failure) = self.send_now(from, to, mail, wait).await else {
                self.limit.raise();
                return Ok(());
            };

            let may_wait = failure.may_be_connection_limit() && Instant::now() < deadline;
            let idle = self.idle.lock().len();
            if !may_wait || !self.limit.lower(permit, idle) {
                return Err(failure);
            }
        }
    }

    /// Sends one mail, over an idle connection if there is one, and otherwise over a new one.
    async fn send_now(
        &self,
        from: &Address,
        to: &Address,
        mail: &[u8],
        wait: Option<&dyn Wait>,
    ) -> Result<(), Failure> {
        if let Some(connection) = self.take_idle() {
            match self.send_over(connection, from, to, mail, wait).await {
                // Servers end sessions that were idle or have had many mails, with all kinds of replies. The
                // text was not sent yet, so it is safe to try a new connection.
                Err(failure) if failure.stage != Stage::Mail && !failure.concerns_recipient() => {
                    // The other connections have been idle even longer.
                    if failure.is_closed() {
                        self.idle.lock().clear();
                    }
                }
                result => return result,
            }
        }

        let connection = self.connect().await?;
        self.send_over(connection, from, to, mail, wait).await
    }

    /// Sends one mail, and keeps the connection unless it may be the cause of a failure.
    async fn send_over(
        &self,
        mut connection: AsyncSmtpConnection,
        from: &Address,
        to: &Address,
        mail: &[u8],
        wait: Option<&dyn Wait>,
    ) -> Result<(), Failure> {
        let result = deliver(&mut connection, from, to, mail, wait).await;

        let is_usable = match &result {
            Ok(()) => true,
            Err(failure) if failure.is_closed() => false,
            Err(failure) if failure.concerns_recipient() => connection.command(Rset).await.is_ok(),
            Err(_) => {
                // A server that limits connections has to learn of the end of this one before the next begins.
                let _ = timeout(QUIT_TIMEOUT, connection.quit()).await;
                false
            }
        };

        if is_usable {
            self.return_to_pool(connection);
        }
        result
    }

    fn take_idle(&self) -> Option<AsyncSmtpConnection> {
        /// Older connections are dropped, before the server would close them.
        const MAX_IDLE_TIME: Duration = Duration::from_mins(1);
        let mut idle = self.idle.lock();
        idle.retain(|(_, last_used)| last_used.elapsed() < MAX_IDLE_TIME);
        idle.pop().map(|(connection, _)| connection)
    }

    fn return_to_pool(&self, connection: AsyncSmtpConnection) {
        const MAX_IDLE_CONNECTIONS: usize = 64;
        let mut idle = self.idle.lock();
        if idle.len() < MAX_IDLE_CONNECTIONS {
            idle.push((connection, Instant::now()));
        }
    }

    async fn connect(&self) -> Result<AsyncSmtpConnection, Failure> {
        let mut connection = match &self.encryption {
            Encryption::Verified(tls) => self.connect_verified(tls).await?,
            Encryption::Unverified(tls) => self.connect_unverified(tls).await?,
        };

        if let Some(credentials) = &self.credentials {
            if connection
                .server_info()
                .get_auth_mechanism(DEFAULT_MECHANISMS)
                .is_none()
            {
                let reason = "the mail server offers no login by PLAIN or LOGIN, and others such as OAuth are not supported";
                return Err(Failure::local(Stage::Connection, None, reason));
            }

            connection
                .auth(DEFAULT_MECHANISMS, credentials)
                .await
                .map_err(Failure::at(Stage::Connection))?;
        }
        Ok(connection)
    }

    async fn connect_verified(&self, tls: &Tls) -> Result<AsyncSmtpConnection, Failure> {
        let tls_from_start = match tls {
            Tls::Wrapper(parameters) => Some(parameters.clone()),
            _ => None,
        };
        let server = (self.host.as_str(), self.port);
        let mut connection = AsyncSmtpConnection::connect_tokio1(
            server,
            Some(CONNECT_TIMEOUT),
            &self.client_id,
            tls_from_start,
            None,
        )
        .await
        .map_err(Failure::at(Stage::Connection))?;

        match tls {
            Tls::Required(parameters) | Tls::Opportunistic(parameters) if connection.can_starttls() => {
                let started = connection.starttls(parameters.clone(), &self.client_id).await;
                started.map_err(|error| self.starttls_failure(Failure::at(Stage::Connection)(error)))?;
            }
            Tls::Required(_) => {
                let reason =
                    "the mail server does not offer STARTTLS; use smtps://, or allow plain text by ?tls=none";
                return Err(Failure::local(Stage::Connection, None, reason));
            }
            // The connection is encrypted from the start, or may stay in plain text.
            _ => {}
        }
        Ok(connection)
    }

    async fn connect_unverified(&self, tls: &UnverifiedTls) -> Result<AsyncSmtpConnection, Failure> {
        let (stream, socket) = open_socket((&self.host, self.port), CONNECT_TIMEOUT)
            .await
            .map_err(|error| Failure::of_socket(&error))?;
        let mut plain = AsyncSmtpConnection::connect_with_transport(Box::new(stream), &self.client_id)
            .await
            .map_err(Failure::at(Stage::Connection))?;
        if !plain.can_starttls() {
            return Ok(plain);
        }

        let encrypted = async {
            plain
                .command(Starttls)
                .await
                .map_err(Failure::at(Stage::Connection))?;
            // This also discards what has arrived in plain text after the reply.
            drop(plain);

            let stream = tls
                .encrypt(socket)
                .await
                .map_err(|error| Failure::of_socket(&error))?;
            AsyncSmtpConnection::connect_with_transport(Box::new(stream), &self.client_id)
                .await
                .map_err(Failure::at(Stage::Connection))
        };
        encrypted.await.map_err(|failure| self.starttls_failure(failure))
    }

    fn starttls_failure(&self, mut failure: Failure) -> Failure {
        // Plain text is not suggested for a password, or where the URL requires encryption.
        let is_required = matches!(self.encryption, Encryption::Verified(Tls::Required(_)));
        if self.credentials.is_none() && !is_required {
            let remedy = "repair the server, or allow plain text by ?tls=none";
            failure.description = format!("STARTTLS failed ({}); {remedy}", failure.description).into();
        }
        failure
    }
}

/// Whether a domain in ASCII is a valid host name with several labels.
fn is_full_host_name(domain: &str) -> bool {
    domain.contains('.') && !domain.contains(['_', '['])
}

/// The login in a URL; `None` if that has no password.
fn parse_credentials(url: &Url) -> Result<Option<Credentials>, &'static str> {
    let Some(password) = url.password() else {
        return Ok(None);
    };

    match (percent_decode(url.username()), percent_decode(password)) {
        (Some(user), Some(password)) => Ok(Some(Credentials::new(user, password))),
        _ => Err("the user or the password of the mail server is not UTF-8"),
    }
}

/// The default port and the encryption that a URL requests.
fn choose_encryption(url: &Url, host: &str) -> Result<(u16, Encryption), &'static str> {
    use Encryption::{Unverified, Verified};

    const WRONG_QUERY: &str =
        "the URL of the mail server takes only ?tls=required, ?tls=opportunistic or ?tls=none";

    let parameters = || TlsParameters::new(host.to_owned()).map_err(|_| NO_TLS);
    let has_password = url.password().is_some();
    let is_this_machine =
        host.eq_ignore_ascii_case("localhost") || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());

    Ok(match (url.scheme(), url.query().unwrap_or_default()) {
        ("smtps", "" | "tls=required" | "tls=opportunistic") => (465, Verified(Tls::Wrapper(parameters()?))),
        ("smtps", _) => return Err("smtps:// is always encrypted; remove the parameters from the URL"),
        ("smtp", "tls=required") => (587, Verified(Tls::Required(parameters()?))),
        ("smtp", "tls=opportunistic") => (587, Verified(Tls::Opportunistic(parameters()?))),
        // By default, a password leaves this machine only encrypted.
        ("smtp", "") if has_password && !is_this_machine => (25, Verified(Tls::Required(parameters()?))),
        ("smtp", "") => (25, Unverified(UnverifiedTls::new(host).map_err(|_| NO_TLS)?)),
        ("smtp", "tls=none") => (25, Verified(Tls::None)),
        ("smtp", _) => return Err(WRONG_QUERY),
        _ => return Err(NOT_A_URL),
    })
}

/// Sends one mail over a connection that is ready.
async fn deliver(
    connection: &mut AsyncSmtpConnection,
    from: &Address,
    to: &Address,
    mail: &[u8],
    wait: Option<&dyn Wait>,
) -> Result<(), Failure> {
    /// RFC 5321, section 4.5.3.2.6. A server that scans a mail for a long time usually delivers it anyway.
    const CONFIRMATION_TIME: Duration = Duration::from_mins(10);

    let supports = |extension| connection.server_info().supports_feature(extension);
    let mut parameters = Vec::new();
    if !from.user().is_ascii() || !to.user().is_ascii() {
        if !supports(Extension::SmtpUtfEight) {
            let reason = "the mail server does not accept addresses that are not ASCII";
            return Err(Failure::local(
                Stage::Recipient,
                Some(MAILBOX_NAME_NOT_ALLOWED),
                reason,
            ));
        }

        parameters.push(MailParameter::SmtpUtfEight);
    }

    if !mail.is_ascii() && supports(Extension::EightBitMime) {
        parameters.push(MailParameter::Body(MailBodyParameter::EightBitMime));
    }

    connection
        .command(Mail::new(Some(from.clone()), parameters))
        .await
        .map_err(Failure::at(Stage::Sender))?;
    connection
        .command(Rcpt::new(to.clone(), Vec::new()))
        .await
        .map_err(Failure::at(Stage::Recipient))?;
    connection.command(Data).await.map_err(Failure::at(Stage::Data))?;

    if let Some(wait) = wait {
        wait.extend_timeout(CONFIRMATION_TIME);
    }
    connection.message(mail).await.map_err(Failure::at(Stage::Mail))?;
    Ok(())
}

/// Returns `None` if the result is not UTF-8.
fn percent_decode(text: &str) -> Option<String> {
    let decoded = percent_encoding::percent_decode_str(text).decode_utf8().ok()?;
    Some(decoded.into_owned())
}

backends::impl_debug!(Server { host, port });

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn parse(url: &str) -> Result<Server, &'static str> {
        Server::parse(url, "example.com")
    }

    #[test]
    fn a_url_gives_the_host_the_port_and_the_login() {
        let server = parse("smtps://me%40shop:a%2Bb%25@bücher.example/shop.example").unwrap();
        assert_eq!((&*server.host, server.port), ("xn--bcher-kva.example", 465));
        assert_eq!(
            server.credentials,
            Some(Credentials::new("me@shop".into(), "a+b%".into()))
        );
        assert_eq!(server.client_id, ClientId::Domain("shop.example".into()));

        let ports = [
            "smtp://[::1]",
            "smtp://a?tls=required",
            "smtp://a:2525?tls=opportunistic",
        ];

        assert_eq!(ports.map(|url| parse(url).unwrap().port), [25, 587, 2525]);
        // Each is refused, and no error shows the password.
        for wrong in [
            "",
            "mail.example.com",
            "http://a",
            "smtp://",
            "smtp://a?tls=no",
            "smtp://a?tsl=required",
            "smtps://a?tls=none",
            "smtp://me:12/secret@a",
        ] {
            assert!(!parse(wrong).unwrap_err().contains("secret"), "{wrong}");
        }
    }

    #[test]
    fn a_password_that_needs_escapes_is_refused_with_that_cause() {
        for password in ["a+b/c", "12/c", "a?b", "a#b", "a@b?c"] {
            let error = parse(&format!("smtp://me:{password}@mail.example:587")).unwrap_err();
            assert!(error.contains("%2F"), "{password}: {error}");
        }
    }

    #[test]
    fn a_password_leaves_the_machine_only_encrypted_unless_the_url_says_otherwise() {
        use Encryption::{Unverified, Verified};
        let tls = |url| parse(url).unwrap().encryption;

        assert_matches!(
            tls("smtp://me:secret@mail.example:587"),
            Verified(Tls::Required(_))
        );
        assert_matches!(
            tls("smtp://me:secret@localhost.example"),
            Verified(Tls::Required(_))
        );
        assert_matches!(tls("smtp://me:secret@[::1]"), Unverified(_));
        assert_matches!(tls("smtp://me:secret@mail.example?tls=none"), Verified(Tls::None));
        assert_matches!(tls("smtp://mail.example"), Unverified(_));
    }
}
