//! A connection to a node, with the requests whose replies are still missing.
//!
//! It writes and reads whenever the socket is ready. If it wrote a long pipeline to the end before
//! it reads, the node could stop reading because its replies are not read, and both would wait
//! forever.

use std::collections::VecDeque;
use std::io::{Error, ErrorKind, Result};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes, BytesMut};
use tokio::io::{AsyncWriteExt, Interest};
use tokio::net::TcpStream;

use super::sockets;
use crate::protocol::binary::{Awaited, decode_reply, encode_call, encode_request};
use crate::protocol::calls::{Standalone, refusal_of};
use crate::protocol::{Limits, ProtocolError};
use crate::request::{self, Reply, Request};
use crate::tls::{Session, Trust};

/// Minimum space in the buffer for each read from the socket.
const READ_BYTES: usize = 16 << 10;

/// A connection that was idle for longer than this is checked before it is used again.
const IDLE_TIME: Duration = Duration::from_millis(100);

/// The strings in a flat reply of RESP, or its error.
type Strings = std::result::Result<Vec<Bytes>, (request::ErrorKind, String)>;

/// A connection, with unwritten requests and unread replies.
#[derive(Debug)]
pub(super) struct ClientConnection {
    stream: TcpStream,
    /// The TLS session, and the encrypted bytes that aren't written yet.
    tls: Option<(Session, BytesMut)>,
    input: BytesMut,
    output: BytesMut,
    awaited: VecDeque<Awaited>,
    last_used_at: Instant,
}

impl ClientConnection {
    pub(super) async fn open(
        address: &str,
        found: &[SocketAddr],
        trust: Option<&Trust>,
    ) -> Result<Self> {
        let stream = sockets::connect(found).await?;
        stream.set_nodelay(true)?;

        let tls = trust.map(|trust| trust.begin(address)).transpose()?;
        let mut connection = Self {
            stream,
            tls: tls.map(|session| (session, BytesMut::new())),
            input: BytesMut::new(),
            output: BytesMut::new(),
            awaited: VecDeque::new(),
            last_used_at: Instant::now(),
        };

        connection.shake_hands().await.map_err(|error| {
            let tip = match error.kind() {
                ErrorKind::InvalidData => "",
                _ => "; was it started with --tls-cert?",
            };
            Error::new(error.kind(), format!("the TLS handshake failed: {error}{tip}"))
        })?;
        Ok(connection)
    }

    /// Completes the handshake before any request is sent, so that a failed handshake can't leave
    /// the outcome of a write unknown.
    async fn shake_hands(&mut self) -> Result<()> {
        while self.tls.as_ref().is_some_and(|(session, _)| session.is_handshaking()) {
            let exchanged = self.exchange().await;
            let Some((session, unsent)) = &mut self.tls else { break };

            // After a failure, this tells the node the reason.
            session.encrypt(&[], unsent)?;
            let written = self.stream.write_all_buf(unsent).await;
            exchanged?;
            written?;
        }
        Ok(())
    }

    /// Whether the connection can be used for a new request: no reply is missing, and the node
    /// hasn't closed it, as far as the system knows.
    pub(super) async fn is_clean(&self) -> bool {
        if self.last_used_at.elapsed() > IDLE_TIME {
            // This lets the runtime learn what has happened to its sockets.
            tokio::task::yield_now().await;
        }

        let is_open = match self.stream.try_read(&mut [0]) {
            Ok(_) => false,
            Err(error) => error.kind() == ErrorKind::WouldBlock,
        };
        self.awaited.is_empty() && self.input.is_empty() && is_open
    }

    /// Whether a request has no reply yet.
    pub(super) fn awaits_reply(&self) -> bool {
        !self.awaited.is_empty()
    }

    /// Queues a request. It is written by `receive`.
    pub(super) fn send(
        &mut self,
        request: &Request,
        limits: &Limits,
    ) -> std::result::Result<(), ProtocolError> {
        let awaited = encode_request(request, limits, &mut self.output)?;
        self.awaited.push_back(awaited);
        Ok(())
    }

    /// Queues a Redis command, given as its arguments. It is written by `receive`.
    pub(super) fn send_call(
        &mut self,
        call: &Standalone,
        limits: &Limits,
    ) -> std::result::Result<(), ProtocolError> {
        let awaited = encode_call(call, limits, &mut self.output)?;
        self.awaited.push_back(awaited);
        Ok(())
    }

    /// Returns the next reply. If the future is dropped, no data is lost.
    pub(super) async fn receive(&mut self, limits: &Limits) -> Result<Reply> {
        loop {
            let Some(awaited) = self.awaited.front() else {
                return Err(Error::other("no request is waiting for a reply"));
            };
            let reply = decode_reply(awaited, limits, &mut self.input)
                .map_err(|error| invalid_reply(error, &self.input))?;
            if let Some(reply) = reply {
                self.awaited.pop_front();
                self.last_used_at = Instant::now();
                return Ok(reply);
            }

            self.exchange().await?;
        }
    }

