//! In some seeds, the pair is a field in each of two large hashes, and the counter is the length of
//! a list. So the checkers notice a stale or torn read, and an element that is lost or doubled.

use raftcache::acl::{AuthContext, Calls};
use raftcache::protocol::resp::find_declaration;
use raftcache::replica::group::{Input, Ticket};
use raftcache::request::{Answer, Batch, Call, Command, Consistency, Item, Request, Value};
use raftcache::util::format::Format;
use rand::{SeedableRng, rngs::SmallRng, seq::IndexedRandom};

use super::templates;

pub fn call(line: &str) -> Command {
    Command::Call(Call::parse(0, &Vec::from_iter(line.split(' '))).unwrap())
}

pub fn script(text: &str, keys: &[&str]) -> Command {
    let count = keys.len().to_string();
    Command::Call(Call::parse(0, &[&["EVAL", text, &count], keys].concat()).unwrap())
}

/// A batch as a client of Redis sends it.
pub fn input_for(ticket: Ticket, batch: Batch) -> Input {
    let calls = match &batch.commands[..] {
        [Command::Call(call)] => Calls::One(call.declaration()),
        [Command::Set { .. }] => Calls::One(find_declaration(b"set").unwrap()),
        _ => Calls::Implied,
    };
    let request = Request::Run { batch, consistency: Consistency::Linearizable, session: None };
    Input::Request { ticket, request, auth: AuthContext { calls, ..AuthContext::default() } }
}

/// Sets the field `value` of both hashes, lets them grow, and runs random commands on other keys.
/// With a hash tag, it leaves those out, because they are in other slots. It also leaves out those
/// that a cluster in this format would refuse.
pub fn write_pair(pair: [&str; 2], value: u64, tag: &str, format: Format) -> Vec<Command> {
    let fields = Vec::from_iter((0..20).map(|n| format!("{} {value:040}", (value + n * 7) % 300)));
    let write = |key| call(&format!("HSET {tag}{key} value {value} {}", fields.join(" ")));
    let mut commands = Vec::from(pair.map(write));
    commands.push(call(&format!("HPEXPIRE {tag}{} 500 FIELDS 1 {}", pair[0], value % 300)));
    if !tag.is_empty() {
        return commands;
    }

    let rng = &mut SmallRng::seed_from_u64(value);
    for _ in 0..3 {
        let args = templates::ALL.choose(rng).unwrap().draw(rng, 0.0);
        if let Ok(command) = Call::parse(0, &args).map(Command::Call)
            && command.format() <= format
        {
            commands.push(command);
        }
    }
    commands
}

/// Turns the answer to RPUSH or HGETALL into that to INCR or GET.
pub fn as_for_string(answer: Answer) -> Answer {
    let Answer::Value(value) = answer else { return answer };
    match value.unpacked().unwrap() {
        Value::Integer(length) => Answer::Integer(length),
        Value::Map(fields) => Answer::Item(fields.into_iter().find_map(|field| match field {
            (Value::Bytes(name), Value::Bytes(value)) if name == "value" => {
                Some(Item { value, version: 0 })
            }
            _ => None,
        })),
        other => Answer::Value(other),
    }
}
