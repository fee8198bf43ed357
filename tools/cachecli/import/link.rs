//! A blocking connection that speaks RESP2, to the source of an import or to a node.
//!
//! Its socket doesn't block, and it waits with a poll. The timeouts of a blocking socket wouldn't do,
//! because on Windows they leave the connection in an unknown state.

use std::io::{self, BufRead, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::{Duration, Instant};

use bytes::{Buf, BytesMut};
use mio::{Events, Interest, Poll, Token};
use raftcache::client::Trust;
use raftcache::tls::Session;

use crate::resp_codec::{self, FromReply, put_command};

/// A reply, or a command of a replication stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    Nil,
    /// A string, a status or a number.
    Text(Vec<u8>),
    Error(String),
    List(Vec<Reply>),
}

impl Reply {
    pub fn bytes(&self) -> &[u8] {
        if let Self::Text(bytes) = self { bytes } else { &[] }
    }

    pub fn text(&self) -> &str {
        str::from_utf8(self.bytes()).unwrap_or_default()
    }

    pub fn number(&self) -> Option<i64> {
        self.text().parse().ok()
    }

    pub fn elements(&self) -> &[Self] {
        if let Self::List(elements) = self { elements } else { &[] }
    }

    pub fn strings(&self) -> Vec<&[u8]> {
        self.elements().iter().map(Self::bytes).collect()
    }

    /// The value of a field in a list of names and values. It is nil if the field is absent.
    pub fn field(&self, name: &str) -> &Self {
        let (pairs, _) = self.elements().as_chunks();
        let pair = pairs.iter().find(|[field, _]| field.text() == name);
        pair.map_or(&Self::Nil, |[_, value]| value)
    }

    /// Makes an error reply an error.
    pub fn ok(self) -> io::Result<Self> {
        if let Self::Error(text) = self { Err(io::Error::other(text)) } else { Ok(self) }
    }
}

impl FromReply for Reply {
    fn line(kind: u8, text: &[u8]) -> io::Result<Self> {
        Ok(match kind {
            b'-' => Self::Error(String::from_utf8_lossy(text).into_owned()),
            b'$' | b'*' | b'_' => Self::Nil,
            _ => Self::Text(text.to_vec()),
        })
    }

    fn bulk(_: u8, bytes: Vec<u8>) -> Self {
        Self::Text(bytes)
    }

    fn many(_: u8, elements: Vec<Self>) -> Self {
        Self::List(elements)
    }
}

/// Makes an address, with brackets around a host of IPv6.
pub fn joined(host: &str, port: &str) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

pub struct Link {
    socket: mio::net::TcpStream,
    poll: Poll,
    events: Events,
    tls: Option<Session>,
    timeout: Duration,
    received: Vec<u8>,
    /// The bytes that were taken from the socket, and not yet decrypted.
    unread: Vec<u8>,
    input: BytesMut,
    /// The error of TLS that has come behind that input.
    failure: Option<io::Error>,
    /// The number of bytes that were read.
    pub offset: u64,
}

impl Link {
    /// Connects to `HOST:PORT`. The timeout also applies to each read and write.
    pub fn open(address: &str, trust: Option<&Trust>, timeout: Duration) -> io::Result<Self> {
        let mut socket = Err(io::Error::from(ErrorKind::AddrNotAvailable));
        for found in address.to_socket_addrs()? {
            socket = TcpStream::connect_timeout(&found, timeout);
            if socket.is_ok() {
                break;
            }
        }
        let socket = socket?;

        let tls = trust.map(|trust| trust.begin(address)).transpose()?;
        socket.set_nodelay(true)?;
        socket.set_nonblocking(true)?;

        let mut socket = mio::net::TcpStream::from_std(socket);
        let poll = Poll::new()?;
        poll.registry().register(&mut socket, Token(0), Interest::READABLE)?;
        Ok(Self {
            socket,
            poll,
            events: Events::with_capacity(2),
            tls,
            timeout,
            received: vec![0; 64 << 10],
            unread: Vec::new(),
            input: BytesMut::new(),
            failure: None,
            offset: 0,
        })
    }

