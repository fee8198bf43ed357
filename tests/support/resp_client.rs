//! A simple RESP client for tests. Replies are trees.

use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use super::resp_codec::{self, FromReply, put_command};

/// Longer than any correct reply takes.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A reply.
#[derive(Clone, PartialEq, Eq)]
pub enum Reply {
    /// A reply of one line: its first byte and the text.
    Line(u8, Vec<u8>),
    /// A string with a length: its first byte and the content.
    Bulk(u8, Vec<u8>),
    /// An array, set or map: its first byte and the elements.
    Many(u8, Vec<Reply>),
}

impl Reply {
    /// Returns the number, if the reply is an integer.
    pub fn integer(&self) -> Option<i64> {
        match self {
            Self::Line(b':', text) => std::str::from_utf8(text).ok()?.parse().ok(),
            _ => None,
        }
    }

    /// The reply in one line, similar to the output of `redis-cli`.
    pub fn text(&self) -> String {
        match self {
            Self::Line(kind, text) => format!("{}{}", *kind as char, text.escape_ascii()),
            Self::Bulk(kind, bytes) => format!("{}{}", *kind as char, bytes.escape_ascii()),
            Self::Many(kind, all) => {
                let all: Vec<_> = all.iter().map(Self::text).collect();
                format!("{}[{}]", *kind as char, all.join(" "))
            }
        }
    }
}

impl FromReply for Reply {
    fn line(kind: u8, text: &[u8]) -> io::Result<Self> {
        Ok(Self::Line(kind, text.to_vec()))
    }

    fn bulk(kind: u8, bytes: Vec<u8>) -> Self {
        Self::Bulk(kind, bytes)
    }

    fn many(kind: u8, elements: Vec<Self>) -> Self {
        Self::Many(kind, elements)
    }
}

impl std::fmt::Debug for Reply {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.text())
    }
}

/// A connection to a server.
pub struct RespClient {
    stream: BufReader<TcpStream>,
}

impl RespClient {
    pub fn to(address: &str) -> Self {
        let stream = TcpStream::connect(address).unwrap();
        stream.set_nodelay(true).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        Self { stream: BufReader::new(stream) }
    }

    pub fn send(&mut self, bytes: &[u8]) {
        self.stream.get_mut().write_all(bytes).unwrap();
    }

    pub fn receive(&mut self) -> Reply {
        resp_codec::read(&mut self.stream).expect("the connection was closed, or is silent")
    }

    /// Whether the server has closed the connection without sending anything more.
    pub fn is_closed(&mut self) -> bool {
        let is_timeout = |kind| matches!(kind, ErrorKind::WouldBlock | ErrorKind::TimedOut);
        self.stream.read_exact(&mut [0]).is_err_and(|error| !is_timeout(error.kind()))
    }

    pub fn ask(&mut self, args: &[&str]) -> Reply {
        let args: Vec<Vec<u8>> = args.iter().map(|arg| arg.as_bytes().to_vec()).collect();
        self.send(&command(&args));
        self.receive()
    }
}

/// Encodes a command.
pub fn command(args: &[Vec<u8>]) -> Vec<u8> {
    let mut bytes = Vec::new();
    put_command(&Vec::from_iter(args.iter().map(Vec::as_slice)), &mut bytes);
    bytes
}
