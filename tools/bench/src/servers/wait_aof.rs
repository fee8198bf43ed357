//! Redis' protocol for a client whose writes have to be on two disks, as they are in raftcache.

use crate::load::resp::Resp;
use crate::load::wire::{Reply, Wire};
use crate::resp_codec::put_command;

/// The client sends SET, `WAIT` and `WAITAOF` at once.
///
/// Without `WAIT`, each write of a lone client takes a second. A replica of Valkey 9.1 answers the
/// primary's question before it syncs, and then reports the sync only with its next heartbeat. With
/// `WAIT`, the primary asks a second time, which costs only another round trip.
pub struct WaitAof;

const PLAIN: Resp = Resp { db: 0, stale: false };

/// The replies to `WAIT` and `WAITAOF`. Each `?` is a number of replicas, which is 1 or 2.
const CONFIRMATION: &[u8] = b":?\r\n*2\r\n:1\r\n:?\r\n";

fn is_confirmation(replies: &[u8]) -> bool {
    CONFIRMATION.iter().zip(replies).all(|(&expected, &found)| match expected {
        b'?' => found == b'1' || found == b'2',
        _ => found == expected,
    })
}

impl Wire for WaitAof {
    fn put_get(&self, key: &[u8], output: &mut Vec<u8>) {
        PLAIN.put_get(key, output);
    }

    fn put_set(&self, key: &[u8], value: &[u8], output: &mut Vec<u8>) {
        PLAIN.put_set(key, value, output);
        put_command(&[b"WAIT", b"1", b"0"], output);
        put_command(&[b"WAITAOF", b"1", b"1", b"0"], output);
    }

    fn parse<'a>(
        &self,
        reads: bool,
        input: &'a [u8],
    ) -> Result<Option<(Reply<'a>, usize)>, String> {
        let Some((reply, length)) = PLAIN.parse(reads, input)? else { return Ok(None) };
        if reads {
            return Ok(Some((reply, length)));
        }
        let end = length + CONFIRMATION.len();
        let Some(replies) = input.get(length..end) else { return Ok(None) };
        if !is_confirmation(replies) {
            return Err(format!("WAIT and WAITAOF replied {}", replies.escape_ascii()));
        }
        Ok(Some((reply, end)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_is_done_only_when_a_replica_has_synced_it() {
        let parse = |input: &'static [u8]| WaitAof.parse(false, input);
        assert_eq!(parse(b"+OK\r\n:2\r\n"), Ok(None));
        assert_eq!(parse(b"+OK\r\n:2\r\n*2\r\n:1\r\n:1\r\n"), Ok(Some((Reply::Done, 21))));
        assert!(parse(b"+OK\r\n:2\r\n*2\r\n:1\r\n:0\r\n").is_err());
    }
}
