//! A small client for Redis' protocol that sends one command at a time.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::ops::Range;
use std::time::Duration;

use crate::Outcome;
use crate::load::resp::put_command;

/// The time limit for a reply. `SAVE` of a large data set takes seconds.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A connection that waits for each reply.
pub struct Connection(BufReader<TcpStream>);

impl Connection {
    pub fn open(address: SocketAddr) -> Outcome<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        Ok(Self(BufReader::new(stream)))
    }

    /// Returns the reply to a command: a line without its type, or the text of a value. The parts
    /// of an array are joined by spaces.
    ///
    /// # Errors
    ///
    /// If the connection fails, the reply is an error, or the key doesn't exist.
    pub fn call(&mut self, words: &[&str]) -> Outcome<String> {
        self.send(words)?;
        self.receive()
    }

    /// Deletes these keys of the load generator with one command. Fails if one is missing.
    pub fn delete(&mut self, keys: Range<u64>) -> Outcome<()> {
        let names: Vec<_> = keys.map(|number| format!("key:{number:012}")).collect();
        let words: Vec<_> = ["DEL"].into_iter().chain(names.iter().map(String::as_str)).collect();
        let deleted = self.call(&words)?;
        if deleted != names.len().to_string() {
            return Err(format!("{deleted} of {} keys were deleted", names.len()).into());
        }
        Ok(())
    }

    /// Sends a command without waiting for its reply.
    pub fn send(&mut self, words: &[&str]) -> Outcome<()> {
        let mut request = Vec::new();
        let words: Vec<_> = words.iter().map(|word| word.as_bytes()).collect();
        put_command(&words, &mut request);
        Ok(self.0.get_mut().write_all(&request)?)
    }

    /// Returns the next reply, as [`Connection::call`] does.
    pub fn receive(&mut self) -> Outcome<String> {
        let mut line = String::new();
        self.0.read_line(&mut line)?;
        match (line.chars().next(), line.get(1..).unwrap_or_default().trim_end()) {
            (Some('+' | ':'), rest) => Ok(rest.to_owned()),
            (Some('$'), length) if length != "-1" => {
                let mut value = vec![0; length.parse::<usize>()? + 2];
                self.0.read_exact(&mut value)?;
                value.truncate(value.len() - 2);
                Ok(String::from_utf8_lossy(&value).into_owned())
            }
            (Some('*'), count) => {
                let parts = (0..count.parse::<usize>()?).map(|_| self.receive());
                Ok(parts.collect::<Outcome<Vec<_>>>()?.join(" "))
            }
            _ => Err(format!("{line:?}").into()),
        }
    }
}
