//! A small client for Redis' protocol that sends one command at a time.

use std::io::{self, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::ops::Range;

use crate::Outcome;
use crate::load::values::{PREFIX, put_key};
use crate::resp_codec::{self, FromReply, put_command};
use crate::servers::PATIENCE;

/// An encoded `DEL` of keys of the load generator.
pub struct Deletion {
    request: Vec<u8>,
    keys: usize,
}

impl Deletion {
    pub fn of(numbers: Range<u64>) -> Self {
        let mut args = vec![b"DEL".to_vec()];
        numbers.for_each(|number| put_key(PREFIX, number, args.push_mut(Vec::new())));
        let mut request = Vec::new();
        put_command(&args.iter().map(Vec::as_slice).collect::<Vec<_>>(), &mut request);
        Self { request, keys: args.len() - 1 }
    }
}

/// A connection that waits for each reply.
pub struct Connection(BufReader<TcpStream>);

impl Connection {
    pub fn open(address: SocketAddr) -> Outcome<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        Ok(Self(BufReader::new(stream)))
    }

    /// Returns the reply to a command: a line without its type, or the text of a value. The parts
    /// of an array are joined by spaces.
    ///
    /// # Errors
    ///
    /// If the connection fails, the reply is an error, or the key doesn't exist.
    pub fn call(&mut self, args: &[&str]) -> Outcome<String> {
        self.send(args)?;
        self.receive()
    }

    /// Sends a `DEL`, and fails if one of its keys is missing.
    pub fn delete(&mut self, Deletion { request, keys }: &Deletion) -> Outcome<()> {
        self.0.get_mut().write_all(request)?;
        let deleted = self.receive()?;
        if deleted != keys.to_string() {
            return Err(format!("{deleted} of {keys} keys were deleted").into());
        }
        Ok(())
    }

    /// Sends a command without waiting for its reply.
    pub fn send(&mut self, args: &[&str]) -> Outcome<()> {
        let mut request = Vec::new();
        let args: Vec<_> = args.iter().map(|arg| arg.as_bytes()).collect();
        put_command(&args, &mut request);
        Ok(self.0.get_mut().write_all(&request)?)
    }

    /// Sends several commands at once, whose arguments are separated by spaces.
    pub fn send_lines(&mut self, lines: &[String]) -> Outcome<()> {
        let mut requests = Vec::new();
        for line in lines {
            put_command(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>(), &mut requests);
        }
        Ok(self.0.get_mut().write_all(&requests)?)
    }

    /// Sends requests that are encoded already.
    pub fn send_encoded(&mut self, requests: &[u8]) -> Outcome<()> {
        Ok(self.0.get_mut().write_all(requests)?)
    }

    /// Checks that these bytes come next, which is faster than parsing them.
    pub fn receive_exactly(&mut self, expected: &[u8]) -> Outcome<()> {
        let mut found = vec![0; expected.len()];
        self.0.read_exact(&mut found)?;
        if found != expected {
            return Err(format!("unexpected reply: {}", found.escape_ascii()).into());
        }
        Ok(())
    }

    /// Returns the next reply, as [`Connection::call`] does.
    pub fn receive(&mut self) -> Outcome<String> {
        let Joined(text) = resp_codec::read(&mut self.0)?;
        Ok(text)
    }
}

/// A reply as [`Connection::call`] returns it.
struct Joined(String);

impl FromReply for Joined {
    fn line(kind: u8, text: &[u8]) -> io::Result<Self> {
        let text = String::from_utf8_lossy(text).into_owned();
        match kind {
            b'+' | b':' => Ok(Self(text)),
            _ => Err(io::Error::other(format!("{}{text}", char::from(kind)))),
        }
    }

    fn bulk(_: u8, bytes: Vec<u8>) -> Self {
        Self(String::from_utf8_lossy(&bytes).into_owned())
    }

    fn many(_: u8, elements: Vec<Self>) -> Self {
        Self(Vec::from_iter(elements.into_iter().map(|Self(text)| text)).join(" "))
    }
}
