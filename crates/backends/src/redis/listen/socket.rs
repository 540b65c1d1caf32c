//! A connection for subscriptions.

use std::{
    pin::pin,
    task::{Context, Poll, ready},
};

use bytes::{Buf, Bytes, BytesMut};
use redis::{RedisError, Value, cmd};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    time::{Instant, timeout_at},
};

use super::{
    super::{
        endpoint::{Address, Settings, Stream, greeted, ungreeted},
        error::Failure,
        resp::Decoder,
    },
    wire::{Frame, ParseError, parse},
};
use crate::{ErrorKind, Retry};

/// Size of a read buffer. Messages are slices of it, and keep all of it allocated.
const READ_BYTES: usize = 32 << 10;
/// A new buffer is started when less space than this is left.
const LEAST_ROOM: usize = 4 << 10;

pub(super) trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}
impl<S: AsyncRead + AsyncWrite + Send + Unpin> Socket for S {}

pub(super) struct BufferedSocket {
    socket: Box<dyn Socket>,
    input: BytesMut,
    /// `input` contains no complete message until it has this many bytes.
    needed: usize,
    /// Data that still has to be written.
    output: BytesMut,
    is_flushed: bool,
}

impl BufferedSocket {
    /// Connects and logs in, within the connect time-out.
    pub(super) async fn open(settings: &Settings, address: &Address) -> Result<Self, Failure> {
        let deadline = Instant::now() + settings.connect_timeout;
        let socket: Box<dyn Socket> = match settings.dial(address, deadline).await? {
            Stream::Plain(stream) => Box::new(stream),
            #[cfg(unix)]
            Stream::Socket(stream) => Box::new(stream),
            #[cfg(feature = "redis-tls")]
            Stream::Tls(stream) => stream,
        };

        let mut socket = Self {
            socket,
            input: BytesMut::new(),
            needed: 1,
            output: BytesMut::new(),
            is_flushed: true,
        };

        let greeted = timeout_at(deadline, socket.greet(settings)).await;
        greeted
            .unwrap_or_else(|_| Err(Failure::late()))
            .map_err(|failure| ungreeted(failure, address))?;
        Ok(socket)
    }

    /// Switches to version 3 of the protocol, which distinguishes messages from answers.
    async fn greet(&mut self, settings: &Settings) -> Result<(), Failure> {
        let greeting = settings.greeting();
        let mut out = Vec::new();
        greeting
            .iter()
            .for_each(|(_, command)| command.write_packed_command(&mut out));
        cmd("HELLO").arg(3).write_packed_command(&mut out);
        self.socket.write_all(&out).await.map_err(|_| Failure::broken())?;
        self.socket.flush().await.map_err(|_| Failure::broken())?;

        let mut decoder = Decoder::default();
        for (what, _) in greeting {
            let answer = loop {
                match decoder.decode(&self.input) {
                    Ok(Some((answer, len))) => {
                        self.input.advance(len);
                        break answer.into_value();
                    }
                    Ok(None) => self.more().await?,
                    Err(_) => return Err(protocol_error()),
                }
            };

            greeted(what, answer)?;
        }

        loop {
            // This is the last answer, so a parse error means that it is incomplete.
            match redis::parse_redis_value(&self.input) {
                Ok(Value::ServerError(error)) => return Err(Failure::answer(&RedisError::from(error))),
                Ok(_) => break,
                Err(_) => self.more().await?,
            }
        }

        self.input.clear();
        Ok(())
    }

    async fn more(&mut self) -> Result<(), Failure> {
        match self.socket.read_buf(&mut self.input).await {
            Ok(1..) => Ok(()),
            Ok(0) | Err(_) => Err(Failure::broken()),
        }
    }

    /// Queues the data that `encode` appends.
    pub(super) fn send(&mut self, encode: impl FnOnce(&mut Vec<u8>)) {
        let mut out = Vec::new();
        encode(&mut out);
        self.output.extend_from_slice(&out);
    }

    /// Writes as much as possible. Ready once data was read.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Failure>> {
        while !self.output.is_empty() {
            match pin!(self.socket.write(&self.output)).poll(context) {
                Poll::Ready(Ok(len @ 1..)) => {
                    self.output.advance(len);
                    self.is_flushed = false;
                }
                Poll::Ready(_) => return Poll::Ready(Err(Failure::broken())),
                Poll::Pending => break,
            }
        }

        // With TLS, written data may not have been sent yet.
        if !self.is_flushed {
            match pin!(self.socket.flush()).poll(context) {
                Poll::Ready(Ok(())) => self.is_flushed = true,
                Poll::Ready(Err(_)) => return Poll::Ready(Err(Failure::broken())),
                Poll::Pending => {}
            }
        }

        // A false length cannot reserve much memory: the buffer at most doubles.
        let missing = self.needed.saturating_sub(self.input.len()).min(self.input.len());
        if self.input.capacity() - self.input.len() < missing.max(LEAST_ROOM) {
            self.input.reserve(missing.max(READ_BYTES));
        }
        Poll::Ready(ready!(pin!(self.more()).poll(context)))
    }

    /// Parses all complete messages, and returns the buffer that they refer to.
    pub(super) fn take(&mut self, frames: &mut Vec<Frame>) -> Result<Bytes, Failure> {
        let mut at = 0;
        while self.needed <= self.input.len() - at {
            match parse(&self.input, at) {
                Ok((parse, end)) => {
                    frames.push(parse);
                    at = end;
                    self.needed = 1;
                }
                Err(ParseError::Incomplete(end)) => self.needed = end - at,
                Err(ParseError::Invalid) => return Err(protocol_error()),
            }
        }

        Ok(self.input.split_to(at).freeze())
    }
}

fn protocol_error() -> Failure {
    Failure::new(
        ErrorKind::Corrupt,
        Retry::Ambiguous,
        "the answer is not redis protocol",
    )
}
