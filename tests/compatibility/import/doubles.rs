//! Stand-ins for what no real server does on demand: a load balancer, a network that delays a
//! command, and a source with scripted replies.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex};
use std::thread;

use crc::{CRC_64_REDIS, Crc};
use rand::{SeedableRng, rngs::SmallRng, seq::IndexedRandom};

use crate::differential::Redis;
use crate::support::processes::eventually;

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

/// An address that leads to a node, and can hold back a command, even beyond the death of its client.
pub struct Gate {
    pub address: String,
    state: Arc<(Mutex<GateState>, Condvar)>,
}

#[derive(Default)]
struct GateState {
    /// A word of the commands to hold back. There is none while the gate is open.
    word: Option<&'static str>,
    /// The number of such commands that may still pass.
    passes: usize,
    is_holding: bool,
}

impl Gate {
    pub fn before(node: &str) -> Self {
        let listener = TcpListener::bind((node.split(':').next().unwrap(), 0)).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let gate = Self { address, state: Arc::default() };

        let node = node.to_owned();
        let state = Arc::clone(&gate.state);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let server = TcpStream::connect(&node).unwrap();
                pass_on(&server, &client);
                let state = Arc::clone(&state);
                thread::spawn(move || Self::forward(client, server, &state));
            }
        });
        gate
    }

    fn forward(
        mut client: TcpStream,
        mut server: TcpStream,
        (state, changed): &(Mutex<GateState>, Condvar),
    ) {
        let mut buffer = vec![0; 1 << 20];
        while let Ok(length @ 1..) = client.read(&mut buffer) {
            let text = String::from_utf8_lossy(&buffer[..length]);
            let mut state = state.lock().unwrap();
            while state.word.is_some_and(|word| text.contains(word)) {
                if state.passes > 0 {
                    state.passes -= 1;
                    break;
                }
                state.is_holding = true;
                state = changed.wait(state).unwrap();
            }
            drop(state);

            let _ = server.write_all(&buffer[..length]);
        }
    }

    /// Holds back the commands with this word, once `passes` of them have passed.
    pub fn close_for(&self, word: &'static str, passes: usize) {
        *self.state.0.lock().unwrap() = GateState { word: Some(word), passes, is_holding: false };
        self.state.1.notify_all();
    }

    pub fn is_holding(&self) -> bool {
        self.state.0.lock().unwrap().is_holding
    }

    pub fn wait_until_holding(&self) {
        eventually("a command is held back", || {
            self.is_holding().then_some(()).ok_or(String::new())
        });
    }

    pub fn open(&self) {
        *self.state.0.lock().unwrap() = GateState::default();
        self.state.1.notify_all();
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
