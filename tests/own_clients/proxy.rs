//! A proxy for the binary protocol, which follows a plan of faults and notes what has happened.
//!
//! It serves one client, and one connection after the other. Requests that the client has sent before
//! a cut of the replies are still executed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use raftcache::request::{Key, SessionStamp};

use crate::drivers::Driver;
use crate::support::processes::PATIENCE;

const OPEN_SESSION: [u8; 2] = [0x1f, 0x01];
const STAMPED: [u8; 2] = [0x1f, 0x02];

/// The positions of the session and of the sequence number in a stamped request.
const SESSION_AT: usize = 6;
const SEQUENCE_AT: usize = 14;
const WRITE_AT: usize = 22;

/// The beginning of a batch with one guard.
const GUARDED_BATCH: [u8; 6] = [0x1e, 0, 1, 0, 0, 0];

const DONE: u8 = 1;
pub const NO_LEADER: u8 = 4;
const UNKNOWN: u8 = 5;
pub const OUT_OF_MEMORY: u8 = 6;
pub const SESSION_EXPIRED: u8 = 10;

pub const BELOW_WINDOW: &str = "the sequence is below the session's window";

/// The end of a connection, after this many bytes in one direction.
#[derive(Debug, Clone, Copy)]
pub enum Cut {
    Requests(usize),
    Replies(usize),
}

/// What happens at a request.
#[derive(Debug, Clone, Copy)]
pub enum Fault {
    /// It isn't executed, and gets this status.
    Refusal(u8),
    /// It is executed, and gets status 5 with this text.
    Unknown(&'static str),
    /// It gets status 5, and reaches the node only before the request with this number.
    DelayedUntil(usize),
    /// The client's session ends before it.
    SessionEnds,
    /// If it is stamped, another client writes in its session before it.
    Rival,
}

/// The faults that are still to come.
#[derive(Debug, Clone, Default)]
pub struct Plan {
    /// Each counts its bytes from the one before.
    pub cuts: VecDeque<Cut>,
    /// The keys count the client's requests from 0.
    pub faults: BTreeMap<usize, Fault>,
    /// The number of requests that have to arrive before any reply is delivered.
    pub gathered: usize,
}

impl Plan {
    pub fn of(faults: impl IntoIterator<Item = (usize, Fault)>) -> Self {
        Self { faults: faults.into_iter().collect(), ..Self::default() }
    }

    pub fn cutting(cut: Cut) -> Self {
        Self { cuts: [cut].into(), ..Self::default() }
    }
}

/// What has happened under a plan.
#[derive(Debug, Default)]
pub struct Seen {
    pub requests: usize,
    pub stamps: Vec<SessionStamp>,
    /// The keys of the stamped writes without effect, which are cancellations or releases.
    pub keys_without_effect: Vec<Key>,
    pub opened_sessions: usize,
    pub cuts: usize,
    /// The errors that the proxy has made up.
    pub errors: usize,
    /// Those among them that a cut has kept from the client.
    pub lost_errors: usize,
    /// The writes that the node has refused because their session has ended.
    pub expired: usize,
    /// The writes that the node has found below the window.
    pub displaced: usize,
    /// The delayed requests that have reached the node.
    pub delayed: usize,
}

#[derive(Default)]
struct State {
    plan: Plan,
    seen: Seen,
    node_address: String,
    node: Option<TcpStream>,
    /// The session of the last stamped request.
    session: Option<u64>,
    ended_sessions: BTreeSet<u64>,
    /// The delayed requests, each under the number of the request that it precedes.
    delayed: BTreeMap<usize, Vec<u8>>,
}

/// A client behind its own proxy.
pub struct Proxied {
    pub driver: Driver,
    state: Arc<Mutex<State>>,
}

impl Proxied {
    /// Starts each client in one mode. It has its proxy's address three times, for as many attempts.
    pub fn start_all(node_address: &str, has_session: bool) -> Vec<Self> {
        let mut states = Vec::new();
        let drivers = Driver::start_all(has_session, PATIENCE, || {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let address = listener.local_addr().unwrap().to_string();
            let state = State { node_address: node_address.to_owned(), ..State::default() };
            let state = Arc::new(Mutex::new(state));
            states.push(state.clone());
            std::thread::spawn(move || serve(&listener, &state));
            vec![address; 3]
        });
        drivers.into_iter().zip(states).map(|(driver, state)| Self { driver, state }).collect()
    }

