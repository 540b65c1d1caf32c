//! A mail server that keeps the mails that it gets.

use std::{
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
};

use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
};
use tokio_rustls::TlsAcceptor;

use super::tls::Identity;

/// Runs on loopback until the end of the test.
pub(super) struct Sink(Arc<State>, SocketAddr);

#[derive(Default)]
struct State {
    /// One recipient in this many is refused for now; zero for none.
    refuses: usize,
    recipients: AtomicUsize,
    refused: AtomicUsize,
    logins: AtomicUsize,
    connections: AtomicUsize,
    /// Zero for no limit.
    max_connections: AtomicUsize,
    tls: Mutex<Option<TlsAcceptor>>,
    has_utf8: AtomicBool,
    mails: Mutex<Vec<String>>,
    commands: Mutex<Vec<String>>,
    /// The response to a kind of command, until a new connection has got it.
    refusal: Mutex<Option<(&'static str, &'static str)>>,
    /// The response to a kind of command from the second mail of each connection on.
    session_limit: Mutex<Option<(&'static str, &'static str)>>,
    /// Each mail is confirmed only when this is unlocked.
    confirmation: tokio::sync::Mutex<()>,
}

impl Sink {
    pub(super) async fn start(refuses: usize) -> Self {
        let state = Arc::new(State {
            refuses,
            ..State::default()
        });
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let shared = Arc::clone(&state);

        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let state = Arc::clone(&shared);
                let others = state.connections.fetch_add(1, Ordering::SeqCst);

                tokio::spawn(async move {
                    // A client may close the connection without a command.
                    let _ = state.serve(stream, others).await;
                    state.connections.fetch_sub(1, Ordering::SeqCst);
                });
            }
        });

        Self(state, address)
    }

    pub(super) fn url(&self) -> String {
        format!("smtp://{}", self.1)
    }

    /// Replies to `command` with `reply`, until a new connection has got that reply.
    pub(super) fn refuse(&self, command: &'static str, reply: &'static str) {
        *self.0.refusal.lock().unwrap() = Some((command, reply));
    }

    /// Replies to `command` with `reply` on every connection that was used for an earlier mail. The command
    /// `.` is the end of the text, and an empty reply closes the connection.
    pub(super) fn limit_sessions(&self, command: &'static str, reply: &'static str) {
        *self.0.session_limit.lock().unwrap() = Some((command, reply));
    }

    /// Confirms no mail until the result is dropped.
    pub(super) async fn hold(&self) -> impl Sized {
        self.0.confirmation.lock().await
    }

    /// Accepts `STARTTLS` from now on, with a self-signed certificate for another name.
    pub(super) fn enable_tls(&self) {
        self.enable_tls_with(Identity::new("mail.example").acceptor());
    }

    pub(super) fn enable_tls_with(&self, acceptor: TlsAcceptor) {
        *self.0.tls.lock().unwrap() = Some(acceptor);
    }

    /// Offers `SMTPUTF8` from now on, which addresses outside ASCII need.
    pub(super) fn enable_utf8(&self) {
        self.0.has_utf8.store(true, Ordering::SeqCst);
    }

    /// Refuses a connection while `max` others are open.
    pub(super) fn limit_connections(&self, max: usize) {
        self.0.max_connections.store(max, Ordering::SeqCst);
    }

    pub(super) fn mails(&self) -> Vec<String> {
        self.0.mails.lock().unwrap().clone()
    }

    /// The commands of all connections. Those that came encrypted begin with `TLS `.
    pub(super) fn commands(&self) -> Vec<String> {
        self.0.commands.lock().unwrap().clone()
    }

    pub(super) fn logins(&self) -> usize {
        self.0.logins.load(Ordering::SeqCst)
    }

    pub(super) fn refused(&self) -> usize {
        self.0.refused.load(Ordering::SeqCst)
    }

    pub(super) fn connections(&self) -> usize {
        self.0.connections.load(Ordering::SeqCst)
    }
}

impl State {
    async fn serve(&self, mut stream: TcpStream, other_connections: usize) -> std::io::Result<()> {
        if (1..=other_connections).contains(&self.max_connections.load(Ordering::SeqCst)) {
            self.refused.fetch_add(1, Ordering::SeqCst);
            return stream.write_all(b"421 4.7.0 too many connections\r\n").await;
        }
        stream.write_all(b"220 sink ESMTP\r\n").await?;

        let starts_tls = self.talk(&mut stream, "").await?;
        if starts_tls {
            let acceptor = self.tls.lock().unwrap().clone().unwrap();
            self.talk(acceptor.accept(stream).await?, "TLS ").await?;
        }
        Ok(())
    }

