//! Plain connections, which never log in, reconnect or retry by themselves.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpStream};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::BytesMut;
use raftcache::protocol::Limits;
use raftcache::protocol::binary::{decode_reply, encode_request};
use raftcache::request::{Password, Reply, Request};

use crate::support::processes::{Node, PATIENCE, eventually};
use crate::support::resp_client::RespClient;

/// A connection that speaks RESP.
pub struct Resp(pub RespClient);

impl Resp {
    pub fn to(node: &Node) -> Self {
        // This waits until the node listens.
        Raw::to(node);
        Self(RespClient::to(&node.address))
    }

    pub fn ask(&mut self, line: &str) -> String {
        self.0.ask(&line.split(' ').collect::<Vec<_>>()).text().replace("\\'", "'")
    }

    /// Runs steps of the form `command => start of the reply`, separated by semicolons.
    #[track_caller]
    pub fn expect(&mut self, steps: &str) {
        for step in steps.split(';').map(str::trim) {
            let (line, start) = step.split_once(" => ").unwrap();
            let reply = self.ask(line);
            assert!(reply.starts_with(start), "{step}, but the reply is {reply}");
        }
    }
}

/// A connection for any of the other protocols.
pub struct Raw(BufReader<TcpStream>);

impl Raw {
    pub fn to(node: &Node) -> Self {
        let connect = || TcpStream::connect(&node.address).map_err(|error| error.to_string());
        let stream = eventually("the node listens", connect);
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        Self(BufReader::new(stream))
    }

    pub fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.0.get_mut().write_all(bytes.as_ref()).unwrap();
    }

    /// Sends bytes, closes the sending side, and returns all replies.
    pub fn finish(mut self, bytes: impl AsRef<[u8]>) -> String {
        self.send(bytes);
        self.0.get_ref().shutdown(Shutdown::Write).unwrap();
        let mut replies = Vec::new();
        self.0.read_to_end(&mut replies).unwrap();
        String::from_utf8_lossy(&replies).into_owned()
    }

    fn line(&mut self) -> String {
        (&mut self.0).lines().next().expect("the connection is open").unwrap()
    }

    pub fn text(&mut self, line: &str) -> String {
        self.send(format!("{line}\n"));
        self.line()
    }

    pub fn binary(&mut self, request: Request) -> Reply {
        let (limits, mut bytes) = (Limits::default(), BytesMut::new());
        let awaited = encode_request(&request, &limits, &mut bytes).unwrap();
        self.send(bytes.split());
        loop {
            bytes.extend([(&mut self.0).bytes().next().expect("the connection is open").unwrap()]);
            if let Some(reply) = decode_reply(&awaited, &limits, &mut bytes).unwrap() {
                return reply;
            }
        }
    }

    /// Returns the head and the body of the response. Each of `headers` ends its own line.
    pub fn http(&mut self, route: &str, headers: &str) -> String {
        self.send(head(route, headers));
        let lines = std::iter::repeat_with(|| self.line());
        let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
        let length = head.iter().find_map(|line| line.strip_prefix("Content-Length: "));
        let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
        self.0.read_exact(&mut body).unwrap();
        format!("{}\n\n{}", head.join("\n"), String::from_utf8_lossy(&body))
    }
}

pub fn head(route: &str, headers: &str) -> String {
    let host = if headers.contains("Host:") { "" } else { "Host: localhost\r\n" };
    format!("{route} HTTP/1.1\r\n{host}{headers}\r\n")
}

pub fn http(node: &Node, route: &str, headers: &str) -> String {
    Raw::to(node).finish(head(route, headers))
}

/// The status codes of HTTP responses, separated by spaces.
pub fn codes(responses: &str) -> String {
    responses.split("HTTP/1.1 ").skip(1).map(|rest| &rest[..3]).collect::<Vec<_>>().join(" ")
}

pub fn basic(pair: &str) -> String {
    format!("Authorization: Basic {}\r\n", STANDARD.encode(pair))
}

pub fn login(user: &str, password: &'static str) -> Request {
    Request::Login { user: user.to_owned(), password: Password(password.into()) }
}