    /// Lets the client act under a plan.
    pub fn under<T>(&mut self, plan: Plan, act: impl FnOnce(&mut Driver) -> T) -> (T, Seen) {
        let mut state = self.state.lock().unwrap();
        state.plan = plan;
        state.seen = Seen::default();
        drop(state);
        let result = act(&mut self.driver);

        // The proxy holds the lock until the requests behind a cut have been executed.
        let mut state = self.state.lock().unwrap();
        state.plan = Plan::default();
        (result, std::mem::take(&mut state.seen))
    }

    /// Sends a pipeline under a plan, and checks its outcomes.
    #[track_caller]
    pub fn expect(&mut self, plan: Plan, commands: &str, expected: &str) -> Seen {
        let commands = commands.replace("KEY", &self.driver.name);
        let (outcomes, seen) = self.under(plan, |driver| driver.pipeline(&commands));
        assert_eq!(outcomes, expected, "{}: {commands}, {seen:?}", self.driver.name);
        seen
    }

    /// The session of the client's last stamped write.
    pub fn session(&self) -> Option<u64> {
        self.state.lock().unwrap().session
    }

    /// Makes the proxy connect to its node again, which has restarted.
    pub fn reconnect(&self) {
        self.state.lock().unwrap().node = None;
    }
}

fn serve(listener: &TcpListener, state: &Mutex<State>) {
    for client in listener.incoming() {
        // A client may close its connection at any time.
        let _ = converse(client.unwrap(), state);
    }
}

fn converse(mut client: TcpStream, state: &Mutex<State>) -> io::Result<()> {
    client.set_nodelay(true)?;
    let mut output = Vec::new();
    loop {
        let request = read_request(&mut client)?;
        let mut state = state.lock().unwrap();

        if let Some(Cut::Requests(left)) = state.plan.cuts.front_mut()
            && let Some(part) = take(left, &request)
        {
            state.node().write_all(part).unwrap();
            state.node = None;
            state.cut(&client)?;
            return io::copy(&mut client, &mut io::sink()).map(drop);
        }

        let delivered_errors = state.seen.errors - state.seen.lost_errors;
        let reply = state.answer(request);
        if let Some(Cut::Replies(left)) = state.plan.cuts.front_mut()
            && let Some(part) = take(left, &reply)
        {
            client.write_all(part)?;
            state.cut(&client)?;
            loop {
                state.seen.lost_errors = state.seen.errors - delivered_errors;
                state.answer(read_request(&mut client)?);
            }
        }

        output.extend(reply);
        if state.seen.requests >= state.plan.gathered {
            client.write_all(&std::mem::take(&mut output))?;
        }
    }
}

/// Takes a frame from the bytes that are left before a cut. If they don't suffice, it returns the
/// part of the frame that still passes.
fn take<'a>(left: &mut usize, frame: &'a [u8]) -> Option<&'a [u8]> {
    if *left < frame.len() {
        return Some(&frame[..*left]);
    }
    *left -= frame.len();
    None
}

impl State {
    fn node(&mut self) -> &mut TcpStream {
        self.node.get_or_insert_with(|| TcpStream::connect(&self.node_address).unwrap())
    }

    fn cut(&mut self, client: &TcpStream) -> io::Result<()> {
        self.plan.cuts.pop_front();
        self.seen.cuts += 1;
        client.shutdown(Shutdown::Write)
    }

