//! Stand-ins for what no real server does on demand: a load balancer, and a source with scripted replies.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

use crc::{CRC_64_REDIS, Crc};
use rand::{SeedableRng, rngs::SmallRng, seq::IndexedRandom};

use crate::differential::Redis;

/// An address that passes each new connection on to one of its servers, chosen at random.
pub struct Balancer {
    pub address: String,
    servers: Arc<Mutex<Vec<String>>>,
}

impl Balancer {
    /// Listens on the host of these servers.
    pub fn before(servers: &[&Redis]) -> Self {
        let host = servers[0].address.split(':').next().unwrap();
        let listener = TcpListener::bind((host, 0)).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let balancer = Self { address, servers: Arc::default() };
        balancer.lead_to(servers);
        let servers = Arc::clone(&balancer.servers);
        thread::spawn(move || {
            let rng = &mut SmallRng::seed_from_u64(1);
            for client in listener.incoming().flatten() {
                let chosen = servers.lock().unwrap().choose(rng).cloned();
                if let Some(Ok(server)) = chosen.map(TcpStream::connect) {
                    pass_on(&client, &server);
                    pass_on(&server, &client);
                }
            }
        });
        balancer
    }

    /// Changes the servers for new connections. Without any, those are closed.
    pub fn lead_to(&self, servers: &[&Redis]) {
        *self.servers.lock().unwrap() = servers.iter().map(|it| it.address.clone()).collect();
    }

    pub fn url(&self) -> String {
        format!("redis://{}", self.address)
    }
}

fn pass_on(from: &TcpStream, to: &TcpStream) {
    let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
    to.set_nodelay(true).unwrap();
    thread::spawn(move || {
        let _ = io::copy(&mut from, &mut to);
        let _ = to.shutdown(Shutdown::Both);
    });
}

/// Starts a source that gives these replies to the commands that begin with these prefixes, and
/// knows no other command. Returns its URL.
pub fn scripted(replies: Vec<(&'static str, Vec<u8>)>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("redis://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let replies = replies.clone();
            thread::spawn(move || {
                let mut input = BufReader::new(client.try_clone().unwrap());
                while let Some(line) = read_command(&mut input) {
                    let known = replies.iter().find(|(start, _)| line.starts_with(start));
                    let reply = known.map_or(&b"-ERR unknown command\r\n"[..], |(_, reply)| reply);
                    let _ = client.write_all(reply);
                }
            });
        }
    });
    url
}

/// Reads a command, and joins its arguments by spaces.
fn read_command(input: &mut impl BufRead) -> Option<String> {
    fn read_length(input: &mut impl BufRead) -> Option<usize> {
        input.lines().next()?.ok()?.get(1..)?.parse().ok()
    }
    let mut words = Vec::new();
    for _ in 0..read_length(input)? {
        let length = read_length(input)?;
        let mut word = String::new();
        input.take(length as u64 + 2).read_to_string(&mut word).ok()?;
        words.push(word[..length].to_owned());
    }
    Some(words.join(" "))
}

pub fn bulk(bytes: &[u8]) -> Vec<u8> {
    [format!("${}\r\n", bytes.len()).as_bytes(), bytes, b"\r\n"].concat()
}

/// The reply to SCAN with this cursor and these names.
pub fn page(cursor: &str, names: &str) -> Vec<u8> {
    let names = Vec::from_iter(names.split(' ').map(|name| bulk(name.as_bytes())));
    let head = format!("*2\r\n${}\r\n{cursor}\r\n*{}\r\n", cursor.len(), names.len());
    [head.into_bytes(), names.concat()].concat()
}

/// A payload of DUMP with this RDB version.
pub fn payload(body: &[u8], version: u16) -> Vec<u8> {
    let mut payload = [body, &version.to_le_bytes()].concat();
    payload.extend(Crc::<u64>::new(&CRC_64_REDIS).checksum(&payload).to_le_bytes());
    payload
}
