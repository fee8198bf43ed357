//! raftcache's binary protocol, as far as GET and SET need it.
//! `src/docs/reference/binary-protocol.md` shows the byte layout.

use super::wire::{Reply, Wire, text};

const GET: u8 = 0x11;
const SET: u8 = 0x12;
const DONE: u8 = 1;
const NOT_FOUND: u8 = 3;

/// The size of a reply's status and length.
const HEAD_BYTES: usize = 5;
/// The size of the version in front of a value.
const VERSION_BYTES: usize = 8;

/// Names of the statuses that mean that a GET or a SET failed.
const FAILURES: [(u8, &str); 11] = [
    (2, "invalid"),
    (4, "no_leader"),
    (6, "out_of_memory"),
    (7, "disk_full"),
    (8, "busy"),
    (10, "session_expired"),
    (11, "refused"),
    (12, "not_serving"),
    (17, "no_auth"),
    (18, "wrong_password"),
    (19, "no_permission"),
];

/// The settings that every request carries.
#[derive(Debug, Clone, Copy, Default)]
pub struct Binary {
    /// The database.
    pub db: u8,
    /// Whether reads may be stale.
    pub stale: bool,
}

fn put_length(length: usize, output: &mut Vec<u8>) {
    output.extend_from_slice(&(length as u32).to_le_bytes());
}

impl Binary {
    fn put_key(self, key: &[u8], output: &mut Vec<u8>) {
        output.push(self.db);
        put_length(key.len(), output);
        output.extend_from_slice(key);
    }
}

impl Wire for Binary {
    fn put_get(&self, key: &[u8], output: &mut Vec<u8>) {
        output.push(GET);
        put_length(1 + 1 + 4 + key.len(), output);
        output.push(self.stale.into());
        self.put_key(key, output);
    }

    fn put_set(&self, key: &[u8], value: &[u8], output: &mut Vec<u8>) {
        output.push(SET);
        put_length(1 + 4 + key.len() + 4 + value.len() + 2, output);
        self.put_key(key, output);
        put_length(value.len(), output);
        output.extend_from_slice(value);
        // The key never expires, and there is no condition.
        output.extend_from_slice(&[0, 0]);
    }

    fn parse<'a>(
        &self,
        reads: bool,
        input: &'a [u8],
    ) -> Result<Option<(Reply<'a>, usize)>, String> {
        let Some(&[status, a, b, c, d]) = input.first_chunk::<HEAD_BYTES>() else {
            return Ok(None);
        };
        let end = HEAD_BYTES + u32::from_le_bytes([a, b, c, d]) as usize;
        let Some(payload) = input.get(HEAD_BYTES..end) else { return Ok(None) };

        let reply = match status {
            DONE if reads => Reply::Value(payload.get(VERSION_BYTES..).ok_or("no version")?),
            DONE => Reply::Done,
            NOT_FOUND => Reply::Missing,
            _ => {
                // An unknown status doesn't say whether the request took effect.
                let known = FAILURES.iter().find(|(code, _)| *code == status);
                let kind = known.map_or("unknown", |(_, kind)| kind);
                Reply::Failed { kind, message: text(payload) }
            }
        };
        Ok(Some((reply, end)))
    }
}
