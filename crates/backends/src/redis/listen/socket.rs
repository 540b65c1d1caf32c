//! The socket of a pub/sub connection to Redis, with its buffers. One task polls all such sockets, so after
//! the greeting (the login and other first commands) no method waits.

use std::{
    future::pending,
    pin::pin,
    sync::Arc,
    task::{Context, Poll},
};

use bytes::{Buf, Bytes, BytesMut};
use redis::{RedisError, Value, cmd};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::{Instant, timeout_at},
};

use super::{
    super::{
        endpoint::{Address, Settings, Socket, check_greeting_reply, greeting_failure},
        error::Failure,
        resp::Decoder,
    },
    wire::{Frame, ParseError, parse},
};
use crate::BoxFuture;

/// Size of a read buffer. Messages are slices of it, and keep all of it allocated.
const READ_BYTES: usize = 32 << 10;
/// A new buffer is started when less space than this is left.
const MIN_SPARE_BYTES: usize = 4 << 10;

pub(super) struct BufferedSocket {
    socket: Box<dyn Socket>,
    input: BytesMut,
    /// `input` contains no complete message until it has this many bytes.
    needed_len: usize,
    /// Data that still has to be written.
    output: BytesMut,
    /// Whether the socket was flushed after the last write.
    is_flushed: bool,
    /// Ready when the sentinels name another master. The old one stays connected, but gets no more messages.
    term_ended: BoxFuture<'static, Failure>,
}

impl BufferedSocket {
    /// Connects and logs in, within the connect timeout.
    pub(super) async fn open(settings: &Arc<Settings>, address: &Address) -> Result<Self, Failure> {
        let open = |server, deadline| Self::open_at(settings, server, deadline);
        let (mut socket, term) = settings.reach(address, open).await?;

        socket.term_ended = Box::pin(async move { term.ended().await });
        Ok(socket)
    }

    async fn open_at(settings: &Settings, address: Address, deadline: Instant) -> Result<Self, Failure> {
        let mut socket = Self {
            socket: settings.dial_to(&address, deadline).await?.into_socket(),
            input: BytesMut::new(),
            // Any byte is worth an attempt to parse.
            needed_len: 1,
            output: BytesMut::new(),
            is_flushed: true,
            term_ended: Box::pin(pending()),
        };

        let result = timeout_at(deadline, socket.greet(settings, &address)).await;
        result
            .unwrap_or_else(|_| Err(Failure::timed_out()))
            .map_err(|failure| greeting_failure(failure, &address))?;
        Ok(socket)
    }

    /// Sends the greeting and then `HELLO 3`, and checks the replies. `HELLO 3` switches to version 3 of the
    /// protocol (RESP3), which distinguishes messages from replies.
    async fn greet(&mut self, settings: &Settings, address: &Address) -> Result<(), Failure> {
        let greeting = settings.greeting(address);
        let mut out = Vec::new();
        for (_, command) in &greeting {
            command.write_packed_command(&mut out);
        }
        cmd("HELLO").arg(3).write_packed_command(&mut out);
        self.socket.write_all(&out).await.map_err(|_| Failure::broken())?;
        self.socket.flush().await.map_err(|_| Failure::broken())?;

        let mut decoder = Decoder::default();
        for (step, _) in greeting {
            let reply = self.read_resp2_reply(&mut decoder).await?;
            check_greeting_reply(step, reply)?;
        }

        self.read_hello_reply().await
    }

    async fn read_resp2_reply(&mut self, decoder: &mut Decoder) -> Result<Value, Failure> {
        loop {
            match decoder.decode(&self.input) {
                Ok(Some((reply, len))) => {
                    self.input.advance(len);
                    return Ok(reply.into_value());
                }
                Ok(None) => self.read_more().await?,
                Err(_) => return Err(Failure::invalid_protocol()),
            }
        }
    }

    async fn read_hello_reply(&mut self) -> Result<(), Failure> {
        loop {
            // The reply to `HELLO` is in RESP3, which only the `redis` crate parses. Nothing follows it, so a
            // parse error means that it is incomplete.
            match redis::parse_redis_value(&self.input) {
                Ok(Value::ServerError(error)) => return Err(Failure::from_server(&RedisError::from(error))),
                Ok(_) => break,
                Err(_) => self.read_more().await?,
            }
        }

        self.input.clear();
        Ok(())
    }

    async fn read_more(&mut self) -> Result<(), Failure> {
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

    /// Writes as much as possible, and reads. Ready once data was read. Must not be called after a failure.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Failure>> {
        if let Poll::Ready(failure) = self.term_ended.as_mut().poll(context) {
            return Poll::Ready(Err(failure));
        }

        self.write_without_waiting(context)?;
        self.reserve_input();
        pin!(self.read_more()).poll(context)
    }

    fn write_without_waiting(&mut self, context: &mut Context<'_>) -> Result<(), Failure> {
        while !self.output.is_empty() {
            match pin!(self.socket.write(&self.output)).poll(context) {
                Poll::Ready(Ok(len @ 1..)) => {
                    self.output.advance(len);
                    self.is_flushed = false;
                }
                // An error, or a write of zero bytes.
                Poll::Ready(_) => return Err(Failure::broken()),
                Poll::Pending => break,
            }
        }

        // With TLS, written data is not sent until it is flushed.
        if !self.is_flushed {
            match pin!(self.socket.flush()).poll(context) {
                Poll::Ready(Ok(())) => self.is_flushed = true,
                Poll::Ready(Err(_)) => return Err(Failure::broken()),
                Poll::Pending => {}
            }
        }
        Ok(())
    }

    /// Reserves space for the missing part of the current message.
    fn reserve_input(&mut self) {
        // The length of the message comes from the server and may be wrong. So the buffer grows by at most
        // what it already holds.
        let missing_len = self.needed_len.saturating_sub(self.input.len());
        let wanted_len = missing_len.min(self.input.len());

        let spare_len = self.input.capacity() - self.input.len();
        if spare_len < wanted_len.max(MIN_SPARE_BYTES) {
            self.input.reserve(wanted_len.max(READ_BYTES));
        }
    }

    /// Appends all complete messages to `frames`, removes their bytes from `input`, and returns those bytes.
    /// The ranges in the frames refer to them.
    pub(super) fn take_frames(&mut self, frames: &mut Vec<Frame>) -> Result<Bytes, Failure> {
        let mut offset = 0;
        while self.needed_len <= self.input.len() - offset {
            match parse(&self.input, offset) {
                Ok((frame, end)) => {
                    frames.push(frame);
                    offset = end;
                    self.needed_len = 1;
                }
                // `needed_len` counts from the beginning of this message, since the earlier ones are removed
                // below. It now exceeds what has arrived, which ends the loop.
                Err(ParseError::Incomplete(end)) => self.needed_len = end - offset,
                Err(ParseError::Invalid) => return Err(Failure::invalid_protocol()),
            }
        }

        Ok(self.input.split_to(offset).freeze())
    }
}