    fn answer(&mut self, mut request: Vec<u8>) -> Vec<u8> {
        if let Some(delayed) = self.delayed.remove(&self.seen.requests) {
            self.forward(&delayed);
            self.seen.delayed += 1;
        }

        let fault = self.plan.faults.remove(&self.seen.requests);
        self.seen.requests += 1;
        let stamp = request.starts_with(&STAMPED).then(|| SessionStamp {
            session: number_at(&request, SESSION_AT),
            sequence: number_at(&request, SEQUENCE_AT),
        });
        if let Some(stamp) = stamp {
            self.session = Some(stamp.session);
            self.seen.stamps.push(stamp);
            self.seen.keys_without_effect.extend(key_of_failing_guard(&request[WRITE_AT..]));
        }

        match (fault, stamp) {
            (Some(Fault::Refusal(status)), _) => return self.make_error(status, "refused"),
            (Some(Fault::DelayedUntil(number)), _) => {
                self.delayed.insert(number, request);
                return self.make_error(UNKNOWN, "delayed");
            }
            (Some(Fault::SessionEnds), _) => self.ended_sessions.extend(self.session),
            (Some(Fault::Rival), Some(stamp)) => self.write_as_rival(stamp),
            _ => {}
        }

        // The node has no session with the id 1, so it answers as for one that has ended.
        if stamp.is_some_and(|stamp| self.ended_sessions.contains(&stamp.session)) {
            request[SESSION_AT..SEQUENCE_AT].copy_from_slice(&1_u64.to_le_bytes());
        }
        let reply = self.forward(&request);
        if let Some(Fault::Unknown(text)) = fault {
            return self.make_error(UNKNOWN, text);
        }

        self.seen.expired += usize::from(reply[0] == SESSION_EXPIRED);
        self.seen.displaced += usize::from(reply.ends_with(BELOW_WINDOW.as_bytes()));
        if request.starts_with(&OPEN_SESSION) && reply[0] == DONE {
            self.seen.opened_sessions += 1;
            // A node that was rolled back gives an id out again.
            self.ended_sessions.remove(&number_at(&reply, 5));
        }
        reply
    }

    fn make_error(&mut self, status: u8, text: &str) -> Vec<u8> {
        self.seen.errors += 1;
        frame(&[status], text.as_bytes())
    }

    /// Deletes an absent key, as a client does that has got the same id an hour later.
    fn write_as_rival(&mut self, SessionStamp { session, sequence }: SessionStamp) {
        const HOUR_MICROS: u64 = 3_600_000_000;
        let stamp = [session, sequence + HOUR_MICROS].map(u64::to_le_bytes).concat();
        let fields = [&stamp[..], b"\x13\0\x05\0\0\0rival"].concat();
        self.forward(&frame(&STAMPED, &fields));
    }

    fn forward(&mut self, request: &[u8]) -> Vec<u8> {
        let node = self.node();
        node.write_all(request).unwrap();
        let status = read_bytes(node, 1).unwrap();
        read_frame(node, &status).unwrap()
    }
}

/// The key of a write's guard, if that demands a version which no key has.
fn key_of_failing_guard(write: &[u8]) -> Option<Key> {
    let (&db, rest) = write.strip_prefix(&GUARDED_BATCH)?.split_first()?;
    let (length, rest) = rest.split_first_chunk()?;
    let (name, rest) = rest.split_at(u32::from_le_bytes(*length) as usize);
    let fails = number_at(rest, 0) == u64::MAX;
    fails.then(|| Key { db, name: name.to_vec().into() })
}

fn number_at(frame: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(*frame[at..].first_chunk().unwrap())
}

fn frame(head: &[u8], fields: &[u8]) -> Vec<u8> {
    [head, &(fields.len() as u32).to_le_bytes(), fields].concat()
}

fn read_request(client: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut head = read_bytes(client, 1)?;
    if head == [0x1f] {
        head.extend(read_bytes(client, 1)?);
    }
    read_frame(client, &head)
}

/// Reads the length and the fields that follow a head, and returns the whole frame.
fn read_frame(stream: &mut TcpStream, head: &[u8]) -> io::Result<Vec<u8>> {
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let fields = read_bytes(stream, u32::from_le_bytes(length) as usize)?;
    Ok(frame(head, &fields))
}

fn read_bytes(stream: &mut TcpStream, count: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; count];
    stream.read_exact(&mut bytes)?;
    Ok(bytes)
}
