//! The two ways in which a mixed client talks to its node: in RESP3 through a front end, or by handing
//! batches straight to the router, as the binary protocol does.

use std::collections::{BTreeMap, VecDeque};

use raftcache::acl::{AuthContext, Calls};
use raftcache::protocol::resp::find_declaration;
use raftcache::replica::group::{Input, Ticket};
use raftcache::request::{self, Answer, Batch, Command, Condition, Consistency, Guard, Key, Value};

use super::requests::{Kind, Request};
use crate::front_ends::FrontEnd;
use crate::oracle::Outcome;

/// The connection of a client without a front end.
#[derive(Default)]
pub struct Direct {
    /// The last version that the client has seen of each key.
    versions: BTreeMap<Key, u64>,
    /// The keys of its last WATCH.
    watched: Vec<Key>,
}

pub fn first_key(command: &Command) -> Option<Key> {
    let mut first = None;
    command.each_key(&mut |key| _ = first.get_or_insert_with(|| key.clone()));
    first
}

/// The version of its key that an answer shows.
fn version_in(answer: &Answer) -> Option<u64> {
    match answer {
        Answer::Stored { version } | Answer::NotStored { version } => Some(*version),
        Answer::Item(item) => Some(item.as_ref().map_or(0, |item| item.version)),
        Answer::Collection(collection) => Some(collection.version),
        Answer::Nested(Some(parts)) => version_in(&parts[0]),
        _ => None,
    }
}

impl Direct {
    pub fn input_for(&mut self, ticket: Ticket, db: u8, request: &Request) -> Input {
        let mut batch = Batch::all(request.commands(db));
        let guard =
            |key: Key| Guard { version: self.versions.get(&key).copied().unwrap_or(0), key };
        match (request.kind, &mut batch.commands[0]) {
            (Kind::Watch, _) => {
                self.watched = batch.commands.iter().filter_map(first_key).collect()
            }
            (Kind::WatchedTransaction, _) => batch.guards.extend(self.watched.drain(..).map(guard)),
            (Kind::GuardedBatch, first) => batch.guards.extend(first_key(first).map(guard)),
            (Kind::SetIfVersion, Command::Set { key, condition, .. }) => {
                *condition = Condition::IfVersion(guard(key.clone()).version);
            }
            _ => {}
        }

        let declaration = |name: &str| find_declaration(name.to_lowercase().as_bytes()).unwrap();
        let calls = match request.kind {
            Kind::SetIfVersion | Kind::GuardedBatch => Calls::Implied,
            Kind::Transaction | Kind::WatchedTransaction => {
                let mut calls = vec![(declaration("multi"), 0), (declaration("exec"), 0)];
                calls.extend(request.lines.iter().map(|line| (declaration(&line[0]), 1)));
                Calls::Many(calls.into())
            }
            _ => Calls::One(declaration(&request.lines[0][0])),
        };

        let consistency = Consistency::Linearizable;
        let request = request::Request::Run { batch, consistency, session: None };
        Input::Request { ticket, request, auth: AuthContext { calls, ..AuthContext::default() } }
    }

    /// Notes the versions in the answers to these commands.
    pub fn note_versions(&mut self, commands: &[Command], answers: &[Answer]) {
        for (command, answer) in commands.iter().zip(answers) {
            if let Some((key, version)) = first_key(command).zip(version_in(answer)) {
                self.versions.insert(key, version);
            }
        }
    }
}

/// The connection of a client with a front end.
pub struct Resp {
    pub front_end: FrontEnd,
    /// The replies that have arrived, and belong to no finished request yet.
    pub replies: VecDeque<Value>,
}

fn is_transaction(request: &Request) -> bool {
    matches!(request.kind, Kind::Transaction | Kind::WatchedTransaction)
}

impl Resp {
    pub fn send(&mut self, request: &Request) {
        if is_transaction(request) {
            self.front_end.send(&["MULTI".to_owned()]);
        }
        for line in &request.lines {
            self.front_end.send(line);
        }
        if is_transaction(request) {
            self.front_end.send(&["EXEC".to_owned()]);
        }
    }

    /// Takes the replies to the oldest request in flight, if all of them have arrived.
    pub fn take_outcome(&mut self, request: &Request) -> Option<Outcome> {
        let count = request.lines.len() + if is_transaction(request) { 2 } else { 0 };
        if self.replies.len() < count {
            return None;
        }
        let mut replies = Vec::from_iter(self.replies.drain(..count));

        let is_error = |reply: &Value| matches!(reply, Value::Error(_));
        if request.kind == Kind::Handshake && replies.iter().any(is_error) {
            return Some(Outcome::Refused);
        }
        assert!(!is_transaction(request) || !is_error(&replies[0]), "MULTI got {replies:?}");

        let name = request.lines[0][0].as_str();
        Some(match replies.pop().expect("each request has a line") {
            Value::Error(text) if text.starts_with("UNKNOWN") => Outcome::Unknown,
            Value::Error(_) => Outcome::Refused,
            Value::Null if request.kind == Kind::WatchedTransaction => Outcome::Refused,
            Value::List(values) if is_transaction(request) || name == "MGET" => {
                Outcome::Values(values)
            }
            _ if request.kind == Kind::Watch => Outcome::Watched,
            ok if name == "MSET" => Outcome::Values(vec![ok; request.lines[0].len() / 2]),
            value => Outcome::Values(vec![value]),
        })
    }
}
