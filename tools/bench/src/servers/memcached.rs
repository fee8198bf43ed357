//! One memcached, used through its text protocol.

use std::net::TcpStream;
use std::path::Path;

use super::{Promise, Server, Speaks, wait_for};
use crate::Outcome;
use crate::load::values::put_digits;
use crate::load::wire::{Reply, Wire, text};
use crate::process::{Process, free_addresses, version_of};

const PROGRAM: &str = "memcached";

/// Returns memcached's version if it is installed.
pub fn version() -> Outcome<String> {
    version_of(PROGRAM, "--version")
}

/// Starts memcached with its default of four threads.
pub fn start(dir: &Path) -> Outcome<Server> {
    version()?;
    std::fs::create_dir_all(dir)?;
    let [address] = free_addresses()?;
    let port = address.port().to_string();
    // As root, memcached only runs if a user is named.
    let flags =
        ["-l", "127.0.0.1", "-p", &port, "-U", "0", "-m", "4096", "-c", "15000", "-u", "root"];
    let command = [PROGRAM].iter().chain(&flags).map(|&arg| arg.to_owned()).collect();
    let node = Process::start(command, &dir.join("log"))?;
    wait_for(PROGRAM, || TcpStream::connect(address).ok())
        .map_err(|error| format!("{error}\n{}", node.output_tail()))?;
    Ok(Server {
        name: PROGRAM,
        promise: Promise { writes: "in 1 memory", reads: "1 copy" },
        speaks: Speaks::Wire(&Memcached),
        nodes: vec![node],
        addresses: vec![address],
        leader: 0,
    })
}

/// memcached's text protocol, as far as `set` and `get` need it.
struct Memcached;

impl Wire for Memcached {
    fn put_get(&self, key: &[u8], output: &mut Vec<u8>) {
        output.extend_from_slice(b"get ");
        output.extend_from_slice(key);
        output.extend_from_slice(b"\r\n");
    }

    fn put_set(&self, key: &[u8], value: &[u8], output: &mut Vec<u8>) {
        output.extend_from_slice(b"set ");
        output.extend_from_slice(key);
        output.extend_from_slice(b" 0 0 ");
        put_digits(value.len() as u64, 1, output);
        output.extend_from_slice(b"\r\n");
        output.extend_from_slice(value);
        output.extend_from_slice(b"\r\n");
    }

    fn parse<'a>(&self, _: bool, input: &'a [u8]) -> Result<Option<(Reply<'a>, usize)>, String> {
        const END: &[u8] = b"\r\nEND\r\n";
        let Some(end) = input.iter().position(|&byte| byte == b'\n') else { return Ok(None) };
        let (line, begin) = (text(&input[..end]).trim_end(), end + 1);
        let reply = match line.split(' ').next() {
            Some("STORED") => Reply::Done,
            Some("END") => Reply::Missing,
            Some("VALUE") => {
                let length = line.rsplit(' ').next().and_then(|length| length.parse().ok());
                let length: usize = length.ok_or("no length")?;
                let Some(value) = input.get(begin..begin + length + END.len()) else {
                    return Ok(None);
                };
                return Ok(Some((Reply::Value(&value[..length]), begin + length + END.len())));
            }
            _ => Reply::Failed { kind: "refused", message: line },
        };
        Ok(Some((reply, begin)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_may_contain_line_breaks() {
        let reply = b"VALUE key 0 3\r\na\nb\r\nEND\r\n";
        let parsed = Memcached.parse(true, reply).unwrap();
        assert_eq!(parsed, Some((Reply::Value(b"a\nb"), reply.len())));
        for end in 0..reply.len() {
            assert_eq!(Memcached.parse(true, &reply[..end]).unwrap(), None);
        }
        assert_eq!(Memcached.parse(true, b"END\r\n").unwrap(), Some((Reply::Missing, 5)));
        assert_eq!(Memcached.parse(false, b"STORED\r\n").unwrap(), Some((Reply::Done, 8)));
    }
}