    /// Changes the timeout of each read and write.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.timeout = timeout;
    }

    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let Some(session) = &mut self.tls else { return self.write_raw(bytes) };
        let mut encrypted = Vec::new();
        session.encrypt(bytes, &mut encrypted)?;
        self.write_raw(&encrypted)
    }

    /// A server stops reading a pipeline whose replies aren't taken, so this takes them meanwhile.
    fn write_raw(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        let mut advanced_at = Instant::now();
        while !bytes.is_empty() {
            match self.socket.write(bytes) {
                Ok(count) => {
                    bytes = &bytes[count..];
                    advanced_at = Instant::now();
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    while self.take_arrived()? {}
                    let left = self.timeout.saturating_sub(advanced_at.elapsed());
                    self.wait(Interest::READABLE | Interest::WRITABLE, left)?;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Waits until the socket may be ready, for at most the time that is left. Fails if none is left.
    fn wait(&mut self, interest: Interest, left: Duration) -> io::Result<()> {
        if left.is_zero() {
            return Err(ErrorKind::TimedOut.into());
        }

        self.poll.registry().reregister(&mut self.socket, Token(0), interest)?;
        match self.poll.poll(&mut self.events, Some(left)) {
            Err(error) if error.kind() == ErrorKind::Interrupted => Ok(()),
            polled => polled,
        }
    }

    /// Takes bytes from the socket without waiting. Returns whether there were any.
    fn take_arrived(&mut self) -> io::Result<bool> {
        match self.socket.read(&mut self.received) {
            Ok(0) => Err(io::Error::other("it closed the connection")),
            Ok(count) => {
                self.unread.extend_from_slice(&self.received[..count]);
                Ok(true)
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Reads until there is input. Fails if the socket stays silent for this long.
    fn fill_input(&mut self, timeout: Duration) -> io::Result<()> {
        while self.input.is_empty() {
            if let Some(error) = self.failure.take() {
                return Err(error);
            }

            let started_at = Instant::now();
            while self.unread.is_empty() && !self.take_arrived()? {
                self.wait(Interest::READABLE, timeout.saturating_sub(started_at.elapsed()))?;
            }
            self.decrypt()?;
        }
        Ok(())
    }

    /// Turns the bytes from the socket into input.
    fn decrypt(&mut self) -> io::Result<()> {
        let unread = std::mem::take(&mut self.unread);
        let Some(session) = &mut self.tls else {
            self.input.extend_from_slice(&unread);
            return Ok(());
        };

        match session.decrypt(&unread, &mut self.input) {
            // The handshake may need an answer.
            Ok(()) => self.write(&[]),
            Err(error) if self.input.is_empty() => Err(error),
            // Redis 8 follows a complete copy with an invalid record.
            Err(error) => {
                self.failure = Some(error);
                Ok(())
            }
        }
    }

    pub fn send(&mut self, args: &[&[u8]]) -> io::Result<()> {
        let mut bytes = Vec::new();
        put_command(args, &mut bytes);
        self.write(&bytes)
    }

    pub fn receive(&mut self) -> io::Result<Reply> {
        resp_codec::read(self)
    }

    pub fn ask(&mut self, args: &[&[u8]]) -> io::Result<Reply> {
        self.send(args)?;
        self.receive()
    }

    /// Whether input has arrived, or arrives within this time.
    pub fn has_input(&mut self, wait: Duration) -> io::Result<bool> {
        match self.fill_input(wait) {
            Err(error) if error.kind() == ErrorKind::TimedOut => Ok(false),
            filled => filled.map(|()| true),
        }
    }
}

impl BufRead for Link {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        self.fill_input(self.timeout)?;
        Ok(&self.input)
    }

    fn consume(&mut self, count: usize) {
        self.input.advance(count);
        self.offset += count as u64;
    }
}

impl Read for Link {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let count = self.fill_buf()?.read(into)?;
        self.consume(count);
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_link_survives_its_timeouts_and_takes_replies_while_it_writes() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let mut link = Link::open(&address, None, Duration::from_secs(60)).unwrap();
        let (echo, _) = listener.accept().unwrap();
        std::thread::spawn(move || io::copy(&mut &echo, &mut &echo));

        assert!(!link.has_input(Duration::ZERO).unwrap());
        assert!(!link.has_input(Duration::from_millis(5)).unwrap());

        // This exceeds the buffers of both directions, so the server stops reading for a while.
        let value = Vec::from_iter(0..251).repeat(200_000);
        let reply = link.ask(&[&value]).unwrap();
        assert!(reply.strings() == [&value]);

        link.set_timeout(Duration::from_millis(5));
        assert_eq!(link.receive().unwrap_err().kind(), ErrorKind::TimedOut);
    }
}
