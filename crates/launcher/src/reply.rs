//! A minimal blocking Redis client (RESP2), for the commands that set up servers.

use std::{
    io,
    io::{BufRead, BufReader, Write},
    net::{SocketAddr, TcpStream},
    time::Duration,
};

/// How long a server may take to reply to a command.
const TIMEOUT: Duration = Duration::from_secs(20);

/// A reply of a Redis server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// Null.
    Nothing,
    /// A simple string or a bulk string.
    Bytes(Vec<u8>),
    /// An integer.
    Integer(i64),
    /// An array.
    List(Vec<Reply>),
}

impl Reply {
    /// A string as text; empty for other replies.
    #[must_use]
    pub fn text(&self) -> String {
        match self {
            Self::Bytes(bytes) => String::from_utf8_lossy(bytes).into_owned(),
            Self::Nothing | Self::Integer(_) | Self::List(_) => String::new(),
        }
    }

    /// An integer; `None` for other replies.
    #[must_use]
    pub const fn integer(&self) -> Option<i64> {
        match self {
            Self::Integer(integer) => Some(*integer),
            Self::Nothing | Self::Bytes(_) | Self::List(_) => None,
        }
    }

    /// The items of an array; empty for other replies.
    #[must_use]
    pub fn items(&self) -> &[Self] {
        match self {
            Self::List(items) => items,
            Self::Nothing | Self::Bytes(_) | Self::Integer(_) => &[],
        }
    }

    /// Reads one reply. Its first byte gives the type.
    fn read(stream: &mut impl BufRead) -> io::Result<Self> {
        let mut line = String::new();
        stream.read_line(&mut line)?;
        let Some(line) = line.strip_suffix("\r\n") else {
            return Err(io::ErrorKind::UnexpectedEof.into());
        };

        let (kind, rest) = line.split_at_checked(1).unwrap_or_default();
        // An error here counts only for the types that have a number.
        let number = rest
            .parse::<i64>()
            .map_err(|_| io::Error::other(format!("no number: {line}")));

        // A negative length stands for null.
        match kind {
            "+" => Ok(Self::Bytes(rest.as_bytes().to_vec())),
            "-" => Err(io::Error::other(rest)),
            ":" => number.map(Self::Integer),
            "$" => match usize::try_from(number?) {
                Ok(len) => Self::read_bulk_string(stream, len),
                Err(_) => Ok(Self::Nothing),
            },
            "*" => match usize::try_from(number?) {
                Ok(len) => Self::read_array(stream, len),
                Err(_) => Ok(Self::Nothing),
            },
            _ => Err(io::Error::other(format!("no reply: {line}"))),
        }
    }

    fn read_bulk_string(stream: &mut impl BufRead, len: usize) -> io::Result<Self> {
        let mut bytes = vec![0; len + "\r\n".len()];
        stream.read_exact(&mut bytes)?;
        bytes.truncate(len);
        Ok(Self::Bytes(bytes))
    }

    fn read_array(stream: &mut impl BufRead, len: usize) -> io::Result<Self> {
        let items: io::Result<_> = (0..len).map(|_| Self::read(stream)).collect();
        items.map(Self::List)
    }
}

/// Sends a command over a new connection. An error reply becomes an `Err`.
pub(crate) fn send_command(addr: SocketAddr, args: &[impl AsRef<[u8]>]) -> io::Result<Reply> {
    let mut stream = TcpStream::connect_timeout(&addr, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;

    let mut command = format!("*{}\r\n", args.len()).into_bytes();
    for arg in args {
        let arg = arg.as_ref();
        command.extend_from_slice(format!("${}\r\n", arg.len()).as_bytes());
        command.extend_from_slice(arg);
        command.extend_from_slice(b"\r\n");
    }

    stream.write_all(&command)?;
    Reply::read(&mut BufReader::new(stream))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_read() {
        let read = |mut text: &[u8]| Reply::read(&mut text);
        let bytes = |text: &str| Reply::Bytes(text.as_bytes().to_vec());
        assert_eq!(read(b"+OK\r\n").unwrap(), bytes("OK"));
        assert_eq!(read(b"$4\r\na\r\nb\r\n").unwrap().text(), "a\r\nb");
        assert_eq!(read(b":-7\r\n").unwrap().integer(), Some(-7));

        let list = read(b"*3\r\n$-1\r\n*1\r\n:1\r\n+x\r\n").unwrap();
        assert_eq!(
            list.items(),
            [Reply::Nothing, Reply::List(vec![Reply::Integer(1)]), bytes("x")]
        );
        assert_eq!(read(b"-NOPERM no\r\n").unwrap_err().to_string(), "NOPERM no");

        for broken in [&b""[..], b"+OK", b"$9\r\nshort\r\n", b"?\r\n", b":x\r\n", b"\r\n"] {
            assert!(read(broken).is_err(), "{broken:?}");
        }
    }
}