    /// Writes as much of the queued requests as the socket accepts at once, and closes it.
    pub(super) fn write_and_close(mut self) -> Result<()> {
        if let Some((mut session, mut unsent)) = self.tls {
            session.encrypt(&self.output, &mut unsent)?;
            session.close(&mut unsent)?;
            self.output = unsent;
        }
        self.stream.try_write(&self.output).map(drop)
    }

    /// Queues a command on a connection that speaks RESP.
    pub(super) fn send_resp(&mut self, args: &[&[u8]]) {
        self.output.extend(format!("*{}\r\n", args.len()).bytes());
        for arg in args {
            self.output.extend([format!("${}\r\n", arg.len()).as_bytes(), arg, b"\r\n"].concat());
        }
    }

    /// Returns the next reply or message in RESP. If the future is dropped, no data is lost.
    pub(super) async fn receive_resp(&mut self, limits: &Limits) -> Result<Strings> {
        loop {
            let mut rest = &self.input[..];
            if let Some(strings) = take_strings(&mut rest) {
                self.input.advance(self.input.len() - rest.len());
                return Ok(strings);
            }
            if self.input.len() > limits.reply_bytes {
                return Err(Error::new(ErrorKind::InvalidData, "a message is too large"));
            }
            self.exchange().await?;
        }
    }

    /// Writes what the socket accepts, and reads what has arrived.
    async fn exchange(&mut self) -> Result<()> {
        let mut output = &mut self.output;
        if let Some((session, unsent)) = &mut self.tls {
            session.encrypt(output, unsent)?;
            output.clear();
            output = unsent;
        }

        let interest = if output.is_empty() {
            Interest::READABLE
        } else {
            Interest::READABLE | Interest::WRITABLE
        };
        let ready = self.stream.ready(interest).await?;

        if ready.is_writable() && !output.is_empty() {
            let written = unless_blocked(self.stream.try_write(output))?;
            output.advance(written.unwrap_or(0));
        }
        if ready.is_readable() {
            self.read_available()?;
        }
        Ok(())
    }

    /// Appends the bytes that have arrived to the input, decrypted if the connection has TLS.
    fn read_available(&mut self) -> Result<()> {
        self.input.reserve(READ_BYTES);
        let before = self.input.len();
        let count = unless_blocked(self.stream.try_read_buf(&mut self.input))?;
        if count == Some(0) {
            return Err(Error::new(ErrorKind::UnexpectedEof, "the node closed the connection"));
        }

        if let Some((session, _)) = &mut self.tls {
            let received = self.input[before..].to_vec();
            self.input.truncate(before);
            session.decrypt(&received, &mut self.input)?;
        }
        Ok(())
    }
}

/// Removes a reply from the front, or returns `None` if it is incomplete.
fn take_strings(resp: &mut &[u8]) -> Option<Strings> {
    let mut strings = Vec::new();
    let mut missing = 1_usize;
    while missing > 0 {
        let line_end = resp.iter().position(|&byte| byte == b'\n')?;
        let line = resp.split_off(..=line_end)?;
        let text = String::from_utf8_lossy(line[1..].trim_ascii_end());
        missing -= 1;

        match (line[0], text.parse::<usize>()) {
            (b'*', Ok(count)) => missing = count,
            (b'$', Ok(length)) => {
                let with_crlf = resp.split_off(..length.checked_add(2)?)?;
                strings.push(with_crlf[..length].to_vec().into());
            }
            (b'+' | b':', _) => {}
            _ => {
                let other = (request::ErrorKind::Invalid, text.to_string());
                return Some(Err(refusal_of(&text).unwrap_or(other)));
            }
        }
    }
    Some(Ok(strings))
}

/// Explains an input that isn't a reply. A port for nodes and a Redis server both send an error
/// line, which says more than the error of the decoder.
fn invalid_reply(error: ProtocolError, input: &[u8]) -> Error {
    const SHOWN_BYTES: usize = 200;
    let line = input[..input.len().min(SHOWN_BYTES)].split(|&byte| byte == b'\r').next();
    match line.and_then(|line| line.strip_prefix(b"-")) {
        Some(text) => {
            Error::new(ErrorKind::InvalidData, format!("it answers \"{}\"", text.escape_ascii()))
        }
        None => Error::new(ErrorKind::InvalidData, error),
    }
}

/// Returns `None` if the socket wasn't ready after all.
fn unless_blocked(result: Result<usize>) -> Result<Option<usize>> {
    match result {
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(None),
        result => result.map(Some),
    }
}