    /// Replies to commands, and returns whether the last one has started TLS. Records them with `prefix`.
    async fn talk(&self, stream: impl AsyncRead + AsyncWrite + Unpin, prefix: &str) -> std::io::Result<bool> {
        let mut stream = BufReader::new(stream);
        let mut line = String::new();
        let mut mails_begun = 0;
        loop {
            line.clear();
            if stream.read_line(&mut line).await? == 0 {
                return Ok(false);
            }

            let recorded = format!("{prefix}{}", line.trim_end());
            self.commands.lock().unwrap().push(recorded);

            let command = line.get(..4).unwrap_or_default();
            mails_begun += usize::from(command == "MAIL");
            let refusal = self.refusal_of(command, mails_begun > 1);

            let answer = match command {
                _ if refusal.is_some() => refusal.unwrap().to_owned(),
                "EHLO" if self.has_utf8.load(Ordering::SeqCst) => {
                    "250-sink\r\n250-SMTPUTF8\r\n250 8BITMIME".to_owned()
                }
                "EHLO" => "250-sink\r\n250-AUTH PLAIN\r\n250 8BITMIME".to_owned(),
                "STAR" => self.starttls_reply().to_owned(),
                "AUTH" => {
                    self.logins.fetch_add(1, Ordering::SeqCst);
                    "235 2.7.0 welcome".to_owned()
                }
                "RCPT" => self.recipient(&line),
                "DATA" => {
                    stream.write_all(b"354 go on\r\n").await?;
                    let mail = read_mail(&mut stream).await?;
                    let refusal = self.refusal_of(".", mails_begun > 1);
                    if refusal.is_none() {
                        self.mails.lock().unwrap().push(mail);
                    }
                    drop(self.confirmation.lock().await);
                    refusal.unwrap_or("250 2.0.0 taken").to_owned()
                }
                "QUIT" => {
                    stream.write_all(b"221 bye\r\n").await?;
                    return Ok(false);
                }
                _ => "250 2.0.0 ok".to_owned(),
            };

            if answer.is_empty() {
                return Ok(false);
            }
            stream.write_all(format!("{answer}\r\n").as_bytes()).await?;
            if command == "STAR" && answer.starts_with("220") {
                return Ok(true);
            }
        }
    }

    fn refusal_of(&self, command: &str, is_reused: bool) -> Option<&'static str> {
        let mut refusal = self.refusal.lock().unwrap();
        let found = if is_reused {
            let refusals = [*refusal, *self.session_limit.lock().unwrap()];
            refusals
                .into_iter()
                .flatten()
                .find(|(refused, _)| *refused == command)
        } else {
            refusal.take_if(|(refused, _)| *refused == command)
        };
        found.map(|(_, reply)| reply)
    }

    fn starttls_reply(&self) -> &'static str {
        if self.tls.lock().unwrap().is_some() {
            "220 2.0.0 go on"
        } else {
            "454 4.7.0 TLS is not available now"
        }
    }

    /// An address like `550-5.1.1@example.com` is refused with that status.
    fn recipient(&self, line: &str) -> String {
        let name = line.split(['<', '@']).nth(1).unwrap_or_default();
        if let Some((code, detail)) = name.split_once('-') {
            self.refused.fetch_add(1, Ordering::SeqCst);
            return format!("{code} {detail} as the test wants it");
        }

        let index = self.recipients.fetch_add(1, Ordering::SeqCst);
        if self.refuses > 0 && index.is_multiple_of(self.refuses) {
            self.refused.fetch_add(1, Ordering::SeqCst);
            return "451 4.2.0 try again later".to_owned();
        }

        "250 2.1.5 ok".to_owned()
    }
}

async fn read_mail(stream: &mut (impl AsyncRead + Unpin)) -> std::io::Result<String> {
    let mut mail = Vec::new();
    while !mail.ends_with(b"\r\n.\r\n") {
        mail.push(stream.read_u8().await?);
    }
    Ok(String::from_utf8_lossy(&mail).into_owned())
}
